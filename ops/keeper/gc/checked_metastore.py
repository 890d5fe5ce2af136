"""The metadata store as the jobs that delete shards use it.

Such a job deletes only after a transaction that compares every key it has relied on, including the
keys that it found absent. Verifying the compared key ranges therefore shows that no lost row has
misled it, without a check of all rows (decision 0059).
"""

from typing import Any, cast

from gateway.metadata import keys
from placement.metastore.interface import Metastore, Txn, TxnResult, prefix_end
from placement.metastore.transactions import all_compares
from placement.metastore.verification import RangeVerifyingMetastore, RowCheck

_GUARD_PREFIXES = (keys.METADATA_REBUILT, keys.LONG_READS, keys.WRITE_WINDOWS, keys.SWEEP)
"""The keys that postpone deletions, which the jobs read without comparing them."""


def for_deleting_jobs(metastore: Metastore) -> Metastore:
    """Return the metadata store for garbage collection and the sweep."""
    if isinstance(metastore, RangeVerifyingMetastore):
        return cast("Metastore", _CheckedMetastore(metastore, metastore))
    return metastore


class _CheckedMetastore:
    """Verifies the keys that a transaction compares, and passes all other calls on."""

    def __init__(self, metastore: Metastore, verifier: RangeVerifyingMetastore) -> None:
        self._metastore = metastore
        self._verifier = verifier

    def __getattr__(self, name: str) -> Any:
        return getattr(self._metastore, name)

    async def verify(self, *, afresh: bool = False) -> None:
        ranges = tuple((prefix, prefix_end(prefix)) for prefix in _GUARD_PREFIXES)
        await self._verifier.verify_rows(RowCheck(ranges, afresh))

    async def txn(self, txn: Txn) -> TxnResult:
        ranges = {(each.key, each.range_end or each.key + b"\x00") for each in all_compares(txn)}
        if ranges:
            await self._verifier.verify_rows(RowCheck(tuple(sorted(ranges))))
        return await self._metastore.txn(txn)
