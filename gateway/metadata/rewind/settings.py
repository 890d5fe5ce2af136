"""Compares a bucket's settings with those at a rewind's instant."""

from collections.abc import Collection
from typing import Final, NamedTuple

from gateway.metadata import keys
from gateway.metadata.bucket_history import history_keys
from gateway.metadata.bucket_history.history_records import PastSettings
from gateway.metadata.bucket_history.instants import Instant
from gateway.metadata.bucket_history.rewind_records import SettingsOutcome
from gateway.metadata.bucket_history.setting_changes import SETTINGS, differing_settings
from gateway.metadata.records import BucketRecord, RecordError, decode
from gateway.metadata.rewind.replay import SettingsReplay, closest_valid_settings
from placement.metastore.interface import Metastore, Range, prefix_end

_RECORDS_PER_READ: Final = 100


class SettingsPlan(NamedTuple):
    """The settings that a rewind leaves. `touched` names those that its requesters changed."""

    record: BucketRecord
    outcome: SettingsOutcome
    touched: Collection[str]


async def plan_settings(
    metastore: Metastore,
    current: BucketRecord,
    instant: Instant,
    by: Collection[str],
    *,
    restore: bool,
) -> SettingsPlan:
    """Plan undoing the changes after `instant`: those of the requesters `by`, or else all."""
    try:
        replay = await _replay(metastore, current, instant, by)
    except RecordError:
        if restore:
            raise
        return SettingsPlan(current, SettingsOutcome(uncertain=tuple(SETTINGS)), ())
    record = closest_valid_settings(current, replay.state) if restore else current
    different = differing_settings(record, replay.state)
    outcome = SettingsOutcome(
        restored=tuple(
            name for name in differing_settings(current, record) if name not in different
        ),
        different=different,
        uncertain=tuple(sorted(replay.overwritten)),
    )
    return SettingsPlan(record, outcome, replay.touched)


async def _replay(
    metastore: Metastore, current: BucketRecord, instant: Instant, by: Collection[str]
) -> SettingsReplay:
    end = prefix_end(keys.PAST_SETTINGS + current.bucket_id)
    start = history_keys.past_settings_key(current.bucket_id, instant)
    page = await metastore.range(Range(start + b"\x00", end, limit=1))
    if not page.kvs:
        return SettingsReplay(current, by)
    previous = decode(PastSettings, page.kvs[0].value)
    replay = SettingsReplay(previous.bucket, by)
    if not by:
        return replay
    while page.more:
        page = await metastore.range(Range(page.kvs[-1].key + b"\x00", end, _RECORDS_PER_READ))
        for kv in page.kvs:
            following = decode(PastSettings, kv.value)
            replay.apply(previous.bucket, following.bucket, previous.changed_by)
            previous = following
    replay.apply(previous.bucket, current, previous.changed_by)
    return replay
