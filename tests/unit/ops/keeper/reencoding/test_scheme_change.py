"""A transition between storage classes changes nothing else about an object."""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from gateway.blobs.content.manifest import body_blobs, decode_parts, parts_of
from gateway.blobs.write.staging import StagedBlob
from gateway.domain.lifecycle import LifecycleRule, Transition
from gateway.domain.versions import format_version_id
from gateway.metadata import keys
from gateway.metadata.buckets.lifecycle import pack_lifecycle
from gateway.metadata.records import BucketRecord, ObjectRecord, decode
from gateway.metadata.transactions.blob_groups import claim
from ops.config.environment import LIFECYCLE_DAY_SECONDS
from ops.keeper.buckets.lifecycle import Lifecycle
from ops.keeper.reencoding import object_move
from ops.keeper.reencoding.scheme_change import ObjectReencoder
from ops.keeper.reencoding.width_restoration import WidthRestoration
from ops.keeper.repair.shard_scan import blobs_of
from ops.store.map_store import MapStore
from placement.cluster_map import ClusterMap
from placement.ids import Slot
from placement.map_changes import with_scheme, with_storage_class_retired, with_storage_class_scheme
from placement.metastore.interface import OPERATIONS_MAX, DeleteRange, Put, Range, Txn, prefix_end
from placement.schemes import Scheme
from storage_node.formats.shard import decode_envelope
from storage_node.interface import ShardOutcome
from tests.support.doubles.metadata_doubles import OWNER
from tests.support.doubles.multipart_service import Service, running_service

BODY = hashlib.sha256(b"body").digest() * 8000  # 256,000 bytes
MOVED = {"storage_class": "COLD", "scheme": (5, 1)}
WHERE = ("group", "data", "parts", "manifest", "storage_class", "scheme")
"""The record fields that a transition may change."""


@pytest.fixture
async def service(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Service]:
    monkeypatch.setenv(LIFECYCLE_DAY_SECONDS, "1")
    async with running_service(tmp_path, monkeypatch) as running:
        yield running


async def change_map(service: Service, edit: Callable[[ClusterMap], ClusterMap]) -> None:
    await MapStore(service.rig.memory).change(edit)
    await service.topology.refresh()


async def with_rules(service: Service, *rules: LifecycleRule, versioning: str = "") -> None:
    """Define a 5+1 storage class and give the bucket these lifecycle rules."""
    await change_map(service, lambda now: with_storage_class_scheme(now, "COLD", Scheme(5, 1)))

    def change(record: BucketRecord) -> BucketRecord:
        return msgspec.structs.replace(
            record, lifecycle=pack_lifecycle(rules) if rules else b"", versioning=versioning
        )

    await service.context.metadata.change_bucket("bucket", OWNER, change)


def to_cold(**fields: Any) -> LifecycleRule:
    moves = (Transition(storage_class="COLD", days=1),)
    return LifecycleRule(id="r", enabled=True, **{"transitions": moves, **fields})


def scheme_change_of(service: Service, live_drives: int = 6) -> ObjectReencoder:
    rig = service.rig
    return ObjectReencoder(
        rig.memory, service.store, rig.clock, rig.randomness, lambda: live_drives
    )


def lifecycle_job(service: Service, live_drives: int = 6) -> Lifecycle:
    return Lifecycle(
        service.rig.metadata, service.rig.clock, scheme_change_of(service, live_drives)
    )


async def run_full_pass(job: Lifecycle, service: Service) -> None:
    service.rig.clock.wall_ms += 2_000
    for rules in (job, job.transitions):
        while await rules.work():
            pass


def envelope_records(service: Service, blob: bytes) -> list[ObjectRecord]:
    """Return the object records stored in the envelopes of the blob's shards."""
    return [
        decode(ObjectRecord, decode_envelope(envelope).record)
        for drive in service.node.drives.values()
        for shard, (_, envelope) in drive.shards.items()
        if shard.blob == blob
    ]


def asdict(record: ObjectRecord) -> dict[str, Any]:
    return msgspec.structs.asdict(record)


