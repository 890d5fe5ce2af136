"""Initializes a cluster with its first map and its root account."""

import asyncio
from collections import Counter

from gateway.metadata.errors import MetadataError
from gateway.metadata.sealing import SealingKey
from gateway.metadata.store import Metadata
from ops.config.credentials import Credentials
from ops.config.process_settings import ClusterSettings
from ops.errors import OperationFailed, convert_errors
from ops.store.cluster_settings import open_cluster
from ops.store.map_store import MapStore
from placement.cluster_map import PARTITIONS_DEFAULT, ClusterMap
from placement.map_changes import first_map
from placement.membership.view import MembershipView
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.schemes import Scheme


async def init(
    settings: ClusterSettings,
    credentials: Credentials,
    *,
    scheme: Scheme | None,
    drives: int,
    wait_seconds: float,
    partition_count: int = PARTITIONS_DEFAULT,
    discard_data: bool = False,
) -> ClusterMap:
    """Wait for `drives` drives to register, then create the first cluster map and the root account.

    Drives that hold shards belong to a cluster whose map was lost, and are accepted only with
    `discard_data`. Raises OperationFailed and MapChangeError.
    """
    clock, randomness = SystemClock(), SystemRandomness()
    stores = await open_cluster(settings, clock, randomness)
    membership, metastore, *_ = stores
    try:
        maps = MapStore(metastore)
        if (await maps.current())[0] is not None:
            raise OperationFailed("the cluster has a map already")
        view = MembershipView(membership, clock)
        try:
            async with asyncio.timeout(wait_seconds):
                while await view.load() and len(view.drives) < max(drives, 1):  # noqa: ASYNC110
                    await asyncio.sleep(0.2)
        except TimeoutError:
            raise OperationFailed(_registration_timeout_text(view, drives, wait_seconds)) from None
        if not discard_data:
            _require_drives_without_data(view)
        new = first_map(list(view.drives.values()), scheme, partition_count)
        metadata = Metadata(
            metastore,
            clock=clock,
            randomness=randomness,
            sealing_key=SealingKey(settings.cluster_key),
        )
        with convert_errors(MetadataError, to=OperationFailed):
            await metadata.accounts.ensure_root(credentials.access_key, credentials.secret_key)
        if not await maps.replace(new, 0):
            raise OperationFailed("the cluster has a map already")
        return new
    finally:
        await stores.close()


def _require_drives_without_data(view: MembershipView) -> None:
    holding = [drive for drive in view.drives.values() if drive.holds_shards]
    if holding:
        places = ", ".join(f"{drive.node} {drive.path}" for drive in holding[:3])
        more = f" and {len(holding) - 3} more" if len(holding) > 3 else ""
        raise OperationFailed(
            f"{len(holding)} drives hold data of a cluster whose metadata is lost "
            f"({places}{more}): restore its etcd, or rebuild the metadata with `ostraka admin "
            "rebuild cluster`; --discard-data creates a new map and deletes that data"
        )


def _registration_timeout_text(view: MembershipView, drives: int, wait_seconds: float) -> str:
    counts = Counter(drive.node for drive in view.drives.values())
    nodes = ", ".join(f"{name} with {counts[name]}" for name in sorted(view.nodes)) or "none"
    return (
        f"{len(view.drives)} of {max(drives, 1)} drives are registered after {wait_seconds:g} s"
        f" (nodes: {nodes})"
    )
