"""Bucket usage counts are correct under every interleaving of reads and writes."""

import asyncio
import random
from typing import Any

import msgspec
import pytest

from gateway.domain.quotas import Quota
from gateway.metadata import keys
from gateway.metadata.limit_changes import read_usage, set_bucket_quota
from gateway.metadata.limit_records import QuotaRecord, UsageRecord
from gateway.metadata.multipart.uploads import DONE, OPEN
from gateway.metadata.records import (
    BlobRef,
    ObjectRecord,
    PartRecord,
    UploadRecord,
    decode,
    encode,
)
from gateway.metadata.store import Metadata
from ops.keeper.buckets import counts as bucket_counts
from ops.keeper.buckets.accounting import CHECKPOINT_INTERVAL_SECONDS, BucketAccounting
from ops.keeper.buckets.counts import UsageCounter
from placement.ids import BucketId, UploadId
from placement.membership import records as membership
from placement.metastore.interface import (
    DeleteRange,
    Event,
    KeyValue,
    Operation,
    Put,
    Range,
    RangeResult,
    Txn,
    prefix_end,
)
from tests.support.doubles.metadata_doubles import (
    OWNER,
    SEALING_KEY,
    FaultyMetastore,
    HeldMetastore,
    Rig,
)

SEEDS = range(40)
NAMES = [f"k{number}" for number in range(12)]


class DelayedReads(FaultyMetastore):
    """A metastore that delays read responses, so that writes and watch events overtake them."""

    async def range(self, request: Range) -> RangeResult:
        result = await super().range(request)
        await self._yield_randomly()
        await self._yield_randomly()
        return result


class Writer:
    """A writer that changes records at random, in the ways that real commits do."""

    def __init__(self, rig: Rig, bucket_id: bytes, seed: int) -> None:
        self._memory = rig.memory
        self._bucket = bucket_id
        self._random = random.Random(seed)
        self._open: list[tuple[bytes, bytes]] = []
        self._ended: list[bytes] = []

    def _object(self, *, marker: bool = False) -> bytes:
        size = 0 if marker else self._random.randrange(1000)
        return encode(
            ObjectRecord(
                owner="o", group=b"g" * 16, size_bytes=size, etag=b"", modified_ms=1,
                commit_id=b"", delete_marker=marker,
            )
        )  # fmt: skip

    def _part(self) -> bytes:
        size = self._random.randrange(1000)
        ref = BlobRef(blob=b"b" * 16, k=1, m=1, stripe_size_bytes=1, size_bytes=size)
        return encode(PartRecord(data=ref, etag=b"", modified_ms=1, commit_id=b""))

    async def step(self) -> None:
        """Commit one random transaction."""
        choice = self._random.random()
        key = keys.current_object_key(self._bucket, self._random.choice(NAMES).encode())  # type: ignore[arg-type]
        writes: list[Operation]
        if choice < 0.4:
            writes = [Put(key, self._object())]
            if self._random.random() < 0.3:
                order = self._random.randrange(4)
                writes.append(Put(keys.version(key, order), self._object(marker=choice < 0.1)))
        elif choice < 0.6:
            writes = [DeleteRange(key), DeleteRange(keys.version(key, self._random.randrange(4)))]
        else:
            writes = self._of_uploads(key, choice)
        await self._memory.txn(Txn((), tuple(writes)))

    def _of_uploads(self, object_key: bytes, choice: float) -> list[Operation]:
        if choice < 0.7 or not self._open:
            upload_id = self._random.randbytes(16)
            key = keys.UPLOADS + object_key[2:] + upload_id
            self._open.append((key, upload_id))
            return [Put(key, _upload(upload_id, OPEN))]
        key, upload_id = self._random.choice(self._open)
        parts = keys.upload_parts_prefix(UploadId(upload_id))
        if choice < 0.9:
            number = self._random.randrange(1, 6)
            return [Put(keys.part(UploadId(upload_id), number), self._part())]
        self._open.remove((key, upload_id))
        if choice < 0.95:
            kept = (
                keys.finished_upload_key(key) if choice < 0.93 else key
            )  # the location used by earlier releases
            return [
                DeleteRange(parts, prefix_end(parts)),
                *((DeleteRange(key),) if kept != key else ()),
                Put(kept, _upload(upload_id, DONE)),
                Put(object_key, self._object()),
            ]
        return [DeleteRange(key)]  # abort; the part records remain for a while


