"""Periodically records the used space of drives and buckets (`ops.trends.sizes`)."""

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Final

from gateway.metadata import keys
from gateway.metadata.records import encode
from gateway.metadata.store import Metadata
from ops.store.drive_reports import collect_drive_reports
from ops.trends.sizes import (
    SizeSample,
    SizeTrend,
    decode_samples,
    downsample_size_trend,
    is_size_sample_due,
)
from placement.ids import DriveId
from placement.metastore.interface import DeleteRange, Operation, Put, Txn
from placement.metastore.pages import iter_keys_with_prefix
from placement.metastore.writes import write_all
from placement.runtime.clock import Clock
from storage_node.interface import LOST, NodeInterface

BUCKETS_PER_TXN: Final = 50
PAGE_KEYS: Final = 500


class SizeSamples:
    """The background job that samples drive and bucket sizes. `placed` returns the used drives."""

    def __init__(
        self,
        metadata: Metadata,
        nodes: Mapping[str, NodeInterface],
        clock: Clock,
        placed: Callable[[], frozenset[DriveId]],
    ) -> None:
        self._metadata = metadata
        self._metastore = metadata.metastore
        self._nodes = nodes
        self._clock = clock
        self._placed = placed
        self._left: list[bytes] = []
        """The ids of the buckets that have yet to be sampled in this round."""
        self._begun_at = 0

    async def work(self) -> bool:
        """Sample one batch of buckets, and return whether more remain.

        The drives are sampled last, because their sample marks the round as complete.
        """
        now = int(self._clock.now_ns() / 1e9)
        if self._left:
            some, self._left = self._left[:BUCKETS_PER_TXN], self._left[BUCKETS_PER_TXN:]
            await self._sample_buckets(some, now)
            if not self._left:
                await self._sample_drives(now)
            return bool(self._left)
        if (
            not is_size_sample_due(self._begun_at, now)
            or not self._metadata.quotas.mirror.is_loaded
        ):
            return False
        (found,) = await self._metastore.get_many([keys.SPACE_TREND])
        self._begun_at = now
        if (known := decode_samples(found)) and not is_size_sample_due(known[-1].at_seconds, now):
            return False
        self._left = list(self._metadata.quotas.usage)
        await self._delete_stale_trends(self._left)
        if not self._left:
            await self._sample_drives(now)
        return bool(self._left)

    async def _sample_buckets(self, buckets: Sequence[bytes], now: int) -> None:
        names = [keys.size_trend_key(bucket) for bucket in buckets]
        changes: list[Operation] = []
        for bucket, name, found in zip(
            buckets, names, await self._metastore.get_many(names), strict=True
        ):
            usage = self._metadata.quotas.usage.get(bucket)
            known = decode_samples(found)
            if usage is None or (known and known[-1].size_bytes == usage.amount.size_bytes):
                continue
            new = SizeSample(at_seconds=now, size_bytes=usage.amount.size_bytes)
            changes.append(
                Put(name, encode(SizeTrend(samples=downsample_size_trend((*known, new), now))))
            )
        await write_all(self._metastore, changes)

    async def _delete_stale_trends(self, buckets: Collection[bytes]) -> None:
        """Delete the size trends of all buckets except `buckets`."""
        counted = {keys.size_trend_key(bucket) for bucket in buckets}
        deletions = [
            DeleteRange(kv.key)
            async for kv in iter_keys_with_prefix(
                self._metastore, keys.BUCKET_SIZE_TRENDS, page_keys=PAGE_KEYS
            )
            if kv.key not in counted
        ]
        await write_all(self._metastore, deletions)

    async def _sample_drives(self, now: int) -> None:
        """Sample the drives' total usage, unless an offline drive would distort it."""
        placed = self._placed()
        reports = [
            report
            for _, report in await collect_drive_reports(self._nodes)
            if report.drive in placed
        ]
        if len(reports) < len(placed) or any(report.condition in LOST for report in reports):
            return
        capacity = sum(report.capacity_bytes for report in reports)
        free = sum(report.free_bytes for report in reports)
        (found,) = await self._metastore.get_many([keys.SPACE_TREND])
        new = SizeSample(at_seconds=now, size_bytes=capacity - free, capacity_bytes=capacity)
        history = SizeTrend(samples=downsample_size_trend((*decode_samples(found), new), now))
        await self._metastore.txn(Txn((), (Put(keys.SPACE_TREND, encode(history)),)))
