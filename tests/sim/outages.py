"""Long host outages. The keeper must mark out a single offline host, but never two at once."""

import asyncio
import functools
import random
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

from placement.cluster_map import ClusterMap, DriveState
from placement.ids import DriveId
from placement.map_changes import add_drives
from placement.membership.records import DriveRecord

if TYPE_CHECKING:
    from tests.sim.drive_faults import DriveFaults
    from tests.sim.nemesis import Nemesis
    from tests.sim.world import World

RETURNED_SECONDS = 80.0
"""Time for the keepers to mark returned drives in, before an operator does it. The keepers may be
affected by other faults.
"""
LEASE_SECONDS = 14.0
"""Time after which an offline node's lease has expired."""


class HostOutages:
    """Faults that keep hosts offline for longer than the keeper's grace period."""

    def __init__(self, world: World, nemesis: Nemesis, drives: DriveFaults) -> None:
        self._world = world
        self._nemesis = nemesis
        self._drives = drives
        self._random = random.Random(f"absences {world.seed}")

    def faults(self) -> list[Callable[[], Coroutine[Any, Any, None]]]:
        """Return the faults that this class can inject."""
        return [
            self.take_host_offline,
            self.take_two_hosts_offline,
            self.take_host_offline_during_etcd_outage,
        ]

    async def take_host_offline(self) -> None:
        """Keep one host offline until it is marked out and its shards are rebuilt, then restart
        it.
        """
        world = self._world
        if not self._drives.try_lock():
            return
        try:
            if await self._drives.lacks_redundancy():
                return
            host = self._nemesis.take_host()
            if host is None:
                return
            self._nemesis.record_fault("host offline", host)
            drives = self._drives.of_host(host)
            world.nodes[host].kill(power=False)
            await asyncio.sleep(world.grace_seconds * 0.9)
            world.ledger.may_go_out.update(drives)
            await asyncio.sleep(world.grace_seconds * 0.9)
            await self._nemesis.restart(host)
            await self._mark_in(drives)
        finally:
            self._drives.unlock()

    async def _mark_in(self, drives: list[DriveId]) -> None:
        """Wait for the keeper to mark the drives in again, or do it as an impatient operator."""
        world = self._world
        await asyncio.sleep(10.0)
        world.ledger.may_go_out.difference_update(drives)
        if self._random.random() < 0.7:
            await asyncio.sleep(RETURNED_SECONDS)
        while out := await self._drives.in_state(DriveState.OUT):
            records = [r for r in await world.registered_drives() if r.drive in out]
            edit = functools.partial(_add, records=records)
            await self._drives.change_map(edit, insists=True)
            await self._drives.wait_until_settled()

    async def take_two_hosts_offline(self) -> None:
        """Keep two hosts offline, which may exceed the scheme's tolerance. Neither may be marked
        out.
        """
        if not self._drives.try_lock():
            return
        if await self._nemesis.begin_exclusive():
            await self._take_two_hosts_offline()
            self._nemesis.end_exclusive()
        self._drives.unlock()

    async def _take_two_hosts_offline(self) -> None:
        world = self._world
        hosts = [host for host in world.nodes if world.mounts[host]]
        chosen = self._random.sample(hosts, min(2, len(hosts)))
        drives = [drive for host in chosen for drive in self._drives.of_host(host)]
        self._nemesis.record_fault("hosts offline", " and ".join(chosen))
        for host in chosen:
            world.nodes[host].kill(power=False)
        await asyncio.sleep(world.grace_seconds * 1.6)
        # the second to return is briefly the only one offline
        world.ledger.may_go_out.update(drives)
        await asyncio.gather(*(self._nemesis.restart(host, at_once=True) for host in chosen))
        await self._mark_in(drives)

    async def take_host_offline_during_etcd_outage(self) -> None:
        """Keep a host offline while etcd has no quorum. That time must not count as grace
        period.
        """
        world = self._world
        if not await self._nemesis.begin_exclusive():
            return
        hosts = [host for host in world.nodes if world.mounts[host]]
        host = self._random.choice(hosts)
        self._nemesis.record_fault("host offline during etcd outage", host)
        world.nodes[host].kill(power=False)
        await asyncio.sleep(LEASE_SECONDS)
        etcd = world.etcd.membership
        etcd.quorum, etcd.in_long_outage = False, True
        await asyncio.sleep(world.grace_seconds * 1.5)
        etcd.quorum, etcd.in_long_outage = True, False
        await asyncio.sleep(2.0)
        await self._nemesis.restart(host, at_once=True)
        self._nemesis.end_exclusive()


def _add(current: ClusterMap, new: object, records: list[DriveRecord]) -> ClusterMap:
    return add_drives(current, records)
