"""The wording of counts in `ostraka admin status`."""

import pytest

from ops.admin.status import StatusResponse
from ops.cli.admin.status import _job_lines
from ops.health.result import State
from ops.keeper.job_status import JobStatuses, RepairStatus


@pytest.mark.parametrize(
    ("count", "line"),
    [
        (1, "1 shard was damaged or missing, and has been rebuilt"),
        (2000, "2,000 shards were damaged or missing, and have been rebuilt"),
    ],
)
def test_nouns_and_verbs_agree_with_the_count(count: int, line: str) -> None:
    jobs = JobStatuses(repair=RepairStatus(rebuilt_shards=count))
    status = StatusResponse(state=State.OK, drives=[], tolerance=2, jobs=jobs)
    assert list(_job_lines(status, 0)) == [line]


@pytest.mark.parametrize("partitions_left", [0, 3])
def test_the_scan_shows_no_estimate_while_it_waits_for_a_rebuild(partitions_left: int) -> None:
    repair = RepairStatus(unit="objects", left=9, eta_seconds=61, partitions_left=partitions_left)
    status = StatusResponse(state=State.OK, drives=[], tolerance=2, jobs=JobStatuses(repair=repair))
    is_listed = any(line.startswith("repair: 9 objects left") for line in _job_lines(status, 0))
    assert is_listed == (partitions_left == 0)
