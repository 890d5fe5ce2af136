"""Compares a bucket's current settings with those at the time to which it is rewound."""

from collections.abc import Collection
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from gateway.domain import requesters
from gateway.metadata import keys
from gateway.metadata.buckets.notifications import with_original_event_format
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import PastSettings
from gateway.metadata.history_format.instants import Instant
from gateway.metadata.history_format.rewind_records import RewindSettingsResult
from gateway.metadata.history_format.setting_changes import (
    RECORD_FIELDS_BY_SETTING,
    differing_settings,
)
from gateway.metadata.records import BucketRecord, RecordError, decode
from gateway.metadata.rewind.replay import SettingsReplay, closest_valid_settings
from placement.metastore.interface import Metastore, Range, prefix_end
from placement.metastore.pages import iter_keys

_RECORDS_PER_READ: Final = 100


class SettingsPlan(NamedTuple):
    """The settings that a bucket will have after a rewind.

    `by` lists whose changes are undone. It includes lifecycle if they edited the lifecycle rules.
    `unmatched_requesters` are those of the request of whom no change to a setting was found.
    """

    record: BucketRecord
    outcome: RewindSettingsResult
    by: tuple[str, ...]
    unmatched_requesters: tuple[str, ...] = ()


async def plan_settings(
    metastore: Metastore,
    current: BucketRecord,
    instant: Instant,
    by: Collection[str],
    *,
    restore: bool,
) -> SettingsPlan:
    """Plan undoing bucket setting changes after `instant`, limited to requesters `by` if set."""
    try:
        replay = await _replay_changes(metastore, current, instant, by)
    except RecordError:
        if restore:
            raise
        return SettingsPlan(
            current,
            RewindSettingsResult(uncertain=tuple(RECORD_FIELDS_BY_SETTING)),
            tuple(sorted(by)),
            tuple(sorted(by)),
        )
    record = closest_valid_settings(current, replay.state) if restore else current
    different = differing_settings(record, replay.state)
    outcome = RewindSettingsResult(
        restored=tuple(
            name for name in differing_settings(current, record) if name not in different
        ),
        different=different,
        uncertain=tuple(sorted(replay.overwritten)),
    )
    unmatched = tuple(sorted(set(by) - replay.matched))
    if "lifecycle" in replay.touched:
        by = {*by, requesters.LIFECYCLE}
    return SettingsPlan(record, outcome, tuple(sorted(by)), unmatched)


def without_name_bound_settings(record: BucketRecord) -> BucketRecord:
    """Return the settings without policy and replication, for a bucket with another name."""
    return replace(record, policy=b"", policy_principals=(), replication=b"")


def _decode_past_settings(value: bytes, current: BucketRecord) -> PastSettings:
    past = decode(PastSettings, value)
    if past.bucket.notifications:
        stored_bucket, *_ = msgspec.msgpack.decode(value[1:], type=list[msgspec.Raw])
        bucket = with_original_event_format(past.bucket, stored_bucket, current.bucket_id.hex())
        past = replace(past, bucket=bucket)
    then, now = past.bucket.history, current.history
    if then is not None and now is not None and then.generation < now.renamed_generation:
        return replace(past, bucket=without_name_bound_settings(past.bucket))
    return past


async def _replay_changes(
    metastore: Metastore, current: BucketRecord, instant: Instant, by: Collection[str]
) -> SettingsReplay:
    end = prefix_end(keys.PAST_SETTINGS + current.bucket_id)
    start = history_keys.past_settings_key(current.bucket_id, instant)
    page = await metastore.range(Range(start + b"\x00", end, limit=1))
    if not page.kvs:
        return SettingsReplay(current, by)
    previous = _decode_past_settings(page.kvs[0].value, current)
    replay = SettingsReplay(previous.bucket, by)
    if not by:
        return replay
    if page.more:
        rest = Range(page.kvs[0].key + b"\x00", end, _RECORDS_PER_READ)
        async for kv in iter_keys(metastore, rest):
            following = _decode_past_settings(kv.value, current)
            replay.apply(previous.bucket, following.bucket, previous.changed_by)
            previous = following
    replay.apply(previous.bucket, current, previous.changed_by)
    return replay
