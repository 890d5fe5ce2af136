"""Re-encoding of objects that were stored on too few drives."""

import contextlib
import hashlib
from collections.abc import AsyncIterator, Callable, Sequence
from types import SimpleNamespace
from typing import cast

import msgspec
import pytest

from gateway.blobs.errors import BlobDamaged, NotEnoughDrives, ObjectsError
from gateway.metadata import keys
from gateway.metadata.records import BlobRef, BucketRecord
from ops.keeper.jobs import BackgroundJobs
from ops.keeper.reencoding import width_restoration
from ops.keeper.reencoding.scheme_change import ObjectReencoder
from ops.keeper.reencoding.width_restoration import TOO_FEW_DRIVES_RETRY_SECONDS, WidthRestoration
from ops.store.map_store import MapStore
from placement.errors import MetastoreUnavailable
from placement.map_changes import mark_out
from placement.metastore.interface import Put, Range, Txn, prefix_end
from placement.schemes import Scheme, StorageClassSchemes
from storage_node.interface import ShardOutcome
from tests.support.doubles.metadata_doubles import OWNER, Rig, stored
from tests.support.doubles.multipart_service import Service, service

__all__ = ["service"]

BODY = hashlib.sha256(b"body").digest() * 2000  # 64,000 bytes


class FailingBlobStore:
    """A blob store whose reads fail with the given errors, and which counts the attempts."""

    def __init__(self, *errors: Exception) -> None:
        self._errors = errors
        self.attempts = 0
        self.schemes = StorageClassSchemes(Scheme(4, 2))

    async def read(self, pieces: Sequence[tuple[BlobRef, int, int]]) -> None:
        self.attempts += 1
        raise self._errors[min(self.attempts, len(self._errors)) - 1]


async def queue(rig: Rig, *names: str) -> None:
    """Store and queue objects with reduced width."""
    for key in names:
        record = rig.record()
        entry, previous = await rig.metadata.lookup("bucket", key, OWNER)
        await rig.metadata.commits.commit(
            entry,
            entry.object_key(key),
            record,
            stored=stored(record, narrow=True),
            previous=previous,
        )


def job_with_store(
    rig: Rig, objects: FailingBlobStore, live: Callable[[], int] = lambda: 6
) -> WidthRestoration:
    recoding = ObjectReencoder(rig.memory, objects, rig.clock, rig.randomness, live)  # type: ignore[arg-type]
    return WidthRestoration(rig.memory, recoding, rig.clock)


@pytest.mark.parametrize(
    ("error", "attempts"),
    [
        pytest.param(
            NotEnoughDrives("two drives are left"), 1, id="no drives: the others wait too"
        ),
        pytest.param(BlobDamaged("one shard is left"), 2, id="a damaged blob: the others continue"),
    ],
)
async def test_object_that_cannot_be_reencoded_yet_stays_queued(
    error: ObjectsError, attempts: int
) -> None:
    rig = Rig()
    await rig.ready()
    await queue(rig, "a", "b")
    objects = FailingBlobStore(error)
    job = job_with_store(rig, objects)
    assert not await job.work()
    assert objects.attempts == attempts
    left = await rig.memory.range(Range(keys.REDUCED_WIDTH, prefix_end(keys.REDUCED_WIDTH)))
    assert len(left.kvs) == 2


@pytest.mark.parametrize(
    "error",
    [
        MetastoreUnavailable("no answer"),
        NotEnoughDrives("two drives are left"),
        ValueError("a bug"),
    ],
    ids=["metadata", "drives", "bug"],
)
async def test_object_that_always_fails_does_not_block_others(error: Exception) -> None:
    rig = Rig()
    await rig.ready()
    await queue(rig, "a", "b")
    objects = FailingBlobStore(error, BlobDamaged("the other"))
    job = job_with_store(rig, objects)
    for _ in range(2):
        with contextlib.suppress(MetastoreUnavailable, ValueError):
            await job.work()
    assert objects.attempts == 2


async def test_unreadable_record_is_skipped() -> None:
    rig = Rig()
    await rig.ready()
    await queue(rig, "a", "b")
    entry, _ = await rig.metadata.lookup("bucket", "a", OWNER)
    later_version = Put(entry.object_key("a"), b"\xff")
    await rig.memory.txn(Txn((), (later_version,)))
    objects = FailingBlobStore(BlobDamaged("the other"))
    assert not await job_with_store(rig, objects).work()
    assert objects.attempts == 1


async def test_queue_is_scanned_only_occasionally_while_too_few_drives_are_online() -> None:
    rig = Rig()
    await rig.ready()
    await queue(rig, "a")
    objects = FailingBlobStore(BlobDamaged("one shard is left"))
    objects.schemes = StorageClassSchemes(Scheme(6, 2))
    job = job_with_store(rig, objects)
    assert not await job.work()
    objects.schemes = StorageClassSchemes(Scheme(4, 2))  # an operator marks more drives out
    rig.clock.seconds += TOO_FEW_DRIVES_RETRY_SECONDS / 2
    assert not await job.work()
    assert objects.attempts == 0
    rig.clock.seconds += TOO_FEW_DRIVES_RETRY_SECONDS / 2
    assert not await job.work()
    assert objects.attempts == 1


