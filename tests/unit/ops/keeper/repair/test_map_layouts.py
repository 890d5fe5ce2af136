"""A shard scan holds for a later map only if nothing but schemes has changed."""

from dataclasses import replace

import pytest

from gateway.metadata import keys
from ops.keeper.repair.catch_up.map_layouts import is_layout_unchanged_since
from placement import class_changes, map_changes
from placement.cluster_map import ClusterMap
from placement.drive_classes import SSD
from placement.hashing import Placement
from placement.ids import DriveId, Epoch, Partition
from placement.metastore.interface import Put, Txn
from placement.schemes import Scheme
from tests.support.doubles.class_maps import class_map
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.memory_metastore import MemoryMetastore

FIRST = class_map("shh shh shh")
DRIVE = FIRST.drives[1]
OTHER_SCHEME = Scheme(2, 1)


async def is_unchanged(*maps: ClusterMap) -> bool:
    metastore = MemoryMetastore(FakeClock())
    await metastore.txn(Txn((), tuple(Put(keys.map_epoch_key(m.epoch), m.encode()) for m in maps)))
    return await is_layout_unchanged_since(metastore, maps[0].epoch, maps[-1])


@pytest.mark.parametrize(
    "after",
    [
        map_changes.with_scheme(FIRST, OTHER_SCHEME),
        map_changes.with_storage_class_scheme(FIRST, "GLACIER", OTHER_SCHEME),
        class_changes.with_bucket_scheme_added(FIRST, OTHER_SCHEME),
        class_changes.with_bucket_scheme_added(FIRST, OTHER_SCHEME.on(SSD)),
        class_changes.with_small_objects_on_ssd(FIRST, 4096),
    ],
)
async def test_a_change_of_schemes_keeps_every_shard_in_place(after: ClusterMap) -> None:
    assert await is_unchanged(FIRST, after)
    for pair in zip(Placement(FIRST).of_all_classes, Placement(after).of_all_classes, strict=True):
        for number in range(64):
            old, new = (one.write_order_for_width(Partition(number), 6) for one in pair)
            assert old == new


async def test_any_other_change_counts_even_if_it_was_undone() -> None:
    replaced = map_changes.replace_in_slot(FIRST, DRIVE.slot, DriveId(b"n" * 16))
    undone = map_changes.replace_in_slot(replaced, DRIVE.slot, DRIVE.drive_id)
    assert undone.encode_layout() == FIRST.encode_layout()
    assert not await is_unchanged(FIRST, replaced)
    assert not await is_unchanged(FIRST, replaced, undone)
    assert not await is_unchanged(FIRST, replace(FIRST, epoch=replaced.epoch, stored_format=5))
    assert not await is_unchanged(FIRST, replace(FIRST, epoch=replaced.epoch, lineage=(Epoch(1),)))


async def test_a_change_of_schemes_counts_while_shards_are_moving() -> None:
    moving = map_changes.mark_out(FIRST, [DRIVE.drive_id])
    assert await is_unchanged(moving)
    assert not await is_unchanged(moving, map_changes.with_scheme(moving, OTHER_SCHEME))


async def test_a_newer_missing_or_damaged_map_proves_nothing() -> None:
    after, metastore = map_changes.with_scheme(FIRST, OTHER_SCHEME), MemoryMetastore(FakeClock())
    assert not await is_unchanged(after, FIRST)
    assert not await is_layout_unchanged_since(metastore, FIRST.epoch, after)
    for damaged in (b"\x01", b"\xff"):
        await metastore.txn(Txn((), (Put(keys.map_epoch_key(FIRST.epoch), damaged),)))
        assert not await is_layout_unchanged_since(metastore, FIRST.epoch, after)
