"""Runs one seed or scenario and checks the result."""

import asyncio
import hashlib
import logging
import tempfile
import traceback
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import ops.keeper.gc.garbage
import ops.keeper.gc.write_windows
from placement.metastore.postgres import writer as postgres_writer
from storage_node.formats.identity import DriveRejected
from tests.sim.appends import AppendWorkload, has_appends
from tests.sim.bucket_history.workload import HistoryWorkload, keeps_history
from tests.sim.buckets import check_all_versions
from tests.sim.checks import check_history, final_reads, rebuild_mismatch, unsettled_reason
from tests.sim.drive_simulation import DataLoss, run_drive_simulation
from tests.sim.health import HealthWatch
from tests.sim.loop import VirtualLoop
from tests.sim.model import InvariantViolation
from tests.sim.nemesis import Nemesis
from tests.sim.postgres.simulation import PostgresSimulation
from tests.sim.quotas import check_limits
from tests.sim.scenarios import SCENARIOS
from tests.sim.scenarios.context import Scenario, ScenarioContext
from tests.sim.workload import Client
from tests.sim.world import FAULTS_MIN, World, compresses, prepare

OPERATIONS = 520
"""The default minimum number of client requests per seed."""
CALM_SECONDS = 12.0
"""Time after the last fault by which every gateway must serve requests again."""
SETTLE_SECONDS = 900.0
MUTATED_SETTLE_SECONDS = 260.0
"""Time limit for the cluster to settle. Runs with a mutation expect to fail, and wait less."""
SWEEP_SECONDS = 4.0
SWEEPLESS_SECONDS = 1e6
"""The sweep interval of scenarios that disable the sweep."""


@dataclass
class RunResult:
    """The result of one run. `digest` is a hash of all its events, for checking determinism."""

    seed: int
    operations: int
    faults: int
    seconds: float
    digest: str
    error: str = ""
    journal: list[str] = field(default_factory=list)
    fault_counts: dict[str, int] = field(default_factory=dict)
    status_counts: dict[int, int] = field(default_factory=dict)
    history: list[str] = field(default_factory=list)


def run_seed(
    seed: int,
    operations: int = OPERATIONS,
    mutate: Callable[[World], None] | None = None,
    *,
    patient: bool = False,
) -> RunResult:
    """Run one seed, after applying `mutate` to the world if it is given.

    `patient` keeps the full time limit for settling, for patches that are not expected to fail. Use
    a separate process, because the tasks of killed processes are never freed.
    """
    with tempfile.TemporaryDirectory(prefix="ostraka-sim-", dir=tmpfs_directory()) as directory:
        loop = VirtualLoop()
        asyncio.set_event_loop(loop)
        world = World(loop, Path(directory), seed, operations)
        prepare(world)
        world.compresses = mutate is None and compresses(seed)  # mutations have chosen seeds
        waits = patient or mutate is None
        world.settle_seconds = SETTLE_SECONDS if waits else MUTATED_SETTLE_SECONDS
        if mutate is not None:
            mutate(world)
        return run_to_result(world, _run_random_workload(world, checks_health=mutate is None))


def require_passed(result: RunResult) -> None:
    """Assert that a full-length cluster seed passed, and that it had enough requests and faults."""
    assert not result.error, f"{result.error}\nto repeat: make sim SEEDS=1 SEED={result.seed}"
    assert result.operations >= OPERATIONS, f"seed {result.seed}: {result.operations} requests"
    assert result.faults >= FAULTS_MIN, f"seed {result.seed}: {result.faults} faults"


def run_scenario(name: str, mutate: Callable[[World], None] | None = None) -> RunResult:
    """Run a scripted scenario instead of a random workload. Use a separate process."""
    script = SCENARIOS[name]
    with tempfile.TemporaryDirectory(prefix="ostraka-sim-", dir=tmpfs_directory()) as directory:
        loop = VirtualLoop()
        asyncio.set_event_loop(loop)
        world = World(loop, Path(directory), 0, 0, script.shape)
        world.partitions = script.partitions
        prepare(world)
        ops.keeper.gc.garbage.GRACE_SECONDS = script.garbage_seconds
        if script.window_seconds is not None:
            ops.keeper.gc.garbage.RETENTION_SECONDS = 0.0
            ops.keeper.gc.write_windows.WINDOW_SECONDS = script.window_seconds
        world.keeper_count = script.keepers
        world.sweep_seconds = SWEEP_SECONDS if script.sweeps else SWEEPLESS_SECONDS
        world.settle_seconds = MUTATED_SETTLE_SECONDS
        if mutate is not None:
            mutate(world)
        return run_to_result(world, _run_script(world, script))


