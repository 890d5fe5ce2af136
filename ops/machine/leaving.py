"""Removes a machine from its cluster: drains its drives and hands over its etcd member."""

import asyncio
import contextlib
import math
import shutil
from collections.abc import Callable, Sequence

import msgspec

from ops.admin.drives.edits import require_empty
from ops.admin.drives.service import DriveService
from ops.admin.drives.views import DriveView, cluster_drives
from ops.config.serve import DriveSetting
from ops.errors import OperationFailed, convert_errors
from ops.machine.agent import delete_machine_record
from ops.machine.directory import MachineDirectory, MachineSettings
from ops.machine.etcd.membership import next_member_to_remove, voter_urls
from ops.machine.peers import OfflineMachines
from ops.store.clients import Clients
from ops.store.drive_secrets import delete_secrets
from ops.store.map_store import MapStore
from ops.store.session import cluster_session
from placement.cluster_map import DriveState
from placement.errors import OutcomeUnknown
from placement.ids import DriveId
from placement.map_changes import MapChangeError, drain, remove
from placement.membership.records import MachineRecord, encode, machine_key, read_machines
from placement.metastore.etcd import EtcdMetastore
from placement.metastore.interface import Put, Txn
from placement.runtime.clock import Clock
from placement.runtime.paths import path_exists

POLL_SECONDS = 1.0
REPORT_INTERVAL_SECONDS = 30.0
_EXIT_TIMEOUT_SECONDS = 180.0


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
        if now - self._reported_at < REPORT_INTERVAL_SECONDS:
            return ""
        self._reported_at = now
        moved = self._peak - shards_left
        if not moved:
            return f"{shards_left:,} shards to move"
        minutes = math.ceil(shards_left * (now - self._peak_at) / moved / 60)
        estimate = f"{minutes} min" if minutes < 120 else f"{minutes / 60:.0f} h"
        return f"{shards_left:,} of {self._peak:,} shards to move, about {estimate} left"


async def leave_cluster(
    directory: MachineDirectory, settings: MachineSettings, report: Callable[[str], None]
) -> None:
    """Remove this machine from its cluster. An interrupted run can be repeated."""
    if not directory.has_left() or path_exists(directory.cluster_key):
        await _remove_machine(directory, settings, report)
    with convert_errors(OSError, to=OperationFailed):
        _erase_keys(directory, settings)
    report(
        f"{settings.name} has left the cluster, and its keys and metadata are deleted. You can now "
        f"erase its drives and {directory.path}"
    )


def _erase_keys(directory: MachineDirectory, settings: MachineSettings) -> None:
    """Delete everything that gives access to the cluster, the cluster key first. Raises OSError."""
    for file in (directory.cluster_key, directory.spare, directory.credentials):
        for copy in sorted(directory.path.glob(f"{file.name}*")):
            copy.unlink()
    for subdirectory in (directory.key.parent, directory.invitations):
        if path_exists(subdirectory):
            shutil.rmtree(subdirectory)
    directory.delete_archived_etcd_data()
    directory.delete_etcd_data()
    directory.write_settings(msgspec.structs.replace(settings, database=None))


async def _remove_machine(
    directory: MachineDirectory, settings: MachineSettings, report: Callable[[str], None]
) -> None:
    async with cluster_session(directory.cluster_settings()) as clients:
        assert isinstance(clients.membership, EtcdMetastore)
        membership = clients.membership
        own = (await read_machines(membership)).get(settings.name)
        if directory.has_left() and (own is None or not own.leaving):
            return  # the record is deleted, and another machine may have taken the name
        if own is None:
            raise OperationFailed(f"the cluster has no machine named {settings.name}")
        await _drain_drives_and_wait(clients, settings, report)
        leaving = msgspec.structs.replace(own, leaving=True)
        await _mark_leaving(membership, leaving)
        await _hand_over_etcd(clients, membership, leaving, directory, settings, report)
        directory.mark_left()
        await _await_exit(directory)
        # `serve --key-on-drives` may have left copies of the keys.
        assert clients.member is not None
        drives = [DriveSetting(path, may_adopt=False) for path in settings.drives]
        if failed := delete_secrets(drives, clients.member.record.cluster_id):
            report(f"warning: a copy of the keys may remain on {', '.join(failed)}")
        await delete_machine_record(membership, own.name)


