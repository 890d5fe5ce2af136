"""Writes that predict a new key save a read, and recover when they are wrong."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import msgspec
import pytest

from gateway.domain.storage.new_key_prediction import NEW_KEY_THRESHOLD, NewKeyPrediction
from gateway.domain.versions import ENABLED
from gateway.metadata import keys
from gateway.metadata.errors import NoSuchBucket
from gateway.metadata.records import encode
from gateway.metadata.store import Metadata
from gateway.s3.errors import ErrorCode, S3Error
from placement.errors import OutcomeUnknown
from placement.metastore.interface import DeleteRange, Put, Txn
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.object_service import (
    Service,
    bytes_of,
    headers_of,
)

BODY = b"presumed" * 100


def test_a_key_is_presumed_new_after_enough_new_ones_in_a_row() -> None:
    newness = NewKeyPrediction(threshold=3)
    for _ in range(2):
        newness.record_write(b"a", new=True)
    assert not newness.expects_new_key(b"a")
    newness.record_write(b"a", new=True)
    assert newness.expects_new_key(b"a")
    assert not newness.expects_new_key(b"b")
    newness.record_write(b"a", new=False)
    assert not newness.expects_new_key(b"a")


class PredictingService(Service):
    """A service that already predicts new keys and counts its reads, plus a second gateway."""

    reads = 0
    other: Metadata

    async def start(self) -> None:
        await super().start()
        for number in range(NEW_KEY_THRESHOLD):
            await self.put(f"before-{number}", b"x")
        self.other = self.rig.gateway()
        faulty = self.rig.faulty
        get_many = faulty.get_many

        async def counted(wanted):
            self.reads += 1
            return await get_many(wanted)

        faulty.get_many = counted  # type: ignore[method-assign]


@asynccontextmanager
async def running_service(tmp_path: Path) -> AsyncIterator[PredictingService]:
    service = PredictingService(tmp_path)
    await service.start()
    try:
        yield service
    finally:
        await service.close()


async def test_a_new_key_costs_no_read(tmp_path: Path) -> None:
    async with running_service(tmp_path) as service:
        await service.put("new", BODY)
        assert service.reads == 0
        assert await bytes_of(await service.get("new")) == BODY


async def test_mispredicted_overwrite_restarts_and_leaves_one_blob(tmp_path: Path) -> None:
    async with running_service(tmp_path) as service:
        await service.put("key", BODY)
        shards = service.shards()
        response = await service.put("key", BODY[::-1])
        assert await bytes_of(await service.get("key")) == BODY[::-1]
        assert headers_of(response)["etag"] == headers_of(await service.head("key"))["etag"]
        # The first attempt's blob is deleted. The replaced object's blob is queued as garbage.
        assert service.shards() == shards + 3
        reads = service.reads
        await service.put("another", BODY)
        assert service.reads > reads, "a write after an overwrite reads the key first"


async def test_write_to_deleted_bucket_fails(tmp_path: Path) -> None:
    async with running_service(tmp_path) as service:
        for number in range(NEW_KEY_THRESHOLD):
            await service.call("DeleteObject", "DELETE", f"before-{number}")
        stale = service.rig.metadata.buckets.cached["bucket"]
        await service.other.delete_bucket("bucket", OWNER)
        service.rig.metadata.buckets.cached["bucket"] = stale
        shards = service.shards()
        with pytest.raises(NoSuchBucket):
            await service.put("key", BODY)
        assert service.shards() == shards


async def test_concurrently_changed_bucket_settings_apply(tmp_path: Path) -> None:
    async with running_service(tmp_path) as service:
        await service.put("key", BODY)
        stale = service.rig.metadata.buckets.cached["bucket"]
        await service.other.change_bucket(
            "bucket", OWNER, lambda record: msgspec.structs.replace(record, versioning=ENABLED)
        )
        service.rig.metadata.buckets.cached["bucket"] = stale
        response = await service.put("key", BODY[::-1])
        assert "x-amz-version-id" in headers_of(response)


async def test_body_with_wrong_md5_is_rejected(tmp_path: Path) -> None:
    async with running_service(tmp_path) as service:
        with pytest.raises(S3Error) as raised:
            await service.put("key", BODY, content_md5="AAAAAAAAAAAAAAAAAAAAAA==")
        assert raised.value.code is ErrorCode.BAD_DIGEST


async def test_write_survives_lost_responses(tmp_path: Path) -> None:
    async with running_service(tmp_path) as service:
        service.rig.faulty.lost_responses = 0.2  # no response is lost five times in a row
        for number in range(20):
            await service.put(f"key-{number}", BODY)
        service.rig.faulty.lost_responses = 0.0
        for number in range(20):
            assert await bytes_of(await service.get(f"key-{number}")) == BODY


def delay_next_transaction(service, *other_writes):
    """Time out the next transaction and apply `other_writes`. Return a list that receives it."""
    faulty, delayed = service.rig.faulty, []
    apply = faulty.txn

    async def time_out(txn):
        faulty.txn = apply
        delayed.append(txn)
        await apply(Txn((), other_writes))
        raise OutcomeUnknown("etcd's leader has changed")

    faulty.txn = time_out
    return delayed


async def test_mispredicted_overwrite_survives_a_lost_commit(tmp_path):
    async with running_service(tmp_path) as service:
        await service.put("key", BODY)
        delayed = delay_next_transaction(service)
        await service.put("key", BODY[::-1])
        assert await bytes_of(await service.get("key")) == BODY[::-1]
        await service.call("DeleteObject", "DELETE", "key")
        assert not (await service.rig.memory.txn(delayed[0])).succeeded


async def test_delayed_commit_that_arrives_between_attempts_is_not_repeated(tmp_path, monkeypatch):
    async with running_service(tmp_path) as service:
        await service.put("key", BODY)
        metadata, revisions = service.rig.metadata, []
        delayed, read = delay_next_transaction(service), metadata.versions.read_key_state

        async def arrive_then_read(entry, key, *others):
            await service.rig.memory.txn(Txn((), (DeleteRange(key),)))
            revisions.append((await service.rig.memory.txn(delayed[0])).revision)
            return await read(entry, key, *others)

        monkeypatch.setattr(metadata.versions, "read_key_state", arrive_then_read)
        await service.put("key", BODY[::-1])
        _, found = await service.other.lookup("bucket", "key", OWNER)
        assert found is not None
        assert revisions == [found.mod_revision]


@pytest.mark.parametrize("windows", [(1,), (1, 2)])
async def test_lost_commit_stays_unknown_once_its_garbage_entry_may_be_gone(tmp_path, windows):
    async with running_service(tmp_path) as service:
        opening = [Put(keys.write_window_key(number), b"1") for number in windows]
        delay_next_transaction(service, Put(keys.WRITE_WINDOWS_STARTED, b"1"), *opening)
        with pytest.raises(OutcomeUnknown):
            await service.put("key", BODY)


async def test_lost_commit_does_not_skip_the_access_check_of_an_overwrite(tmp_path):
    async with running_service(tmp_path) as service:
        await service.put("key", BODY)
        entry, found = await service.other.lookup("bucket", "key", OWNER)
        assert found is not None
        theirs = encode(msgspec.structs.replace(found.record, owner="222222222222"))
        await service.rig.memory.txn(Txn((), (Put(entry.object_key("key"), theirs),)))
        shards = service.shards()
        delay_next_transaction(service)
        with pytest.raises(OutcomeUnknown):
            await service.put("key", BODY[::-1])
        (kept,) = await service.rig.memory.get_many([entry.object_key("key")])
        assert kept is not None
        assert kept.value == theirs
        assert service.shards() == shards + 3, "the delayed commit may still need its shards"


async def test_lost_commit_is_not_repeated_with_outdated_bucket_settings(tmp_path):
    async with running_service(tmp_path) as service:
        stale = service.rig.metadata.buckets.cached["bucket"]
        changed = encode(msgspec.structs.replace(stale.record, versioning=ENABLED))
        delay_next_transaction(service, Put(stale.key, changed))
        with pytest.raises(OutcomeUnknown):
            await service.put("key", BODY)
        assert (await service.other.lookup("bucket", "key", OWNER))[1] is None
