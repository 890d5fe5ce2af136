"""Describes redundancy, recovery, background jobs and drives for `ostraka admin status`. No I/O."""

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from msgspec import UNSET

from ops.admin.status import DriveStatus, RecordsStatus, StatusResponse
from ops.health.problems import Code
from ops.health.recovery_progress import recovery_progress_text
from ops.health.text import amount_text, drive_class_text
from ops.keeper.job_status import (
    BucketHistoryStatus,
    DamagedRecordsStatus,
    JobRateStatus,
    JobStatus,
    RedundancyCount,
    RepairStatus,
    ScrubStatus,
    SnapshotStatus,
)
from ops.store.drive_reports import USABLE_CONDITIONS
from ops.text.language import translate
from ops.text.units import count_text, duration_text, size_text
from placement.recovery_speed import RecoverySpeed

_JOB_LABELS: Final = {
    "repair": "shard check",
    "moves": "rebalancing",
    "garbage": "garbage collection",
    "garbage-count": "garbage count",
    "sweep": "orphan sweep",
    "scrub": "integrity check",
    "snapshot": "metadata copy",
    "lifecycle": "lifecycle rules",
    "transitions": "lifecycle transitions",
    "lifecycle-changes": "lifecycle due dates",
    "history-sizes": "sizes of bucket history",
    "bucket-re-encoding": "re-encoding of buckets",
    "moved-groups": "clean-up after re-encoding",
    "inventories": "inventory reports",
    "accounting": "bucket sizes",
    "bucket-history": "bucket history",
    "census": "redundancy count",
    "departures": "offline drive watch",
    "quarantine": "orphan quarantine",
    "ranges": "rebuild",
    "site": "site status",
    "site-journal": "journal of changes",
    "offsite": "offsite status",
    "offsite-transfer": "offsite copy",
    "standby": "copy from the primary",
    "speeds": "speed check",
    "time": "clock check",
    "uploads": "upload cleanup",
}
"""Plain names for the background jobs whose own name is not clear."""
_JOBS_WITH_OWN_LINE: Final = ("moves", "scrub", "snapshot")
_DRIVE_CONDITION_LABELS: Final = {"up": "online", "away": "offline", "silent": "not responding"}
_REDUNDANCY_UNCERTAIN_CODES: Final = (
    Code.REDUNDANCY_REDUCED,
    Code.NO_REDUNDANCY_LEFT,
    Code.NOT_SCANNED_YET,
    Code.NO_KEEPER,
    Code.OLD_GATEWAY,
)


def status_details(response: StatusResponse, now_seconds: float) -> Iterator[tuple[str, str]]:
    """Yield a (label, text) line for each status topic that has something to report."""
    jobs = response.jobs
    repair = jobs.repair or RepairStatus()
    yield "state", response.state
    if repair.stored and (redundancy := redundancy_text(repair.stored, now_seconds)):
        yield "redundancy", redundancy
    for state in response.known_health().drive_classes:
        yield f"{state.name} drives", drive_class_text(state)
    if recovery := recovery_text(response):
        yield "recovery", recovery
    if response.moving:
        yield (
            "rebalancing",
            shard_moves_text(response.drives, jobs.moves.waits_for if jobs.moves else ()),
        )
    speed = response.recovery_speed
    if speed and (repair.partitions_left or speed != RecoverySpeed.NORMAL.value):
        yield "recovery speed", speed
    if response.records:
        yield "records", metastore_text(response.records)
    if stored := response.format:
        yield "format", f"{stored.number}. Release {stored.oldest_release} or newer opens it."
    if jobs.scrub:
        yield _JOB_LABELS["scrub"], scrub_text(jobs.scrub)
    if jobs.snapshot:
        yield _JOB_LABELS["snapshot"], snapshot_text(jobs.snapshot)
    if jobs.bucket_history and jobs.bucket_history.buckets:
        yield _JOB_LABELS["bucket-history"], bucket_history_text(jobs.bucket_history)
    if jobs.accounting and jobs.accounting.saved_bytes > 0:
        yield "compression", f"Saves {size_text(jobs.accounting.saved_bytes)} of object data."
    if repair.damaged_records.count:
        yield "metadata", _damaged_records_text(repair.damaged_records)
    if (former := repair.former_metadata) is not UNSET:
        yield (
            "metadata",
            (
                "The metadata was damaged or outdated, and was read from the drives"
                f" {time_ago_text(former.since_seconds, now_seconds)}. Unless you restored something,"
                f" check its disk. To clear this note, remove {former.path}"
            ),
        )
    if response.orphan_shards:
        yield (
            "orphans",
            f"Found {count_text(response.orphan_shards, 'shard')} that no object refers to.",
        )
    if jobs.sweep and jobs.sweep.disputed:
        yield (
            "orphans",
            (
                f"The shards of {', '.join(jobs.sweep.disputed)} disagree about which object they"
                " belong to, so none of them is deleted."
            ),
        )
    for name, job in jobs.items():
        # The shard check waits for rebuilds and moves, so its estimate would be wrong.
        is_waiting = name == "repair" and repair.partitions_left > 0
        progress = "" if is_waiting or name in _JOBS_WITH_OWN_LINE else progress_text(job)
        for text in filter(None, (progress, failure_text(job, now_seconds))):
            yield _JOB_LABELS.get(name, name), text


