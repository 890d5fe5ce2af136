"""Keeps the cluster map and the open drives of `serve` in step with the list of drives in DIR.

The list is authoritative. A drive that is added to it gets a slot in the map, at start-up or while
the store runs. A drive is removed from the list only when it is empty, and is then closed and
dropped from the map.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection
from pathlib import Path

import msgspec

from gateway.metadata import keys
from ops.config.process_settings import DriveEntry, ProcessSettings, drive_entries
from ops.rebuild.embedded.recovery import read_drive_identities
from ops.store.directory import StoreDirectoryError, load_directory
from ops.store.drive_detection import detect_drive_class
from ops.store.map_store import MapStore
from ops.store.serve_map import DriveSize, next_map
from placement.cluster_map import ClusterMap, DriveState
from placement.errors import MetastoreUnavailable, RevisionCompacted
from placement.ids import DriveId, Slot
from placement.map_changes import replace_in_slot
from placement.metastore.interface import Metastore
from placement.rpc.server import Request
from placement.runtime.attempts import ATTEMPTS_MAX
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task
from storage_node.drive.supervisor import DriveConfig
from storage_node.managed_node import ManagedNode
from storage_node.metadata_log.log import MetadataLog

log = logging.getLogger("ostraka.storage")


class ServeMapStore(MapStore):
    """Updates the cluster map of `ostraka serve` when its drives change."""

    async def record_replacement(self, slot: Slot, old: DriveId, new: DriveId) -> None:
        cluster_map, _ = await self.current()
        if cluster_map is None:
            return
        await self.change(lambda current: replace_in_slot(current, slot, new))
        log.info("slot %d: drive %s replaces drive %s", slot, new.hex(), old.hex())


def read_drive_list(settings: ProcessSettings) -> tuple[list[DriveEntry], frozenset[Slot]]:
    """Reread the list of drives from DIR. Return the drives and the slots of removed ones."""
    try:
        store = load_directory(Path(settings.directory), settings.cluster_key)
    except StoreDirectoryError:  # a first start has not written the list yet
        return settings.drives, frozenset()
    removed = frozenset(Slot(drive.slot) for drive in store.removed if drive.path)
    known = {drive.slot for drive in (*store.drives, *store.removed)}
    new = [drive for drive in settings.drives if drive.slot not in known]
    # The marker gets the paths of drives that have moved only after the start has succeeded.
    started = {drive.slot: drive for drive in settings.drives}
    listed = [
        drive if started.get(drive.slot, drive).path == drive.path else started[drive.slot]
        for drive in drive_entries(store.drives)
    ]
    return [*listed, *new], removed


def exclude_removed_drives(
    settings: ProcessSettings, cluster_map: ClusterMap | None
) -> list[DriveEntry]:
    """Return the listed drives, except those that were removed from the store.

    After DIR was lost, the list may include a removed drive's path. No new drive is created there.
    """
    slots = {drive.slot for drive in cluster_map.drives} if cluster_map else set()
    initialized = {path for path, _ in read_drive_identities(settings)}
    newest = max(slots, default=-1)
    remaining = [
        d for d in settings.drives if d.slot in slots or d.slot > newest or d.path in initialized
    ]
    for path in {drive.path for drive in settings.drives} - {drive.path for drive in remaining}:
        log.warning("drive %s was removed from this store, and is not used", path)
    return remaining


def drive_sizes(node: ManagedNode) -> dict[DriveId, DriveSize]:
    return {
        r.drive: DriveSize(r.capacity_bytes, r.device, detect_drive_class(r.path, r.device))
        for r in node.reports()
    }


def required_log_copy_count(cluster_map: ClusterMap) -> int:
    """Return how many copies a metadata log record needs to be as redundant as an object."""
    return min(cluster_map.scheme.m + 1, len(cluster_map.drives))


class StoreDrives:
    """Applies changes of the drive list and of the cluster map to the running storage process."""

    def __init__(
        self, settings: ProcessSettings, metastore: Metastore, node: ManagedNode, clock: Clock
    ) -> None:
        self._settings = settings
        self._metastore = metastore
        self._maps = ServeMapStore(metastore)
        self._node = node
        self._clock = clock
        self._lock = asyncio.Lock()
        self._following: asyncio.Task[None] | None = None
        self.metadata_log: MetadataLog | None = None

    async def start(self) -> None:
        """Start watching the map, so that the metadata log avoids draining drives."""
        await self._configure_log()
        self._following = start_restarting_task(
            self._watch_map, self._clock, "watching the cluster map"
        )

    async def close(self) -> None:
        await cancel_and_wait(self._following)

    async def _configure_log(self) -> None:
        cluster_map, _ = await self._maps.current()
        drives = () if cluster_map is None else cluster_map.drives
        self._node.leaving = frozenset(d.drive_id for d in drives if d.state is not DriveState.UP)
        if cluster_map is not None and self.metadata_log is not None:
            self.metadata_log.copies = required_log_copy_count(cluster_map)

    async def _watch_map(self) -> None:
        try:
            # the first event arrives at once
            async for _ in self._metastore.watch(keys.MAP_CURRENT):
                await self._configure_log()
        except (RevisionCompacted, MetastoreUnavailable) as error:
            log.info("the watch of the cluster map ended: %s", error)

    def handler(self) -> Callable[[Request], Awaitable[None]]:
        async def handle(request: Request) -> None:
            async with self._lock:
                reason = await self._apply_drive_list()
            request.reply(msgspec.msgpack.encode(reason))

        return handle

    async def _apply_drive_list(self) -> str:
        listed, removed = read_drive_list(self._settings)
        cluster_map, _ = await self._maps.current()
        settings = msgspec.structs.replace(self._settings, drives=listed)
        for drive in await asyncio.to_thread(exclude_removed_drives, settings, cluster_map):
            if drive.slot not in self._node.slots:
                config = DriveConfig(Slot(drive.slot), drive.path, may_adopt=drive.may_adopt)
                if reason := await self._node.add_drive(config):
                    return reason
        if not await self._update_cluster_map(removed):
            return "the cluster map kept changing during the update. Try again"
        for slot in removed & self._node.slots.keys():
            await self._node.remove_drive(slot)
        return ""

    async def _update_cluster_map(self, removed: Collection[Slot]) -> bool:
        for _ in range(ATTEMPTS_MAX):
            cluster_map, revision = await self._maps.current()
            # Balancing takes a while, and must not block client requests.
            new = await asyncio.to_thread(
                next_map, cluster_map, self._node.slots, None, removed, drive_sizes(self._node)
            )
            if new is None:
                return True
            if self.metadata_log is not None:
                self.metadata_log.all_drives = len(new.drives)
            if await self._maps.replace(new, revision):
                return True
        return False
