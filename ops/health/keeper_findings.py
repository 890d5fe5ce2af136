"""The part of the keeper's published progress that health depends on."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from ops.keeper.job_status import (
    BucketHistoryStatus,
    JobStatus,
    JobStatuses,
    LdapSyncStatus,
    OffsiteStatus,
    RepairStatus,
    ReplicationCounts,
    SiteStatus,
    SweepStatus,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class KeeperFindings:
    """The keeper's findings about the stored data. The defaults mean that nothing is wrong."""

    is_running: bool = True
    has_scanned: bool = True
    """Whether a scan of all objects has finished since this keeper became the leader."""
    has_rebuilt_shards: bool = False
    scanned_epoch: int | None = None
    """The map epoch of the last complete scan. None means the current epoch."""
    verified_slots: frozenset[int] | None = None
    """The map indexes of the drives online throughout the last shard scan. None means all."""
    scanned_runs: Mapping[str, bytes] = field(default_factory=dict)
    """Each node's run id, which changes at each restart, during the last shard scan.

    It is empty before the first scan, under `serve`, and for keepers of the first two releases.
    """
    written_off_slots: frozenset[int] = frozenset()
    """The map indexes of failed drives, which the last scan did not count toward redundancy."""
    is_scan_due: bool = False
    missing_shards: int = 0
    repairs_pending: int = 0
    scan_objects_left: int = 0
    scan_eta_seconds: float = 0.0
    misplaced_shards: int = 0
    scanned_tolerance: int | None = None
    """How many drives the weakest blob could lose after the last scan. None without blobs."""
    counted_tolerance: int | None = None
    """How many of the drives that are online now the least redundant scanned blob can lose."""
    unreadable_blobs: int = 0
    damaged_records: int = 0
    damaged_shards: int = 0
    is_deletion_held: bool = False
    is_metadata_behind: bool = False
    halted_orphans: int = 0
    set_aside_blobs: int = 0
    reclaimed_early_blobs: int = 0
    bucket_history: BucketHistoryStatus = field(default_factory=BucketHistoryStatus)
    site: SiteStatus = field(default_factory=SiteStatus)
    offsite: OffsiteStatus = field(default_factory=OffsiteStatus)
    ldap: LdapSyncStatus = field(default_factory=LdapSyncStatus)
    replicated: tuple[ReplicationCounts, ...] = ()
    stalled_jobs: Mapping[str, JobStatus] = field(default_factory=dict)


def keeper_findings_of(jobs: JobStatuses) -> KeeperFindings:
    repair, sweep = jobs.repair or RepairStatus(), jobs.sweep or SweepStatus()
    counts = repair.stored.by_tolerance if repair.stored else {}
    blobs = {-1 if left == "lost" else int(left): one.blobs for left, one in counts.items()}
    counted = min((left for left, count in blobs.items() if count), default=None)
    unreadable = blobs.get(-1, 0) if counts else repair.unreadable
    return KeeperFindings(
        is_running=jobs.repair is not None,
        has_scanned=bool(repair.epoch),
        has_rebuilt_shards=repair.rebuilt_shards > 0,
        scanned_epoch=repair.epoch,
        verified_slots=frozenset(repair.covered_slots),
        scanned_runs=repair.scanned_runs,
        written_off_slots=frozenset(repair.written_off_slots),
        is_scan_due=repair.due,
        missing_shards=repair.missing,
        repairs_pending=repair.pending + (jobs.reencoding.pending if jobs.reencoding else 0),
        scan_objects_left=int(repair.left or 0),
        scan_eta_seconds=repair.eta_seconds or 0.0,
        misplaced_shards=repair.misplaced_shards or 0,
        scanned_tolerance=repair.tolerance,
        counted_tolerance=counted if counts else repair.tolerance,
        unreadable_blobs=max(unreadable, repair.unrepairable),
        damaged_records=repair.damaged_records.count,
        damaged_shards=jobs.scrub.damaged if jobs.scrub else 0,
        is_deletion_held=bool(
            jobs.snapshot and (jobs.snapshot.behind or jobs.snapshot.unconfirmed)
        ),
        is_metadata_behind=bool(jobs.snapshot and jobs.snapshot.behind),
        halted_orphans=sweep.halted_orphans,
        set_aside_blobs=sweep.set_aside_blobs,
        reclaimed_early_blobs=sweep.reclaimed_early_blobs,
        bucket_history=jobs.bucket_history or BucketHistoryStatus(),
        site=jobs.site or SiteStatus(),
        offsite=jobs.offsite or OffsiteStatus(),
        ldap=jobs.ldap or LdapSyncStatus(),
        replicated=tuple(jobs.replication.replicated) if jobs.replication else (),
        stalled_jobs={name: job for name, job in jobs.items() if job.stall},
    )
