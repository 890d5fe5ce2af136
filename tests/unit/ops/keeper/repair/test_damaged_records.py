"""An undecodable metadata record affects only its object and is repaired from the drives."""

from pathlib import Path

import msgspec
import pytest

from gateway.metadata import keys
from gateway.metadata.content import content_of
from gateway.metadata.multipart.uploads import read_parts
from gateway.metadata.objects import appends
from gateway.metadata.records import BlobRef, ObjectRecord, PartRef, RecordError, decode, encode
from gateway.metadata.unreadable import record_or_placeholder
from gateway.operations.error_map import to_s3_error
from ops.keeper.gc.garbage import GRACE_SECONDS as GARBAGE_SECONDS
from ops.keeper.gc.garbage import GarbageCollector
from ops.keeper.gc.sweep import GRACE_SECONDS
from ops.keeper.repair.record_proof import is_proven_original
from ops.keeper.repair.shard_scan import locate_blobs
from placement.ids import BucketId, UploadId
from placement.metastore.interface import DeleteRange, Metastore, Put, Txn
from tests.support.doubles import multipart_service
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.multipart_service import texts_of, uploaded
from tests.support.doubles.object_service import (
    Service,
    bytes_of,
    service,
)
from tests.support.doubles.repair_cluster import DRIVES, create_filled_cluster
from tests.support.doubles.sweeps import ImmediateSweep

__all__ = ["service"]


async def flip(metastore: Metastore, record_key: bytes, at: int = 0) -> bytes:
    """Flip a bit in a record and return the original value. Byte 0 is the format version."""
    (found,) = await metastore.get_many([record_key])
    assert found is not None
    value = bytearray(found.value)
    value[at] ^= 2
    await metastore.txn(Txn((), (Put(record_key, bytes(value)),)))
    return found.value


async def damage(service: Service, key: str) -> None:
    bucket = await service.context.metadata.bucket("bucket", OWNER)
    await flip(service.rig.memory, bucket.object_key(key))


async def test_damaged_record_can_be_overwritten_or_deleted_and_affects_no_other_key(
    service: Service,
) -> None:
    async def listed(s: Service) -> list[str]:
        listing = await s.call("ListObjectsV2", "GET", "?list-type=2&fetch-owner=true")
        versions = await s.call("ListObjectVersions", "GET", "?versions")
        found = texts_of(listing, "Contents/Key")
        assert found == texts_of(versions, "Version/Key")
        return found

    for key in ("a", "b", "c", "d"):
        assert (await service.put(key, key.encode() * 100)).status == 200
    await damage(service, "b")
    await damage(service, "c")
    assert await listed(service) == ["a", "b", "c", "d"]
    assert await bytes_of(await service.get("a")) == b"a" * 100
    for read in (service.get, service.head):
        with pytest.raises(RecordError) as raised:
            await read("b")
        s3_error = to_s3_error(raised.value)
        assert s3_error is not None
        assert "is damaged" in s3_error.message
    assert (await service.put("b", b"new")).status == 200
    assert await bytes_of(await service.get("b")) == b"new"
    assert (await service.call("DeleteObject", "DELETE", "c")).status == 204
    assert await listed(service) == ["a", "b", "d"]


async def test_repair_continues_past_a_damaged_record_and_restores_it_from_shards() -> None:
    cluster = await create_filled_cluster()
    key = keys.current_object_key(BucketId(bytes(8)), b"6")
    before = await flip(cluster.metastore, key)
    cluster.wipe(DRIVES[0])
    cluster.live = frozenset(DRIVES)
    await cluster.repair.work()
    (found,) = await cluster.metastore.get_many([key])
    assert found is not None
    assert found.value == before
    status = cluster.repair.scan.damaged_records.status()
    assert msgspec.to_builtins(status) == {"count": 0, "mended": 1, "keys": []}
    cluster.clock.seconds += 1000
    await cluster.repair.work()  # the record's blob is repaired too
    assert not cluster.repair.progress.pending_shard_count(cluster.live)
    for blob in await locate_blobs(cluster.refs, {"local": cluster.node}):
        assert blob.missing == ()


async def test_record_that_was_overwritten_while_damaged_is_repaired_under_its_listed_id() -> None:
    cluster = await create_filled_cluster()
    key = keys.current_object_key(BucketId(bytes(8)), b"6")
    original = decode(ObjectRecord, await flip(cluster.metastore, key))
    (damaged,) = await cluster.metastore.get_many([key])
    assert damaged is not None
    noncurrent = keys.version(key, 5)
    listed = record_or_placeholder(noncurrent, damaged.value)
    reference = Put(keys.group_reference_key(original.group, noncurrent), b"")
    moved = (DeleteRange(key), Put(noncurrent, damaged.value), reference)
    await cluster.metastore.txn(Txn((), moved))
    await cluster.repair.work()
    (found,) = await cluster.metastore.get_many([noncurrent])
    assert found is not None
    record = decode(ObjectRecord, found.value)
    assert (record.data, record.order) == (original.data, 5)
    assert record.version_id == listed.version_id