async def test_queue_scan_uses_the_drive_count_from_its_start(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(width_restoration, "PAGE_ENTRIES", 1)
    rig = Rig()
    await rig.ready()
    await queue(rig, "a", "b")
    objects = FailingBlobStore(BlobDamaged("one shard is left"))
    live = 5
    job = job_with_store(rig, objects, lambda: live)
    assert await job.work()
    entry, found = await rig.metadata.lookup("bucket", "b", OWNER)
    await rig.metadata.commits.delete(entry, entry.object_key("b"), previous=found)
    live = 6
    while await job.work():
        pass
    assert not await job.work()
    assert objects.attempts == 1


async def put_with_reduced_width(service: Service, key: str, body: bytes = BODY) -> None:
    """Store an object while two of the six drives are offline."""
    async with two_drives_offline(service):
        await service.call("PutObject", "PUT", key, body)


@contextlib.asynccontextmanager
async def two_drives_offline(service: Service) -> AsyncIterator[None]:
    for drive in list(service.node.drives.values())[:2]:
        drive.fails = ShardOutcome.DRIVE_FAILED
    await service.topology.health.poll()
    yield
    for drive in service.node.drives.values():
        drive.fails = None
    await service.topology.health.poll()


def restoration_job(service: Service, live: Callable[[], int] = lambda: 6) -> WidthRestoration:
    rig = service.rig
    recoding = ObjectReencoder(rig.memory, service.store, rig.clock, rig.randomness, live)
    return WidthRestoration(rig.memory, recoding, rig.clock)


async def width_of(service: Service, key: str) -> int:
    record = await service.record(key)
    assert record is not None
    assert record.data is not None
    return record.data.k


async def test_object_queued_after_the_last_entry_was_dropped_is_processed(
    service: Service,
) -> None:
    await put_with_reduced_width(service, "gone")
    await service.call("DeleteObject", "DELETE", "gone")
    job = restoration_job(service)
    assert not await job.work()
    assert await service.under(keys.REDUCED_WIDTH) == []
    await put_with_reduced_width(service, "key")
    assert await width_of(service, "key") == 2
    assert not await job.work()
    assert await width_of(service, "key") == 4
    assert await service.under(keys.REDUCED_WIDTH) == []
    assert await service.body() == BODY


async def test_delete_marker_is_not_reencoded(service: Service) -> None:
    """A queue entry can outlive its object and then point to a delete marker."""

    def versioned(record: BucketRecord) -> BucketRecord:
        return msgspec.structs.replace(record, versioning="Enabled")

    await service.context.metadata.change_bucket("bucket", OWNER, versioned)
    await service.call("DeleteObject", "DELETE", "key")
    entry = await service.context.metadata.bucket("bucket", OWNER)
    marker_key = keys.delete_marker_key(entry.object_key("key"))
    await service.rig.memory.txn(Txn((), (Put(keys.reencode_marker_key(marker_key), b""),)))
    (before,) = await service.under(marker_key)
    assert not await restoration_job(service).work()
    assert await service.under(marker_key) == [before]
    assert await service.under(keys.REDUCED_WIDTH) == []
    assert await service.garbage() == []


async def test_copy_of_a_reduced_width_object_is_restored_too(service: Service) -> None:
    await put_with_reduced_width(service, "key")
    await service.call("CopyObject", "PUT", "copy", x_amz_copy_source="/bucket/key")
    job = restoration_job(service)
    assert not await job.work()
    assert [await width_of(service, key) for key in ("key", "copy")] == [4, 4]
    assert await service.under(keys.REDUCED_WIDTH) == []
    assert len(await service.under(keys.BLOB_GROUP_REFERENCES)) == 1, "they still share their data"
    assert await service.body("copy") == BODY


async def test_online_drive_that_is_marked_out_does_not_count_toward_width(
    service: Service,
) -> None:
    """Counting that drive would re-encode the object at the same width forever."""
    await put_with_reduced_width(service, "key")
    lost = service.map.drives[0].drive_id
    await MapStore(service.rig.memory).change(lambda now: mark_out(now, [lost]))
    await service.topology.refresh()
    clients = SimpleNamespace(topology=service.topology)
    duties = cast("BackgroundJobs", SimpleNamespace(_clients=clients, _waits=frozenset))
    job = restoration_job(service, lambda: BackgroundJobs.view(duties).writable_drive_count)
    service.node.calls.clear()
    assert not await job.work()
    assert service.node.calls == []
    assert len(await service.under(keys.REDUCED_WIDTH)) == 1
