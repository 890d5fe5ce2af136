"""Runs fixed seeds of the storage class simulation, `tests.sim.moving`."""

import pytest

from ops.keeper.gc.sweep import GRACE_SECONDS as SWEEP_GRACE_SECONDS
from ops.keeper.reencoding.object_move import LEASE_SECONDS
from tests.sim.moving import run_moving_seed
from tests.sim.profiles import PROFILES
from tests.sim.run import OPERATIONS, SETTLE_SECONDS
from tests.sim.worker import TIMEOUT_SECONDS, Worker
from tests.support.sampling import sample_cases


@pytest.mark.soak
@pytest.mark.timeout(TIMEOUT_SECONDS)
def test_moved_objects_are_neither_lost_nor_resurrected(worker: Worker) -> None:
    counts = []
    for seed in sample_cases(range(3, 11), 3):
        result, count = worker.run(run_moving_seed, (seed, OPERATIONS, "objects_move"))
        assert not result.error, f"seed {seed}: {result.error}"
        counts.append(count)
    # Any code change can alter a seed's run so that it moves no object.
    assert sum(count > 0 for count in counts) > len(counts) // 2, counts


def test_settle_limit_exceeds_the_sweep_delay_from_a_dead_keepers_lease() -> None:
    assert (
        LEASE_SECONDS + SWEEP_GRACE_SECONDS + max(t.sweep_seconds for t in PROFILES)
        < SETTLE_SECONDS
    )


@pytest.mark.soak
@pytest.mark.timeout(TIMEOUT_SECONDS)
@pytest.mark.parametrize("rule", ["moves_ignore_what_they_replace"])
def test_mutation_of_storage_class_moves_is_detected(worker: Worker, rule: str) -> None:
    runs = (worker.run(run_moving_seed, (seed, OPERATIONS, rule)) for seed in range(207, 211))
    assert any(result.error for result, _ in runs)
