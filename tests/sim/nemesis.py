"""Injects random faults, within the limits that the cluster guarantees to survive."""

import asyncio
import random
from collections.abc import Sequence
from typing import TYPE_CHECKING

from tests.sim.disks import Disk
from tests.sim.drive_faults import DriveFaults
from tests.sim.etcd import Etcd, Trap
from tests.sim.outages import HostOutages
from tests.sim.profiles import FAULT_WEIGHTS
from tests.sim.workload import Client

if TYPE_CHECKING:
    from tests.sim.world import World

TRAP_TIMEOUT_SECONDS = 12.0
"""How long a trap stays set if no request triggers it."""


class Nemesis:
    """Injects faults at random intervals, and limits how many drives are unavailable at once."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._random = random.Random(f"nemesis {world.seed}")
        self._down: set[str] = set()
        self._failing_disks: set[str] = set()
        self._is_exclusive = False
        self.drives = DriveFaults(world, self)
        self._follow_up_client = Client(world, world.process("accomplice"))
        self._outages = HostOutages(world, self, self.drives)
        self._running_faults: set[asyncio.Task[None]] = set()
        self.stopped = False

    async def run(self) -> None:
        """Inject faults until `stopped` is set."""
        faults = [
            self.kill_node,
            self.cut_power,
            self.cut_power_during_io,
            self.blackout,
            self.partition,
            self.break_connections,
            self.slow_network,
            self.lose_responses,
            self.stop_etcd,
            self.lag_watches,
            self.kill_gateway,
            self.kill_keeper,
            self.pause_process,
            self.set_trap,
            *self.drives.faults(),
            *self._outages.faults(),
        ]
        profile = self._world.profile
        given = {**FAULT_WEIGHTS, **profile.fault_weights}
        weights = [given.get(fault.__name__, 0) for fault in faults]
        while not self.stopped:
            await asyncio.sleep(self._random.uniform(0.2, profile.quiet_seconds_max))
            fault = self._random.choices(faults, weights)[0]
            task = asyncio.get_running_loop().create_task(fault())
            self._running_faults.add(task)
            task.add_done_callback(self._running_faults.discard)

    async def heal(self) -> None:
        """Wait for the running faults to end, and undo their remaining effects."""
        self.stopped = True
        while self._running_faults:
            await asyncio.wait(list(self._running_faults))
        world = self._world
        world.network.cut.clear()
        world.network.loss = world.network.slow = 0.0
        world.etcd.traps.clear()
        for store in world.etcd.stores:
            store.lost_responses, store.watch_lag, store.quorum = 0.0, 0.0, True
        processes = [instance.process for instance in world.gateways] + [
            k.process for k in world.keepers
        ]
        paused = [process.paused_until for process in processes]
        await asyncio.sleep(max(0.0, max(paused) - world.loop.time()) + 5.0)
        await self.drives.scrub()

    def record_fault(self, kind: str, what: str = "") -> None:
        self._world.faults[kind] += 1
        self._world.log_event(f"{kind} {what}")

    # -- nodes -----------------------------------------------------------------------------------

    def _can_tolerate(self, hosts: Sequence[str], disks: Sequence[str] = ()) -> bool:
        """Return whether these hosts and disks may fail too. A single failure is always allowed."""
        world = self._world
        unavailable = {
            name for host in self._down for name in world.mounts[host]
        } | self._failing_disks
        more = {name for host in hosts for name in world.mounts[host]} | set(disks)
        if self._is_exclusive:
            return False
        return not unavailable or len(unavailable | more) <= world.shape.scheme.m

    def take_hosts(self, count: int) -> list[str] | None:
        """Reserve `count` random hosts for a fault, or return None if they may not fail now."""
        hosts = [host for host in self._world.nodes if host not in self._down]
        if len(hosts) < count:
            return None
        chosen = self._random.sample(hosts, count)
        if not self._can_tolerate(chosen):
            return None
        self._down.update(chosen)
        return chosen

    def take_host(self) -> str | None:
        """Reserve one random host for a fault, or return None if it may not fail now."""
        hosts = self.take_hosts(1)
        return None if hosts is None else hosts[0]

    def free_host(self, host: str) -> None:
        """Release a reserved host, which is running again or has no drives."""
        self._down.discard(host)

    def take_disk(self) -> Disk | None:
        """Reserve a random disk for a fault, or return None if it may not fail now."""
        world = self._world
        names = [n for host in world.nodes if host not in self._down for n in world.mounts[host]]
        name = self._random.choice(sorted(set(names) - self._failing_disks) or [""])
        if not name or not self._can_tolerate([], [name]):
            return None
        self._failing_disks.add(name)
        return world.disks[name]

    def free_disk(self, disk: Disk) -> None:
        """Release a reserved disk whose fault has ended."""
        self._failing_disks.discard(disk.name)

    async def restart(self, host: str, *, at_once: bool = False) -> None:
        """Restart a host's node after a random delay, unless it has no drives, and release the
        host.
        """
        if not at_once:
            await asyncio.sleep(self._random.choice([0.05, 1.0, 5.0, 15.0]) * self._random.random())
        if not self._world.mounts[host]:
            self.free_host(host)
            return
        self._world.start_node(host)
        self._world.log_event(f"{host} starts")
        instance = self._world.nodes[host]
        async with asyncio.timeout(300):
            await instance.ready
        await asyncio.sleep(2.0)
        self.free_host(host)

    async def kill_node(self) -> None:
        """Kill a node process and restart it. The page cache survives."""
        host = self.take_host()
        if host is not None:
            self.record_fault("node killed", host)
            self._world.nodes[host].kill(power=False)
            await self.restart(host)

    async def cut_power(self) -> None:
        """Cut the power of one host and restart it. Unflushed writes may be lost or torn."""
        host = self.take_host()
        if host is not None:
            self.record_fault("power cut", host)
            self._world.nodes[host].kill(power=True)
            self._world.boots[host] += 1
            await self.restart(host)

    async def cut_power_during_io(self) -> None:
        """Cut the power of one host between two file operations, possibly during startup."""
        host = self.take_host()
        if host is None:
            return
        instance = self._world.nodes[host]
        power_lost = asyncio.get_running_loop().create_future()

        def power_gone() -> None:
            instance.process.kill()
            if not power_lost.done():
                power_lost.set_result(None)

        instance.files.on_power_gone = power_gone
        instance.files.operations_left = self._random.randint(0, 60)
        try:
            async with asyncio.timeout(20):
                await power_lost
        except TimeoutError:
            instance.files.operations_left = None
            instance.process.kill()
        self.record_fault("power cut during I/O", host)
        instance.kill(power=True)
        self._world.boots[host] += 1
        await self.restart(host)

    async def blackout(self) -> None:
        """Cut the power of all hosts at once. Every acknowledged write must survive."""
        world = self._world
        if not await self.begin_exclusive():
            return
        hosts = [host for host in world.nodes if world.mounts[host]]
        loses_all = self._random.random() < 0.7
        self.record_fault("blackout")
        self._down.update(hosts)
        for host in hosts:
            world.nodes[host].kill(power=True, loses_all=loses_all)
            world.boots[host] += 1
        await asyncio.gather(*(self.restart(host) for host in hosts))
        self.end_exclusive()

    async def begin_exclusive(self) -> bool:
        """Wait until all hosts and disks are healthy, and block their faults until `end_exclusive`.

        Return False if another fault is already exclusive.
        """
        if self._is_exclusive:
            return False
        self._is_exclusive = True
        while self._down or self._failing_disks:  # noqa: ASYNC110 — time is virtual
            await asyncio.sleep(0.2)
        return True

    def end_exclusive(self) -> None:
        """Allow other host and disk faults again."""
        self._is_exclusive = False

    # -- the network -----------------------------------------------------------------------------

    async def partition(self) -> None:
        """Temporarily disconnect one random process from some of the others."""
        world = self._world
        names = [*world.nodes, *(f"gateway{n}" for n in range(len(world.gateways)))]
        names += [*(store.process.name for store in world.etcd.stores), "keeper0", "keeper1"]
        one = self._random.choice(names)
        others = [name for name in names if name != one]
        count = self._random.choice([1, 1, 2, len(others)])
        pairs = {frozenset((one, other)) for other in self._random.sample(others, count)}
        self.record_fault("partition", f"{one} from {count}")
        world.network.cut |= pairs
        await asyncio.sleep(self._random.choice([0.5, 3.0, 8.0, 14.0]) * self._random.random())
        world.network.cut -= pairs

    async def break_connections(self) -> None:
        self.record_fault("connections break")
        self._world.network.loss = self._random.choice([0.02, 0.1, 0.3])
        await asyncio.sleep(self._random.uniform(0.5, 4.0))
        self._world.network.loss = 0.0

    async def slow_network(self) -> None:
        self.record_fault("messages late")
        self._world.network.slow = self._random.choice([0.02, 0.1, 0.3])
        await asyncio.sleep(self._random.uniform(0.5, 4.0))
        self._world.network.slow = 0.0

    # -- etcd ------------------------------------------------------------------------------------

    def _choose_store(self, fault: str) -> Etcd:
        """Record a fault, and return the store that it affects."""
        stores = self._world.etcd.stores
        store = self._random.choice(stores) if len(stores) > 1 else stores[0]
        self.record_fault(fault, store.process.name)
        return store

    async def lose_responses(self) -> None:
        store = self._choose_store("responses lost")
        store.lost_responses = self._random.choice([0.05, 0.2, 0.5])
        await asyncio.sleep(self._random.uniform(0.5, 5.0))
        store.lost_responses = 0.0

    async def stop_etcd(self) -> None:
        store = self._choose_store("etcd without quorum")
        store.quorum = False
        await asyncio.sleep(self._random.choice([0.5, 3.0, 13.0]) * self._random.random())
        store.quorum = not store.in_long_outage

    async def lag_watches(self) -> None:
        store = self._choose_store("watches lag")
        store.watch_lag = self._world.profile.watch_lag_seconds
        await asyncio.sleep(self._random.uniform(1.0, 10.0))
        store.watch_lag = 0.0

    # -- gateways and keepers ----------------------------------------------------------------------

    async def kill_gateway(self) -> None:
        number = self._random.randrange(len(self._world.gateways))
        if self._world.gateways[number].process.alive:
            self.record_fault("gateway killed", str(number))
            self._world.gateways[number].process.kill()
            await asyncio.sleep(self._random.uniform(0.0, 3.0))
            self._world.gateways[number] = self._world.start_gateway(number)

    async def kill_keeper(self) -> None:
        number = self._random.randrange(len(self._world.keepers))
        if self._world.keepers[number].process.alive:
            self.record_fault("keeper killed", str(number))
            self._world.keepers[number].process.kill()
            await asyncio.sleep(self._random.uniform(0.0, 5.0))
            self._world.keepers[number] = self._world.start_keeper(number)

    async def pause_process(self) -> None:
        """Pause a random gateway or keeper at an arbitrary point in its work."""
        world = self._world
        processes = [gateway.process for gateway in world.gateways]
        processes += [keeper.process for keeper in world.keepers]
        process = self._random.choice(processes)
        self.record_fault("process paused", process.name)
        process.pause(self._random.choice([1.0, 8.0, 40.0]) * self._random.random())

    async def set_trap(self) -> None:
        """Set a random trap from the seed's profile, and run its follow-up action if it
        triggers.
        """
        world = self._world
        if world.etcd.traps:
            return
        template = self._random.choice(world.profile.traps)
        seconds = self._random.uniform(template.seconds_min, template.seconds_max)
        trap = Trap(template.label, template.effect, seconds, template.process_prefix)
        world.etcd.traps.append(trap)
        end = world.loop.time() + TRAP_TIMEOUT_SECONDS
        while not trap.triggered_by and world.loop.time() < end:  # noqa: ASYNC110 — time is virtual
            await asyncio.sleep(0.1)
        if not trap.triggered_by:
            if trap in world.etcd.traps:
                world.etcd.traps.remove(trap)
            return
        self.record_fault(
            "ambush", f"{trap.label} {trap.effect} {trap.triggered_by} for {seconds:.1f} s"
        )
        if template.follow_up and not self.stopped:
            await self._run_follow_up(template.follow_up, trap.triggered_by)
        if trap.effect.startswith("killed"):
            await asyncio.sleep(self._random.uniform(0.0, 3.0))
            self._replace_dead()

    async def _run_follow_up(self, action: str, besides: str) -> None:
        """Run the drive fault or client call named `action`. Client calls avoid the trapped
        gateway.
        """
        fault = getattr(self.drives, action, None)
        if fault is not None:
            await fault()
            return
        self._follow_up_client.uses_gateway = lambda gateway: gateway != besides
        await getattr(self._follow_up_client, action)()

    def _replace_dead(self) -> None:
        world = self._world
        for number, gateway in enumerate(world.gateways):
            if not gateway.process.alive:
                world.gateways[number] = world.start_gateway(number)
        for number, keeper in enumerate(world.keepers):
            if not keeper.process.alive:
                world.keepers[number] = world.start_keeper(number)