async def _mark_leaving(membership: EtcdMetastore, leaving: MachineRecord) -> None:
    """Store the record that marks this machine as leaving. A restart of the machine undoes it."""
    await membership.txn(Txn((), (Put(machine_key(leaving.name), encode(leaving)),)))


async def _own_drives(clients: Clients, settings: MachineSettings) -> list[DriveView]:
    drives = await cluster_drives(clients)
    return [drive for drive in drives if drive.host == settings.name and drive.slot is not None]


async def _drain_drives_and_wait(
    clients: Clients, settings: MachineSettings, report: Callable[[str], None]
) -> None:
    maps = MapStore(clients.metastore)
    drives = await _own_drives(clients, settings)
    own = [drive.drive for drive in drives]
    used = [drive.drive for drive in drives if drive.state == DriveState.UP.value]
    if used:
        await _drain(clients, used, report)
    progress = DrainProgress(clients.clock)
    while drives:
        await clients.topology.refresh()
        drives = await _own_drives(clients, settings)
        if any(drive.state == DriveState.UP.value for drive in drives):
            raise OperationFailed(
                f"the drain was cancelled, so {settings.name} stays in the cluster"
            )
        left = sum(drive.shards for drive in drives)
        if line := progress.report(left):
            report(line)
        if not left and not clients.topology.map.open_epochs:
            for drive in drives:
                require_empty(drive)
            break
        await asyncio.sleep(POLL_SECONDS)
    if own:
        await maps.change(lambda now: remove(now, own))


async def _drain(
    clients: Clients, drives: Sequence[DriveId], report: Callable[[str], None]
) -> None:
    """Start draining drives once no earlier shard move is in progress. Raises MapChangeError."""
    last_reason = ""
    while True:
        await clients.topology.refresh()
        was_moving = bool(clients.topology.map.open_epochs)
        try:
            await DriveService(clients).edit_map(lambda now, *_: drain(now, drives), dry_run=False)
            return
        except MapChangeError as error:
            await clients.topology.refresh()
            if not (was_moving or clients.topology.map.open_epochs):
                raise
            reason = str(error)
        if reason != last_reason:
            last_reason = reason
            report(reason)
        await asyncio.sleep(POLL_SECONDS)


async def _hand_over_etcd(
    clients: Clients,
    membership: EtcdMetastore,
    own: MachineRecord,
    directory: MachineDirectory,
    settings: MachineSettings,
    report: Callable[[str], None],
) -> None:
    """Remove this machine's etcd member, after waiting for a replacement if one is needed."""
    assert clients.member is not None
    absences, has_reported = OfflineMachines(clients.clock, settings.grace), False
    while True:
        members = await membership.member_api.all()
        # The agent of a leaving machine no longer updates the list, which may name only its own
        # member.
        if others := voter_urls([m for m in members if own.etcd_peer_url not in m.peer_urls]):
            directory.write_endpoints(others)
        if not any(own.etcd_peer_url in member.peer_urls for member in members):
            return
        machines = await read_machines(membership)
        if own.name in machines and not machines[own.name].leaving:
            await _mark_leaving(membership, own)  # a restart of the agent cleared the mark
            continue
        if all(machine.leaving for machine in machines.values()):
            raise OperationFailed("this is the cluster's last machine, so it cannot leave")
        online = {node.host for node in clients.member.view.nodes.values()}
        removed = next_member_to_remove(
            own,
            members=members,
            machines=machines.values(),
            lost=absences.find_lost(machines, online),
            members_max=settings.etcd_members,
        )
        if removed:
            # etcd may reject the removal while too few other members are online.
            with contextlib.suppress(OutcomeUnknown):
                await membership.member_api.remove(removed)
                continue
        if not has_reported:
            has_reported = True
            report("waiting for another machine to take over this machine's etcd member")
        await asyncio.sleep(POLL_SECONDS)


async def _await_exit(directory: MachineDirectory) -> None:
    """Wait until the machine's processes have exited and released the directory."""
    try:
        async with asyncio.timeout(_EXIT_TIMEOUT_SECONDS):
            while directory.is_running():  # noqa: ASYNC110 - a lock has no event
                await asyncio.sleep(POLL_SECONDS / 4)
    except TimeoutError:
        raise OperationFailed(
            "the machine's processes did not stop in time. Run `ostraka leave` again"
        ) from None
