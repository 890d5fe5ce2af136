"""Removes the machines of a lock-out from etcd and from the cluster map."""

from collections.abc import Collection, Mapping

from ops.admin.drives.service import DriveService
from ops.errors import OperationFailed
from ops.machine.agent import delete_machine_record
from ops.rotation.steps import RotationContext
from placement.map_changes import why_cannot_mark_out
from placement.membership.records import read_machines
from placement.membership.rotation import read_rotations


async def find_machines_to_lock_out(
    context: RotationContext, names: Collection[str]
) -> dict[str, str]:
    """Return the machines' etcd peer URLs by name. Raise OperationFailed if they cannot be removed."""
    if context.machine is None or (own := context.machine.settings()) is None:
        raise OperationFailed(
            "this is not a machine of `ostraka up`. Use `ostraka admin secrets rotate-cluster-key --leaked`"
        )
    earlier = (await read_rotations(context.etcd)).locked_out
    known = earlier | {
        name: one.etcd_peer_url for name, one in (await read_machines(context.etcd)).items()
    }
    if unknown := sorted(set(names) - known.keys()):
        raise OperationFailed(
            f"the cluster has no machine named {unknown[0]}. It has {', '.join(sorted(known))}"
        )
    if own.name in names:
        raise OperationFailed(f"{own.name} is this machine. Run the command on one that stays")
    chosen = earlier | {name: known[name] for name in names}
    voters = [one for one in await context.etcd.member_api.all() if not one.learner]
    if all(set(one.peer_urls) & set(chosen.values()) for one in voters):
        raise OperationFailed("no other machine has a copy of the metadata. Add a machine first")
    return chosen


async def remove_machines(context: RotationContext, locked_out: Mapping[str, str]) -> None:
    """Remove the machines' etcd members and records. etcd refuses if it would lose its quorum."""
    urls = set(locked_out.values())
    if any(urls.intersection(one.peer_urls) for one in await context.etcd.member_api.all()):
        # A member that runs may be needed for the quorum that removes one that is off.
        for member in sorted(
            await context.etcd.maintenance.statuses(), key=lambda one: one.reachable
        ):
            if urls.intersection(member.peer_urls):
                await context.etcd.member_api.remove(member.id)
    for name in locked_out:
        await delete_machine_record(context.etcd, name)


async def declare_drives_lost(context: RotationContext, machines: Collection[str]) -> None:
    """Start rebuilding the machines' shards, or report why that is left to the operator."""
    clients = context.clients
    await clients.topology.refresh()
    drives = [drive for drive in clients.topology.map.drives if drive.host in machines]
    if not (lost := [drive.drive_id for drive in drives]):
        return
    names = " ".join(drive.hex()[:12] for drive in lost)
    if reason := why_cannot_mark_out(clients.topology.map, lost):
        context.report(
            f"the shards are not being rebuilt, because {reason}. Add a machine, and then run "
            f"`ostraka admin drive out {names}`"
        )
        return
    await DriveService(clients).retire_lost_drives(lost)
    context.report(
        f"the shards are being rebuilt. Afterwards, run `ostraka admin drive remove {names}`"
    )
