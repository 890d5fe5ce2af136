"""Brings a new key to the store's machines, and finds the processes that still lack it."""

import asyncio
from pathlib import Path
from typing import cast

import msgspec

from ops.config.cluster_ports import PORTS, machine_addresses
from ops.machine.joining import JoinRequest, send_secret
from ops.rotation.steps import RotationContext
from ops.store.directory import load_directory, write_durably, write_or_delete_drive_secrets
from ops.store.drive_secrets import read_secrets
from ops.store.file_owner import as_directory_owner
from placement.cluster_map import DriveState
from placement.errors import PlacementError
from placement.membership.records import read_machines
from placement.membership.rotation import read_rotations
from placement.rpc.handshake import parse_address
from placement.runtime.supervised_tasks import gather_all
from storage_node.rpc.client import RemoteNodeClient


class _KeyStats(msgspec.Struct):
    """The fields of a node's statistics that describe the cluster key."""

    key_id: str
    clients_without_key: list[str]


async def send_to_machine(
    context: RotationContext, name: str, first_address: str, request: JoinRequest
) -> str:
    """Send a new key to a machine's agent. Return why it is not in use there, or ""."""
    assert context.machine is not None
    host, first_port = parse_address(first_address)
    address = host, first_port + PORTS.index("join")
    reason = await asyncio.to_thread(send_secret, context.machine.ca_certificate, address, request)
    return reason and f"machine {name}: {reason}"


async def read_recipients(context: RotationContext) -> dict[str, str]:
    """Return the addresses of the machines that may get new keys, by name.

    After a leak, a machine that has registered since the rotation began gets none.
    """
    rotation = (await read_rotations(context.etcd)).unfinished_key
    if rotation is not None and rotation.recipients:
        return rotation.recipients
    return machine_addresses((await read_machines(context.etcd)).values())


async def deliver_cluster_key(context: RotationContext, cluster_key: bytes) -> list[str]:
    """Write the key files that Ostraka manages, and describe the machines that lack the key."""
    if context.serve_directory is not None:
        with as_directory_owner(context.serve_directory):
            write_durably(context.serve_directory / "cluster.key", cluster_key)
        return update_copies_on_drives(context.serve_directory)
    if context.machine is None:
        return []
    request = JoinRequest(new_cluster_key=cluster_key)
    machines = (await read_recipients(context)).items()
    reasons = await gather_all(send_to_machine(context, *one, request) for one in machines)
    return [reason for reason in reasons if reason]


def update_copies_on_drives(path: Path) -> list[str]:
    """Update the copies that `serve --key-on-drives` keeps, and describe the drives that failed."""
    directory = load_directory(path)
    if read_secrets(directory.drives, directory.cluster_id) is None:
        return []
    with as_directory_owner(path):
        failed = write_or_delete_drive_secrets(directory, wanted=True)
    return [f"drive {drive} cannot store its copy of the keys" for drive in failed]


async def find_processes_without_key(context: RotationContext, wanted_id: str) -> list[str]:
    """Describe the nodes, gateways and keepers of a cluster that have not proven the new key."""
    clients = context.clients
    if clients.member is None:
        return []

    async def query_node(name: str) -> list[str]:
        try:
            node = cast("RemoteNodeClient", clients.live_nodes[name])
            stats = msgspec.convert(await node.stats(), _KeyStats)
        except KeyError, PlacementError:
            return [f"node {name} does not respond"]
        lacking = stats.clients_without_key if stats.key_id == wanted_id else [f"node {name}"]
        return [f"{process} lacks the new key" for process in lacking]

    names = set(clients.live_nodes)
    if context.machine is None:  # otherwise the agents have confirmed each machine's file
        drives = clients.topology.map.drives
        names |= {one.node for one in drives if one.state is not DriveState.OUT or one.is_auto_out}
    return sorted(
        {reason for found in await gather_all(map(query_node, names)) for reason in found}
    )
