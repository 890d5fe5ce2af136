"""The drives of `serve` as the admin port shows and changes them. Which there are its folder lists: the storage
process follows that list."""

import asyncio
import os
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from gateway.metadata import keys
from gateway.metadata.records import decode
from gateway.metadata.snapshots import SnapshotState
from ops.admin.cluster import DriveView, Plan, choose, plan_of
from ops.admin.drive_map import DriveChange, DriveMap
from ops.admin.drive_shares import with_another_drive
from ops.admin.drive_successor import AdoptionRefused, DeadDrive, owner_of_store, prepare, slot_of
from ops.admin.map_edits import Edit, change_seen
from ops.errors import Refused
from ops.processes.storage.store_drives import DRIVES_VERB, DriveSize, next_map
from ops.store.clients import Clients
from ops.store.directory import Directory, DirectoryRefused, load_directory, write_marker
from ops.store.drive_list import with_drive, without_drives
from placement.cluster_map import ClusterMap, DriveState
from placement.errors import PeerUnavailable
from placement.ids import DriveId, Slot
from placement.map_changes import MapChangeError, return_to_service
from storage_node.interface import DriveReport
from storage_node.io.files import RealFiles

FOLLOW_SECONDS: Final = 60.0
"""How long the storage process may take to open a drive or to close one."""


class DriveMapOfMachine(DriveMap):
    """Of `serve`."""

    def __init__(
        self,
        clients: Clients,
        directory: str,
        reports: Callable[[], Any],
        progress: Callable[[], dict[str, dict[str, Any]]],
    ) -> None:
        super().__init__(clients)
        self._directory = Path(directory)
        self._reports = reports
        self._progress = progress
        self._lock = asyncio.Lock()
        """Of the folder's list of drives."""

    def _grown(self, now: ClusterMap) -> ClusterMap:
        return with_another_drive(now)

    async def _seen(self) -> list[DriveView]:
        now = {drive.drive_id: drive for drive in self._clients.topology.map.drives}
        reports: tuple[DriveReport, ...] = await self._reports()
        return [
            DriveView(
                drive=report.drive,
                slot=None if (place := now.get(report.drive)) is None else place.slot,
                node="",
                host="",
                zone="",
                path=report.path,
                state="new" if place is None else place.state.value,
                condition=report.condition.value,
                capacity_bytes=report.capacity_bytes,
                free_bytes=report.free_bytes,
                shards=report.shards,
                reason=report.reason,
                mended=report.repairs,
                device=report.device,
            )
            for report in reports
        ]

    async def _told_progress(self) -> Mapping[str, Mapping[str, Any]]:
        return self._progress()

    async def _edited(self, edit: Edit, seen: Sequence[DriveView], *, dry_run: bool) -> Plan:
        return await change_seen(self._clients, edit, seen, {}, self._progress(), dry_run=dry_run)

    async def _applied(
        self, asked: DriveChange, seen: Sequence[DriveView], *, dry_run: bool
    ) -> Plan:
        match asked.change:
            case "add":
                return await self._add(asked, seen, dry_run=dry_run)
            case "remove":
                return await self._remove(asked, seen, dry_run=dry_run)
            case "replace":
                raise MapChangeError(
                    "on one machine a new drive is mounted where the old one was: `ostraka admin drive adopt`"
                )
        return await super()._applied(asked, seen, dry_run=dry_run)

    async def _add(self, asked: DriveChange, seen: Sequence[DriveView], *, dry_run: bool) -> Plan:
        """A new drive; or one that was being emptied, or given up, stays after all."""
        if len(asked.drives) != 1:
            raise MapChangeError("name one drive: the folder where it is mounted")
        (wanted,) = asked.drives
        placed = [drive for drive in seen if drive.slot is not None]
        if drive := await asyncio.to_thread(_known, placed, wanted):
            if drive.state == DriveState.UP.value:
                raise MapChangeError(f"the drive {drive.path} is in use already")
            return await self._edited(
                lambda now, *_: return_to_service(now, [drive.drive]), seen, dry_run=dry_run
            )
        if not wanted.startswith("/"):
            raise MapChangeError("name the folder where the new drive is mounted, like /mnt/d7")
        now = self._clients.topology.map
        before = self._clients.topology.placement
        async with self._lock:
            store = await asyncio.to_thread(self._store)
            try:
                newest = max(drive.slot for drive in now.drives)
                grown = await asyncio.to_thread(_with_drive, store, wanted, newest)
            except DirectoryRefused as error:
                raise AdoptionRefused(str(error)) from error
            stored = await self._stored_bytes(seen)
            plan = await asyncio.to_thread(
                lambda: plan_of(now, _map_with(now, seen, wanted), seen, stored, before)
            )
            if not dry_run:
                await self._list(grown, before=None if grown is store else store)
        return plan

    async def _remove(
        self, asked: DriveChange, seen: Sequence[DriveView], *, dry_run: bool
    ) -> Plan:
        """Its guards are those of clusters; then the folder's list says that it is gone, which a start finds, too."""
        chosen = choose(seen, asked.drives)
        plan = await super()._applied(asked, seen, dry_run=True)
        if any(drive.state == DriveState.DRAINING.value for drive in chosen):
            await self._demand_copied()
        if not dry_run:
            slots = {Slot(drive.slot) for drive in chosen if drive.slot is not None}
            async with self._lock:
                store = await asyncio.to_thread(self._store)
                await self._list(without_drives(store, slots))
        return plan

    async def is_metadata_copied(self) -> bool:
        """Return whether the drives hold a copy of the metadata that is as new as the last move.

        A draining drive takes no part in the metadata log. Its earlier log records are needed until then.
        """
        (found,) = await self._clients.metastore.get_many([keys.SNAPSHOT])
        state = None if found is None else decode(SnapshotState, found.value)
        revision = self._clients.topology.map_revision
        return state is not None and state.is_restorable and state.logged >= revision

    async def _demand_copied(self) -> None:
        if not await self.is_metadata_copied():
            raise MapChangeError(
                "the last changes of the metadata are still being copied to the other drives: try again in"
                " half a minute"
            )

    async def _list(self, store: Directory, before: Directory | None = None) -> None:
        """Have the storage process follow this list; `before`: what it was, if that is to stay where it cannot.
        Raises AdoptionRefused."""
        await asyncio.to_thread(write_marker, store)
        try:
            reply = await self._clients.rpc.call(DRIVES_VERB, b"", timeout_seconds=FOLLOW_SECONDS)
        except PeerUnavailable as error:
            raise Refused(
                f"the storage process does not answer ({error}): it follows the change when it starts anew"
            ) from error
        if reason := msgspec.msgpack.decode(reply.header, type=str):
            if before is not None:
                await asyncio.to_thread(write_marker, before)
            raise AdoptionRefused(reason)

    async def _adopt(
        self, asked: DriveChange, seen: Sequence[DriveView], *, dry_run: bool
    ) -> dict[str, Any]:
        (dead,) = choose(seen, asked.drives[:1])
        if not dry_run:
            async with self._lock:
                await asyncio.to_thread(self._prepare, dead, no_mount=asked.no_mount)
        return await self._refilled(dead, seen, await self._stored_bytes(seen))

    def _prepare(self, dead: DriveView, *, no_mount: bool) -> None:
        """Raises AdoptionRefused."""
        folder = Path(dead.path)
        store = self._store()
        told = DeadDrive(
            dead.drive,
            slot_of(store, folder),
            dead.condition,
            store.cluster_id,
            owner_of_store(store.path),
        )
        prepare(folder, told, no_mount=no_mount)
        write_marker(self._store())  # if the old one was given up, the new one is not

    def _store(self) -> Directory:
        try:
            return load_directory(self._directory)
        except DirectoryRefused as error:
            raise AdoptionRefused(str(error)) from error


