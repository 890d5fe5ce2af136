"""The lifecycle job reads only what its rules cover, and commits expirations in batches."""

from collections.abc import Sequence
from typing import Any

import msgspec
import pytest

from gateway.domain.lifecycle import DAY_MS, LifecycleRule
from gateway.domain.notifications import NotificationRule
from gateway.metadata import keys
from gateway.metadata.buckets.lifecycle import pack_lifecycle
from gateway.metadata.buckets.notifications import pack_notifications
from gateway.metadata.records import encode
from ops.keeper.buckets import lifecycle_pass
from ops.keeper.buckets.lifecycle import Lifecycle
from ops.keeper.job_status import LifecycleStatus
from placement.metastore.interface import Put, Range, RangeResult, Txn, TxnResult, prefix_end
from placement.runtime.clock import Clock
from tests.support.doubles.metadata_doubles import OWNER, Rig, stored
from tests.support.doubles.store_time import DAY, YEAR, Machine

EVENTS = NotificationRule(
    id="n", kind="Queue", arn="arn:aws:sqs:::hook", events=("s3:LifecycleExpiration:*",)
)


def rule(prefix: str = "", **actions: Any) -> LifecycleRule:
    return LifecycleRule(**{"id": prefix, "enabled": True, "prefix": prefix, **actions})


class Bucket(Rig):
    """A bucket whose objects are old enough to expire."""

    async def fill(self, names: Sequence[str], *rules: LifecycleRule, versioning: str = "") -> None:
        await self.ready()
        self.entry = await self.metadata.change_bucket(
            "bucket",
            OWNER,
            lambda record: msgspec.structs.replace(
                record,
                lifecycle=pack_lifecycle(rules),
                versioning=versioning,
                notifications=pack_notifications((EVENTS,)),
            ),
        )
        for name in names:
            await self.put(name)
        self.clock.wall_ms += 3 * DAY_MS

    async def put(self, name: str, **fields: Any) -> None:
        record, key = msgspec.structs.replace(self.record(), **fields), self.entry.object_key(name)
        await self.metadata.commits.commit(self.entry, key, record, stored=stored(record))

    async def run_pass(self, clock: Clock | None = None) -> LifecycleStatus:
        self.faulty.transactions.clear()
        job = Lifecycle(self.metadata, clock or self.clock, None)  # type: ignore[arg-type]
        while await job.work():
            pass
        return job.progress

    async def keys_under(self, prefix: bytes) -> list[bytes]:
        return [kv.key for kv in (await self.memory.range(Range(prefix, prefix_end(prefix)))).kvs]

    async def names(self) -> list[str]:
        return [keys.s3_key_of_record_key(k).decode() for k in await self.keys_under(keys.OBJECTS)]

    async def versions(self) -> list[str]:
        """Return the name of every version and marker, in alphabetical order."""
        found = [
            k
            for kind in (keys.OBJECTS, keys.VERSIONS, keys.DELETE_MARKERS)
            for k in await self.keys_under(kind)
        ]
        return sorted(
            keys.s3_key_of_record_key(keys.current_key_of_version(k)).decode() for k in found
        )


