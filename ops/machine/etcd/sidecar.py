"""Maintains an etcd that `ostraka up` does not run, from a process next to each member."""

import asyncio
from collections.abc import Callable, Sequence

from ops.errors import OperationFailed
from ops.machine.etcd.maintenance import MemberChecks
from ops.machine.etcd.space import SpaceMaintenance
from ops.processes.output import print_status
from ops.processes.startup import run_cluster_process
from placement.membership.machines import publish_member_machine
from placement.metastore.etcd import EtcdMetastore, EtcdOptions, MemberStatus
from placement.runtime.clock import SystemClock, SystemRandomness


def run_sidecar(options: EtcdOptions, member: str, machine: str) -> int:
    """Maintain etcd until SIGTERM or SIGINT, and return the exit status.

    Unless `machine` is empty, it is recorded as the machine on which the member runs.
    """

    async def main(stop: asyncio.Event, ready: Callable[[], None]) -> None:
        async with asyncio.TaskGroup() as tasks:
            maintenance = tasks.create_task(_maintain(options, member, machine))
            ready()
            print_status(f"maintaining etcd whenever its member {member} is the leader")
            await stop.wait()
            maintenance.cancel()

    return run_cluster_process("maintain-etcd", main)


async def _maintain(options: EtcdOptions, member: str, machine: str) -> None:
    clock = SystemClock()
    etcd = EtcdMetastore(options, clock=clock, randomness=SystemRandomness())

    async def check_member(members: Sequence[MemberStatus]) -> None:
        _require_member(member, members)
        # The record is lost whenever etcd is rebuilt, so writing it once is not enough.
        if machine:
            await publish_member_machine(etcd, member, machine)

    try:
        async with asyncio.TaskGroup() as tasks:
            checks = MemberChecks(member, etcd, tasks)
            checks.start(check_member)
            checks.start(SpaceMaintenance(member, etcd, clock).check)
    finally:
        await etcd.close()


def _require_member(name: str, members: Sequence[MemberStatus]) -> None:
    """Raise OperationFailed if this process could not take over when its member becomes leader."""
    own = next((member for member in members if member.name == name), None)
    if own is None and any(member.id for member in members):
        names = ", ".join(member.name for member in members)
        raise OperationFailed(f"etcd has no member {name}. Set --member to one of {names}")
    for member in [own] if own else members:
        if member.error:
            raise OperationFailed(f"etcd at {member.address} does not respond: {member.error}")