def _upload(upload_id: bytes, state: str) -> bytes:
    return encode(
        UploadRecord(upload_id=upload_id, owner="o", initiator="o", created_ms=1, state=state)
    )


async def recount(rig: Rig, bucket_id: bytes) -> tuple[int, ...]:
    """Count the bucket's usage directly from its records, as a reference."""

    async def family(prefix: bytes, kind: Any) -> list[Any]:
        found = await rig.memory.range(Range(prefix, prefix_end(prefix)))
        return [decode(kind, kv.value) for kv in found.kvs]

    objects = await family(keys.OBJECTS + bucket_id, ObjectRecord)
    versions = await family(keys.VERSIONS + bucket_id, ObjectRecord)
    versions = [each for each in versions if not each.delete_marker]
    parts = []
    for upload in await family(keys.UPLOADS + bucket_id, UploadRecord):
        if upload.state != DONE:
            parts += await family(keys.PARTS + upload.upload_id, PartRecord)
    return tuple(
        number
        for each in (objects, versions, parts)
        for number in (len(each), sum(record.size_bytes for record in each))
    )


def counts_of(usage: UsageRecord | None) -> tuple[int, ...]:
    assert usage is not None
    return (
        *(usage.objects, usage.size_bytes, usage.noncurrent, usage.noncurrent_bytes),
        *(usage.parts, usage.parts_bytes),
    )


async def compact(rig: Rig) -> None:
    """Discard the whole history, as a restart of the embedded store does."""
    await rig.memory.compact((await rig.memory.range(Range(keys.MAP_CURRENT))).revision)


async def settle(rig: Rig, job: BucketAccounting) -> None:
    for _ in range(2000):
        rig.clock.seconds += 1.0
        more = await job.work()
        for _ in range(10):
            await asyncio.sleep(0)
        if (
            not more
            and job._is_watch_live
            and not (job._unscanned or job._changed or job._bucket_changes)
        ):
            return
    raise AssertionError("accounting never settled")


@pytest.mark.parametrize("seed", SEEDS)
async def test_counts_are_correct_with_concurrent_writes(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bucket_counts, "PAGE_RECORDS", 3)
    rig = Rig(seed)
    rig.faulty = DelayedReads(rig.memory, seed)
    rig.metadata = rig.gateway()
    await rig.ready()
    await rig.metadata.create_bucket("unlimited", OWNER, "us-east-1")
    bucket = (await rig.metadata.bucket("bucket", OWNER)).bucket_id
    other = (await rig.metadata.bucket("unlimited", OWNER)).bucket_id
    writers = [Writer(rig, bucket, seed), Writer(rig, other, seed + 1)]
    for _ in range(30):
        await writers[0].step()
    await set_bucket_quota(rig.metadata, "bucket", Quota(size_bytes_max=1))
    await rig.metadata.quotas.mirror.load()
    job = BucketAccounting(rig.metadata, rig.clock, rig.randomness)
    chance = random.Random(seed)

    async def write() -> None:
        for _ in range(150):
            for writer in writers:
                await writer.step()
            for _ in range(chance.randrange(6)):
                await asyncio.sleep(0)

    writing = asyncio.create_task(write())
    while not writing.done():
        rig.clock.seconds += chance.random()
        await job.work()
        for _ in range(chance.randrange(4)):
            await asyncio.sleep(0)
    await writing
    await settle(rig, job)
    assert counts_of(await read_usage(rig.metadata, bucket)) == await recount(rig, bucket)
    assert counts_of(await read_usage(rig.metadata, other)) == await recount(rig, other)
    # From here on, the counts are updated only from watch events.
    for _ in range(50):
        await writers[0].step()
    await settle(rig, job)
    assert counts_of(await read_usage(rig.metadata, bucket)) == await recount(rig, bucket)
    assert job.progress.recounts == 0
    await job.close()


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_broken_watch_triggers_a_recount_only_without_history(is_compacted: bool) -> None:
    rig = Rig()
    await rig.ready()
    bucket = (await rig.metadata.bucket("bucket", OWNER)).bucket_id
    await set_bucket_quota(rig.metadata, "bucket", Quota(size_bytes_max=1))
    await rig.metadata.quotas.mirror.load()
    job = BucketAccounting(rig.metadata, rig.clock, rig.randomness)
    writer = Writer(rig, bucket, 7)
    await settle(rig, job)
    assert job._following is not None
    job._following.cancel()
    for _ in range(40):
        await writer.step()
    if is_compacted:
        await compact(rig)
    await settle(rig, job)
    assert counts_of(await read_usage(rig.metadata, bucket)) == await recount(rig, bucket)
    assert job.progress.recounts == is_compacted
    await job.close()


