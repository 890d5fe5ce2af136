"""Health rules about bucket history: the space that it takes, and the keeper's work on it."""

from collections.abc import Iterator, Sequence
from typing import Final

from ops.health.drives import Drive
from ops.health.inputs import HealthInputs, ObservedEtcdState
from ops.health.problems import Code, problem
from ops.health.result import Problem
from ops.keeper.bucket_history.limit_rules import CHANGE_SIZE_BYTES
from ops.text.units import size_text
from placement.cluster_map import ClusterMap, DriveState

USED_SHARE_MAX: Final = 0.7
"""The used fraction of space at which to warn about history. It is low, as deletes free nothing."""
HISTORY_TO_FREE_RATIO_MIN: Final = 1 / 3
"""The minimum size of bucket history, relative to the free space, that causes a space warning."""
SEQUENCER_STALLED_SECONDS: Final = 120
EXPIRY_STALLED_SECONDS: Final = 3600
_FULL_PERCENT: Final = 100


def history_problems(
    inputs: HealthInputs, cluster: ClusterMap, drives: Sequence[Drive]
) -> Iterator[Problem]:
    history = inputs.keeper.bucket_history
    if not history.buckets:
        return
    if history.sequencer_stalled_seconds > SEQUENCER_STALLED_SECONDS:
        yield problem(Code.HISTORY_NOT_NUMBERED, for_seconds=history.sequencer_stalled_seconds)
    if history.expiry_stalled_seconds > EXPIRY_STALLED_SECONDS:
        yield problem(Code.HISTORY_NOT_EXPIRING, for_seconds=history.expiry_stalled_seconds)
    for bucket, seconds in history.future_seconds.items():
        yield problem(Code.HISTORY_IN_FUTURE, bucket=bucket, ahead_seconds=seconds)
    for account, percent in history.limit_percents.items():
        code = Code.HISTORY_AT_LIMIT if percent >= _FULL_PERCENT else Code.HISTORY_NEAR_LIMIT
        yield problem(code, account=account, percent=percent)
    for one in history.limit_forecasts:
        yield problem(
            Code.HISTORY_LIMIT_AHEAD, account=one.account, limit=one.limit, eta_seconds=one.seconds
        )
    with_parity = history.size_bytes * cluster.scheme.width // cluster.scheme.k
    if percent := _history_warning_percent(with_parity, *_drive_space(drives)):
        yield problem(Code.HISTORY_FILLS_DRIVES, percent=percent, size=size_text(with_parity))
    if inputs.database.holds_records:  # PostgreSQL does not tell how much space it has left
        return
    metadata = inputs.metadata
    stores = metadata.members if isinstance(metadata, ObservedEtcdState) else [metadata]
    in_metadata = history.records * CHANGE_SIZE_BYTES
    percents = [_history_warning_percent(in_metadata, s.size_bytes, s.quota_bytes) for s in stores]
    if percent := max(percents, default=0):
        yield problem(Code.HISTORY_FILLS_METADATA, percent=percent, size=size_text(in_metadata))


def _history_warning_percent(history_bytes: int, used_bytes: int, capacity_bytes: int) -> int:
    """Return the percentage of space used if bucket history is filling the store, or else 0."""
    if not capacity_bytes or used_bytes < USED_SHARE_MAX * capacity_bytes:
        return 0
    if history_bytes <= HISTORY_TO_FREE_RATIO_MIN * max(capacity_bytes - used_bytes, 0):
        return 0
    return round(100 * used_bytes / capacity_bytes)


def _drive_space(drives: Sequence[Drive]) -> tuple[int, int]:
    """Return the used and total bytes of the drives in use. A shared filesystem counts once."""
    reports = {
        (drive.place.host, drive.report.device or drive.place.drive_id): drive.report
        for drive in drives
        if drive.place.state is DriveState.UP and not drive.is_lost
    }.values()
    capacity_bytes = sum(report.capacity_bytes for report in reports)
    return capacity_bytes - sum(report.free_bytes for report in reports), capacity_bytes