async def test_newly_damaged_record_is_found_by_the_next_count() -> None:
    cluster = await create_filled_cluster()
    await cluster.repair.work()
    key = keys.current_object_key(BucketId(bytes(8)), b"6")
    before = await flip(cluster.metastore, key)
    await cluster.repair.work()
    cluster.clock.seconds += 1000
    await cluster.repair.scan.redundancy.work()
    await cluster.repair.work()
    (found,) = await cluster.metastore.get_many([key])
    assert found is not None
    assert found.value == before


async def test_the_report_follows_records_that_are_replaced_or_damaged_later():
    cluster = await create_filled_cluster()
    first, second = await cluster.metastore.get_many(
        [keys.current_object_key(BucketId(bytes(8)), name) for name in (b"5", b"6")]
    )
    assert first
    assert second
    for damaged, reported in ((first, ["5"]), (second, ["6"]), (None, [])):
        puts = [Put(kv.key, b"\xffjunk" if kv is damaged else kv.value) for kv in (first, second)]
        await cluster.metastore.txn(Txn((), tuple(puts)))
        cluster.clock.seconds += 1000
        await cluster.repair.scan.redundancy.work()
        await cluster.repair.work()
        assert [name.split()[0] for name in cluster.repair.scan.damaged_records.left] == reported


async def test_unrepairable_record_is_reported_and_its_shards_are_kept() -> None:
    cluster = await create_filled_cluster()
    key = keys.current_object_key(BucketId(bytes(8)), b"6")
    await cluster.metastore.txn(Txn((), (Put(key, b"\xffgibberish"),)))
    before = cluster.bodies()
    await cluster.repair.work()
    status = cluster.repair.scan.damaged_records.status()
    assert status.count == 1
    assert "6 in bucket" in str(status.keys)
    sweep = ImmediateSweep(cluster.metastore, {"local": cluster.node}, cluster.clock)
    cluster.clock.seconds += 2 * GRACE_SECONDS
    await sweep.work()
    assert cluster.bodies() == before


async def test_garbage_collection_continues_past_a_damaged_part_of_an_aborted_upload(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refs_of(s: multipart_service.Service, upload: str) -> list[BlobRef]:
        parts = await read_parts(s.rig.memory, bytes.fromhex(upload))
        return [part.record.data for part in parts.entries]

    async with multipart_service.running_service(tmp_path, monkeypatch) as s:
        upload = await s.create()
        await uploaded(s, upload)
        left = {part.blob for part in await refs_of(s, upload)}
        damaged = keys.part(UploadId(bytes.fromhex(upload)), 2)
        await flip(s.rig.memory, damaged)
        await s.abort(upload)
        await s.call("PutObject", "PUT", "other", b"bytes")
        await s.call("DeleteObject", "DELETE", "other")
        garbage = GarbageCollector(s.rig.memory, s.store, {"n": s.node}, s.rig.clock)
        await garbage.work()
        s.rig.clock.seconds += GARBAGE_SECONDS
        await garbage.work()
        assert garbage.pending == 0
        assert len(s.blobs()) == 1, "the sweep finds it"
        assert s.blobs() < left


async def test_parts_of_an_aborted_upload_are_deleted_despite_a_damaged_garbage_entry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Nothing else would delete the part records, which keep their blobs in use."""
    async with multipart_service.running_service(tmp_path, monkeypatch) as s:
        upload = await s.create()
        await uploaded(s, upload)
        await s.abort(upload)
        await flip(s.rig.memory, keys.garbage(bytes.fromhex(upload)))
        garbage = GarbageCollector(s.rig.memory, s.store, {"n": s.node}, s.rig.clock)
        await garbage.work()
        s.rig.clock.seconds += GARBAGE_SECONDS
        await garbage.work()
        assert not (await read_parts(s.rig.memory, bytes.fromhex(upload))).entries


def test_an_earlier_state_of_an_appended_object_is_no_copy_of_its_record() -> None:
    """Restoring it would silently cut off the appends."""
    first, second = (
        BlobRef(blob=name * 16, k=1, m=2, stripe_size_bytes=1 << 20, size_bytes=5)
        for name in (b"a", b"b")
    )
    earlier = ObjectRecord(
        owner="0" * 12,
        group=first.blob,
        size_bytes=5,
        etag=b"e" * 16,
        modified_ms=1,
        commit_id=b"c" * 8,
        data=first,
    )
    plan = appends.AppendPlan(content_of(earlier), earlier)
    appended = appends.with_appended_part(earlier, plan, PartRef(number=2, data=second))
    value = encode(msgspec.structs.replace(appended, commit_id=b"d" * 8))
    damaged = b"?" + value[1:]
    assert is_proven_original(ObjectRecord, damaged, b"key", value)
    assert not is_proven_original(ObjectRecord, damaged, b"key", encode(earlier))