async def test_counts_use_the_revisions_of_a_restored_older_metastore() -> None:
    """Higher revisions would make gateways treat their writes as counted and exceed the quota."""
    rig = Rig()
    await rig.ready()
    bucket = (await rig.metadata.bucket("bucket", OWNER)).bucket_id
    await set_bucket_quota(rig.metadata, "bucket", Quota(size_bytes_max=1))
    await rig.metadata.quotas.mirror.load()
    job = BucketAccounting(rig.metadata, rig.clock, rig.randomness)
    await settle(rig, job)
    assert job._following is not None
    job._revision += 1000  # a revision of the replaced metastore
    job._following.cancel()
    await Writer(rig, bucket, 7).step()
    await settle(rig, job)
    (published,) = await rig.memory.get_many([keys.usage(bucket)])
    assert published is not None
    assert decode(UsageRecord, published.value).revision < published.mod_revision
    await job.close()


async def test_error_in_the_watcher_only_causes_a_recount(monkeypatch: pytest.MonkeyPatch) -> None:
    rig = Rig()
    await rig.ready()
    bucket = (await rig.metadata.bucket("bucket", OWNER)).bucket_id
    await set_bucket_quota(rig.metadata, "bucket", Quota(size_bytes_max=1))
    await rig.metadata.quotas.mirror.load()
    job = BucketAccounting(rig.metadata, rig.clock, rig.randomness)
    writer = Writer(rig, bucket, 7)
    await settle(rig, job)

    def fails(*_: object) -> None:
        raise KeyError("unexpected error")

    with monkeypatch.context() as patch:
        patch.setattr(UsageCounter, "apply_change", fails)
        for _ in range(40):
            await writer.step()
        assert job._following is not None
        await asyncio.wait((job._following,))
    await settle(rig, job)
    assert counts_of(await read_usage(rig.metadata, bucket)) == await recount(rig, bucket)
    await job.close()


async def test_damaged_record_is_skipped() -> None:
    rig = Rig()
    await rig.ready()
    bucket = (await rig.metadata.bucket("bucket", OWNER)).bucket_id
    damaged = keys.current_object_key(bucket, b"damaged")
    await rig.memory.txn(Txn((), (Put(damaged, b"\x01damaged"),)))
    await set_bucket_quota(rig.metadata, "bucket", Quota(size_bytes_max=1))
    await rig.metadata.quotas.mirror.load()
    job = BucketAccounting(rig.metadata, rig.clock, rig.randomness)
    writer = Writer(rig, bucket, 7)
    for _ in range(40):
        await writer.step()
    await settle(rig, job)
    found = counts_of(await read_usage(rig.metadata, bucket))
    await rig.memory.txn(Txn((), (DeleteRange(damaged),)))
    await settle(rig, job)
    assert counts_of(await read_usage(rig.metadata, bucket)) == found
    assert found == await recount(rig, bucket)
    await job.close()


async def create_buckets(rig: Rig, *names: str) -> list[BucketId]:
    for name in names:
        await rig.metadata.create_bucket(name, OWNER, "us-east-1")
    return [(await rig.metadata.bucket(name, OWNER)).bucket_id for name in names]


