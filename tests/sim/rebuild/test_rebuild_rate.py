"""A rebuild gets faster as the cluster grows. Time is virtual, so the result is exact."""

import pytest

from tests.sim.rebuild.__main__ import simulate
from tests.sim.rebuild.cluster import Setup
from tests.sim.worker import TIMEOUT_SECONDS, Worker


@pytest.mark.soak
@pytest.mark.timeout(TIMEOUT_SECONDS)
def test_four_times_the_disks_rebuild_a_drive_in_less_than_half_the_time(worker: Worker) -> None:
    setups = [
        Setup(
            machines=12,
            disks_per_machine=disks,
            partitions=256 * disks,
            object_bytes=1 << 20,
            shards=1000,
            cpu_ms_per_mb=10.0,
            seed=1,
        )
        for disks in (1, 4)
    ]
    few, many = (worker.run(simulate, setup) for setup in setups)
    assert many.seconds < few.seconds / 2
