"""Every scripted scenario passes. `test_mutations` shows that each of them can fail."""

import pytest

from tests.sim.run import run_scenario
from tests.sim.scenarios import SCENARIOS, speeds
from tests.sim.worker import TIMEOUT_SECONDS, Worker

pytestmark = [pytest.mark.faults, pytest.mark.timeout(TIMEOUT_SECONDS)]

POWER_FAILURE = "power_fails_after_a_write"
GARBAGE_BACKLOG = "overwrites_outpace_garbage_collection"
BLOCKED_JOBS = "jobs_are_blocked"
SLOW_HARDWARE = [
    name for name, one in SCENARIOS.items() if one.script.__module__ == speeds.__name__
]


def check_scenario(worker: Worker, name: str) -> None:
    result = worker.run(run_scenario, name)
    assert not result.error, "\n".join([*result.journal, result.error])


@pytest.mark.parametrize(
    "name",
    sorted(SCENARIOS.keys() - {POWER_FAILURE, GARBAGE_BACKLOG, BLOCKED_JOBS, *SLOW_HARDWARE}),
)
def test_scenario_passes(worker: Worker, name: str) -> None:
    check_scenario(worker, name)


def test_acknowledged_writes_survive_a_power_failure_of_all_hosts(worker: Worker) -> None:
    check_scenario(worker, POWER_FAILURE)


def test_overwrites_are_limited_while_garbage_collection_is_behind(worker: Worker) -> None:
    check_scenario(worker, GARBAGE_BACKLOG)


def test_stalled_jobs_are_reported_and_blocked_garbage_is_counted(worker: Worker) -> None:
    check_scenario(worker, BLOCKED_JOBS)


@pytest.mark.parametrize("name", SLOW_HARDWARE)
def test_slow_hardware_is_avoided_until_it_recovers(worker: Worker, name: str) -> None:
    check_scenario(worker, name)
