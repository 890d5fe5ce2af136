"""The state of a running shard scan, and its copy in the metadata, from which a new leader resumes."""

import logging
from collections.abc import Sequence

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
    def from_placement_view(cls, view: PlacementView) -> "ScanFindings":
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
