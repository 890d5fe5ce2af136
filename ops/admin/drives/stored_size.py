"""Estimates how many bytes all shards take now, at a cost that does not grow with their number.

The keeper's count can be hours old, and a filesystem's used space includes other programs' files. Shard counts are
always current, so they are multiplied by the mean size of a sample. Blob ids are random, which makes any run of a
drive's index a random sample.
"""

import asyncio
import logging
from collections.abc import Sequence

from ops.admin.drives.views import DriveView
from ops.config.process_settings import NODE
from ops.keeper.job_status import JobStatuses
from ops.store.clients import Clients
from ops.store.drive_reports import USABLE_CONDITIONS
from placement.cluster_map import DriveState
from placement.errors import PlacementError
from placement.ids import BlobId
from placement.schemes import Scheme
from storage_node.interface import ShardId, ShardInfo

SAMPLED_DRIVES = 16
SAMPLED_SHARDS = 256
"""The number of shards sampled on each drive. Each costs one disk seek."""
TIMEOUT_SECONDS = 10.0

log = logging.getLogger("ostraka.admin")


async def estimate_stored_bytes(
    clients: Clients, drives: Sequence[DriveView], jobs: JobStatuses
) -> int | None:
    """Return the bytes that all shards take, or None if no drive could be sampled."""
    served = [
        drive for drive in drives if drive.slot is not None and drive.condition in USABLE_CONDITIONS
    ]
    holding = [drive for drive in served if drive.shards]
    if not holding:
        return 0 if served else None
    chosen = holding[:: -(-len(holding) // SAMPLED_DRIVES)]
    samples = await asyncio.gather(
        *(
            _sample_drive_shards(clients, drive, number / len(chosen))
            for number, drive in enumerate(chosen)
        )
    )
    sizes = [shard.length + len(shard.envelope) for sample in samples for shard in sample]
    if not sizes:
        return None
    count = sum(drive.shards for drive in holding)
    absent = sum(
        drive.condition not in USABLE_CONDITIONS and drive.state != DriveState.OUT.value
        for drive in drives
        if drive.slot is not None
    )
    estimate = sum(sizes) * count // len(sizes)
    used = sum(drive.capacity_bytes - drive.free_bytes for drive in served)
    with_absent = (len(served) + absent) / len(served)
    if len(sizes) >= count:
        return int(estimate * with_absent)
    # A sample can miss a few large objects among many small ones, which the keeper's count includes. It can also
    # contain too many of them, but shards cannot take more than the filesystems have in use.
    counted = counted_stored_bytes(clients.topology.map.scheme, jobs) or 0
    return int(min(max(estimate * with_absent, counted), used * with_absent))


async def _sample_drive_shards(
    clients: Clients, drive: DriveView, position: float
) -> Sequence[ShardInfo]:
    """List shards from `position` (0 to 1) of the index on, so that drives do not all list the same blobs."""
    node = clients.live_nodes.get(drive.node or NODE)
    if node is None:
        return ()
    start = int(position * max(0.0, 1 - SAMPLED_SHARDS / drive.shards) * (1 << 128))
    after = ShardId(BlobId(start.to_bytes(16, "big")), 0) if start else None
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            return await node.list(drive.drive, after, SAMPLED_SHARDS)
    except (PlacementError, TimeoutError) as error:
        log.warning("cannot sample the shards of drive %s: %r", drive.path, error)
        return ()


def counted_stored_bytes(scheme: Scheme, jobs: JobStatuses) -> int | None:
    """Return the keeper's last count of the bytes in all shards, or None if it has none."""
    stored = jobs.repair and jobs.repair.stored
    if not stored:
        return None
    plain = sum(amount.bytes for amount in stored.by_tolerance.values())
    return plain * scheme.width // scheme.k