async def test_usage_follows_a_bucket_that_is_deleted_and_created_again() -> None:
    rig = Rig()
    await rig.ready()
    await rig.metadata.quotas.mirror.load()
    job = BucketAccounting(rig.metadata, rig.clock, rig.randomness)
    (first,) = await create_buckets(rig, "again")
    await settle(rig, job)
    await rig.metadata.quotas.mirror.load()
    assert first in rig.metadata.quotas.usage
    await rig.metadata.delete_bucket("again", OWNER)
    (second,) = await create_buckets(rig, "again")
    await Writer(rig, second, 7).step()
    await settle(rig, job)
    assert await read_usage(rig.metadata, first) is None
    assert counts_of(await read_usage(rig.metadata, second)) == await recount(rig, second)
    await job.close()


async def test_usage_of_a_bucket_that_the_watch_has_not_reported_is_kept() -> None:
    rig = Rig()
    await rig.ready()
    await rig.metadata.quotas.mirror.load()
    behind, former = (BucketAccounting(rig.metadata, rig.clock, rig.randomness) for _ in "12")
    await settle(rig, behind)
    await behind._buckets.close()
    (new,) = await create_buckets(rig, "new")
    await settle(rig, former)
    await former.close()
    await rig.metadata.quotas.mirror.load()
    await settle(rig, behind)
    assert await read_usage(rig.metadata, new) is not None
    await behind.close()


async def test_large_bucket_does_not_delay_a_small_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bucket_counts, "PAGE_RECORDS", 1)
    rig = Rig()
    await rig.ready()
    await rig.metadata.quotas.mirror.load()
    large, small = await create_buckets(rig, "large", "small")
    writer = Writer(rig, large, 7)
    for _ in range(200):
        await writer.step()
    job = BucketAccounting(rig.metadata, rig.clock, rig.randomness)
    while await read_usage(rig.metadata, small) is None:
        rig.clock.seconds += 1
        await job.work()
        await asyncio.sleep(0)
    assert await read_usage(rig.metadata, large) is None
    await job.close()


async def test_many_busy_buckets_delay_only_the_counts_without_a_quota() -> None:
    rig = Rig()
    await rig.ready()
    limited, *others = await create_buckets(rig, *(f"busy{number}" for number in range(300)))
    await set_bucket_quota(rig.metadata, "busy0", Quota(size_bytes_max=1))
    await rig.metadata.quotas.mirror.load()
    job = BucketAccounting(rig.metadata, rig.clock, rig.randomness)
    await settle(rig, job)
    for bucket in (limited, *others):
        writer = Writer(rig, bucket, 7)
        for _ in range(4):
            await writer.step()
    for _ in range(20):
        await asyncio.sleep(0)
    rig.clock.seconds += 2.5
    await job.work()
    expected = await recount(rig, limited)
    assert counts_of(await read_usage(rig.metadata, limited)) == expected
    assert counts_of(await read_usage(rig.metadata, others[0])) != expected
    await settle(rig, job)
    assert counts_of(await read_usage(rig.metadata, others[0])) == expected
    await job.close()


def test_upload_started_during_a_page_read_is_counted_with_its_parts() -> None:
    bucket, upload_id = b"bucketid", b"u" * 16
    count = UsageCounter(bucket, "bucket", "o", {})
    upload_key = keys.UPLOADS + bucket + b"k" + keys.KEY_TERMINATOR + upload_id
    ref = BlobRef(blob=b"b" * 16, k=1, m=1, stripe_size_bytes=1, size_bytes=7)
    part = encode(PartRecord(data=ref, etag=b"", modified_ms=1, commit_id=b""))
    for _ in range(2):  # objects, versions
        count.begin_page()
        count.read(RangeResult(4, (), more=False, count=0))
    assert count.begin_page() is not None
    begun = KeyValue(upload_key, _upload(upload_id, OPEN), 5, 5, 1)
    count.apply_change(Event(begun, deleted=False))
    assert count.index[upload_id] is count, "its parts would not be attributed to it otherwise"
    count.apply_change(
        Event(KeyValue(keys.part(UploadId(upload_id), 1), part, 6, 6, 1), deleted=False)
    )
    count.read(RangeResult(4, (), more=False, count=0))
    assert count.is_scan_complete
    usage = count.usage(6, 0)
    assert (usage.parts, usage.parts_bytes) == (1, 7)


