"""Data that versions, copies, appends and history share is moved, charged and counted once."""

import asyncio
import base64
import dataclasses
import hashlib
import random
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from gateway.blobs.content.manifest import body_blobs
from gateway.blobs.write.bodies import StreamBody
from gateway.domain.versions import format_version_id
from gateway.metadata import keys
from gateway.metadata.history_format.history_records import HistoryHead, decode_past_object
from gateway.metadata.records import decode, encode
from gateway.metadata.snapshots import SnapshotState
from gateway.operations.objects.ranges import stream_range
from ops.admin.reencoding import cancel_reencoding, describe_reencoding, start_reencoding
from ops.keeper.bucket_history.charges import ChargeRecount
from ops.keeper.bucket_history.job import BucketHistoryJob
from ops.keeper.gc.garbage import GarbageCollector
from ops.keeper.reencoding.buckets import BucketReencoding
from ops.keeper.reencoding.moved_groups import MovedGroupCleanup
from ops.keeper.reencoding.parts import PartCopier
from ops.keeper.repair.shard_scan import scan_blob_pages
from ops.rebuild.newer_shards import find_unrecorded_writes, recover_writes
from placement.ids import Epoch
from placement.metastore.interface import DeleteRange, Put, Range, Txn, prefix_end
from placement.metastore.writes import write_all
from storage_node.formats.shard import decode_envelope
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.multipart_service import service
from tests.unit.ops.keeper.reencoding.test_scheme_change import change_map, scheme_change_of

__all__ = ["service"]

FAMILIES = (keys.OBJECTS, keys.VERSIONS, *keys.HISTORY_RECORD_PREFIXES)
NEW = (3, 1)


