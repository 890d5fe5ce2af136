"""Stops machines whenever `ok-to-stop` allows it, while a client keeps reading and writing.

The seed chooses the machines, zones, drives and scheme, and how long each machine stays off. No
request may fail. If the machines could hold each object with at most m shards on each, the answer
must become yes automatically, whatever the zones are.
"""

import asyncio
import random
import tempfile
from collections.abc import Callable
from pathlib import Path

from ops.admin.maintenance.stopping import StopAnswer, answer_ok_to_stop
from ops.health.assess import assess_health
from ops.health.result import State
from ops.health.stopping import evidence, verdict
from ops.store.map_store import MapStore
from placement import zones
from placement.map_changes import with_scheme
from placement.schemes import Scheme
from tests.sim.client import Connection
from tests.sim.etcd import EtcdClient
from tests.sim.health import observe
from tests.sim.loop import VirtualLoop
from tests.sim.model import InvariantViolation
from tests.sim.run import SWEEPLESS_SECONDS, RunResult, run_to_result, tmpfs_directory
from tests.sim.world import STRIPE_SIZE_BYTES, HostShape, Shape, World, prepare

BUCKET = "/maintained"
STOPS = 4
GRACE_SECONDS = 20.0
ABSENCES_SECONDS = (0.5, 5.0, GRACE_SECONDS - 1, GRACE_SECONDS + 3, 2 * GRACE_SECONDS)
REPAIR_DELAYS_SECONDS = (0.0, 12.0)
"""How long the keeper cannot reach a returned node. So few objects would otherwise move at once."""
RECOVERY_SECONDS_MAX = 120.0
SIZES_BYTES = (100, 20_000, 20_000)


def _trust_the_map() -> None:
    evidence._why_shards_may_be_elsewhere = lambda *_: ""


def _forget_retired_schemes() -> None:
    verdict.is_readable_without = lambda *_: True  # type: ignore[attr-defined]


def _always_spread_over_zones() -> None:
    zones._would_zones_cost_a_machine = lambda _: False  # type: ignore[assignment]


MUTATIONS: dict[str, Callable[[], None]] = {
    "trust the map": _trust_the_map,
    "forget retired schemes": _forget_retired_schemes,
    "always spread over zones": _always_spread_over_zones,
}


def shape_of(seed: int) -> Shape:
    """Choose two to five nodes, of which the first two may share a machine, and a scheme."""
    chosen = random.Random(f"maintenance {seed}")
    while True:
        count, zone_count = chosen.choice([2, 3, 3, 3, 4, 4, 5]), chosen.randint(1, 3)
        usual, is_shared = chosen.randint(1, 4), chosen.random() < 0.2
        zone_of = [f"zone{chosen.randrange(zone_count)}" for _ in range(count)]
        machines = [0 if is_shared and number == 1 else number for number in range(count)]
        hosts = tuple(
            HostShape(chosen.choice([usual, usual, usual, 2]), zone_of[one], f"machine{one}")
            for one in machines
        )
        k, m = chosen.choice([(1, 1), (2, 1), (2, 2), (3, 2), (4, 2), (4, 2), (4, 3)])
        if k + m <= sum(host.drives for host in hosts):
            return Shape(count, 0, Scheme(k, m, STRIPE_SIZE_BYTES), 2, 0, 1, 0, hosts)


def could_tolerate_a_machine(shape: Shape) -> bool:
    """Return whether each node has a machine, and m shards on each are enough for an object."""
    scheme, sizes = shape.scheme, [host.drives for host in shape.hosts]
    return (
        len({host.machine for host in shape.hosts}) == len(sizes)
        and sum(min(size, scheme.m) for size in sizes) >= scheme.width
        and sum(sizes) - max(sizes) > scheme.m
    )


def run_maintenance_seed(work: tuple[int, str]) -> RunResult:
    """Run a seed, with a mutation if one is named. Use a separate process."""
    seed, mutation = work
    with tempfile.TemporaryDirectory(prefix="ostraka-sim-", dir=tmpfs_directory()) as directory:
        loop = VirtualLoop()
        asyncio.set_event_loop(loop)
        world = World(loop, Path(directory), seed, 0, shape_of(seed))
        prepare(world)
        world.keeper_count, world.grace_seconds = 1, GRACE_SECONDS
        world.sweep_seconds = SWEEPLESS_SECONDS
        if mutation:
            MUTATIONS[mutation]()
        return run_to_result(world, _Operator(world).run())