async def test_late_counts_from_a_former_leader_are_replaced() -> None:
    rig = Rig()
    await rig.ready()
    bucket = (await rig.metadata.bucket("bucket", OWNER)).bucket_id
    await set_bucket_quota(rig.metadata, "bucket", Quota(size_bytes_max=1))
    held = HeldMetastore(rig.memory)
    former = Metadata(held, clock=rig.clock, randomness=rig.randomness, sealing_key=SEALING_KEY)
    await former.quotas.mirror.load()
    await rig.metadata.quotas.mirror.load()
    writer = Writer(rig, bucket, 7)
    await writer.step()
    old = BucketAccounting(former, rig.clock, rig.randomness)
    new = BucketAccounting(rig.metadata, rig.clock, rig.randomness)
    await settle(rig, old)
    for _ in range(20):
        await writer.step()
    for _ in range(20):  # the old keeper sees and publishes these, but not the later ones
        await asyncio.sleep(0)
    held.free.clear()
    rig.clock.seconds += 1.0
    late = asyncio.create_task(old.work())
    for _ in range(20):
        await asyncio.sleep(0)
    for _ in range(20):
        await writer.step()
    await settle(rig, new)
    held.free.set()
    await late
    assert counts_of(await read_usage(rig.metadata, bucket)) == await recount(rig, bucket)
    await old.close()
    await new.close()


class Takeover(Rig):
    """Two buckets with quotas, counted by one keeper after another."""

    async def start(self, seed: int = 0) -> None:
        await self.ready("busy")
        await self.metadata.create_bucket("idle", OWNER, "us-east-1")
        self.writers: dict[str, Writer] = {}
        self.ids: dict[str, bytes] = {}
        for name in ("busy", "idle"):
            self.ids[name] = (await self.metadata.bucket(name, OWNER)).bucket_id
            self.writers[name] = Writer(self, self.ids[name], seed * 2 + len(self.writers))
            await self.write(name, 20)
            await set_bucket_quota(self.metadata, name, Quota(size_bytes_max=1))
        await self.metadata.quotas.mirror.load()
        self.job = BucketAccounting(self.metadata, self.clock, self.randomness)
        await settle(self, self.job)

    async def write(self, name: str, steps: int) -> None:
        for _ in range(steps):
            await self.writers[name].step()

    async def kill(self) -> None:
        await self.job._stop_watch()
        await self.job.close()

    async def take_over(self) -> set[str]:
        """Run a new keeper, check its counts, and return the buckets whose objects it read."""
        scanned: set[bytes] = set()
        read = self.faulty.range

        async def record_scan(request: Range) -> RangeResult:
            if request.key.startswith((keys.OBJECTS, keys.VERSIONS)):
                scanned.add(request.key[2:10])
            return await read(request)

        self.job = BucketAccounting(self.metadata, self.clock, self.randomness)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(self.faulty, "range", record_scan)
            await settle(self, self.job)
        for bucket_id in self.ids.values():
            usage = await read_usage(self.metadata, bucket_id)
            assert counts_of(usage) == await recount(self, bucket_id)
        return {name for name, bucket_id in self.ids.items() if bucket_id in scanned}


@pytest.mark.parametrize("seed", range(15))
async def test_counts_stay_correct_when_keepers_are_killed_during_writes(seed: int) -> None:
    rig, chance = Takeover(seed), random.Random(seed)
    await rig.start(seed)

    async def write() -> None:
        for _ in range(200):
            await rig.write("busy" if chance.random() < 0.95 else "idle", 1)
            for _ in range(chance.randrange(6)):
                await asyncio.sleep(0)

    writing = asyncio.create_task(write())
    while not writing.done():
        rig.clock.seconds += chance.random() * CHECKPOINT_INTERVAL_SECONDS / 2
        await rig.job.work()
        await asyncio.sleep(0)
        if chance.random() < 0.1:
            await rig.kill()
            rig.job = BucketAccounting(rig.metadata, rig.clock, rig.randomness)
    await rig.kill()
    assert await rig.take_over() == set()
    await rig.job.close()


async def test_idle_bucket_is_not_recounted_after_its_revision_is_compacted() -> None:
    rig = Takeover()
    await rig.start()
    await rig.write("busy", 20)
    await compact(rig)
    await rig.write("busy", 20)
    await rig.kill()
    assert await rig.take_over() == {"busy", "idle"}
    await rig.write("busy", 20)
    await settle(rig, rig.job)
    await compact(rig)
    rig.clock.seconds += CHECKPOINT_INTERVAL_SECONDS - 2
    await settle(rig, rig.job)
    await settle(rig, rig.job)
    await rig.kill()
    await rig.write("busy", 20)
    assert await rig.take_over() == set()
    await rig.job.close()


