"""The metadata writer keeps its rules through failovers, and with competing writers."""

import pytest

from tests.sim.run import run_postgres_seed
from tests.sim.worker import TIMEOUT_SECONDS, Worker
from tests.support.sampling import sample_cases


@pytest.mark.soak
@pytest.mark.timeout(TIMEOUT_SECONDS)
@pytest.mark.parametrize("seed", sample_cases(range(2, 300), 40))
def test_seed_passes(worker: Worker, seed: int) -> None:
    result = worker.run(run_postgres_seed, seed)
    assert not result.error, result.error
