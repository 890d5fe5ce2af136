"""Checks the health function against the simulator's ground truth while faults are injected.

The first gateway runs a canary. Every few seconds its view of the cluster is assessed by the
production health function. The claims are compared with requests to that gateway, and with the
shards that are really on the drives.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from gateway.metadata import keys
from ops.admin.drives.views import cluster_drive_reports
from ops.admin.observations import have_writes_skipped_drives
from ops.canary.canary import Canary
from ops.canary.result import CanaryResult
from ops.health import assess
from ops.health.inputs import HealthInputs, ObservedDatabase, ObservedEtcdState
from ops.health.keeper_findings import keeper_findings_of
from ops.health.problems import KINDS, Code
from ops.health.result import Health
from ops.keeper.job_status import read_job_statuses
from ops.keeper.repair.node_runs import NodeProcessIds
from ops.store.clients import Clients
from placement.errors import MetastoreUnavailable
from placement.failure_margins import margins_of
from storage_node.formats.segment_record import shard_key
from storage_node.interface import LOST
from tests.sim.client import Connection, Response
from tests.sim.members import SimGateway
from tests.sim.model import InvariantViolation
from tests.support.health_claims import Evidence, false_claims

if TYPE_CHECKING:
    from tests.sim.world import World

EVERY_SECONDS = 5.0
SETTLE_SECONDS = 30.0
"""A claim may be false for this long: the canary's interval and timeout, and a keeper's lease."""
CHECKS_MIN = 4
"""A claim must also be false in this many checks in a row, since one check can last a minute."""
BUCKET = "/health-oracle"
SIZE_BYTES = 20_000
"""An object size that is large enough to be erasure-coded."""


class HealthWatch:
    """Compares health claims with reality, and records a problem when a claim stays false."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._connection = Connection(world.process("health oracle"))
        self._canary: tuple[SimGateway, Canary] | None = None
        self._false_since: dict[str, tuple[float, int]] = {}
        self._is_stopping = False
        self._task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Store the object that is read in every check, then check in the background."""
        for path, body in ((BUCKET, b""), (f"{BUCKET}/kept", bytes(SIZE_BYTES))):
            response = await self._connection.send(self._world.gateways[0], "PUT", path, body)
            assert response.status == 200, response
        self._task = asyncio.ensure_future(self._watch())

    async def stop(self) -> None:
        """Stop the checks, whose writes would keep the cluster from settling. The canary
        continues.
        """
        self._is_stopping = True
        if self._task is not None:
            await self._task
        gateway = self._world.gateways[0]
        if self._canary is not None and self._canary[0] is not gateway:
            await self._assess(gateway)  # starts its canary, which deletes a killed one's object

    async def check_when_settled(self) -> None:
        """Check that the repaired cluster reports no fault and exactly its real tolerance."""

        async def why_not() -> str | None:
            health = await self._assess(self._world.gateways[0])
            real = _inspect_redundancy(self._world).tolerance
            if health is not None and health.tolerance.drives == real:
                degrading = {one.code for one in health.problems if KINDS[one.code].effect}
                # No repair can help a machine that has received another one's drive.
                allowed = (
                    set() if _are_drives_as_mapped(self._world) else {Code.DRIVES_SHARE_MACHINE}
                )
                if degrading <= allowed:
                    return None
            return f"the real tolerance is {real}, and health is {health}"

        await self._world.wait_until(
            "health shows the repaired cluster", why_not, 2 * SETTLE_SECONDS
        )

    async def check_without_delay(self, seconds: float) -> None:
        """Check for `seconds` that the claims about redundancy are true at every moment."""
        world = self._world
        end = world.loop.time() + seconds
        while world.loop.time() < end:
            health = await self._assess(world.gateways[0])
            assert health is not None
            if found := false_claims(health, _inspect_redundancy(world)):
                raise InvariantViolation("; ".join(found.values()))
            await asyncio.sleep(0.1)

    async def _watch(self) -> None:
        while not self._is_stopping:
            await self._check(self._world.gateways[0])
            await asyncio.sleep(EVERY_SECONDS)

    async def _check(self, gateway: SimGateway) -> None:
        world = self._world
        health = await self._assess(gateway)
        if health is None:
            self._false_since.clear()
            return
        redundancy, now = _inspect_redundancy(world), world.loop.time()
        tolerance = redundancy.tolerance
        read, write = await asyncio.gather(
            self._connection.send(gateway, "GET", f"{BUCKET}/kept"),
            self._connection.send(gateway, "PUT", f"{BUCKET}/new", bytes(SIZE_BYTES)),
        )
        evidence = replace(redundancy, read_error=_error_of(read), write_error=_error_of(write))
        found = false_claims(health, evidence)
        problems = " ".join(problem.code for problem in health.problems)
        world.log_event(f"health {health.state} {health.tolerance.drives}/{tolerance} {problems}")
        before, self._false_since = self._false_since, {}
        for claim, contradiction in found.items():
            since, checks = before.get(claim, (now, 0))
            self._false_since[claim] = since, checks + 1
            if now - since >= SETTLE_SECONDS and checks + 1 >= CHECKS_MIN:
                world.problems.append(f"from {since:.0f} s to {now:.0f} s {contradiction}")

    async def _assess(self, gateway: SimGateway) -> Health | None:
        """Run the health function in the gateway's process. Return None if that does not respond."""
        clients = gateway.clients
        if clients is None or not gateway.process.alive:
            return None

        async def assess_there() -> Health:
            if self._canary is None or self._canary[0] is not gateway:
                self._canary = gateway, Canary(clients)
                self._canary[1].start()
            return assess.assess_health(await observe(clients, self._canary[1].result))

        task = gateway.process.start(assess_there())
        await asyncio.wait([task], timeout=SETTLE_SECONDS)
        return task.result() if task.done() and not task.cancelled() else None