def run_to_result(world: World, main: Coroutine[Any, Any, None]) -> RunResult:
    error = ""
    try:
        world.loop.run_until_complete(main)
    except Exception as caught:  # any exception fails the run
        cause: BaseException = caught
        while isinstance(cause, BaseExceptionGroup):
            cause = cause.exceptions[0]
        trace = "".join(traceback.format_exception(cause))
        error = str(cause) if isinstance(cause, InvariantViolation) else trace
    return RunResult(
        seed=world.seed,
        operations=world.operations,
        faults=sum(world.faults.values()),
        seconds=world.loop.time(),
        digest=_digest(world),
        error=error,
        journal=world.journal,
        fault_counts=dict(sorted(world.faults.items())),
        status_counts=dict(sorted(world.status_counts.items())),
        history=[str(operation) for operation in world.history.operations],
    )


def run_drive_seed(seed: int, mutate: Callable[[], None] | None = None) -> RunResult:
    """Run one seed of the single-drive simulation, which does not count operations or faults."""
    with tempfile.TemporaryDirectory(prefix="ostraka-sim-", dir=tmpfs_directory()) as directory:
        if mutate is not None:
            mutate()
        error = ""
        try:
            run_drive_simulation(Path(directory) / "drive", seed)
        except (DataLoss, AssertionError, DriveRejected) as caught:
            error = str(caught) or repr(caught)
        return RunResult(seed=seed, operations=0, faults=0, seconds=0.0, digest="", error=error)


def run_postgres_seed(seed: int, mutate: Callable[[], None] | None = None) -> RunResult:
    """Run one seed of the simulation of the metadata writer. Use a separate process."""
    logging.getLogger("ostraka.metadata").disabled = True
    postgres_writer._READ_AHEAD_REQUESTS_MIN = 1 + seed % 3  # there are only a few clients
    if mutate is not None:
        mutate()
    loop = VirtualLoop()
    simulation, error = PostgresSimulation(seed, loop), ""
    _unfinished_loops.append(loop)
    try:
        loop.run_until_complete(simulation.run())
    except Exception as caught:  # any exception fails the run
        error = f"{type(caught).__name__}: {caught}"
    return RunResult(
        seed=seed,
        operations=len(simulation.responses),
        faults=simulation.faults.total(),
        seconds=loop.time(),
        digest=f"{loop.steps} steps",
        error=error,
        fault_counts=dict(simulation.faults),
    )


_unfinished_loops: list[VirtualLoop] = []
"""Collecting a loop would run the `finally` clauses of its killed processes."""


def tmpfs_directory() -> str | None:
    return "/dev/shm" if Path("/dev/shm").is_dir() else None


async def _run_random_workload(world: World, *, checks_health: bool) -> None:
    await world.start()
    health = HealthWatch(world)
    if checks_health:
        await health.start()
    past = HistoryWorkload(world) if keeps_history(world.seed) else None
    if past is not None:
        await past.start()
    logs = AppendWorkload(world) if has_appends(world.seed) else None
    if logs is not None:
        await logs.start()
    nemesis = Nemesis(world)
    injecting = asyncio.ensure_future(nemesis.run())
    await world.work(check_history)
    nemesis.stopped = True
    await injecting
    if past is not None:
        await past.stop()
    if logs is not None:
        await logs.stop()
    await nemesis.heal()
    world.log_event("quiet")
    await asyncio.sleep(CALM_SECONDS)
    await health.stop()
    if past is not None:
        await past.check_rewinds_and_mirrors()
    await final_reads(world)
    check_history(world)
    await world.wait_until(
        "the cluster settles", lambda: unsettled_reason(world), world.settle_seconds
    )
    if checks_health:
        await health.check_when_settled()
    await world.wait_until(
        "the metadata can be rebuilt from the drives",
        lambda: rebuild_mismatch(world),
        world.settle_seconds,
    )
    await check_all_versions(world, Client(world, world.process("archivist")))
    await check_limits(world, Client(world, world.process("cellarer")))
    if logs is not None:
        await logs.check_logs()
        await logs.check_space_is_reclaimed()
    if past is not None:
        await past.check_snapshots()
        await past.check_space_is_reclaimed()
    await final_reads(world)
    check_history(world)
    _raise_problems(world)


async def _run_script(world: World, script: Scenario) -> None:
    await world.start()
    await script.script(ScenarioContext(world))
    _raise_problems(world)
    check_history(world)
    await final_reads(world)
    check_history(world)
    if script.settles:
        await world.wait_until(
            "the cluster settles", lambda: unsettled_reason(world), world.settle_seconds
        )
        await final_reads(world)
        check_history(world)
    _raise_problems(world)


def _raise_problems(world: World) -> None:
    for gateway in world.gateways:
        world.problems += gateway.cut_bodies
    if world.problems:
        raise InvariantViolation("\n".join(world.problems[:5]))


def _digest(world: World) -> str:
    events = "\n".join([*world.journal, *map(str, world.history.operations), str(world.loop.steps)])
    return hashlib.sha256(events.encode()).hexdigest()[:16]
