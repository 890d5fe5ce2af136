"""The keeper's job that alternately gives new bucket changes sequence numbers and expires old ones.

Both update a bucket's head record, so running them concurrently would only cause conflicts.
"""

import heapq
from collections.abc import Awaitable, Callable

from gateway.metadata.store import Metadata
from ops.keeper.bucket_history.account_limits import AccountLimits, MeasureRoom
from ops.keeper.bucket_history.expiry import Expiry
from ops.keeper.bucket_history.expiry_rules import CLOCK_ERROR_US_MAX, latest_date_us
from ops.keeper.bucket_history.sequencer import Sequencer
from ops.keeper.job_status import BucketHistoryStatus, RetainedAmount
from placement.runtime.clock import Clock

LARGEST_BUCKETS = 20
"""The number of buckets that the job's status lists by name."""


class BucketHistoryJob:
    """Numbers new changes and expires old ones in all bucket histories, and reports their sizes."""

    def __init__(
        self,
        metadata: Metadata,
        clock: Clock,
        may_delete: Callable[[], Awaitable[bool]],
        measure_room: MeasureRoom,
    ) -> None:
        self._metadata = metadata
        self._clock = clock
        self._may_delete = may_delete
        self._sequencer = Sequencer(metadata, clock)
        self._expiry = Expiry(metadata, clock, may_delete)
        self._limits = AccountLimits(metadata, clock, measure_room)

    async def work(self) -> bool:
        """Number some new changes and expire some old ones. Return whether more is due at once."""
        await self._limits.work()
        has_backlog = bool(self._expiry.histories) and await self._sequencer.work()
        return await self._expiry.work() or has_backlog

    def has_work(self) -> bool:
        """Return whether a bucket's history or the accounts' limits must be checked regularly."""
        has_default = self._metadata.quotas.settings.default_keep_seconds is not None
        return has_default or bool(self._expiry.histories)

    async def forget(self) -> None:
        """Discard the cached state, because another keeper may have run the job since."""
        self._sequencer = Sequencer(self._metadata, self._clock)
        self._expiry = Expiry(self._metadata, self._clock, self._may_delete)

    def status(self) -> BucketHistoryStatus:
        heads = [history.head for history in self._expiry.histories.values()]
        if not heads:
            return BucketHistoryStatus()
        largest = heapq.nlargest(
            LARGEST_BUCKETS, heads, key=lambda head: (head.size_bytes, head.records)
        )
        return BucketHistoryStatus(
            buckets=len(heads),
            records=sum(head.records for head in heads),
            size_bytes=sum(head.size_bytes for head in heads),
            largest={
                head.bucket: RetainedAmount(head.records, head.size_bytes)
                for head in largest
                if head.bucket
            },
            pending=self._sequencer.pending,
            expired=self._expiry.expired,
            sequencer_stalled_seconds=round(self._sequencer.stalled_seconds),
            expiry_stalled_seconds=round(self._expiry.stalled_seconds),
            limit_percents=self._limits.percents,
            limit_forecasts=self._limits.forecasts,
            future_seconds=self._future_dated_buckets(),
        )

    def _future_dated_buckets(self) -> dict[str, int]:
        now_us = self._clock.now_ns() // 1000
        leads = (
            (history.head.bucket, lead_us // 1_000_000)
            for history in self._expiry.histories.values()
            if (lead_us := latest_date_us(history.head, history.settings) - now_us)
            > CLOCK_ERROR_US_MAX
        )
        return dict(heapq.nsmallest(LARGEST_BUCKETS, leads))