def _with_drive(store: Directory, wanted: str, newest: int) -> Directory:
    """Where an older slot has that folder, and the map does not know it, the drive there had been removed before the
    list was lost: the new one gets a slot of its own. Raises DirectoryRefused."""
    folder = os.path.realpath(wanted)
    forgotten = [
        Slot(drive.slot)
        for drive in store.drives
        if drive.slot < newest and os.path.realpath(drive.path) == folder
    ]
    return with_drive(without_drives(store, forgotten) if forgotten else store, wanted)


def _map_with(now: ClusterMap, seen: Sequence[DriveView], folder: str) -> ClusterMap:
    """Return the map that the storage process will make for a new drive in this folder."""
    new = DriveId(bytes(16))
    sizes = {drive.drive: DriveSize(drive.capacity_bytes, drive.device) for drive in seen}
    try:
        sizes[new] = DriveSize(RealFiles().space(folder).capacity_bytes, os.stat(folder).st_dev)
    except OSError as error:
        raise AdoptionRefused(f"drive {folder} cannot be read: {error.strerror}") from error
    slot = Slot(1 + max(drive.slot for drive in now.drives))
    grown = next_map(now, {slot: new}, sizes=sizes)
    assert grown is not None
    return grown


def _known(seen: Sequence[DriveView], wanted: str) -> DriveView | None:
    """The drive of that id, or in that folder."""
    folder = os.path.realpath(wanted)
    for drive in seen:
        if drive.drive.hex() == wanted or os.path.realpath(drive.path) == folder:
            return drive
    return None