class Bucket:
    def __init__(self, service):
        self.service, self.memory, self.clock = service, service.rig.memory, service.rig.clock
        self.metadata, self.random = service.rig.metadata, random.Random(0)
        self.clients: Any = SimpleNamespace(
            metadata=self.metadata, metastore=self.memory, clock=self.clock
        )
        self.reencoder = scheme_change_of(service)
        self.job = BucketReencoding(service.context, self.reencoder)
        self.history = BucketHistoryJob(
            self.metadata, self.clock, lambda: asyncio.sleep(0, True), lambda: asyncio.sleep(0)
        )
        self.garbage = GarbageCollector(self.memory, service.store, {"n": service.node}, self.clock)

    async def set(self, **fields):
        await self.metadata.change_bucket("bucket", OWNER, lambda old: replace(old, **fields))

    def text(self, size):
        return self.random.randbytes(size // 2).hex().encode()

    async def append(self, key, size=2000):
        record = await self.service.record(key)
        offset = str(record.size_bytes if record else 0)
        await self.service.call(
            "PutObject", "PUT", key, self.text(size), x_amz_write_offset_bytes=offset
        )

    async def copy(self, source, key):
        await self.service.call(
            "CopyObject",
            "PUT",
            key,
            x_amz_copy_source=f"/bucket/{source}",
            x_amz_metadata_directive="REPLACE",
        )

    async def tag(self, key):
        tag = f"<Tag><Key>n</Key><Value>{self.random.random()}</Value></Tag>"
        body = f"<Tagging><TagSet>{tag}</TagSet></Tagging>".encode()
        md5 = base64.b64encode(hashlib.md5(body).digest()).decode()
        await self.service.call("PutObjectTagging", "PUT", f"{key}?tagging", body, content_md5=md5)

    async def fill(self, steps):
        upload = await self.service.create("c")
        parts = [
            (n, await self.service.part(upload, n, self.text(4200), "c")) for n in range(1, 14)
        ]
        await self.service.complete(upload, parts, "c")
        for _ in range(steps):
            self.clock.wall_ms += 1
            key, choice = self.random.choice("abc"), self.random.random()
            if choice < 0.7 or await self.service.record(key) is None:
                await self.append(key, self.random.choice([200, 2000, 20_000]))
            elif choice < 0.8:
                await self.copy(key, self.random.choice("abcd"))
            elif choice < 0.92:
                await self.tag(key)
            else:
                await self.delete(await self.pick_version())

    async def pick_version(self):
        return self.random.choice(await self.entries((keys.OBJECTS, keys.VERSIONS)))

    async def delete(self, entry):
        version = format_version_id(entry.record.version_id)
        await self.service.call("DeleteObject", "DELETE", f"{entry.key}?versionId={version}")

    async def entries(self, families=FAMILIES):
        stored = (await self.memory.range(Range(b"\0", b"\xff"))).kvs
        found = (decode_past_object(kv) for kv in stored if kv.key.startswith(families))
        return [one for one in found if one and not one.record.delete_marker]

    async def contents(self):
        found = {}
        for entry in await self.entries():
            record, size = entry.record, entry.record.size_bytes
            body = StreamBody(await stream_range(self.service.context, record, 0, size, None))
            seen = (
                record.etag,
                record.etag_parts,
                record.modified_ms,
                record.tags,
                record.checksum,
            )
            found[entry.record_key] = hash(await body.read_all(size)), seen
        return found

    async def data_blobs(self, families=FAMILIES):
        entries = await self.entries(families)
        return {ref for one in entries for ref in await body_blobs(one.record, self.service.store)}

    def stored(self):
        shards = (
            shard for drive in self.service.node.drives.values() for shard in drive.shards.values()
        )
        return {(one := decode_envelope(envelope)).blob: one for _, envelope in shards}

    async def settle(self):
        for _ in range(200):
            for _ in range(3):
                self.clock.seconds += 100
                while await self.history.work():
                    pass
            await self.garbage.work()
            if not await self.service.under(keys.GARBAGE):
                break
        await self.service.topology.refresh()

    async def charged(self):
        await self.settle()
        (head,) = await self.service.under(keys.HISTORY_HEADS)
        return decode(HistoryHead, head).size_bytes

    async def recount(self):
        self.clock.wall_ms += 1
        await ChargeRecount(self.metadata, self.clock, lambda: False).work()

    async def reencode(self, prefix="", *, is_dry_run=False):
        await start_reencoding(self.clients, "bucket", prefix, is_dry_run=is_dry_run)
        while await self.job.work():
            pass
        return await describe_reencoding(self.clients, "bucket")

    async def assert_deleting_all_frees_all(self):
        while await self.entries((keys.OBJECTS, keys.VERSIONS)):
            await self.delete(await self.pick_version())
        await self.metadata.bucket_history.set_retention("bucket", 0)
        await self.settle()
        cleanup = MovedGroupCleanup(self.memory)
        while await cleanup.work():
            pass
        assert not self.stored()
        for prefix in (keys.BLOB_GROUP_REFERENCES, keys.APPEND_BASES, keys.MOVED_GROUPS):
            assert not await self.service.under(prefix), prefix


@pytest.fixture
async def bucket(service, monkeypatch):
    monkeypatch.setattr("gateway.metadata.objects.appends.INLINE_PARTS_MAX", 4)
    await change_map(service, lambda now: dataclasses.replace(now, epoch=Epoch(2), stored_format=6))
    await service.rig.metadata.bucket_history.set_retention("bucket", 86_400)
    return Bucket(service)


def size_of(blobs):
    return sum(one.size_bytes for one in blobs)


@pytest.mark.parametrize("seed", range(6))
async def test_shared_data_is_moved_charged_and_counted_once(bucket, seed, monkeypatch):
    monkeypatch.setattr("ops.keeper.repair.shard_scan.PAGE_REFERENCES", 7)
    monkeypatch.setattr("ops.keeper.reencoding.buckets.PAGE_RECORDS", 9)
    bucket.random.seed(seed)
    await bucket.set(versioning="Enabled" if seed % 2 else "")
    await bucket.fill(50)
    contents, before = await bucket.contents(), await bucket.data_blobs()

    for settings in ({"scheme": NEW}, {"compression": "on"}, {"compression": "off"}):
        await bucket.set(**settings)
        planned, done = await bucket.reencode(is_dry_run=True), await bucket.reencode()
        assert (done.state, done.objects, done.passes) == ("done", planned.objects, 2)
        await bucket.settle()
        assert await bucket.contents() == contents
        after, stored = await bucket.data_blobs(), bucket.stored().values()
        assert len(after) == len(before)
        assert (size_of(after) < size_of(before)) == (settings == {"compression": "on"})
        assert {one.m for one in stored} == {1}

        await bucket.recount()
        only_history = size_of(after - await bucket.data_blobs((keys.OBJECTS, keys.VERSIONS)))
        manifests = size_of(stored) - size_of(after)
        assert only_history <= await bucket.charged() <= only_history + manifests
        pages = scan_blob_pages(bucket.memory, bucket.service.store)
        assert sorted([blob async for page in pages for blob in page.counted]) == sorted(
            bucket.stored()
        )
    await bucket.assert_deleting_all_frees_all()


async def test_history_is_charged_when_the_bucket_stops_using_the_data(bucket):
    await bucket.append("log", 50_000)
    for _ in range(70):
        await bucket.tag("log")
    await bucket.metadata.bucket_history.create_snapshot("bucket", "nightly")
    await bucket.append("log", 10)
    assert await bucket.charged() == 0
    await bucket.service.call("DeleteObject", "DELETE", "log")
    assert await bucket.charged() == 50_010
    bucket.clock.wall_ms += 2 * 86_400_000
    await bucket.settle()
    await bucket.recount()
    assert await bucket.charged() == size_of(bucket.stored().values()) == 50_000


async def test_charging_a_copy_does_not_read_all_its_earlier_changes(bucket, monkeypatch):
    monkeypatch.setattr("ops.keeper.bucket_history.charges._REFERENCES_PER_READ", 3)
    monkeypatch.setattr(
        "ops.keeper.bucket_history.charges.iter_keys", lambda *_: pytest.fail("read them all")
    )
    await bucket.append("source")
    await bucket.copy("source", "copy")
    await bucket.service.call("DeleteObject", "DELETE", "source")
    for _ in range(5):
        await bucket.tag("copy")
    assert await bucket.charged() == 0


def before_each_copy(monkeypatch, action):
    stage = PartCopier.stage

    async def act_and_stage(self, part, group):
        await action(part)
        return await stage(self, part, group)

    monkeypatch.setattr(PartCopier, "stage", act_and_stage)


async def test_a_growing_log_is_moved_without_starting_over(bucket, monkeypatch):
    for size in (90_000, 2000):
        await bucket.append("log", size)
    copied = []

    async def append_at_first(part):
        copied.append(part.size_bytes)
        if len(copied) < 6:
            await bucket.append("log")

    before_each_copy(monkeypatch, append_at_first)
    await bucket.set(scheme=NEW)
    assert (await bucket.reencode()).state == "done"
    assert (len(await bucket.service.body("log")), copied.count(90_000)) == (102_000, 1)
    await bucket.assert_deleting_all_frees_all()


async def test_a_cancelled_move_leaves_nothing_behind(bucket, monkeypatch):
    for size in (90_000, 20_000, 2000):
        await bucket.append("log", size)
    before = bucket.stored()
    before_each_copy(monkeypatch, lambda _: cancel_reencoding(bucket.clients, "bucket"))
    await bucket.set(scheme=NEW)
    assert (await bucket.reencode()).state == "cancelled"
    await bucket.settle()
    assert bucket.stored().keys() == before.keys()


@pytest.mark.parametrize("fate", ["collected", "lost", "collected during the move"])
async def test_a_copy_that_is_gone_is_not_shared(bucket, monkeypatch, fate):
    await bucket.metadata.bucket_history.set_retention("bucket", 0)
    await bucket.append("first", 90_000)
    await bucket.copy("first", "second")
    await bucket.append("second")
    body = await bucket.service.body("second")
    await bucket.set(scheme=NEW)
    await bucket.reencode("first")

    async def collect(_=None):
        await bucket.service.call("DeleteObject", "DELETE", "first")
        await bucket.settle()

    if fate == "lost":
        group = (await bucket.service.record("first")).group
        for drive in bucket.service.node.drives.values():
            drive.shards = {
                shard: data for shard, data in drive.shards.items() if shard.blob != group
            }
    elif fate == "collected":
        await collect()
    else:
        before_each_copy(monkeypatch, collect)
    assert (await bucket.reencode("second")).state == "done"
    await bucket.settle()
    assert await bucket.service.body("second") == body


async def test_a_run_names_what_it_could_not_move_and_waits_for_drives(bucket):
    for key in ("damaged", "intact"):
        await bucket.append(key)
    damaged, _ = await bucket.entries()
    await bucket.memory.txn(Txn((), (Put(damaged.record_key, b"\x01junk"),)))
    await bucket.set(scheme=NEW)
    bucket.reencoder.live_drives = lambda: 3
    assert "too few drives" in (await bucket.reencode()).waits_for
    bucket.reencoder.live_drives = lambda: 6
    run = await bucket.reencode()
    assert (run.state, run.objects, [one.key for one in run.failures]) == (
        "incomplete",
        1,
        ["damaged"],
    )


async def test_old_data_stays_until_the_drives_hold_the_new_record(bucket):
    async def snapshot_now():
        revision = (await bucket.memory.range(Range(keys.SNAPSHOT))).revision
        state = SnapshotState(
            chain=b"", number=1, started_ms=0, logged=revision, logged_ms=0, whole=True
        )
        await bucket.memory.txn(Txn((), (Put(keys.SNAPSHOT, encode(state)),)))

    await bucket.append("key")
    await bucket.set(scheme=NEW)
    await snapshot_now()
    await bucket.reencode()
    await bucket.settle()
    assert len(bucket.stored()) == 2
    await snapshot_now()
    await bucket.settle()
    assert len(bucket.stored()) == 1


async def test_writes_are_put_back_after_a_move_that_the_metadata_has_lost(bucket):
    await bucket.set(versioning="Enabled", scheme=NEW)
    for key, size in (("plain", 2000), ("kept", 2000), ("log", 90_000), ("log", 2000)):
        await bucket.append(key, size)
    await bucket.service.call("DeleteObject", "DELETE", "plain")
    await bucket.set(scheme=None)
    backup = (await bucket.memory.range(Range(b"\0", b"\xff"))).kvs
    await bucket.reencode()
    for _ in range(4):
        bucket.clock.wall_ms += 1
        await bucket.append("log", 200)
    live = (keys.OBJECTS, keys.VERSIONS)
    expected = {key: one for key, one in (await bucket.contents()).items() if key.startswith(live)}
    await write_all(bucket.memory, [DeleteRange(b"\0", b"\xff")])
    await write_all(bucket.memory, [Put(kv.key, kv.value) for kv in backup])

    clients, service = bucket.clients, bucket.service
    clients.nodes = clients.live_nodes = {"n": service.node}
    clients.objects, clients.topology = service.store, service.topology
    found = [one async for one in find_unrecorded_writes(clients, lambda _: None, 0)]
    assert [reason async for _, reason in recover_writes(clients, found)] == [""] * 5
    assert {
        key: one for key, one in (await bucket.contents()).items() if key.startswith(live)
    } == expected


async def test_moving_history_makes_a_concurrent_expiry_start_over(bucket):
    """Expiry compares only the head, and would release the old group instead of the new one."""
    await bucket.append("key")
    await bucket.service.call("DeleteObject", "DELETE", "key")
    await bucket.set(scheme=NEW)
    heads = Range(keys.HISTORY_HEADS, prefix_end(keys.HISTORY_HEADS))
    (before,) = (await bucket.memory.range(heads)).kvs
    await bucket.reencode()
    assert (await bucket.memory.range(heads)).kvs[0].mod_revision > before.mod_revision


async def test_an_object_that_is_renamed_behind_the_pass_is_not_missed(bucket, monkeypatch):
    monkeypatch.setattr("ops.keeper.reencoding.buckets.PAGE_RECORDS", 1)
    await bucket.metadata.bucket_history.set_retention("bucket", 0)
    await bucket.append("z")
    await bucket.set(scheme=NEW)
    await bucket.append("m")
    await start_reencoding(bucket.clients, "bucket", "", is_dry_run=False)
    await bucket.job.work()
    await bucket.service.call("RenameObject", "PUT", "a?renameObject", x_amz_rename_source="z")
    assert (await bucket.reencode()).state == "done"
    assert {ref.m for ref in await bucket.data_blobs()} == {1}


async def test_old_data_is_collected_once_the_record_at_its_key_is_readable_again(bucket):
    await bucket.append("key")
    await bucket.set(scheme=NEW)
    await bucket.reencode()
    (entry,) = await bucket.entries()
    for value, blobs in ((b"\x01junk", 2), (encode(entry.record), 1)):
        await bucket.memory.txn(Txn((), (Put(entry.record_key, value),)))
        await bucket.settle()
        assert len(bucket.stored()) == blobs


async def test_a_running_move_neither_doubles_the_space_nor_charges_history(bucket, monkeypatch):
    monkeypatch.setattr("ops.keeper.reencoding.buckets.PAGE_RECORDS", 3)
    for key in "abcdefgh":
        await bucket.append(key)
        await bucket.tag(key)
    await bucket.settle()
    await bucket.set(scheme=NEW)
    await start_reencoding(bucket.clients, "bucket", "", is_dry_run=False)
    while await bucket.job.work():
        await bucket.recount()
        assert await bucket.charged() == 0
        assert len(bucket.stored()) <= 9