async def observe(
    clients: Clients, canary_result: Callable[[], CanaryResult] = CanaryResult
) -> HealthInputs:
    """Collect what `ClusterDeployment` collects, except for etcd's members, clocks and versions."""
    assert clients.member is not None
    try:
        jobs = await read_job_statuses(clients.membership)
    except MetastoreUnavailable:
        return HealthInputs(
            metadata=ObservedEtcdState(responds=False),
            database=await _observe_database(clients),
            map=clients.topology.map,
            earlier_maps=clients.topology.earlier_maps,
            reports=await cluster_drive_reports(clients),
            canary=canary_result(),
        )
    reports = await cluster_drive_reports(clients)
    try:
        has_skipped_drives = await have_writes_skipped_drives(
            clients.metastore, clients.topology.map, reports
        )
    except MetastoreUnavailable:
        has_skipped_drives = True
    return HealthInputs(
        metadata=ObservedEtcdState(),
        map=clients.topology.map,
        earlier_maps=clients.topology.earlier_maps,
        reports=reports,
        keeper=keeper_findings_of(jobs),
        has_skipped_drives=has_skipped_drives,
        registered_drives=list(clients.member.view.drives.values()),
        node_runs=NodeProcessIds.from_records(
            clients.member.view.nodes, clients.member.view.drives
        ),
        canary=canary_result(),
    )


async def _observe_database(clients: Clients) -> ObservedDatabase:
    """Collect what the admin backend knows of a separate store of records while etcd is down."""
    if clients.uses_single_metastore:
        return ObservedDatabase()
    try:
        await clients.metastore.get_many([keys.MAP_CURRENT])
    except MetastoreUnavailable:
        return ObservedDatabase(holds_records=True, responds=False)
    return ObservedDatabase(holds_records=True)


def _inspect_redundancy(world: World) -> Evidence:
    """Find out from the drives which failures the blobs in use survive.

    A shard with a flipped bit counts until its node has noticed: nobody could know earlier.
    """
    drives = [
        (host, instance.node._drives[report.drive])
        for host, instance in world.nodes.items()
        if instance.node is not None and instance.process.alive
        for report in instance.node.reports()
        if report.condition not in LOST
    ]
    host_of = {drive.id: host for host, drive in drives}
    tolerances, needed_hosts = [], set[str]()
    for ref in world.ledger.blobs_in_use().values():
        held = [
            (index, drive.id)
            for index in range(ref.k + ref.m)
            for _, drive in drives
            if drive.find(shard_key(ref.blob, index)) is not None
        ]
        tolerances.append(min(len({i for i, _ in held}), len({d for _, d in held})) - ref.k)
        needed_hosts.update(
            host for host in world.nodes if len({i for i, d in held if host_of[d] != host}) < ref.k
        )
    cluster = world.observer.topology.map
    is_as_mapped = _are_drives_as_mapped(world)
    return Evidence(
        tolerance=min(tolerances, default=None),
        machine_loss_error=f"reads fail without {min(needed_hosts)}" if needed_hosts else "",
        is_built_to_lose_a_machine=is_as_mapped and margins_of(cluster, frozenset()).machines > 0,
    )


def _are_drives_as_mapped(world: World) -> bool:
    """Return whether every working drive is on the host that the cluster map names."""
    mapped = {one.drive_id: one.host for one in world.observer.topology.map.drives}
    return all(
        mapped.get(report.drive, host) == host
        for host, instance in world.nodes.items()
        if instance.node is not None and instance.process.alive
        for report in instance.node.reports()
        if report.condition not in LOST
    )


def _error_of(response: Response) -> str | None:
    if response.status == 0:
        return None  # the gateway was killed or paused, and cannot report its health either
    return "" if response.status == 200 else f"{response.status} {response.code}"
