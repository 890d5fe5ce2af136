"""The seeded schedule of faults, and their injection into one machine at a time."""

import itertools
import math
import random
import signal
import time
from collections.abc import Iterator
from enum import StrEnum
from typing import NamedTuple

from tests.bench._watch import tree
from tests.endurance.cluster import Cluster, read_metrics
from tests.endurance.failures import RECENT_SECONDS, FaultPeriod
from tests.endurance.journal import Journal
from tests.support.local_cluster import awaiting_descendants
from tests.support.machines import Machine
from tests.support.signals import signal_all


class FaultKind(StrEnum):
    KILL = "kill"
    RESTART = "restart"
    SLOWDOWN = "slowdown"
    """The machine runs about a fifth of the time."""
    FREEZE = "freeze"
    """The machine stops until its leases have expired, but is not yet restarted as hung."""


class Fault(NamedTuple):
    kind: FaultKind
    machine_index: int
    seconds: float
    quiet_seconds: float
    """The time without a fault before this one, which begins when the state is `ok`."""


_SECONDS = {
    FaultKind.KILL: (1, 45),
    FaultKind.RESTART: (0, 10),
    FaultKind.SLOWDOWN: (15, 45),
    FaultKind.FREEZE: (11, 18),
}


def plan_faults(seed: int) -> Iterator[Fault]:
    """Yield rounds with one fault of each kind.

    The first machine is only slowed. Its processes thus live for the whole run, and its keeper takes
    over the background jobs of the others and keeps them.
    """
    chance = random.Random(seed)
    while True:
        for kind in chance.sample(list(FaultKind), len(FaultKind)):
            lowest_index = 0 if kind is FaultKind.SLOWDOWN else 1
            yield Fault(
                kind,
                chance.randint(lowest_index, 2),
                chance.uniform(*_SECONDS[kind]),
                RECENT_SECONDS + chance.uniform(10, 30),
            )


def inject(fault: Fault, cluster: Cluster, journal: Journal) -> None:
    """Apply a fault, end it, and wait until the state is `ok` again."""
    machine = cluster.machines[fault.machine_index]
    check_internal_errors(machine, journal)  # a restart resets the counter
    journal.note(f"{fault.kind} of {machine.name} for {fault.seconds:.0f} s")
    period = FaultPeriod(time.monotonic(), math.inf, machine.name)
    journal.faults.append(period)
    match fault.kind:
        case FaultKind.KILL:
            assert machine.process is not None
            pids = tree(machine.process.pid)
            with awaiting_descendants(machine.process.pid):
                signal_all(pids, signal.SIGKILL)
            machine.kill()
            _start_after(machine, fault.seconds)
        case FaultKind.RESTART:
            machine.stop()
            _start_after(machine, fault.seconds)
        case FaultKind.FREEZE:
            _pause(machine, fault.seconds)
        case FaultKind.SLOWDOWN:
            pauses = itertools.cycle((0.1, 0.3, 0.1, 0.8, 0.2, 2.0))
            while time.monotonic() < period.began + fault.seconds:
                _pause(machine, seconds := next(pauses))
                time.sleep(seconds / 4)
    ended = time.monotonic()
    journal.faults[-1] = period._replace(ended=ended)
    journal.count(fault.kind.value)
    journal.note(f"{machine.name} is back")
    codes = cluster.await_ok()
    journal.note(
        f"the state is ok after {time.monotonic() - ended:.0f} s, and had reported {codes}"
    )


def check_internal_errors(machine: Machine, journal: Journal) -> None:
    if count := read_metrics(machine)["ostraka_internal_errors_total"]:
        journal.report_problem(f"{machine.name} counts {count:.0f} internal errors")


def _pause(machine: Machine, seconds: float) -> None:
    assert machine.process is not None
    pids = tree(machine.process.pid)
    try:
        signal_all(pids, signal.SIGSTOP)
        time.sleep(seconds)
    finally:
        signal_all(pids, signal.SIGCONT)


def _start_after(machine: Machine, seconds: float) -> None:
    time.sleep(seconds)
    machine.log.rename(f"{machine.log}-until-{time.strftime('%d-%H%M%S')}")
    machine.up().await_output("ready http://")
