"""Runs seeds whose buckets keep history. The new seeds of a soak run may include none."""

import pytest

from tests.sim.bucket_history.workload import keeps_history
from tests.sim.run import require_passed, run_seed
from tests.sim.worker import TIMEOUT_SECONDS, Worker
from tests.support.sampling import sample_cases


@pytest.mark.soak
@pytest.mark.timeout(TIMEOUT_SECONDS)
@pytest.mark.parametrize("seed", sample_cases([*filter(keeps_history, range(50, 60))], 3))
def test_seed_with_bucket_history_passes(worker: Worker, seed: int) -> None:
    require_passed(worker.run(run_seed, seed))