async def assert_moved(service: Service, before: ObjectRecord, key: str = "key") -> None:
    after = await service.record(key)
    assert after is not None
    changed = {name for name, value in asdict(before).items() if asdict(after)[name] != value}
    assert changed <= set(WHERE)
    assert {name: asdict(after)[name] for name in MOVED} == MOVED


async def assert_no_leaks(service: Service) -> None:
    """Assert that every blob belongs to an object or is queued as garbage, and no reference
    remains.
    """
    record = await service.record()
    used = {ref.blob for ref in await blobs_of(record, service.store)} if record else set()
    queued = {ref.blob for entry in await service.garbage() for ref in entry.blobs}
    for entry in await service.garbage():
        if entry.manifest is not None:
            table = decode_parts(await service.store.read_bytes(entry.manifest))
            queued |= {entry.manifest.blob, *(part.data.blob for part in table)}
    assert service.blobs() <= used | queued
    assert used <= service.blobs()
    assert await service.under(keys.BLOB_GROUP_REFERENCES) == []


async def test_transition_changes_nothing_else_about_an_object(service: Service) -> None:
    await service.call("PutObject", "PUT", "key", BODY, x_amz_meta_a="1", x_amz_tagging="t=1")
    before = await service.record()
    assert before is not None
    assert before.data is not None
    assert before.data.k == 4
    await with_rules(service, to_cold())
    job = lifecycle_job(service)
    await run_full_pass(job, service)
    await assert_moved(service, before)
    after = await service.record()
    assert after is not None
    assert after.data is not None
    assert (after.data.k, after.data.m) == (5, 1)
    assert {
        (stored.group, stored.data) for stored in envelope_records(service, after.data.blob)
    } == {(after.group, after.data)}
    assert await service.body() == BODY
    assert [entry.group for entry in await service.garbage()] == [before.group]
    assert (job.progress.transitioned, job.progress.transitioned_bytes) == (1, len(BODY))
    await assert_no_leaks(service)
    await run_full_pass(job, service)
    assert (job.progress.transitioned, job.progress.skipped) == (1, 0)


async def test_data_already_in_the_target_scheme_is_not_rewritten(service: Service) -> None:
    await service.call("PutObject", "PUT", "key", b"small")
    await with_rules(service, to_cold())
    same_tolerance = Scheme(2, 2, service.map.scheme.stripe_size_bytes)
    await change_map(service, lambda now: with_storage_class_scheme(now, "COLD", same_tolerance))
    before = await service.record()
    assert before is not None
    await run_full_pass(lifecycle_job(service), service)
    after = await service.record()
    assert after is not None
    assert (after.storage_class, after.scheme) == ("COLD", (2, 2))
    assert (after.group, after.data) == (before.group, before.data)
    assert await service.garbage() == []