async def test_counts_survive_a_clean_restart_that_loses_all_history() -> None:
    rig = Takeover()
    await rig.start()
    await rig.write("busy", 20)
    await rig.job.close()
    await compact(rig)
    await rig.write("idle", 5)
    assert await rig.take_over() == set()
    await rig.job.close()


async def test_checkpoint_does_not_cover_a_bucket_that_is_being_recounted() -> None:
    rig = Takeover()
    await rig.start()
    rig.job._recount(rig.ids["busy"])
    await rig.write("busy", 20)
    await rig.job.close()
    await compact(rig)
    assert await rig.take_over() == {"busy"}
    await rig.job.close()


async def test_unchanged_store_gets_no_more_checkpoints() -> None:
    rig = Takeover()
    await rig.start()
    for writes in (2, 0, 0):
        rig.faulty.transactions.clear()
        rig.clock.seconds += CHECKPOINT_INTERVAL_SECONDS
        await rig.job.work()
        assert len(rig.faulty.transactions) == writes
    await rig.job.close()


@pytest.mark.parametrize("cause", ["incarnation", "old release", "damaged count", "damaged object"])
async def test_untrusted_count_is_not_continued(cause: str) -> None:
    rig = Takeover()
    await rig.start()
    key = keys.usage(rig.ids["idle"])
    if cause == "damaged object":
        damaged = keys.current_object_key(rig.ids["idle"], b"damaged")  # type: ignore[arg-type]
        await rig.memory.txn(Txn((), (Put(damaged, b"\x01damaged"),)))
        await rig.memory.txn(Txn((), (DeleteRange(damaged),)))
    await rig.job.close()
    (published,) = await rig.memory.get_many([key])
    assert published is not None
    cluster = membership.encode(membership.cluster_record(b"id", 2, bytes(32)))
    old_format = msgspec.msgpack.encode(msgspec.msgpack.decode(published.value[1:])[:10])
    writes = {
        "incarnation": (Put(membership.CLUSTER, cluster),),
        "old release": (Put(key, b"\x01" + old_format),),
        "damaged count": (Put(key, b"\x01damaged"),),
    }
    await rig.memory.txn(Txn((), writes.get(cause, ())))
    assert await rig.take_over() == ({"busy", "idle"} if cause == "incarnation" else {"idle"})
    await rig.job.close()


@pytest.mark.parametrize("account_objects_max", [10**6, 1000])
async def test_small_changes_of_many_buckets_with_quotas_wait(account_objects_max: int) -> None:
    """Every worker decodes each count. A change that matters to a quota must still not wait."""
    rig = Rig()
    await rig.ready()
    tight, *roomy = await create_buckets(rig, *(f"busy{number}" for number in range(300)))
    await set_bucket_quota(rig.metadata, "busy0", Quota(objects_max=50))
    quota = encode(QuotaRecord(objects_max=account_objects_max))
    await rig.memory.txn(Txn((), (Put(keys.ACCOUNT_QUOTAS + OWNER.account_id.encode(), quota),)))
    job = BucketAccounting(rig.metadata, rig.clock, rig.randomness)
    for _ in range(2):
        await rig.metadata.quotas.mirror.load()
        await settle(rig, job)
    for bucket in (tight, *roomy):
        put = Put(keys.current_object_key(bucket, b"key"), encode(rig.record()))
        await rig.memory.txn(Txn((), (put,)))
    for _ in range(20):
        await asyncio.sleep(0)

    async def count_published(buckets: list[BucketId]) -> int:
        usages = [await read_usage(rig.metadata, each) for each in buckets]
        return sum(usage.objects for usage in usages if usage is not None)

    rig.clock.seconds += 0.5
    await job.work()
    assert await count_published([tight]) == 1
    assert await count_published(roomy) == (len(roomy) if account_objects_max == 1000 else 0)
    await settle(rig, job)
    assert await count_published(roomy) == len(roomy)
    await job.close()
