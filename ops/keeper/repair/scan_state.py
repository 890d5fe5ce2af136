"""The progress and results of shard scans, and the saved state from which a new leader resumes."""

import logging
from collections.abc import Mapping, Sequence

import msgspec

from gateway.metadata import keys
from gateway.metadata.records import BlobRef, Record, RecordError, decode, encode
from ops.keeper.repair.placement_view import PlacementView
from ops.keeper.repair.shard_scan import ScanPosition
from placement.errors import MetastoreUnavailable
from placement.ids import DriveId
from placement.metastore.interface import Compare, DeleteRange, Metastore, Operation, Put, Txn

_SAVED_SCAN_KEY = keys.REPAIR + b"scan"
log = logging.getLogger("ostraka.keeper.repair")


class ScanProgress(msgspec.Struct):
    """The result of the last shard scan, and the progress of the running one.

    `due` is true while a scan is needed or running. `covered` are the drives that the last complete
    scan covered, and `unseen` are drives that were offline during that scan and may return.
    `misplaced` counts shards that are not where the map of `epoch` wants them. `unlisted` counts
    objects whose part table was unreadable.
    """

    due: bool = True
    covered: frozenset[DriveId] = frozenset()
    unseen: frozenset[DriveId] = frozenset()
    written_off: frozenset[DriveId] = frozenset()
    """Drives that were lost during the whole last scan and have not returned since."""
    node_runs: Mapping[str, bytes] = msgspec.field(default_factory=dict)
    """The id of each node's process when the last scan began to read the object metadata."""
    missing: int = 0
    unreadable: int = 0
    unlisted: int = 0
    tolerance: int | None = None
    misplaced: int = 0
    examined: int = 0
    epoch: int = 0
    walked: int = 0
    """The number of blobs examined by all scans."""
    expected: int | None = None
    """The running scan's estimated number of blobs, or None if unknown."""
    known: int = 0
    """The number of blobs in the last complete scan."""

    @property
    def blobs_left_to_scan(self) -> int | None:
        """The number of blobs that the scan has yet to examine, or None if unknown."""
        if not self.due:
            return 0
        return None if self.expected is None else max(self.expected - self.examined, 0)

    def carry_over(self, old_epoch: int, new_epoch: int) -> None:
        """Let a scan of one map also count for the next map, which has the same placement."""
        if self.epoch == old_epoch:
            self.epoch = new_epoch

    def pending_shard_count(self, live: frozenset[DriveId]) -> int:
        """Return the number of shards known to be missing.

        It is at least 1 while a scan is due, or if a `live` drive has not been scanned, because
        such a drive may have just returned empty.
        """
        return max(self.missing, 1) if self.due or live - self.covered else self.missing


class ScanFindings(msgspec.Struct, array_like=True):
    """The results of a shard scan up to `position`, under the map of `epoch`.

    `live` and `lost` are the drives in those states when the scan began. `offline` are the drives
    that were waited for at any time during the scan, and `interrupted` those that failed or whose
    node restarted.
    """

    epoch: int
    live: set[DriveId]
    lost: set[DriveId]
    offline: set[DriveId]
    interrupted: set[DriveId]
    position: ScanPosition = ScanPosition()
    examined: int = 0
    missing: int = 0
    unreadable: int = 0
    unlisted: int = 0
    misplaced: int = 0
    damaged_records: int = 0
    tolerance: int | None = None
    needs_retry: bool = False

    @classmethod
    def from_placement_view(cls, view: PlacementView) -> ScanFindings:
        epoch = view.placement.map.epoch
        return cls(epoch, set(view.live), set(view.lost), set(view.awaited), set(view.lost))

    def observe(self, view: PlacementView) -> None:
        """Note the drives that are offline or lost at this point of the scan."""
        self.offline |= view.awaited
        self.interrupted |= view.lost

    def count_blob(self, ref: BlobRef, left: int) -> None:
        """Count a blob that can lose `left` more drives."""
        self.examined += 1
        self.missing += ref.m - left
        self.unreadable += left < 0
        self.tolerance = left if self.tolerance is None else min(self.tolerance, left)


class SavedScan(Record, frozen=True, kw_only=True):
    """A saved, unfinished shard scan. `findings` is None if it was still waiting for repairs.

    `totals` holds the number and size of the scanned blobs by tolerance. `node_runs` identifies the
    process of each node, so that a new leader can tell which nodes have restarted since.
    """

    findings: ScanFindings | None
    totals: dict[int, tuple[int, int]]
    node_runs: dict[str, bytes]
    known: int
    since: int = 0
    """The `since` of the checkpoints on which the findings rely, or 0 if they need none."""


async def load_scan(metastore: Metastore) -> SavedScan | None:
    (found,) = await metastore.get_many([_SAVED_SCAN_KEY])
    if found is None:
        return None
    try:
        return decode(SavedScan, found.value)
    except RecordError as error:
        log.warning("the shard scan starts over, because its saved state is damaged: %s", error)
        return SavedScan(findings=None, totals={}, node_runs={}, known=0)


async def save_scan(metastore: Metastore, scan: SavedScan | None, led: Sequence[Compare]) -> None:
    """Save a scan, or delete the saved one, unless another keeper has become the leader."""
    write: Operation = (
        DeleteRange(_SAVED_SCAN_KEY) if scan is None else Put(_SAVED_SCAN_KEY, encode(scan))
    )
    if not (await metastore.txn(Txn(tuple(led), (write,)))).succeeded:
        raise MetastoreUnavailable("another keeper has taken over the shard scan")
