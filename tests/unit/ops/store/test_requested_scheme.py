"""`serve --scheme` on an existing store, and the data size that `drive replace` reports."""

import dataclasses

import msgspec
import pytest

from ops.admin.drives.plans import plan_change
from ops.admin.drives.stored_size import counted_stored_bytes
from ops.errors import OperationFailed
from ops.keeper.job_status import JobStatuses
from ops.store.map_store import MapStore
from ops.store.requested_scheme import apply_scheme
from placement.map_changes import first_map, replace
from placement.runtime.clock import SystemClock
from placement.schemes import Scheme
from tests.support.doubles.cluster_maps import record
from tests.support.doubles.drive_views import views
from tests.support.doubles.memory_metastore import MemoryMetastore


async def test_lower_redundancy_requires_an_explicit_option() -> None:
    maps = MapStore(MemoryMetastore(SystemClock()))
    await maps.replace(first_map([record(n) for n in range(6)], Scheme(3, 2), 4096), 0)
    with pytest.raises(OperationFailed, match=r"--scheme 2\+1 only of 1 drive.*--less-redundancy"):
        await apply_scheme(maps, Scheme(2, 1), less_redundancy=False)
    now, _ = await maps.current()
    assert now is not None
    assert now.scheme == Scheme(3, 2)
    await apply_scheme(maps, Scheme(4, 2), less_redundancy=False)
    await apply_scheme(maps, Scheme(2, 1), less_redundancy=True)
    now, _ = await maps.current()
    assert now is not None
    assert now.scheme == Scheme(2, 1)


def test_unrelated_files_on_the_drives_do_not_count_as_data_to_move() -> None:
    now = first_map([record(n) for n in range(6)], Scheme(4, 2), 4096)
    drives = [
        dataclasses.replace(view, capacity_bytes=10**12, free_bytes=9 * 10**11, shards=3)
        for view in views(now, {2: "away"})
    ]
    new = replace(now, now.drives[2].drive_id, record(9))
    counted = {"repair": {"stored": {"by_tolerance": {"2": {"blobs": 9, "bytes": 40 * 10**6}}}}}
    stored = counted_stored_bytes(now.scheme, msgspec.convert(counted, JobStatuses))
    assert stored == 60 * 10**6
    plan = plan_change(now, new, drives, {"": stored})
    assert 9 * 10**6 < plan.moved_bytes < 11 * 10**6
    assert not plan.is_upper_bound
    assert counted_stored_bytes(now.scheme, JobStatuses()) is None
    assert plan_change(now, new, drives, None).is_upper_bound
