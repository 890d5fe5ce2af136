"""Writes to a drive class whose drives are full or fail."""

import base64
import dataclasses
import os
from pathlib import Path
from typing import Any

import pytest

from gateway.blobs.content.body_staging import stage_body
from gateway.blobs.errors import DriveClassFull, DriveClassUnavailable, PlacementChanged
from gateway.blobs.read.reader import BlobStream
from gateway.blobs.write.bodies import StreamBody
from gateway.blobs.write.hashing import NoHashing
from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord, encode
from placement.drive_classes import HDD, SSD, drive_class_of
from placement.ids import Epoch
from placement.schemes import Scheme
from storage_node.interface import ShardOutcome
from tests.support.doubles.class_maps import classify
from tests.support.doubles.object_store import STRIPE, Fixture, one_node, running

ON_SSD = Scheme(2, 2, STRIPE, SSD)


def four_ssds_and_six_hard_disks(directory: Path) -> Fixture:
    fixture = one_node(directory, drives=10)
    cluster = dataclasses.replace(
        classify(fixture.map, "sssshhhhhh"), small_object_bytes=50_000, bucket_schemes=(ON_SSD,)
    )
    fixture.metastore.put(keys.map_epoch_key(cluster.epoch), cluster.encode())
    return fixture


@pytest.mark.parametrize(
    ("outcome", "error"),
    [(ShardOutcome.DRIVE_FULL, DriveClassFull), (ShardOutcome.DRIVE_FAILED, DriveClassUnavailable)],
)
async def test_a_named_class_narrows_and_then_fails_while_small_objects_fall_back(
    tmp_path: Path, outcome: ShardOutcome, error: type[Exception]
) -> None:
    async with running(four_ssds_and_six_hard_disks(tmp_path)) as f:
        first, second, *_ = f.all_drives()
        f.topology.health.record_outcome(first, outcome)
        staged = await f.store.stage_bytes(bytes(40_000), scheme=ON_SSD)
        assert (staged.ref.k, staged.ref.m, staged.plan.reduced_width) == (1, 2, True)
        assert {drive.drive_class for drive in staged.plan.targets} == {SSD}
        f.topology.health.record_outcome(second, outcome)
        with pytest.raises(error):
            await f.store.stage_bytes(bytes(40_000), scheme=ON_SSD)
        stored = await f.write(bytes(40_000))
        assert (drive_class_of(stored.ref.blob), stored.ref.k, stored.ref.m) == (HDD, 4, 2)
        assert not stored.reduced_width


async def test_ssds_that_turn_out_to_be_full_cost_a_small_object_no_copy(tmp_path: Path) -> None:
    async with running(four_ssds_and_six_hard_disks(tmp_path)) as f:
        f.fail(*f.all_drives()[:4], outcome=ShardOutcome.DRIVE_FULL)
        stored = await f.write(b"x" * 40_000)
        holders = [drive for drive in f.nodes["n0"].drives.values() if drive.shards]
        assert len(holders) == stored.ref.k + 2
        assert await f.read(stored) == b"x" * 40_000


async def test_a_class_that_has_been_retired_does_not_block_an_append(tmp_path: Path) -> None:
    fixture = one_node(tmp_path, drives=6)
    cluster = classify(fixture.map, "hhhhhh")
    fixture.metastore.put(keys.map_epoch_key(cluster.epoch), cluster.encode())
    async with running(fixture) as f:
        staged = await f.store.stage_bytes(bytes(40_000), scheme=ON_SSD)
        assert (drive_class_of(staged.ref.blob), staged.ref.k, staged.ref.m) == ("", 2, 2)


@pytest.mark.parametrize("requested", [ON_SSD, None])
async def test_no_write_commits_on_a_class_after_it_is_retired(
    tmp_path: Path, requested: Scheme | None
) -> None:
    def change_map(**fields: Any) -> None:
        new = dataclasses.replace(f.topology.map, epoch=Epoch(f.topology.map.epoch + 1), **fields)
        f.metastore.put(keys.map_epoch_key(new.epoch), new.encode())
        f.metastore.put(keys.MAP_CURRENT, encode(CurrentMapEpochRecord(epoch=new.epoch)))

    async with running(four_ssds_and_six_hard_disks(tmp_path)) as f:
        staged = await f.store.stage_bytes(bytes(40_000), scheme=requested)
        await f.store.commit(staged, b"key", b"record")
        assert drive_class_of(staged.ref.blob) == SSD
        change_map()
        await f.store.renew(staged)
        change_map(bucket_schemes=(), small_object_bytes=0)
        with pytest.raises(PlacementChanged):
            await f.store.renew(staged)
        assert drive_class_of((await f.store.restage(staged)).ref.blob) == ""


@pytest.mark.parametrize(("repeats", "is_compressed"), [(1, False), (10, True)])
async def test_compression_never_costs_space_by_making_an_object_small(
    tmp_path, repeats, is_compressed
):
    data = b"".join(base64.b64encode(os.urandom(30)) * repeats for _ in range(1500 // repeats))
    async with running(four_ssds_and_six_hard_disks(tmp_path)) as f:
        body = StreamBody(BlobStream.of(data))
        staged = await stage_body(f.store, body, len(data), NoHashing(), None, may_compress=True)
        assert (staged.compression is not None) == is_compressed
