"""Adds the records of bucket history to every transaction that changes an object.

Every such transaction requires its bucket to be unchanged. If the bucket keeps history, that
condition is a `HistoryBucketCondition`, and `Transactions.run` hands the transaction to the
`Recorder`. A change and its record are therefore committed together, exactly once.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

from gateway.domain import requesters
from gateway.metadata import keys
from gateway.metadata.bucket_history import derivation, history_limit
from gateway.metadata.entries import HistoryBucketCondition, ObjectEntry
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import CURRENT_VERSION_CHANGE_KINDS
from gateway.metadata.history_format.instants import Instant
from gateway.metadata.transactions.blob_groups import build_nested_txn
from gateway.metadata.transactions.retry import TxnOutcome
from gateway.metadata.unreadable import record_or_placeholder
from placement.metastore.interface import (
    Compare,
    ComparedKeyProperty,
    CompareOperator,
    Metastore,
    Range,
    Txn,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.transactions import matches
from placement.runtime.clock import Clock, Randomness

_ATTEMPTS_MAX: Final = 3
"""Maximum attempts, each with a later timestamp, before a transaction fails as a conflict."""
_CLOCK_OFFSET_TTL_SECONDS: Final = 2.0
"""How long a process remembers that an object's history timestamps are ahead of its clock.

Without that, a writer with a slow clock would need two attempts for every write to a busy key, and
would lose every race.
"""
_CACHED_CLOCK_OFFSETS_MAX: Final = 1024
_KEYS_PER_PROBE: Final = 32
_MOD_REVISION, _EQUAL = ComparedKeyProperty.MOD_REVISION, CompareOperator.EQUAL


class Recorder:
    """Runs object transactions, adding the writes that record their changes in bucket history."""

    def __init__(
        self,
        metastore: Metastore,
        clock: Clock,
        randomness: Randomness,
        is_at_limit: Callable[[str], bool],
    ) -> None:
        self._is_at_limit = is_at_limit
        self._metastore = metastore
        self._clock = clock
        self._randomness = randomness
        self._clock_offsets: dict[bytes, tuple[int, float]] = {}
        """By object key: how many microseconds to add to the clock, and until when."""

    async def run(
        self,
        txn: Txn,
        bucket: HistoryBucketCondition,
        known: Iterable[ObjectEntry | None],
        send: Callable[[Txn], Awaitable[TxnOutcome]],
    ) -> TxnOutcome:
        """Send `txn` with added writes that record its changes in the bucket's history.

        `known` saves reading the records that `txn` replaces or deletes. After a lost response,
        `send` repeats the same transaction, and the caller then finds out what happened as usual.
        """
        operations, compares = derivation.flatten_nested_txns(txn.success), txn.compares
        writes = derivation.find_object_record_writes(operations)
        before, missing = _find_replaced_records(compares, writes, known)
        if missing:
            compares += await self._read_replaced_records(missing, before)
        changes = derivation.derive_changes(writes, before, is_versioned=bucket.is_versioned)
        if not changes:
            return await send(build_nested_txn(compares, operations))
        if (
            self._is_at_limit(bucket.history_limit_account)
            and bucket.requester != requesters.REWIND
            and not all(map(history_limit.is_allowed_when_full, changes))
        ):
            raise history_limit.history_limit_error()
        time_us = self._change_time_us(changes)
        for _ in range(_ATTEMPTS_MAX):
            instant = Instant(bucket.generation, time_us)
            unique = self._randomness.token(history_keys.PENDING_ID_SIZE_BYTES)
            outcome = await send(
                derivation.build_txn_with_history(
                    compares, operations, changes, instant, unique, bucket.requester
                )
            )
            # After an unknown outcome the transaction may have been applied, or may still be.
            if outcome.succeeded or not outcome.certain:
                break
            changed = [
                each.object_key for each in changes if each.kind in CURRENT_VERSION_CHANGE_KINDS
            ]
            newest_us = await self._find_latest_change_us(changed, instant)
            if newest_us is None or not await self._conditions_still_hold(compares):
                break
            time_us = max(newest_us + 1, self._change_time_us(changes))
        return outcome

    async def _read_replaced_records(
        self, missing: dict[bytes, bool], before: dict[bytes, ObjectEntry]
    ) -> tuple[Compare, ...]:
        """Read the `missing` keys into `before`. Return conditions that they stay unchanged."""
        compares = []
        for key, kv in zip(missing, await self._metastore.get_many(list(missing)), strict=True):
            revision = 0 if kv is None else kv.mod_revision
            if kv is not None:
                before[key] = ObjectEntry(key, record_or_placeholder(key, kv.value), revision)
            if not missing[key]:
                compares.append(key_unchanged_condition(key, revision))
        return tuple(compares)

    def _change_time_us(self, changes: Sequence[derivation.DerivedChange]) -> int:
        """Return the current time, advanced if these keys' history is ahead of the local clock."""
        now_us = self._clock.now_ns() // 1000
        if not self._clock_offsets:
            return now_us
        now = self._clock.monotonic()
        leads = (self._clock_offsets.get(each.object_key, (0, 0.0)) for each in changes)
        return now_us + max((lead for lead, until in leads if now < until), default=0)

    async def _find_latest_change_us(
        self, object_keys: Sequence[bytes], instant: Instant
    ) -> int | None:
        """Return the time of these objects' latest change, or None if it precedes `instant`."""
        if not object_keys:
            return None
        results = await self._metastore.read(
            [_past_states_range_from(key, instant) for key in object_keys]
        )
        times = []
        for key, result in zip(object_keys, results, strict=True):
            if not result.kvs:
                continue
            newest = history_keys.instant_of_history_key(result.kvs[-1].key)
            if result.more:
                newest = await self._search_latest_change(key, newest)
            if newest.generation == instant.generation:  # otherwise the bucket has changed
                times.append(newest.time_us)
                self._remember_clock_offset(key, newest.time_us)
        return max(times, default=None)

    async def _search_latest_change(self, object_key: bytes, known: Instant) -> Instant:
        """Return when an object last changed, searching on from `known` within its generation.

        Ranges cannot be read backwards, so this doubles its step until it passes the last state,
        and then halves it.
        """
        step_us = 1000
        while True:
            probe = Instant(known.generation, known.time_us + step_us)
            result = await self._metastore.range(_past_states_range_from(object_key, probe))
            if result.kvs:
                newest = history_keys.instant_of_history_key(result.kvs[-1].key)
                if not result.more or newest.generation != known.generation:
                    return newest
                known, step_us = newest, step_us * 2
            elif step_us == 1:
                return known
            else:
                step_us //= 2

    def _remember_clock_offset(self, object_key: bytes, newest_us: int) -> None:
        lead_us = newest_us + 1 - self._clock.now_ns() // 1000
        if lead_us > 0:
            if len(self._clock_offsets) >= _CACHED_CLOCK_OFFSETS_MAX:
                self._clock_offsets.clear()
            self._clock_offsets[object_key] = (
                lead_us,
                self._clock.monotonic() + _CLOCK_OFFSET_TTL_SECONDS,
            )

    async def _conditions_still_hold(self, compares: Sequence[Compare]) -> bool:
        """Return whether a transaction's single-key conditions hold, so a retry can succeed."""
        on_keys = [each for each in compares if each.range_end is None]
        found = await self._metastore.get_many([each.key for each in on_keys])
        return all(map(matches, on_keys, found, strict=True))


