"""The part of the keeper's published progress that health depends on."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class KeeperFacts:
    """The keeper's findings about the stored data. The defaults describe a keeper that has found nothing wrong."""

    is_running: bool = True
    has_scanned: bool = True
    """Whether a scan of all objects has finished since this keeper began to lead."""
    scanned_epoch: int | None = None
    """The map epoch of the last complete scan. None means the current epoch."""
    verified_slots: frozenset[int] | None = None
    """Drives that were online during all of the last scan. None means all drives."""
    written_off_slots: frozenset[int] = frozenset()
    """Failed drives that the last complete scan did without, so that the counts below do not rely on them."""
    repairs_pending: int = 0
    scan_objects_left: int = 0
    scan_eta_seconds: float = 0.0
    misplaced_shards: int = 0
    scanned_tolerance: int | None = None
    """The tolerance of the weakest blob when the last scan ended. None if there was no blob."""
    counted_tolerance: int | None = None
    """The tolerance of the weakest counted blob with the drives that are online now."""
    unreadable_blobs: int = 0
    damaged_records: int = 0
    damaged_shards: int = 0
    is_deletion_held: bool = False
    halted_orphans: int = 0
    set_aside_blobs: int = 0
    reclaimed_early_blobs: int = 0


def keeper_facts_of(duties: Mapping[str, Mapping[str, Any]]) -> KeeperFacts:
    """Parse the progress that keepers publish, by duty. Keepers of earlier releases omit some fields."""
    repair, snapshot = duties.get("repair", {}), duties.get("snapshot", {})
    sweep = duties.get("sweep", {})
    counts = (repair.get("stored") or {}).get("by_tolerance", {})
    blobs = {-1 if left == "lost" else int(left): one["blobs"] for left, one in counts.items()}
    counted = min((left for left, count in blobs.items() if count), default=None)
    unreadable = blobs.get(-1, 0) if counts else repair.get("unreadable", 0)
    return KeeperFacts(
        is_running=bool(repair),
        has_scanned=bool(repair.get("epoch")),
        scanned_epoch=int(repair.get("epoch", 0)),
        verified_slots=frozenset(repair.get("covered_slots", ())),
        written_off_slots=frozenset(repair.get("written_off_slots", ())),
        repairs_pending=int(repair.get("pending", 1))
        + int(duties.get("re-encoding", {}).get("pending", 0)),
        scan_objects_left=int(repair.get("left") or 0),
        scan_eta_seconds=float(repair.get("eta_seconds") or 0),
        misplaced_shards=int(repair.get("misplaced_shards") or 0),
        scanned_tolerance=repair.get("tolerance"),
        counted_tolerance=counted if counts else repair.get("tolerance"),
        unreadable_blobs=max(unreadable, repair.get("unrepairable", 0)),
        damaged_records=int(repair.get("damaged_records", {}).get("count", 0)),
        damaged_shards=int(duties.get("scrub", {}).get("damaged", 0)),
        is_deletion_held=bool(snapshot.get("behind") or snapshot.get("unconfirmed")),
        halted_orphans=int(sweep.get("halted_orphans", 0)),
        set_aside_blobs=int(sweep.get("set_aside_blobs", 0)),
        reclaimed_early_blobs=int(sweep.get("reclaimed_early_blobs", 0)),
    )