def metastore_text(records: RecordsStatus) -> str:
    """Say which database holds a cluster's metadata and how large it is, in the user's language."""
    store = "etcd" if records.store == "etcd" else records.database or "PostgreSQL"
    sentences = [translate("records.place", store=store)]
    if records.size_bytes is not None:
        key = "records.count_and_size" if records.estimated_count else "records.size"
        size = size_text(records.size_bytes)
        sentences.append(translate(key, number=records.estimated_count, size=size))
    if records.standbys:
        sentences.append(translate("records.standbys", count=records.standbys))
    if records.writer:
        sentences.append(translate("records.writer", keeper=records.writer))
    return " ".join(sentences)


def recovery_text(response: StatusResponse) -> str:
    """Say whether lost shards are being rebuilt or have been. Return "" if none was lost."""
    repair, health = response.jobs.repair or RepairStatus(), response.known_health()
    rebuilt = (
        f" Rebuilt {count_text(repair.rebuilt_shards, 'shard')} in total."
        if repair.rebuilt_shards
        else ""
    )
    offline = [drive for drive in response.drives if drive.state not in USABLE_CONDITIONS]
    is_drive_missing = any(drive.map_state != "out" for drive in offline)
    progress = recovery_progress_text(repair)
    if progress and repair.partitions_left:
        return f"In progress: {progress}."
    if not health.reads_work and (offline or rebuilt):
        return f"Not complete: some objects cannot be read.{rebuilt}"
    if is_drive_missing:
        advice = "To finish, bring the offline drives back, replace them, or mark them as lost."
        return f"Not complete.{rebuilt} {advice}"
    if not (progress or offline or rebuilt):
        return ""
    if any(map(health.has, _REDUNDANCY_UNCERTAIN_CODES)):
        return f"Not complete: full redundancy is not confirmed yet.{rebuilt}"
    if response.moving:
        return rebuilt.lstrip()  # no shard is missing, and the moves have their own line
    if response.repairs_pending:
        return f"Not complete: the store is checking all objects for missing shards.{rebuilt}"
    return f"Complete: every object has all its shards.{rebuilt}"


def redundancy_text(stored: RedundancyCount, now_seconds: float) -> str:
    """Say how many drives the stored data can still lose, starting with the weakest data."""
    amounts = {left: amount for left, amount in stored.by_tolerance.items() if amount.blobs}
    sentences = [
        f"{'All data' if len(amounts) == 1 else 'Some data'} ({size_text(amount.bytes)})"
        f" {_tolerance_phrase(left)}."
        for left, amount in amounts.items()
    ]
    age = time_ago_text(stored.began_at_seconds, now_seconds)
    return f"{' '.join(sentences)} Counted {age}." if sentences else ""


def _tolerance_phrase(drives: str) -> str:
    if drives == "lost":
        return "cannot be read"
    if drives == "0":
        return "cannot survive the loss of a drive"
    return f"survives the loss of {drives} drive{'' if drives == '1' else 's'}"


def shard_moves_text(drives: Sequence[DriveStatus], waits_for: Collection[str]) -> str:
    """Describe the shard moves after a drive change, and the offline drives that block them."""
    text = "Shards are moving after the last drive change."
    if left := sum(drive.shards for drive in drives if drive.map_state == "draining"):
        text += f" Draining drives still hold {count_text(left, 'shard')}."
    if offline := [drive.path for drive in drives if drive.id in waits_for]:
        text += f" The moves cannot finish while these drives are offline: {', '.join(offline)}"
    return text