class _Operator:
    """Stops and starts machines, and checks every request in between."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._random = random.Random(f"operator {world.seed}")
        self._connection = Connection(world.process("client"))
        self._objects: dict[str, bytes] = {}
        self._machines = sorted({host.machine for host in world.hosts.values()})
        self._returns: dict[str, asyncio.Future[None]] = {}

    async def run(self) -> None:
        world = self._world
        await world.start()
        world.log_event(f"{world.shape.scheme} on {world.shape.hosts}")
        world.ledger.may_go_out.update(one.drive_id for one in world.observer.topology.map.drives)
        await self._send("PUT", BUCKET)
        for _ in range(8):
            await self._write()
        await self._maybe_narrow_the_scheme()
        async with asyncio.TaskGroup() as group:
            load = group.create_task(self._keep_working())
            for _ in range(STOPS):
                await self._stop_when_allowed(self._random.choice(self._machines))
            await asyncio.gather(*self._returns.values())
            if could_tolerate_a_machine(world.shape):
                await world.wait_until("the state is ok", self._why_not_ok, RECOVERY_SECONDS_MAX)
            load.cancel()
        if world.problems:
            raise InvariantViolation("\n".join(world.problems[:5]))

    async def _maybe_narrow_the_scheme(self) -> None:
        """Give new objects a scheme that tolerates more machines than that of the stored ones."""
        if self._random.random() < 0.3:
            narrow = Scheme(1, self._world.shape.scheme.m, STRIPE_SIZE_BYTES)
            maps = MapStore(EtcdClient(self._world.etcd, self._world.process("operator")))
            await maps.change(lambda now: with_scheme(now, narrow))
            self._world.log_event(f"the scheme is now {narrow}")

    async def _stop_when_allowed(self, machine: str) -> None:
        world = self._world
        if machine in self._returns:
            await self._returns[machine]
        deadline = world.loop.time() + max(ABSENCES_SECONDS) + RECOVERY_SECONDS_MAX
        while not (answer := await self._ask(machine)).ok:
            if not answer.may_change and not could_tolerate_a_machine(world.shape):
                world.faults["refused"] += 1
                return
            if not answer.may_change or world.loop.time() > deadline:
                raise InvariantViolation(f"{machine} may not stop, because {answer.reason}")
            await asyncio.sleep(0.5)
        seconds = self._random.choice(ABSENCES_SECONDS)
        world.log_event(f"{machine} stops for {seconds} s")
        world.faults["long stop" if seconds > GRACE_SECONDS else "short stop"] += 1
        hosts = [name for name, host in world.hosts.items() if host.machine == machine]
        for host in hosts:
            await world.nodes[host].shut_down()
            world.nodes[host].kill(power=False)
        for path in list(self._objects):
            await self._read(path)
        self._returns[machine] = asyncio.ensure_future(self._start_after(hosts, seconds))

    async def _start_after(self, hosts: list[str], seconds: float) -> None:
        await asyncio.sleep(seconds)
        world = self._world
        links = {frozenset(("keeper0", host)) for host in hosts}
        world.network.cut |= links
        world.loop.call_later(
            self._random.choice(REPAIR_DELAYS_SECONDS), world.network.cut.difference_update, links
        )
        for host in hosts:
            world.start_node(host)
            await world.nodes[host].ready
            world.log_event(f"{host} is back")

    async def _ask(self, machine: str) -> StopAnswer:
        gateway = self._world.gateways[0]
        clients = gateway.clients
        assert clients is not None
        question = answer_ok_to_stop(lambda: observe(clients), gateway.process, [machine])
        return await gateway.process.start(question)

    async def _why_not_ok(self) -> str | None:
        gateway = self._world.gateways[0]
        assert gateway.clients is not None
        health = assess_health(await gateway.process.start(observe(gateway.clients)))
        if health.state is not State.OK:
            return str(health.problems)
        for machine in self._machines:
            if not (result := await self._ask(machine)).ok:
                return f"{machine} may not stop, because {result.reason}"
        return None

    async def _keep_working(self) -> None:
        while True:
            await self._write()
            await self._read(self._random.choice(list(self._objects)))
            await asyncio.sleep(3.0)

    async def _write(self) -> None:
        path = f"{BUCKET}/{len(self._objects)}"
        body = self._random.randbytes(self._random.choice(SIZES_BYTES))
        await self._send("PUT", path, body)
        self._objects[path] = body

    async def _read(self, path: str) -> None:
        if await self._send("GET", path) != self._objects[path]:
            raise InvariantViolation(f"{path} has other bytes than were written")

    async def _send(self, method: str, path: str, body: bytes = b"") -> bytes:
        gateway = self._random.choice(self._world.gateways)
        response = await self._connection.send(gateway, method, path, body)
        self._world.operations += 1
        if response.status != 200:
            raise InvariantViolation(f"{method} {path} returned {response.status} {response.code}")
        return response.body