async def test_only_records_under_the_rules_prefixes_are_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(lifecycle_pass, "PAGE_RECORDS", 2)
    expiring = ["log", "log/1", "log/2", "log/old/1", "logs", "n\x00", "n\x00a", "é1"]
    staying = ["a", "lo", "loh", "n", "n\x01", "off/1", "uploads/1", "ê"]
    bucket = Bucket()
    await bucket.fill(
        expiring + staying,
        *(rule(prefix, expire_days=1) for prefix in ("é", "log/old/", "log", "n\x00", "none")),
        rule("off/", expire_days=1, enabled=False),
        rule("uploads/", abort_days=1),
    )
    read = bucket.faulty.read
    names_read: list[str] = []

    async def record_reads(requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        results = await read(requests)
        names_read.extend(keys.s3_key_of_record_key(kv.key).decode() for kv in results[1].kvs)
        return results

    monkeypatch.setattr(bucket.faulty, "read", record_reads)
    await bucket.run_pass()
    assert names_read == expiring
    assert await bucket.names() == staying


@pytest.mark.parametrize(
    ("saved", "left"), [("b", ["a/1", "b", "d"]), ("c/2", ["a/1", "b", "c/1", "d"])]
)
async def test_pass_resumes_at_a_saved_position_inside_or_outside_the_prefixes(
    saved: str, left: list[str]
) -> None:
    """Earlier releases scan the whole bucket, and so save positions that no rule covers."""
    bucket = Bucket()
    rules = [rule(prefix, expire_days=1) for prefix in ("a/", "c/", "e/")]
    await bucket.fill(["a/1", "b", "c/1", "c/2", "d", "e/1"], *rules)
    position = b"\x01" + msgspec.msgpack.encode(["bucket", bucket.entry.object_key(saved)])
    await bucket.memory.txn(Txn((), (Put(keys.LIFECYCLE, position),)))
    await bucket.run_pass()
    assert await bucket.names() == left
    await bucket.run_pass()
    assert await bucket.names() == ["b", "d"]


@pytest.mark.parametrize("versioning", ["", "Enabled", "Suspended"])
async def test_overwritten_object_does_not_hold_up_its_batch(
    versioning: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    bucket = Bucket()
    names = [f"{number:03}" for number in range(200)]
    await bucket.fill(names, rule(expire_days=1), versioning=versioning)
    commit = bucket.faulty.txn

    async def overwrite_first(txn: Txn) -> TxnResult:
        monkeypatch.setattr(bucket.faulty, "txn", commit)
        await bucket.put("050")
        bucket.faulty.transactions.clear()
        return await commit(txn)

    monkeypatch.setattr(bucket.faulty, "txn", overwrite_first)
    progress = await bucket.run_pass()
    assert await bucket.names() == ["050"]
    assert (progress.expired, progress.skipped, len(bucket.faulty.transactions)) == (199, 1, 2)
    assert len(await bucket.keys_under(keys.EVENTS)) == 199
    queued = len(await bucket.keys_under(keys.GARBAGE))
    assert queued == (0 if versioning == "Enabled" else 200)
    assert bucket.metadata.transactions.backlog.waiting == queued


async def test_versions_and_then_their_markers_expire_in_batches() -> None:
    bucket = Bucket()
    names = [f"{number:03}" for number in range(100)]
    await bucket.fill(names * 2, rule(expire_days=1, noncurrent_days=1), versioning="Enabled")
    first = await bucket.run_pass()
    bucket.clock.wall_ms += 3 * DAY_MS
    second = await bucket.run_pass()
    assert (first.expired, first.noncurrent + second.noncurrent) == (100, 200)
    assert (second.markers, len(bucket.faulty.transactions)) == (100, 2)
    assert not await bucket.keys_under(keys.VERSIONS) + await bucket.keys_under(keys.DELETE_MARKERS)


async def test_copies_of_one_object_expire_in_the_same_pass() -> None:
    """Each of them writes the same garbage entry, which one transaction may not do twice."""
    bucket = Bucket()
    await bucket.fill(["source"], rule(expire_days=1))
    _, source = await bucket.metadata.lookup("bucket", "source", OWNER)
    assert source is not None
    copy = msgspec.structs.replace(source.record, group_owner=source.record_key)
    for key in map(bucket.entry.object_key, "ab"):
        reference = Put(keys.group_reference_key(copy.group, key), b"")
        await bucket.memory.txn(Txn((), (Put(key, encode(copy)), reference)))
    assert (await bucket.run_pass()).expired == 3
    assert not await bucket.keys_under(keys.BLOB_GROUP_REFERENCES)


ALL_VERSIONS = rule(expire_days=2, expire_all_versions=True)


async def test_all_versions_expire_with_the_current_version() -> None:
    bucket = Bucket()
    await bucket.fill(["old", "renewed"] * 3, ALL_VERSIONS, versioning="Enabled")
    await bucket.put("renewed")
    await bucket.run_pass()
    assert await bucket.names() == ["old", "renewed"], "the current version is deleted last"
    await bucket.run_pass()
    assert await bucket.versions() == ["renewed"] * 4
    assert len(await bucket.keys_under(keys.GARBAGE)) == 3


async def test_locked_versions_survive_the_expiration_of_all_versions() -> None:
    bucket = Bucket()
    await bucket.fill(["current", "noncurrent"], ALL_VERSIONS, versioning="Enabled")
    until_ms = bucket.clock.now_ms() + 9 * DAY_MS
    await bucket.put("current", legal_hold=True)
    await bucket.put("noncurrent", retention=("GOVERNANCE", until_ms))
    await bucket.put("noncurrent")
    for days, left in ((3, ["current", "noncurrent", "noncurrent"]), (7, ["current"])):
        bucket.clock.wall_ms += days * DAY_MS
        await bucket.run_pass()
        await bucket.run_pass()
        assert await bucket.versions() == left


async def test_versions_survive_if_their_key_is_written_after_evaluation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    bucket = Bucket()
    await bucket.fill(["k", "k"], ALL_VERSIONS, versioning="Enabled")
    real_txn = bucket.faulty.txn

    async def commit_after_a_client(txn: Txn) -> TxnResult:
        monkeypatch.setattr(bucket.faulty, "txn", real_txn)
        await bucket.put("k")
        return await real_txn(txn)

    monkeypatch.setattr(bucket.faulty, "txn", commit_after_a_client)
    assert (await bucket.run_pass()).skipped == 1
    assert await bucket.versions() == ["k"] * 3


async def test_old_delete_marker_expires_with_all_versions() -> None:
    bucket = Bucket()
    rules = rule("deleted", expire_days=1), rule(marker_days=5)
    await bucket.fill(["deleted", "kept"] * 2, *rules, versioning="Enabled")
    for left in (3, 3, 0):  # the first pass adds the marker
        await bucket.run_pass()
        assert await bucket.versions() == ["deleted"] * left + ["kept"] * 2
        bucket.clock.wall_ms += 3 * DAY_MS


async def test_surplus_versions_expire_without_a_number_of_days() -> None:
    bucket = Bucket()
    await bucket.fill(["k"] * 5, rule(noncurrent_days=0, noncurrent_kept=2), versioning="Enabled")
    await bucket.run_pass()
    assert await bucket.versions() == ["k"] * 3


@pytest.mark.parametrize("versioning", ["", "Enabled"])
@pytest.mark.parametrize("was_off", [True, False])
async def test_age_includes_a_confirmed_shutdown_but_no_jump(
    versioning: str, was_off: bool
) -> None:
    bucket = Bucket()
    machine = Machine(bucket.clock)
    clock = await machine.start_process(bucket.memory)
    await bucket.fill([], rule(expire_days=7, noncurrent_days=7), versioning=versioning)
    for _ in range(2):
        await bucket.put("k", modified_ms=clock.now_ms())
    await clock.work()
    machine.error_seconds = YEAR
    if was_off:
        clock = await Machine(bucket.clock, YEAR).start_process(bucket.memory)
    else:
        await clock.confirm()
    progress = await bucket.run_pass(clock)
    assert (progress.expired, progress.noncurrent) == (0, 0)
    if was_off:
        await clock.confirm()
    else:
        bucket.clock.wall_ms += 8 * DAY * 1000
    progress = await bucket.run_pass(clock)
    assert (progress.expired, bool(progress.noncurrent)) == (1, bool(versioning))
