"""Keeps a site that is not the primary from changing what follows to the other site.

While a store is paired, each such transaction requires the key `READ_ONLY_SITE` to be absent. No
write is therefore acknowledged after the revision that has put this key.
"""

from collections.abc import Awaitable, Callable, Iterable, Iterator

from gateway.metadata import keys
from gateway.metadata.errors import SiteIsReadOnly
from gateway.metadata.sites.followed import OBJECT_FAMILIES, WRITTEN_AT_BOTH_SITES, is_followed
from gateway.metadata.sites.portable import PortableSettings
from gateway.metadata.transactions.retry import Transactions, TxnOutcome
from placement.metastore.interface import (
    DeleteRange,
    Metastore,
    Operation,
    Put,
    Txn,
    key_absent_condition,
)
from placement.metastore.pages import get_all

SITE_IS_WRITABLE = key_absent_condition(keys.READ_ONLY_SITE)
"""A change to objects that does not go through `Transactions.run` must add this condition itself."""
_OBJECT_CHANGES = (*OBJECT_FAMILIES, keys.RUNNING_REWINDS)


class SiteFence:
    """One process's view of its site's role. It costs an unpaired store nothing."""

    def __init__(
        self, metastore: Metastore, transactions: Transactions, portable: PortableSettings
    ) -> None:
        self._metastore = metastore
        self._transactions = transactions
        self._portable = portable
        self.is_paired = self.has_offsite = False
        self.seems_read_only = False
        """Whether the site refuses writes, according to a watch that may be late."""

    def on_change(self, key: bytes, value: bytes | None) -> None:
        if key == keys.SITE:
            self.is_paired = value is not None
        elif key == keys.OFFSITE:
            self.has_offsite = value is not None
        elif key == keys.READ_ONLY_SITE:
            self.seems_read_only = value is not None
        self._transactions.fence = self._run if self.is_paired or self.seems_read_only else None

    async def is_read_only(self) -> bool:
        return (await self._metastore.get_many([keys.READ_ONLY_SITE]))[0] is not None

    async def _run(self, txn: Txn, send: Callable[[Txn], Awaitable[TxnOutcome]]) -> TxnOutcome:
        writes = dict(_fenced_writes(txn.success, is_alone=len(txn.success) == 1))
        if not writes:
            return await send(txn)
        if not (self.seems_read_only and await self.is_read_only()):
            outcome = await send(Txn((*txn.compares, SITE_IS_WRITABLE), txn.success, txn.failure))
            if outcome.succeeded or not outcome.certain or not await self.is_read_only():
                return outcome
        if any(key.startswith(_OBJECT_CHANGES) for key in writes):
            raise SiteIsReadOnly
        for key, old in zip(writes, await get_all(self._metastore, list(writes)), strict=True):
            if not self._portable.is_local_change(key, old.value if old else None, writes[key]):
                raise SiteIsReadOnly
        return await send(txn)


def _fenced_writes(
    operations: Iterable[Operation], *, is_alone: bool
) -> Iterator[tuple[bytes, bytes | None]]:
    """Yield the keys and values to check. A limit may be deleted along with what it limits."""
    for each in operations:
        if type(each) is Txn:
            yield from _fenced_writes(each.success, is_alone=False)
        elif type(each) is Put:
            if _is_fenced(each.key) or each.key.startswith(keys.RUNNING_REWINDS):
                yield each.key, each.value
        elif type(each) is DeleteRange:
            is_incidental = not is_alone and each.key.startswith(keys.LIMITS)
            if _is_fenced(each.key) and not is_incidental:
                yield each.key, None


def _is_fenced(key: bytes) -> bool:
    return is_followed(key) and not key.startswith(WRITTEN_AT_BOTH_SITES)