def _find_replaced_records(
    compares: Sequence[Compare],
    writes: derivation.RecordWrites,
    known: Iterable[ObjectEntry | None],
) -> tuple[dict[bytes, ObjectEntry], dict[bytes, bool]]:
    """Return the known records that the writes replace or delete, and the keys to read.

    Each key to read maps to whether the transaction already requires it to be unchanged.
    """
    required: dict[bytes, int | bytes] = {}
    for compare in compares:
        if compare.key in writes and compare.target is _MOD_REVISION and compare.relation is _EQUAL:
            required[compare.key] = compare.operand
    before: dict[bytes, ObjectEntry] = {}
    for entry in known:
        if entry is not None and required.get(entry.record_key) == entry.mod_revision:
            before[entry.record_key] = entry
    missing: dict[bytes, bool] = {}
    for key, value in writes.items():
        if key in before or required.get(key) == 0:
            continue
        if value is None or not key.startswith(keys.VERSIONS):
            missing[key] = key in required
    return before, missing


def _past_states_range_from(object_key: bytes, instant: Instant) -> Range:
    return Range(
        history_keys.past_object_key(object_key, instant),
        prefix_end(history_keys.past_objects_prefix(object_key)),
        limit=_KEYS_PER_PROBE,
        keys_only=True,
    )
