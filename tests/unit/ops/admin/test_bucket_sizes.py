"""Bucket sizes and growth as reported to operators."""

from typing import Any

from gateway.domain.quotas import Quota
from gateway.metadata import keys
from gateway.metadata.limit_changes import set_bucket_quota
from gateway.metadata.limit_records import UsageRecord
from gateway.metadata.records import encode
from ops.admin.bucket_sizes import BUCKETS_MAX, BucketFlags, StoreUsage, bucket_sizes, store_usage
from ops.keeper.buckets.size_samples import SizeSamples
from ops.trends.sizes import DAY_SECONDS, decode_samples
from placement.ids import DriveId
from placement.metastore.interface import DeleteRange, Put, Txn
from storage_node.interface import DriveCondition, DriveReport
from tests.support.doubles.metadata_doubles import OWNER, Rig

DRIVE = DriveId(bytes(16))


class Drives:
    """A node with one drive."""

    condition = DriveCondition.UP
    free_bytes = 90

    async def reports(self) -> tuple[DriveReport, ...]:
        return (DriveReport(DRIVE, "/mnt/d1", self.condition, 100, self.free_bytes, 0, 0, 0, ""),)


async def publish_usage(rig: Rig, bucket_id: bytes, name: str, size_bytes: int) -> None:
    """Publish a bucket's usage as the keeper does."""
    usage = UsageRecord(
        bucket=name, owner="o", revision=1, counted_ms=1, objects=1, size_bytes=size_bytes
    )
    await rig.memory.txn(Txn((), (Put(keys.usage(bucket_id), encode(usage)),)))
    await rig.metadata.quotas.mirror.load()


async def read_sizes(rig: Rig, *names: str) -> Any:
    return await bucket_sizes(rig.metadata, rig.clock.now_ns() / 1e9, names)


async def test_largest_or_named_buckets_are_reported() -> None:
    rig = Rig()
    await rig.ready("b1")
    await set_bucket_quota(rig.metadata, "b1", Quota(10, None))
    for number in range(BUCKETS_MAX + 5):
        await publish_usage(rig, number.to_bytes(8, "big"), f"other{number}", number)
    largest = await read_sizes(rig)
    assert len(largest.buckets) == BUCKETS_MAX
    assert largest.buckets[0].name == f"other{BUCKETS_MAX + 4}"
    await publish_usage(rig, (await rig.metadata.bucket("b1", OWNER)).bucket_id, "b1", 1)
    (named,) = (await read_sizes(rig, "b1", "unknown")).buckets
    assert (named.size_bytes, named.max_bytes, named.max_objects) == (1, 10, None)
    flags = (await read_sizes(rig, "b1", "unknown")).looks
    assert flags == {"b1": BucketFlags(versioning="", is_public=False)}


async def test_totals_are_incomplete_until_every_bucket_is_counted() -> None:
    rig = Rig()
    await rig.ready("b1")
    await rig.metadata.create_bucket("b2", OWNER, "us-east-1")
    for name, totals in (
        ("b1", StoreUsage(7, 1, 2, False)),
        ("b2", StoreUsage(14, 2, 2, True)),
    ):
        await publish_usage(rig, (await rig.metadata.bucket(name, OWNER)).bucket_id, name, 7)
        assert await store_usage(rig.metadata) == totals


async def test_growth_is_reported_once_it_is_known() -> None:
    rig = Rig()
    await rig.ready("old")
    old = (await rig.metadata.bucket("old", OWNER)).bucket_id
    job = SizeSamples(rig.metadata, {"n": Drives()}, rig.clock, lambda: frozenset((DRIVE,)))  # type: ignore[dict-item]

    async def pass_days(days: float) -> None:
        rig.clock.wall_ms += int(days * DAY_SECONDS * 1000)
        while await job.work():
            pass

    await pass_days(50)  # this bucket was never counted
    await publish_usage(rig, old, "old", 100)
    await rig.metadata.create_bucket("new", OWNER, "us-east-1")
    new = (await rig.metadata.bucket("new", OWNER)).bucket_id
    await publish_usage(rig, new, "new", 7)
    await pass_days(0.3)
    assert {(b.name, b.day_bytes, b.month_bytes) for b in (await read_sizes(rig)).buckets} == {
        ("old", None, None), ("new", 7, 7),
    }  # fmt: skip
    for day in range(40):
        await publish_usage(rig, old, "old", 100 + day)
        await pass_days(1)
    await publish_usage(rig, old, "old", 90)
    (grown,) = (await read_sizes(rig, "old")).buckets
    assert (grown.day_bytes, grown.month_bytes) == (90 - 138, 90 - 109)
    await rig.memory.txn(Txn((), (DeleteRange(keys.usage(new)),)))
    await rig.metadata.quotas.mirror.load()
    await pass_days(1)
    assert (await rig.memory.get_many([keys.size_trend_key(new)])) == (None,)


async def test_drive_usage_is_sampled_only_while_all_drives_are_online() -> None:
    rig = Rig()
    await rig.ready()
    await rig.metadata.quotas.mirror.load()
    drives = Drives()
    job = SizeSamples(rig.metadata, {"n": drives}, rig.clock, lambda: frozenset((DRIVE,)))  # type: ignore[dict-item]
    for condition in (DriveCondition.UP, DriveCondition.MISSING, DriveCondition.FULL):
        drives.condition = condition
        drives.free_bytes -= 10
        for _ in range(3):
            await job.work()
        rig.clock.wall_ms += DAY_SECONDS * 1000
    (found,) = await rig.memory.get_many([keys.SPACE_TREND])
    assert [sample.size_bytes for sample in decode_samples(found)] == [20, 40]
