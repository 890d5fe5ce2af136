"""The fixture through which `make faults` and `make soak` run simulations."""

from collections.abc import Iterator

import pytest

from tests.sim.worker import Worker


@pytest.fixture(scope="module")
def worker() -> Iterator[Worker]:
    started = Worker()
    yield started
    started.close()