async def test_copies_and_transitions_match_the_tolerance_of_a_new_default_scheme(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gateway.operations.multipart.complete.INLINE_TABLE_SIZE_BYTES_MAX", 0)

    async def tolerances(service: Service, key: str) -> set[int]:
        record = await service.record(key)
        assert record is not None
        return {ref.m for ref in await body_blobs(record, service.store)}

    await service.call("PutObject", "PUT", "key", BODY)
    upload = await service.create("parts")
    parts = [(n, await service.part(upload, n, bytes([n]) * 20_000, "parts")) for n in (1, 2)]
    await service.complete(upload, parts, "parts")
    await change_map(service, lambda now: with_scheme(now, Scheme(3, 3)))
    for key in ("key", "parts"):
        copy = {"x_amz_copy_source": f"/bucket/{key}", "x_amz_metadata_directive": "REPLACE"}
        await service.call("CopyObject", "PUT", "copy", **copy)
        assert await tolerances(service, "copy") == {3}
        assert await service.body("copy") == await service.body(key)
    with monkeypatch.context() as patch:
        patch.setattr("gateway.operations.objects.copy_encryption.OBJECT_SIZE_BYTES_MAX", 10_000)
        await service.call("CopyObject", "PUT", "copy", x_amz_copy_source="/bucket/key")
        assert await tolerances(service, "copy") == {2}  # too large to be re-encoded
    await with_rules(service, to_cold())
    await change_map(service, lambda now: with_storage_class_scheme(now, "COLD", Scheme(3, 3)))
    await run_full_pass(lifecycle_job(service), service)
    assert await tolerances(service, "key") == await tolerances(service, "parts") == {3}


async def test_a_multipart_object_moves_with_its_manifest(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gateway.operations.multipart.complete.INLINE_TABLE_SIZE_BYTES_MAX", 0)
    upload = await service.create()
    parts = [(n, await service.part(upload, n, bytes([n]) * 20_000)) for n in (1, 2, 3)]
    await service.complete(upload, parts)
    before = await service.record()
    assert before is not None
    assert before.manifest is not None
    await with_rules(service, to_cold())
    await run_full_pass(lifecycle_job(service), service)
    await assert_moved(service, before)
    assert await service.body() == b"".join(bytes([n]) * 20_000 for n in (1, 2, 3))
    assert await service.under(keys.BLOB_GROUP_REFERENCES) == []


class CopyHook:
    """A hook that runs an action while the keeper copies its first blob, or a later one."""

    def __init__(
        self, service: Service, meddle: Callable[[], Awaitable[object]], *, after: int = 0
    ) -> None:
        self._stage = service.store.stage
        self._meddle = meddle
        self._after = after
        service.store.stage = self.stage  # type: ignore[method-assign]

    async def stage(self, *arguments: Any, **options: Any) -> StagedBlob:
        staged = await self._stage(*arguments, **options)
        self._after -= 1
        if self._after == -1:
            await self._meddle()
        return staged


@pytest.mark.parametrize("error", [None, KeyError("nobody expected this")])
async def test_object_moves_although_one_part_takes_longer_than_the_lease(
    service, error, monkeypatch, caplog
):
    renew, errors = service.rig.memory.lease_keep_alive, [error] if error else []

    async def fail_once(lease):
        if errors:
            raise errors.pop()
        return await renew(lease)

    async def copy_slowly():
        for _ in range(20):
            service.rig.clock.seconds += object_move.LEASE_SECONDS / 10
            await asyncio.sleep(0.001)

    upload = await service.create()
    parts = [(n, await service.part(upload, n, bytes([n]) * 20_000)) for n in (1, 2)]
    await service.complete(upload, parts)
    before = await service.record()
    await with_rules(service, to_cold())
    CopyHook(service, copy_slowly)
    monkeypatch.setattr(service.rig.memory, "lease_keep_alive", fail_once)
    await run_full_pass(lifecycle_job(service), service)
    assert ("nobody expected this" in caplog.text) == bool(error)
    await assert_moved(service, before)
    await assert_no_leaks(service)


async def test_concurrent_write_wins_over_a_transition(service: Service) -> None:
    await service.call("PutObject", "PUT", "key", BODY)
    await with_rules(service, to_cold())
    CopyHook(service, lambda: service.call("PutObject", "PUT", "key", b"newer"))
    job = lifecycle_job(service)
    await run_full_pass(job, service)
    assert await service.body() == b"newer"
    assert (job.progress.transitioned, job.progress.skipped) == (0, 1)
    record = await service.record()
    assert record is not None
    assert record.storage_class == ""
    await assert_no_leaks(service)


@pytest.mark.parametrize("rule", [to_cold(), to_cold(transitions=(), expire_days=1)])
async def test_a_running_pass_changes_nothing_once_its_site_has_handed_over(
    service: Service, rule: LifecycleRule
) -> None:
    await service.call("PutObject", "PUT", "key", BODY)
    await with_rules(service, rule)
    before, job = await service.record(), lifecycle_job(service)
    await service.rig.memory.txn(Txn((), (Put(keys.READ_ONLY_SITE, b""),)))
    await run_full_pass(job, service)
    assert await service.record() == before
    await assert_no_leaks(service)
    await service.rig.memory.txn(Txn((), (DeleteRange(keys.READ_ONLY_SITE),)))
    await run_full_pass(job, service)
    assert await service.record() != before


async def test_nothing_moves_after_the_rules_are_deleted(service: Service) -> None:
    await service.call("PutObject", "PUT", "key", BODY)
    before = await service.record()
    await with_rules(service, to_cold())
    CopyHook(service, lambda: with_rules(service))
    job = lifecycle_job(service)
    await run_full_pass(job, service)
    assert job.progress.transitioned == 0
    assert await service.record() == before
    assert await service.body() == BODY
    await assert_no_leaks(service)


async def test_keeper_that_stops_during_a_transition_leaves_the_object_unchanged(
    service: Service,
) -> None:
    upload = await service.create()
    parts = [(n, await service.part(upload, n, bytes([n]) * 20_000)) for n in (1, 2)]
    await service.complete(upload, parts)
    before = await service.record()
    assert before is not None
    await with_rules(service, to_cold())
    claimable: list[bool] = []

    async def end() -> None:
        whole = Range(keys.BLOB_GROUP_REFERENCES, prefix_end(keys.BLOB_GROUP_REFERENCES))
        (reference,) = [kv.key for kv in (await service.rig.memory.range(whole)).kvs]
        group, owner = reference[2:18], reference[19:]
        claimable.append(await claim(service.rig.memory, group, owner, now_ms=0) is not None)
        working.cancel()
        await asyncio.sleep(0)

    CopyHook(service, end, after=1)
    job = lifecycle_job(service)
    working = asyncio.create_task(run_full_pass(job, service))
    with pytest.raises(asyncio.CancelledError):
        await working
    assert claimable == [False]  # the sweep was held off during the copy
    assert await service.record() == before
    await assert_no_leaks(service)
    await run_full_pass(lifecycle_job(service), service)
    await assert_moved(service, before)


@pytest.mark.parametrize("seed", range(8))
async def test_lost_response_loses_no_data(service: Service, seed: int) -> None:
    await service.call("PutObject", "PUT", "key", BODY)
    before = await service.record()
    assert before is not None
    await with_rules(service, to_cold())
    rig = service.rig
    rig.faulty._random.seed(seed)
    scheme_change = ObjectReencoder(rig.faulty, service.store, rig.clock, rig.randomness, lambda: 6)
    job = Lifecycle(rig.metadata, rig.clock, scheme_change)
    rig.faulty.lost_responses = 0.5
    for _ in range(6):
        await run_full_pass(job, service)
        assert await service.body() == BODY
    rig.faulty.lost_responses = 0
    await run_full_pass(job, service)
    await assert_moved(service, before)
    assert await service.body() == BODY


async def test_a_class_that_lost_its_scheme_or_does_not_fit_moves_nothing(service: Service) -> None:
    await service.call("PutObject", "PUT", "key", BODY)
    before = await service.record()
    await with_rules(service, to_cold())
    few = lifecycle_job(service, live_drives=5)
    await run_full_pass(few, service)
    assert (few.progress.transitioned, few.progress.skipped) == (0, 1)
    await change_map(service, lambda now: with_storage_class_retired(now, "COLD"))
    job = lifecycle_job(service)
    await run_full_pass(job, service)
    assert (job.progress.transitioned, job.progress.skipped) == (0, 1)
    assert await service.record() == before
    await assert_no_leaks(service)


async def test_noncurrent_transition_includes_locked_versions_and_skips_the_newest(
    service: Service,
) -> None:
    kept = (Transition(storage_class="COLD", days=1, kept=1),)
    rule = to_cold(transitions=(), noncurrent_transitions=kept)
    await with_rules(service, rule, versioning="Enabled")
    for number in range(4):
        await service.call("PutObject", "PUT", "key", bytes([number]) * 100_000)
    entry = await service.context.metadata.bucket("bucket", OWNER)
    family = keys.noncurrent_versions_prefix(entry.object_key("key"))

    async def versions() -> list[ObjectRecord]:
        return [decode(ObjectRecord, value) for value in await service.under(family)]

    before = await versions()
    service.rig.clock.wall_ms += 10_000
    job = lifecycle_job(service)
    await run_full_pass(job, service)
    after = await versions()
    assert [record.storage_class for record in after] == ["", "COLD", "COLD"]
    assert [r.version_id for r in after] == [r.version_id for r in before]
    assert job.progress.transitioned_noncurrent == 2
    for record in after:
        path = f"key?versionId={format_version_id(record.version_id)}"
        response = await service.call("GetObject", "GET", path)
        assert len(await whole(response.body)) == 100_000
    current = await service.record()
    assert current is not None
    assert current.storage_class == ""


async def whole(body: Any) -> bytes:
    if isinstance(body, bytes):
        return body
    return b"".join([bytes(piece) async for group in body.chunks() for piece in group])


async def test_reduced_width_object_is_restored_to_the_width_of_its_class(service: Service) -> None:
    await with_rules(service)
    for drive in list(service.node.drives.values())[:2]:
        drive.fails = ShardOutcome.DRIVE_FAILED
    await service.topology.health.poll()
    await service.call("PutObject", "PUT", "key", BODY, x_amz_storage_class="COLD")
    narrow = await service.record()
    assert narrow is not None
    assert narrow.data is not None
    assert (narrow.data.k, narrow.scheme) == (3, (5, 1))
    for drive in service.node.drives.values():
        drive.fails = None
    await service.topology.health.poll()
    waiting = WidthRestoration(
        service.rig.memory, scheme_change_of(service, live_drives=4), service.rig.clock
    )
    assert not await waiting.work()
    assert await service.record() == narrow
    job = WidthRestoration(service.rig.memory, scheme_change_of(service), service.rig.clock)
    assert not await job.work()
    await assert_moved(service, narrow)
    after = await service.record()
    assert after is not None
    assert after.data is not None
    assert (after.data.k, after.data.m) == (5, 1)
    assert await service.body() == BODY
    assert await service.under(keys.REDUCED_WIDTH) == []
    await assert_no_leaks(service)


async def prepare_degraded_transition(service: Service) -> None:
    """Make the stored objects due for a transition, then fail two drives."""
    await with_rules(service, to_cold())
    two_copies = Scheme(2, 1, service.map.scheme.stripe_size_bytes)
    await change_map(service, lambda now: with_storage_class_scheme(now, "COLD", two_copies))
    for drive in list(service.node.drives.values())[:2]:
        drive.fails = ShardOutcome.DRIVE_FAILED
    await service.topology.health.poll()


async def test_many_parts_move_while_a_drive_is_offline(service: Service) -> None:
    """Each part needs its own damage mark, which is more than one transaction can hold."""
    upload = await service.create()
    parts = [(n, await service.part(upload, n, bytes([n]) * 4200)) for n in range(1, 241)]
    await service.complete(upload, parts)
    before = await service.record()
    assert before is not None
    await prepare_degraded_transition(service)
    job = lifecycle_job(service, live_drives=4)
    await run_full_pass(job, service)
    marks = await service.under(keys.DAMAGE_MARKS)
    assert len(marks) > OPERATIONS_MAX
    assert job.progress.transitioned == 1
    after = await service.record()
    assert after is not None
    assert after.storage_class == "COLD"
    assert {part.data.m for part in await parts_of(after, service.store)} == {1}
    await assert_no_leaks(service)


@pytest.mark.parametrize("most", [object_move.DAMAGE_MARK_COMPARES_MAX, 1])
@pytest.mark.parametrize("which", range(3))
async def test_transition_is_skipped_if_damage_marks_are_removed_during_the_copy(
    service: Service, monkeypatch: pytest.MonkeyPatch, which: int, most: int
) -> None:
    """Removing the last mark of either drive starts a shard scan that would miss the new copy."""
    monkeypatch.setattr(object_move, "DAMAGE_MARK_COMPARES_MAX", most)
    upload = await service.create()
    parts = [(n, await service.part(upload, n, bytes([n]) * 4200)) for n in range(1, 31)]
    await service.complete(upload, parts)
    await prepare_degraded_transition(service)

    async def forgotten() -> None:
        slot = Slot(which).to_bytes(2, "big")
        whole = Range(keys.DAMAGE_MARKS, prefix_end(keys.DAMAGE_MARKS))
        found = await service.rig.memory.range(whole)
        gone = [DeleteRange(kv.key) for kv in found.kvs if which == 2 or kv.key[-2:] == slot]
        assert gone
        await service.rig.memory.txn(Txn((), tuple(gone)))

    CopyHook(service, forgotten, after=29)
    job = lifecycle_job(service, live_drives=4)
    await run_full_pass(job, service)
    assert (job.progress.transitioned, job.progress.skipped) == (0, 1)
    await assert_no_leaks(service)
