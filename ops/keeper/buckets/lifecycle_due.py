"""Computes the earliest time at which lifecycle rules could act on a record. No I/O.

Each result is a lower bound that holds until the record, another version of its key, or the rules
change. Dates are taken as stored, because a clock jump can only make an object count as younger.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial

from gateway.domain.lifecycle import (
    LifecycleRules,
    current_expiry,
    midnight_after_days_ms,
    rule_matches,
    upload_expiry,
)
from gateway.domain.object_lock import ObjectLock
from gateway.domain.transitions import current_transition_target, noncurrent_transition_target
from gateway.metadata import keys
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.records import UploadRecord

NOW = 0
NEVER = 1 << 62


def object_expiry_ms(rules: LifecycleRules, current: ObjectEntry, day_ms: int) -> int:
    record = current.record
    expiry = current_expiry(
        rules,
        current.key,
        tags=record.tags,
        size_bytes=record.size_bytes,
        modified_ms=record.modified_ms,
        day_ms=day_ms,
    )
    return NEVER if expiry is None else expiry.at_ms


def marker_expiry_ms(rules: LifecycleRules, marker: ObjectEntry, day_ms: int) -> int:
    """Return when a current delete marker could expire, once its key has no other version."""
    return min(_marker_times_ms(rules, marker, day_ms), default=NEVER)


def _marker_times_ms(rules: LifecycleRules, marker: ObjectEntry, day_ms: int) -> Iterator[int]:
    for rule in rules:
        if rule.enabled and rule.expire_lone_markers and marker.key.startswith(rule.prefix):
            yield NOW
        if rule_matches(rule, marker.key, marker.record.tags, 0):
            is_bounded = rule.size_above_bytes is not None or rule.size_below_bytes is not None
            for days in (None if is_bounded else rule.expire_days, rule.marker_days):
                if days is not None:
                    yield midnight_after_days_ms(marker.record.modified_ms, days, day_ms)


def version_expiry_ms(
    rules: LifecycleRules,
    version: ObjectEntry,
    current: ObjectEntry | None,
    *,
    succeeded_ms: int,
    newer: int,
    day_ms: int,
) -> int:
    """Return when a noncurrent version could expire, by itself or with its key's `current` one."""
    record, times = version.record, [NEVER]
    lock = ObjectLock(record.retention, record.legal_hold)
    if lock.is_held:
        return NEVER
    for rule in rules:
        is_surplus = newer >= rule.noncurrent_kept
        matches = partial(rule_matches, rule, version.key)
        if (
            rule.noncurrent_days is not None
            and is_surplus
            and matches(record.tags, record.size_bytes)
        ):
            times.append(midnight_after_days_ms(succeeded_ms, rule.noncurrent_days, day_ms))
        if current is not None:
            newest = current.record
            object_days = rule.expire_days if rule.expire_all_versions else None
            days = rule.marker_days if newest.delete_marker else object_days
            if days is not None and matches(newest.tags, newest.size_bytes):
                times.append(midnight_after_days_ms(newest.modified_ms, days, day_ms))
    return max(min(times), NOW if lock.retention is None else min(lock.retention[1], NEVER))


def upload_expiry_ms(rules: LifecycleRules, key: bytes, upload: UploadRecord, day_ms: int) -> int:
    name = keys.s3_key_of_record_key(keys.object_key_of_upload(key)).decode()
    expiry = upload_expiry(rules, name, begun_ms=upload.created_ms, day_ms=day_ms)
    return NEVER if expiry is None else expiry.at_ms


def object_transition_ms(
    rules: LifecycleRules, current: ObjectEntry, now_ms: int, day_ms: int
) -> int:
    record = current.record
    target_at = partial(
        current_transition_target,
        rules,
        current.key,
        tags=record.tags,
        size_bytes=record.size_bytes,
        modified_ms=record.modified_ms,
        storage_class=record.storage_class,
        day_ms=day_ms,
    )
    times = (
        midnight_after_days_ms(record.modified_ms, move.days, day_ms)
        if move.at_ms is None
        else move.at_ms
        for rule in rules
        if current.key.startswith(rule.prefix)
        for move in rule.transitions
    )
    return _first_move_ms(times, lambda at_ms: target_at(now_ms=max(at_ms, now_ms)))


def version_transition_ms(
    rules: LifecycleRules,
    version: ObjectEntry,
    *,
    succeeded_ms: int,
    newer: int,
    now_ms: int,
    day_ms: int,
) -> int:
    record = version.record
    target_at = partial(
        noncurrent_transition_target,
        rules,
        version.key,
        tags=record.tags,
        size_bytes=record.size_bytes,
        succeeded_ms=succeeded_ms,
        newer=newer,
        storage_class=record.storage_class,
        day_ms=day_ms,
    )
    times = (
        midnight_after_days_ms(succeeded_ms, move.days, day_ms)
        for rule in rules
        if version.key.startswith(rule.prefix)
        for move in rule.noncurrent_transitions
    )
    return _first_move_ms(times, lambda at_ms: target_at(now_ms=max(at_ms, now_ms)))


def _first_move_ms(times_ms: Iterable[int], target_at: Callable[[int], str | None]) -> int:
    return next((at_ms for at_ms in sorted(times_ms) if target_at(at_ms) is not None), NEVER)
