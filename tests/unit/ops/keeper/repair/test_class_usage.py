"""Only a complete count that began under the current map proves that a drive class is empty."""

import dataclasses

from gateway.metadata import keys
from ops.keeper.repair.class_usage import ClassUsage, record_class_usage
from ops.keeper.repair.scan_state import ScanProgress
from ops.keeper.repair.tolerance_counts import RECOUNT_INTERVAL_SECONDS, RedundancyCounter
from ops.store.map_store import MapStore
from placement.class_changes import with_bucket_schemes
from placement.drive_classes import HDD, SSD
from placement.ids import BucketId, Epoch
from placement.metastore.interface import Put, Txn
from placement.schemes import Scheme
from tests.support.doubles.class_maps import class_map
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.repair_cluster import create_filled_cluster

RETIRED, NAMED = Scheme(2, 1, drive_class=SSD), Scheme(4, 2, drive_class=HDD)
DEFAULT = Scheme(4, 2)
UNLISTED = Scheme(3, 3, drive_class=HDD)


async def test_a_count_updates_the_stored_schemes_only_as_far_as_it_proves() -> None:
    before = with_bucket_schemes(class_map("shh shh shh"), [RETIRED, NAMED])
    before = dataclasses.replace(with_bucket_schemes(before, [NAMED]), epoch=Epoch(5))
    for epoch, found, is_complete, expected in (
        (5, set(), True, {NAMED}),
        (4, set(), True, {NAMED, RETIRED}),
        (5, set(), False, {NAMED, RETIRED}),
        (5, {RETIRED, RETIRED.copies, NAMED.copies}, True, {NAMED, RETIRED}),
        (5, {RETIRED.copies}, True, {NAMED, RETIRED.copies}),
        (5, {UNLISTED}, False, {NAMED, RETIRED, UNLISTED}),
        (5, {DEFAULT.copies, Scheme(5, 1)}, True, {NAMED, Scheme(5, 1)}),
    ):
        usage = ClassUsage(epoch, frozenset(found), is_complete)
        maps, progress = MapStore(MemoryMetastore(FakeClock())), ScanProgress(epoch=5)
        assert await maps.replace(before, 0)
        # The keeper may not have seen the newest map yet.
        known = dataclasses.replace(before, epoch=Epoch(epoch))
        await record_class_usage(maps, known, usage, progress.carry_over)
        after, _ = await maps.current()
        assert after is not None
        stored = expected | {DEFAULT}
        assert after.stored_schemes == stored, usage
        assert after.epoch == progress.epoch == 5 + (stored != before.stored_schemes), usage


async def test_a_count_that_began_under_an_earlier_map_only_adds_schemes() -> None:
    before = with_bucket_schemes(with_bucket_schemes(class_map("shh shh shh"), [RETIRED]), [])
    before = dataclasses.replace(before, epoch=Epoch(5))
    maps, progress = MapStore(MemoryMetastore(FakeClock())), ScanProgress(epoch=4)
    assert await maps.replace(before, 0)
    usage = ClassUsage(4, frozenset([UNLISTED]), True)
    await record_class_usage(maps, before, usage, progress.carry_over)
    after, _ = await maps.current()
    assert after is not None
    assert after.stored_schemes == {DEFAULT, RETIRED, UNLISTED}
    assert progress.epoch == 4


async def test_a_count_that_was_resumed_or_met_a_damaged_record_is_incomplete() -> None:
    resumed = RedundancyCounter()
    resumed.add_totals({2: (1, 1)})
    assert not resumed.is_complete
    cluster = await create_filled_cluster()
    counts = cluster.repair.scan.redundancy
    await cluster.repair.work()
    assert counts.class_usage == ClassUsage(1, frozenset([DEFAULT, DEFAULT.copies]), True)
    damaged = Put(keys.current_object_key(BucketId(bytes(8)), b"damaged"), b"\xff")
    await cluster.metastore.txn(Txn((), (damaged,)))
    cluster.clock.seconds += RECOUNT_INTERVAL_SECONDS
    for count in (counts.work, cluster.repair.work):
        counts.class_usage = None
        await count()
        assert counts.class_usage == ClassUsage(1, frozenset([DEFAULT, DEFAULT.copies]), False)
