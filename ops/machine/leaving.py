"""Removes a machine from its cluster: drains its drives, hands over its etcd member and stops
it.
"""

import asyncio
import contextlib
import math
import os
from collections.abc import Callable, Sequence

import msgspec

from ops.admin.drives.edits import require_empty
from ops.admin.drives.service import DriveService
from ops.admin.drives.views import DriveView, cluster_drives
from ops.config.errors import ConfigError
from ops.errors import Refused
from ops.machine.agent import forget_machine, machine_key, machines_of, voters
from ops.machine.directory import MachineFolder, MachineSettings
from ops.machine.etcd.membership import next_removal
from ops.machine.peers import Absences
from ops.store.clients import Clients
from ops.store.map_store import MapStore
from ops.store.session import cluster_session
from placement.cluster_map import DriveState
from placement.errors import OutcomeUnknown
from placement.ids import DriveId
from placement.map_changes import MapChangeError, drain, remove
from placement.membership.records import MachineRecord, encode
from placement.metastore.etcd import EtcdMetastore
from placement.metastore.interface import Put, Txn
from placement.runtime.clock import Clock

LOOK_SECONDS = 1.0
REPORT_SECONDS = 30.0
_END_SECONDS = 180.0


class DrainProgress:
    """Produces an occasional progress line, with an estimate, while a machine's drives are emptied."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._peak = 0
        self._peak_at = 0.0
        self._reported_at = -math.inf
        self._reported_end = False

    def report(self, shards_left: int) -> str:
        """Return the line to print for this count, or "" if it is too early for another line."""
        now = self._clock.monotonic()
        if shards_left >= self._peak:  # the rate is measured from when the count begins to fall
            self._peak, self._peak_at = shards_left, now
        if not shards_left:
            is_new, self._reported_end = not self._reported_end, True
            return "all shards are moved; waiting for the keeper to verify them" if is_new else ""
        if now - self._reported_at < REPORT_SECONDS:
            return ""
        self._reported_at = now
        moved = self._peak - shards_left
        if not moved:
            return f"{shards_left:,} shards to move"
        minutes = math.ceil(shards_left * (now - self._peak_at) / moved / 60)
        estimate = f"{minutes} min" if minutes < 120 else f"{minutes / 60:.0f} h"
        return f"{shards_left:,} of {self._peak:,} shards to move, about {estimate} left"


async def leave_cluster(
    folder: MachineFolder, settings: MachineSettings, say: Callable[[str], None]
) -> None:
    """Remove this machine from its cluster. An interrupted run can be repeated.

    Raises Refused, MapChangeError or MetastoreUnavailable.
    """
    async with cluster_session(folder.cluster_settings()) as clients:
        assert isinstance(clients.metastore, EtcdMetastore)
        metastore = clients.metastore
        own = (await machines_of(metastore)).get(settings.name)
        # another machine may have taken the name
        if own is None or (folder.has_left() and not own.leaving):
            raise Refused(f"the cluster has no machine named {settings.name}")
        await _empty_drives(clients, settings, say)
        leaving = msgspec.structs.replace(own, leaving=True)
        await _mark(metastore, leaving)
        await _hand_on(clients, metastore, leaving, folder, settings, say)
        folder.leave()
        await _ended(folder)
        await forget_machine(metastore, own.name)
    say(f"{settings.name} has left the cluster. You can now erase its drives and {folder.path}")


async def _mark(metastore: EtcdMetastore, leaving: MachineRecord) -> None:
    """Store the record that marks this machine as leaving. Restarting the machine clears the
    mark.
    """
    await metastore.txn(Txn((), (Put(machine_key(leaving.name), encode(leaving)),)))


async def _own_drives(clients: Clients, settings: MachineSettings) -> list[DriveView]:
    drives = await cluster_drives(clients)
    return [drive for drive in drives if drive.host == settings.name and drive.slot is not None]


async def _empty_drives(
    clients: Clients, settings: MachineSettings, say: Callable[[str], None]
) -> None:
    maps = MapStore(clients.metastore)
    drives = await _own_drives(clients, settings)
    own = [drive.drive for drive in drives]
    used = [drive.drive for drive in drives if drive.state == DriveState.UP.value]
    if used:
        await _drain(clients, used, say)
    progress = DrainProgress(clients.clock)
    while drives:
        await clients.topology.refresh()
        drives = await _own_drives(clients, settings)
        left = sum(drive.shards for drive in drives)
        if line := progress.report(left):
            say(line)
        if not left and not clients.topology.map.open_epochs:
            for drive in drives:
                require_empty(drive)
            break
        await asyncio.sleep(LOOK_SECONDS)
    if own:
        await maps.change(lambda now: remove(now, own))


async def _drain(clients: Clients, drives: Sequence[DriveId], say: Callable[[str], None]) -> None:
    """Start draining as soon as no earlier move is in progress. Raises MapChangeError."""
    said = ""
    while True:
        await clients.topology.refresh()
        was_moving = bool(clients.topology.map.open_epochs)
        try:
            await DriveService(clients).edit_map(lambda now, *_: drain(now, drives), dry_run=False)
            return
        except MapChangeError as refused:
            await clients.topology.refresh()
            if not (was_moving or clients.topology.map.open_epochs):
                raise
            why = str(refused)
        if why != said:
            said = why
            say(why)
        await asyncio.sleep(LOOK_SECONDS)


async def _hand_on(
    clients: Clients,
    metastore: EtcdMetastore,
    own: MachineRecord,
    folder: MachineFolder,
    settings: MachineSettings,
    say: Callable[[str], None],
) -> None:
    """Remove this machine's etcd member, after another machine has replaced it if that is
    needed.
    """
    assert clients.member is not None
    absences, said = Absences(clients.clock, settings.grace), False
    while True:
        members = await metastore.member_api.all()
        # The agent of a leaving machine no longer updates the list, which may name only its own
        # member.
        if others := voters([m for m in members if own.etcd_peer_url not in m.peer_urls]):
            folder.write_endpoints(others)
        if not any(own.etcd_peer_url in member.peer_urls for member in members):
            return
        machines = await machines_of(metastore)
        if own.name in machines and not machines[own.name].leaving:
            await _mark(metastore, own)  # a restart of the agent cleared the mark
            continue
        if all(machine.leaving for machine in machines.values()):
            raise Refused("this is the cluster's last machine, so it cannot leave")
        there = {node.host for node in clients.member.view.nodes.values()}
        removed = next_removal(
            own,
            members=members,
            machines=machines.values(),
            lost=absences.lost(machines, there),
            members_max=settings.etcd_members,
        )
        if removed:
            # etcd may reject the removal while too few other members are online.
            with contextlib.suppress(OutcomeUnknown):
                await metastore.member_api.remove(removed)
                continue
        if not said:
            said = True
            say("waiting for another machine to take over this machine's etcd member")
        await asyncio.sleep(LOOK_SECONDS)


async def _ended(folder: MachineFolder) -> None:
    """Wait until the machine's processes have exited and released the directory. Raises Refused."""
    try:
        async with asyncio.timeout(_END_SECONDS):
            while True:
                try:
                    return os.close(folder.lock())
                except ConfigError:
                    await asyncio.sleep(LOOK_SECONDS / 4)
    except TimeoutError:
        raise Refused(
            "the machine's processes did not stop in time. Run `ostraka leave` again"
        ) from None
