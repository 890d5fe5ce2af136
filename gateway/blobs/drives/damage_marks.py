"""Records that a write has skipped drives, so that the keeper repairs its blob."""

import contextlib
from collections.abc import Sequence

from gateway.metadata import keys
from placement.errors import OutcomeUnknown
from placement.ids import Partition, Slot
from placement.metastore.interface import Metastore, Put, Txn, key_absent_condition

CACHED_DAMAGE_MARKS_MAX = 1 << 16
DAMAGE_MARK_RETRIES = 2


class DamageMarks:
    """Writes damage marks, and remembers those that this process has written."""

    def __init__(self, metastore: Metastore) -> None:
        self._metastore = metastore
        self._marks: set[bytes] = set()

    async def ensure(self, partition: Partition, slots: Sequence[Slot]) -> list[bytes]:
        """Store repair requests for these drives of a partition, and return their metadata keys.

        Those this process already wrote are assumed to exist. Raises `MetastoreUnavailable`.
        """
        marks = [keys.damage_mark_key(partition, slot) for slot in slots]
        for mark in marks:
            if mark not in self._marks:
                await self._write(mark)
                if len(self._marks) >= CACHED_DAMAGE_MARKS_MAX:
                    self._marks.clear()
                self._marks.add(mark)
        return marks

    async def _write(self, mark: bytes) -> None:
        """Store a repair request. The write is idempotent, so retry it if the response is lost.

        Repairs are needed when a machine stops, which is also when etcd may change its leader.
        """
        txn = Txn((key_absent_condition(mark),), (Put(mark, keys.DAMAGE_MARK_VALUE),))
        for _ in range(DAMAGE_MARK_RETRIES):
            with contextlib.suppress(OutcomeUnknown):
                await self._metastore.txn(txn)
                return
        await self._metastore.txn(txn)

    def forget(self, marks: Sequence[bytes]) -> None:
        """Forget these cached repair requests, so that `ensure` writes them again."""
        self._marks.difference_update(marks)
