"""Restores object keys to their state at a past time, many keys in each transaction.

Each transaction requires that its keys have not changed since the rewind began. A client's write
therefore wins, and a rewind that repeats a step after a crash writes nothing twice.
"""

from collections.abc import Callable, Sequence
from typing import Final

import xxhash

from gateway.domain import requesters
from gateway.domain.notifications import EventCause
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import (
    QuotaExceeded,
    TooMuchContention,
)
from gateway.metadata.history_format.rewind_records import RewindPass, RewindRecord
from gateway.metadata.records import ObjectRecord
from gateway.metadata.rewind.planner import (
    Restore,
    RestoreItem,
    RestorePlanner,
    RestoreState,
    find_damaged_logs,
)
from gateway.metadata.rewind.rules import (
    WRITING_ACTIONS,
    RestoreAction,
)
from gateway.metadata.rewind.writes import (
    RestoreBatch,
    RestoreBuilder,
    RestoreWrites,
)
from gateway.metadata.store import Metadata
from gateway.metadata.transactions.retry import OBJECT_CONFLICT_ATTEMPTS_MAX
from placement.metastore.interface import (
    Compare,
    ComparedKeyProperty,
    CompareOperator,
    KeyValue,
    key_unchanged_condition,
)
from placement.runtime.clock import Clock, Randomness

_REWIND_EVENT_CAUSE: Final = EventCause("", requester=requesters.REWIND)


class RewindSuperseded(Exception):
    """The rewind was cancelled, or another keeper has continued it."""


class RewindCommitter:
    """Commits one batch of a bucket rewind. `running` is the rewind's stored progress record."""

    def __init__(
        self,
        metadata: Metadata,
        running: KeyValue,
        rewind: RewindRecord,
        rewind_pass: RewindPass,
        *,
        clock: Clock,
        randomness: Randomness,
        has_reduced_width: Callable[[ObjectRecord], bool],
    ) -> None:
        self._metadata = metadata
        self._running = running
        self._rewind = rewind
        self._pass = rewind_pass
        self._clock = clock
        self._randomness = randomness
        self._has_reduced_width = has_reduced_width
        self._planner = RestorePlanner(metadata, rewind.scope, rewind.generation)

    async def restore(self, entry: BucketEntry, items: Sequence[RestoreItem]) -> list[Restore]:
        """Restore keys and deleted versions into the bucket `entry`, and return the outcomes.

        The result includes what an earlier attempt did. Raises RewindSuperseded, TooMuchContention,
        GarbageBacklogged, OutcomeUnknown and the errors of `RestorePlanner`.
        """
        done: list[Restore] = []
        logs: dict[bytes, Restore] = {}
        attempts = self._metadata.transactions.attempts(
            TooMuchContention("the objects of a rewind keep changing"), OBJECT_CONFLICT_ATTEMPTS_MAX
        )
        while items and await attempts.next():
            if attempts.number:
                entry = await self._reread_destination()
            found = await self._planner.read(entry, items)
            logs |= find_damaged_logs(found, self._pass)
            batch, included, waiting = self._plan_transaction(entry, found, done)
            if not included or await self._commit(entry, batch, [each for each, _ in included]):
                done += (each.describe(action) for each, action in included)
                items = waiting
                attempts.restart()
            else:
                items = [*(each.item for each, _ in included), *waiting]
        return [*done, *logs.values()]

    @property
    def unmatched_requesters(self) -> tuple[str, ...]:
        """The requesters of whom neither this batch nor an earlier one has found a change."""
        return self._planner.without_matched(self._rewind.unmatched_requesters)

    def _plan_transaction(
        self, entry: BucketEntry, found: Sequence[RestoreState], done: list[Restore]
    ) -> tuple[RestoreBatch, list[tuple[RestoreState, RestoreAction]], list[RestoreItem]]:
        """Return (transaction, its items, deferred items). Add skipped items to `done`."""
        running = key_unchanged_condition(self._running.key, self._running.mod_revision)
        batch = RestoreBatch((entry.unchanged_condition_for(_REWIND_EVENT_CAUSE), running))
        builder = RestoreBuilder(entry, self._clock, self._randomness, self._has_reduced_width)
        included: list[tuple[RestoreState, RestoreAction]] = []
        waiting: list[RestoreItem] = []
        for each in found:
            action, growth = self._planner.decide(entry, each, self._pass, batch.growth)
            if each.deleted is not None and action is RestoreAction.VERSION:
                # The current version may not have been restored, and must not be displaced.
                is_below = each.deleted.unused_version_order < each.context.state.order
                action = action if is_below else RestoreAction.KEEP
            if action in WRITING_ACTIONS:
                if batch.add(self._build_writes(builder, each, action), growth):
                    included.append((each, action))
                else:
                    waiting.append(each.item)
            elif action is not RestoreAction.NONE:
                done.append(each.describe(action))
            elif (earlier := self._result_of_earlier_attempt(each)) is not None:
                done.append(earlier)
        return batch, included, waiting

    def _build_writes(
        self, builder: RestoreBuilder, found: RestoreState, action: RestoreAction
    ) -> RestoreWrites:
        context, commit_id = found.context, self._commit_id(found.item, action)
        if found.deleted is not None:
            return builder.restore_deleted_version(context, found.deleted, commit_id)
        later = self._planner.range_of_changes_since_start(context.state.object_key)
        if later is None:
            return builder.copy(context, commit_id)
        writes = builder.restore(action, context, commit_id)
        start, end = later
        unwritten = Compare(start, ComparedKeyProperty.VERSION, CompareOperator.EQUAL, 0, end)
        return writes._replace(compares=(*writes.compares, unwritten))

    def _commit_id(self, item: RestoreItem, action: RestoreAction) -> bytes:
        """Return a deterministic commit id, so that a retried rewind recognizes its own writes."""
        subject = item.deleted_version or item.key
        return xxhash.xxh3_64_digest(
            action.encode() + subject, self._rewind.created_us + self._pass
        )

    def _result_of_earlier_attempt(self, found: RestoreState) -> Restore | None:
        """Return how an earlier attempt of this rewind already restored an item, or else None."""
        item, present = found.item, found.context.state.present
        if found.deleted is None and present is None:
            was_deleted = found.is_rewound and self._pass is not RewindPass.REMAINING
            return Restore(item.key, RestoreAction.DELETE, None) if was_deleted else None
        for written in filter(None, found.deleted.places.values() if found.deleted else [present]):
            for action in WRITING_ACTIONS:
                if written.record.commit_id == self._commit_id(item, action):
                    return Restore(item.key, action, written.record)
        return None

    async def _commit(
        self, entry: BucketEntry, batch: RestoreBatch, found: Sequence[RestoreState]
    ) -> bool:
        before = [each.context.state.present for each in found]
        try:
            applied = await self._metadata.quotas.run(
                entry, lambda: batch.growth, batch.txn(), before=before
            )
        except QuotaExceeded:  # a concurrent write took the room
            return False
        return applied.succeeded

    async def _reread_destination(self) -> BucketEntry:
        (running,) = await self._metadata.metastore.get_many([self._running.key])
        if running is None or running.mod_revision != self._running.mod_revision:
            raise RewindSuperseded
        return (await self._planner.buckets())[1]
