"""The position from which a job resumes after a restart or on another keeper."""

import logging

from gateway.metadata.records import Record, RecordError, decode, encode
from placement.metastore.interface import Metastore, Put, Txn, key_unchanged_condition

log = logging.getLogger("ostraka.keeper")


class SavedPosition[R: Record]:
    """A record under one metadata key. The job reads and replaces `value`; the runner does the I/O.

    It is saved by compare-and-swap, so a former leader cannot overwrite a later position.
    """

    def __init__(self, metastore: Metastore, key: bytes, record_type: type[R]) -> None:
        self._metastore = metastore
        self._key = key
        self._record_type = record_type
        self._saved: R | None = None
        self._revision: int | None = None
        self.value: R | None = None
        """The current position, or None if no readable one has been saved."""

    async def load(self) -> None:
        """Read the saved position, unless it is already loaded. Raises MetastoreUnavailable."""
        if self._revision is not None:
            return
        (stored,) = await self._metastore.get_many([self._key])
        self._saved = None
        try:
            self._saved = None if stored is None else decode(self._record_type, stored.value)
        except RecordError as error:
            log.warning("a job starts over, because its position %r is lost: %s", self._key, error)
        self.value, self._revision = self._saved, 0 if stored is None else stored.mod_revision

    async def save(self) -> bool:
        """Store a changed position. Return False if another keeper has stored one since."""
        value = self.value
        if value is None or value == self._saved or self._revision is None:
            return True
        unchanged = key_unchanged_condition(self._key, self._revision)
        result = await self._metastore.txn(Txn((unchanged,), (Put(self._key, encode(value)),)))
        if result.succeeded:
            self._saved, self._revision = value, result.revision
        return result.succeeded

    def forget(self) -> None:
        """Make the next `load` read the position again."""
        self._revision = None
