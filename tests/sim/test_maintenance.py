"""Runs seeds of `tests.sim.maintenance`, which stops machines whenever `ok-to-stop` allows it."""

from collections import Counter

import pytest

from tests.sim.maintenance import MUTATIONS, run_maintenance_seed
from tests.sim.worker import TIMEOUT_SECONDS, Worker

pytestmark = pytest.mark.timeout(TIMEOUT_SECONDS)


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(range(12), marks=pytest.mark.faults, id="some"),
        pytest.param(range(12, 60), marks=pytest.mark.soak, id="more"),
    ],
)
def test_no_request_fails_when_a_machine_stops_after_a_yes(worker: Worker, seeds: range) -> None:
    outcomes = Counter[str]()
    for seed in seeds:
        result = worker.run(run_maintenance_seed, (seed, ""))
        assert not result.error, "\n".join([f"seed {seed}", *result.journal, result.error])
        outcomes.update(result.fault_counts)
    assert min(outcomes[kind] for kind in ("long stop", "short stop", "refused")) > 3, outcomes


@pytest.mark.soak
@pytest.mark.parametrize("mutation", MUTATIONS)
def test_a_wrong_answer_is_detected(worker: Worker, mutation: str) -> None:
    assert any(worker.run(run_maintenance_seed, (seed, mutation)).error for seed in range(60))