def scrub_text(scrub: ScrubStatus) -> str:
    """Describe the progress and the findings of the scrub."""
    damage = count_text(scrub.damaged, "damaged shard") if scrub.damaged else "no damage"
    text = (
        f"Verified {count_text(scrub.shards, 'shard')} and found {damage}."
        f" Pass {scrub.number} is {scrub.partition / max(scrub.partitions, 1):.0%} done."
    )
    if scrub.different:
        text += f" Objects or parts that do not match their checksum: {scrub.different:,}."
    if scrub.number > 1:
        text += f" All data was verified in the last {duration_text(scrub.oldest_age_seconds)}."
    if scrub.waiting_drives:
        text += (
            f" Waiting for {count_text(scrub.waiting_drives, 'drive')} (offline, recovering or not"
            " upgraded)."
        )
    return text


def snapshot_text(snapshot: SnapshotStatus) -> str:
    """Describe the age and the state of the metadata's copy on the drives."""
    age = duration_text(snapshot.age_seconds)
    if snapshot.number is UNSET:
        return f"Not checked yet. The keeper started {age} ago."
    if snapshot.running:
        text = f"A new copy is being written to the drives. Updated {age} ago."
    else:
        text = f"Stored on the drives, updated {age} ago."
    if snapshot.behind:
        text += (
            " The metadata in use is older than the drives, so nothing is deleted: see"
            " `ostraka admin rebuild`."
        )
    elif snapshot.unconfirmed:
        text += (
            " The metadata was rebuilt and is not confirmed: `ostraka admin rebuild later` shows"
            " what it lacks."
        )
    return text


def bucket_history_text(history: BucketHistoryStatus) -> str:
    """Say how much the histories of all buckets hold, and which hold the most."""
    text = (
        f"Retains {size_text(history.size_bytes)} in {count_text(history.records, 'change')}"
        f" of {count_text(history.buckets, 'bucket')}."
    )
    largest = sorted(history.largest.items(), key=lambda item: -item[1].size_bytes)[:3]
    named = [f"{name} ({size_text(each.size_bytes)})" for name, each in largest if each.size_bytes]
    return f"{text} Largest: {', '.join(named)}." if named else text


def _damaged_records_text(damaged: DamagedRecordsStatus) -> str:
    unnamed = damaged.count - len(damaged.keys)
    more = f" and {unnamed} more" if unnamed > 0 else ""
    return (
        f"{count_text(damaged.count, 'metadata record')} {'is' if damaged.count == 1 else 'are'}"
        f" damaged and could not be repaired: {'; '.join(damaged.keys)}{more}. Upload these"
        " objects again, or delete them."
    )


def progress_text(job: JobStatus) -> str:
    """Describe a background job's remaining work and rate. Return "" if it has no backlog."""
    if not isinstance(job, JobRateStatus) or not (job.left or job.eta_seconds):
        return ""
    parts = [f"{amount_text(job.left, job.unit)} left"] if job.left else []
    if job.per_second >= 1:
        parts.append(f"{amount_text(job.per_second, job.unit)} per second")
    if job.eta_seconds:
        parts.append(f"done in {duration_text(job.eta_seconds)}")
    return f"{', '.join(parts)}."


def failure_text(job: JobStatus, now_seconds: float) -> str:
    """Describe a background job's last error. Return "" if the job has succeeded since."""
    if job.last_error_seconds is None or job.recovered:
        return ""
    age = time_ago_text(job.last_error_seconds, now_seconds)
    total = f" ({job.failures:,} times in total)" if job.failures > 1 else ""
    return f"Failed {age}{total} and will be retried. {job.last_error}"


def drive_status_text(condition: str, map_state: str, *, is_empty: bool) -> str:
    """Combine a drive's condition with its state in the cluster map."""
    text = _DRIVE_CONDITION_LABELS.get(condition, condition)
    if map_state == "up":
        return text
    if map_state == "out":
        return "marked lost"
    use = {"new": "not in use", "draining": "draining"}.get(map_state, map_state)
    if condition not in ("up", "full"):
        return f"{text}, {use}"
    return "drained" if map_state == "draining" and is_empty else use


def drive_space_cells(condition: str, free_bytes: int, capacity_bytes: int) -> tuple[str, str]:
    """Return a drive's free space and size, which are unknown while it is offline."""
    if condition not in USABLE_CONDITIONS:
        return "", ""
    return size_text(free_bytes), size_text(capacity_bytes)


def time_ago_text(then_seconds: float, now_seconds: float) -> str:
    return f"{duration_text(max(now_seconds - then_seconds, 0))} ago"
