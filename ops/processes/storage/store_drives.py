"""Keeps the cluster map of one machine, and the drives in use, true to the list of drives in its folder.

The list is the operator's word. What is added there gets a slot in the map, at a start or while the store runs.
What is removed there holds nothing any more, as whoever removes it has made sure: it is forgotten, and closed.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection
from pathlib import Path

import msgspec

from gateway.metadata import keys
from ops.config.process_settings import DriveEntry, ProcessSettings, drive_entries
from ops.processes.storage.metadata_recovery import identities
from ops.store.directory import StoreDirectoryError, load_directory
from ops.store.map_store import ATTEMPTS_MAX, MapStore
from ops.store.serve_map import DriveSize, next_map
from placement.cluster_map import ClusterMap, DriveState
from placement.errors import Compacted, MetastoreUnavailable
from placement.ids import DriveId, Slot
from placement.map_changes import replace_in_slot
from placement.metastore.interface import Metastore
from placement.rpc.server import Request
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import cancel_and_wait, start_supervised
from storage_node.drive.supervisor import DriveConfig
from storage_node.metadata_log.log import MetadataLog
from storage_node.node import Node

log = logging.getLogger("ostraka.storage")


class MapKeeper(MapStore):
    """The cluster map of one machine: this process says which drives there are, the admin port which of them are
    emptied, and the schemes."""

    async def adopted(self, slot: Slot, old: DriveId, new: DriveId) -> None:
        """Another drive lies where the one of that slot was."""
        now, _ = await self.current()
        if now is None:
            return
        await self.change(lambda current: replace_in_slot(current, slot, new))
        log.info("slot %d: drive %s takes over from %s", slot, new.hex(), old.hex())


def listed_drives(settings: ProcessSettings) -> tuple[list[DriveEntry], frozenset[Slot]]:
    """The drives that the store has now, and the slots of those that it had: its list may have changed since the
    supervisor was started."""
    try:
        store = load_directory(Path(settings.directory))
    except StoreDirectoryError:  # a first start writes it last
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


def not_forgotten(settings: ProcessSettings, now: ClusterMap | None) -> list[DriveEntry]:
    """The drives of the list that the store has. Where the folder was lost these may be too many: no new drive is made
    in the place of one that had been removed."""
    slots = {drive.slot for drive in now.drives} if now else set()
    made = {path for path, _ in identities(settings)}
    newest = max(slots, default=-1)
    had = [d for d in settings.drives if d.slot in slots or d.slot > newest or d.path in made]
    for path in {drive.path for drive in settings.drives} - {drive.path for drive in had}:
        log.warning("drive %s was removed from this store, and is not used", path)
    return had


def sizes_of(node: Node) -> dict[DriveId, DriveSize]:
    """Return the sizes that the node last measured."""
    return {r.drive: DriveSize(r.capacity_bytes, r.device) for r in node.reports()}


def unneeded_slots(now: ClusterMap) -> frozenset[Slot]:
    """Return the slots whose drives a start does not wait for: those that are out or completely drained."""
    states = {DriveState.OUT} if now.open_epochs else {DriveState.OUT, DriveState.DRAINING}
    return frozenset(drive.slot for drive in now.drives if drive.state in states)


def log_copies(now: ClusterMap) -> int:
    """On how many drives a record of the metadata's log is to be: it outlives as many losses as objects do."""
    return min(now.scheme.m + 1, len(now.drives))


class StoreDrives:
    """Of the running storage process."""

    def __init__(
        self, settings: ProcessSettings, metastore: Metastore, node: Node, clock: Clock
    ) -> None:
        self._settings = settings
        self._metastore = metastore
        self._maps = MapKeeper(metastore)
        self._node = node
        self._clock = clock
        self._lock = asyncio.Lock()
        self._following: asyncio.Task[None] | None = None
        self.metadata_log: MetadataLog | None = None

    async def start(self) -> None:
        """From now on the metadata's log follows the map: it does without drives that are being emptied. Raises
        MetastoreUnavailable."""
        await self._fit_log()
        self._following = start_supervised(self._follow, self._clock, "following the cluster map")

    async def close(self) -> None:
        """End it."""
        if self._following is not None:
            await cancel_and_wait(self._following)

    async def _fit_log(self) -> None:
        now, _ = await self._maps.current()
        drives = () if now is None else now.drives
        self._node.leaving = frozenset(d.drive_id for d in drives if d.state is not DriveState.UP)
        if now is not None and self.metadata_log is not None:
            self.metadata_log.copies = log_copies(now)

    async def _follow(self) -> None:
        while True:
            try:
                async for _ in self._metastore.watch(keys.MAP_CURRENT):  # the first comes at once
                    await self._fit_log()
            except (Compacted, MetastoreUnavailable) as error:
                log.info("the watch of the cluster map ended: %s", error)
            await self._clock.sleep(1.0)

    def handler(self) -> Callable[[Request], Awaitable[None]]:
        """Answers `DRIVES_VERB`."""

        async def handle(request: Request) -> None:
            async with self._lock:
                reason = await self._follow_list()
            request.reply(msgspec.msgpack.encode(reason))

        return handle

    async def _follow_list(self) -> str:
        listed, removed = listed_drives(self._settings)
        now, _ = await self._maps.current()
        settings = msgspec.structs.replace(self._settings, drives=listed)
        for drive in await asyncio.to_thread(not_forgotten, settings, now):
            if drive.slot not in self._node.slots:
                config = DriveConfig(Slot(drive.slot), drive.path, may_adopt=drive.may_adopt)
                if reason := await self._node.add_drive(config):
                    return reason
        if not await self._change_map(removed):
            return "the cluster map changes too fast: try again"
        for slot in removed & self._node.slots.keys():
            await self._node.remove_drive(slot)
        return ""

    async def _change_map(self, removed: Collection[Slot]) -> bool:
        for _ in range(ATTEMPTS_MAX):
            now, revision = await self._maps.current()
            # To balance it takes a moment, and clients are to be answered meanwhile.
            new = await asyncio.to_thread(
                next_map, now, self._node.slots, None, removed, sizes_of(self._node)
            )
            if new is None:
                return True
            if self.metadata_log is not None:
                self.metadata_log.all_drives = len(new.drives)
            if await self._maps.replace(new, revision):
                return True
        return False
