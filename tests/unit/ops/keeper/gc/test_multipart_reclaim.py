"""Blobs of multipart uploads are deleted if and only if they are unused.

A seeded metastore produces the interleavings by delaying, reordering and dropping responses.
"""

import asyncio
from collections.abc import Awaitable, Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest

from gateway.domain.multipart import ListedPart, part_list_digest
from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import BlobGroupReclaimed, CommitPreconditionFailed, MetadataError
from gateway.metadata.multipart import upload_commits, uploads
from gateway.metadata.multipart.uploads import PartEntry, UploadEntry
from gateway.metadata.records import (
    BlobRef,
    GarbageRecord,
    ObjectRecord,
    PartRecord,
    PartRef,
    UploadRecord,
    decode,
    encode,
)
from gateway.metadata.transactions.stored_blob import StoredBlob
from ops.keeper.gc.ended_uploads import CompletedUploadCleanup
from placement.errors import OutcomeUnknown
from placement.ids import Partition, Slot, UploadId
from placement.metastore.interface import (
    DeleteRange,
    KeyValue,
    Put,
    Range,
    Txn,
    TxnResult,
    key_exists_condition,
    prefix_end,
)
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.metadata_doubles import OWNER, Rig
from tests.support.doubles.multipart_service import running_service
from tests.support.doubles.sweeps import ImmediateSweep

KEY = "key"


@dataclass
class Case:
    """A bucket with one upload."""

    rig: Rig
    bucket: BucketEntry
    upload_id: bytes

    @classmethod
    async def begin(cls, seed: int = 0, *, lost_responses: float = 0.0) -> Case:
        rig = Rig(seed, lost_responses=lost_responses)
        await rig.ready()
        lost, rig.faulty.lost_responses = rig.faulty.lost_responses, 0.0
        bucket = await rig.metadata.bucket("bucket", OWNER)
        upload_id = uploads.new_upload_id(rig.clock.wall_ms, rig.randomness)
        record = UploadRecord(
            upload_id=upload_id, owner="o", initiator="o", created_ms=rig.clock.wall_ms
        )
        await upload_commits.create(rig.metadata, bucket, KEY, record)
        rig.faulty.lost_responses = lost
        return cls(rig, bucket, upload_id)

    @property
    def upload_key(self) -> bytes:
        return keys.upload(self.bucket.bucket_id, KEY.encode(), UploadId(self.upload_id))

    async def upload(self) -> UploadEntry | None:
        (found,) = await self.rig.memory.get_many([self.upload_key])
        return uploads.decode_upload_entry(found)

    def part(self, number: int = 1) -> PartRecord:
        ref = BlobRef(
            blob=self.rig.randomness.token(16), k=1, m=2, stripe_size_bytes=1 << 20, size_bytes=3
        )
        return PartRecord(
            data=ref,
            etag=b"e" * 16,
            modified_ms=1,
            commit_id=self.rig.randomness.token(8),
            checksum=b"c" * 8,
            number=number,
        )

    async def commit(self, part: PartRecord, upload: UploadEntry | None = None) -> None:
        upload = upload or await self.upload()
        assert upload is not None
        await upload_commits.commit_part(
            self.rig.metadata,
            self.bucket,
            upload,
            part.number,
            part,
            value=encode(part),
            stored=StoredBlob(part.data, (), (), reduced_width=False),
            now_ms=5,
        )

    async def complete(self) -> ObjectRecord | None:
        """Complete the upload with all of its parts. Return None after losing a race."""
        upload = await self.upload()
        if upload is None or upload.record.state == uploads.DONE:
            return None
        parts = await uploads.read_parts(self.rig.faulty, self.upload_id)
        if not parts.entries:
            return None
        token = part_list_digest([ListedPart(p.number, "") for p in parts.entries])
        frozen = await upload_commits.begin_completion(
            self.rig.metadata, self.bucket, upload, parts, token=token, now_ms=7
        )
        if frozen is None:
            return None
        return await self.finish(frozen, parts.entries, ())

    async def finish(
        self, frozen: UploadEntry, chosen: tuple[PartEntry, ...], unused: tuple[PartEntry, ...]
    ) -> ObjectRecord:
        record = ObjectRecord(
            owner="o",
            group=self.upload_id,
            size_bytes=0,
            etag=b"e" * 16,
            etag_parts=len(chosen),
            modified_ms=1,
            commit_id=self.rig.randomness.token(8),
            parts=tuple(PartRef(number=p.number, data=p.record.data) for p in chosen),
        )
        await upload_commits.finish(
            self.rig.metadata,
            self.bucket,
            frozen,
            self.bucket.object_key(KEY),
            record,
            value=encode(record),
            stored_manifest=None,
            previous=None,
            conditions=None,
            unused=unused,
            reduced_width=False,
            now_ms=9,
        )
        return record

    async def abort(self) -> None:
        upload = await self.upload()
        if upload is not None and upload.record.state != uploads.DONE:
            await upload_commits.abort(self.rig.metadata, self.bucket, upload, now_ms=11)

    async def in_use(self, part: PartRecord, *, hinted: bool = False) -> bool:
        record = encode(part) if hinted else b""
        return await uploads.blob_in_use(
            self.rig.memory, self.upload_key, part.data.blob, record=record
        )

    async def claim(self, part: PartRecord) -> bool:
        return await uploads.claim_blob_for_deletion(
            self.rig.faulty, self.upload_key, part.data.blob, now_ms=13, record=encode(part)
        )

    async def used_blobs(self) -> set[bytes]:
        """Return the blobs that the upload's part records and the object refer to."""
        named: set[bytes] = set()
        if (upload := await self.upload()) is not None and upload.record.state != uploads.DONE:
            parts = await uploads.read_parts(self.rig.memory, self.upload_id)
            named |= {part.record.data.blob for part in parts.entries}
        (found,) = await self.rig.memory.get_many([self.bucket.object_key(KEY)])
        if found is not None:
            named |= {part.data.blob for part in decode(ObjectRecord, found.value).parts}
        return named

    async def garbage(self) -> list[GarbageRecord]:
        found = await self.rig.memory.range(Range(keys.GARBAGE, prefix_end(keys.GARBAGE)))
        return [decode(GarbageRecord, kv.value) for kv in found.kvs]


@pytest.mark.parametrize("hinted", [False, True])
async def test_a_part_is_in_use_from_its_commit_until_it_is_replaced(hinted: bool) -> None:
    case = await Case.begin()
    first, second = case.part(), case.part()
    assert not await case.in_use(first, hinted=hinted)
    await case.commit(first)
    assert await case.in_use(first, hinted=hinted)
    await case.commit(second)
    assert await case.in_use(second, hinted=hinted)
    assert await case.in_use(first, hinted=hinted)  # queued as garbage, so the sweep leaves it
    garbage = keys.garbage(first.data.blob)
    await case.rig.memory.txn(Txn((), (DeleteRange(garbage),)))
    assert not await case.in_use(first, hinted=hinted)


async def test_parts_of_an_object_are_in_use_but_uncommitted_parts_are_not() -> None:
    case = await Case.begin()
    used, lost = case.part(), case.part(2)
    await case.commit(used)
    record = await case.complete()
    assert record is not None
    assert await case.in_use(used)
    assert not await case.in_use(lost)
    assert await case.claim(lost)
    assert not await case.claim(used)
    await case.rig.memory.txn(Txn((), (DeleteRange(case.bucket.object_key(KEY)),)))
    assert not await case.in_use(used)
    lost_later = case.part(2)
    reference = keys.group_reference_key(case.upload_id, b"o/copy")
    copy = (Put(reference, b""), Put(b"o/copy", encode(record)))
    await case.rig.memory.txn(Txn((), copy))
    assert await case.in_use(used)
    assert not await case.claim(used)
    assert not await case.in_use(lost_later)
    assert await case.claim(lost_later)


async def test_blob_is_not_claimed_if_its_copy_moves_during_the_reference_check() -> None:
    case = await Case.begin()
    used = case.part()
    await case.commit(used)
    record = await case.complete()
    assert record is not None
    memory = case.rig.memory
    later = keys.group_reference_key(case.upload_id, b"o/later")
    await memory.txn(
        Txn(
            (),
            (
                DeleteRange(case.bucket.object_key(KEY)),
                Put(later, b""),
                Put(b"o/later", encode(record)),
            ),
        )
    )
    get_many = case.rig.faulty.get_many

    async def get_many_late(wanted: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        if b"o/later" in wanted:  # the copy moves to a key that was already checked
            earlier = keys.group_reference_key(case.upload_id, b"o/earlier")
            moved = (DeleteRange(b"o/later"), DeleteRange(later), Put(earlier, b""))
            await memory.txn(Txn((), (*moved, Put(b"o/earlier", encode(record)))))
        return await get_many(wanted)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(case.rig.faulty, "get_many", get_many_late)
        assert not await case.claim(used)
    assert await case.in_use(used)


async def test_delayed_first_commit_of_a_part_does_not_replace_the_same_part() -> None:
    """The damage mark whose absence failed the retry may exist again when the first attempt
    arrives.
    """
    case = await Case.begin()
    mark = Put(keys.damage_mark_key(Partition(1), Slot(1)), b"")
    await case.rig.memory.txn(Txn((), (mark,)))
    part, upload, apply = case.part(), await case.upload(), case.rig.faulty.txn
    assert upload is not None
    sent: list[Txn] = []

    async def late(txn: Txn) -> TxnResult:
        sent.append(txn)
        if len(sent) == 1:
            raise OutcomeUnknown("still in flight")
        if len(sent) == 2:
            await case.rig.memory.txn(Txn((), (DeleteRange(mark.key),)))
            refused = await apply(txn)
            await case.rig.memory.txn(Txn((), (mark,)))
            return refused
        if len(sent) == 3:
            assert (await apply(sent[0])).succeeded
        return await apply(txn)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(case.rig.faulty, "txn", late)
        await upload_commits.commit_part(
            case.rig.metadata,
            case.bucket,
            upload,
            part.number,
            part,
            value=encode(part),
            stored=StoredBlob(
                part.data, (key_exists_condition(mark.key),), (), reduced_width=False
            ),
            now_ms=5,
        )
    assert await case.used_blobs() == {part.data.blob}
    assert await case.garbage() == []


async def test_claimed_blob_cannot_become_a_part() -> None:
    case = await Case.begin()
    part = case.part()
    assert await case.claim(part)
    with pytest.raises(BlobGroupReclaimed):
        await case.commit(part)
    assert await case.used_blobs() == set()


async def test_part_commit_after_an_abort_fails_on_the_upload_key() -> None:
    case = await Case.begin()
    upload = await case.upload()
    await case.abort()
    with pytest.raises(CommitPreconditionFailed) as raised:
        await case.commit(case.part(), upload)
    assert raised.value.key == case.upload_key


async def test_part_commit_rereads_the_current_part_after_its_backoff(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    case = await Case.begin()
    txn = case.rig.faulty.txn
    pauses: list[float] = []

    async def beaten(late: Txn) -> TxnResult:
        monkeypatch.setattr(case.rig.faulty, "txn", txn)
        await case.commit(case.part())
        return await txn(late)

    async def others_write(seconds: float) -> None:
        pauses.append(seconds)
        await case.commit(case.part())

    monkeypatch.setattr(case.rig.faulty, "txn", beaten)
    monkeypatch.setattr(case.rig.clock, "sleep", others_write)
    await case.commit(case.part())
    assert len(pauses) == 1


async def test_unused_parts_are_queued_in_entries_of_bounded_size() -> None:
    case = await Case.begin()
    upload = await case.upload()
    assert upload is not None
    entries = tuple(PartEntry(n, case.part(n)) for n in range(1, 10_001))
    frozen = await upload_commits.begin_completion(
        case.rig.metadata,
        case.bucket,
        upload,
        uploads.PartList((), 10**9),
        token=b"t",
        now_ms=1,
    )
    assert frozen is not None
    await case.finish(frozen, entries[:1], entries[1:])
    garbage = await case.garbage()
    assert max(len(encode(entry)) for entry in garbage) < 16 << 10
    queued = {ref.blob for entry in garbage for ref in entry.blobs}
    assert queued == {entry.record.data.blob for entry in entries[1:]}
    assert await case.in_use(entries[-1].record)


@pytest.mark.parametrize("seed", range(150))
async def test_no_interleaving_loses_a_used_blob_or_leaks_a_part(seed: int) -> None:
    """Run part uploads, completion, abort and a sweep that suspects every blob concurrently."""

    async def attempt(call: Awaitable[object]) -> object:
        try:
            return await call
        except (MetadataError, OutcomeUnknown) as error:
            return error

    case = await Case.begin(seed, lost_responses=0.2 if seed % 2 else 0.0)
    upload = await case.upload()
    parts = [case.part(number) for number in (1, 1, 2, 3)]
    results = await asyncio.gather(
        *(attempt(case.commit(part, upload)) for part in parts),
        *(attempt(case.claim(part)) for part in parts),
        attempt(case.complete()),
        *([attempt(case.abort())] if seed % 3 == 0 else []),
    )
    case.rig.faulty.lost_responses = 0.0
    used = await case.used_blobs()
    garbage = await case.garbage()
    claimed = {part.data.blob for part, won in zip(parts, results[4:8], strict=True) if won is True}
    for part in parts:
        (kv,) = await case.rig.memory.get_many([keys.garbage(part.data.blob)])
        if kv is not None:
            claimed.add(part.data.blob)
    assert not used & claimed
    queued = {ref.blob for entry in garbage for ref in entry.blobs}
    assert not used & queued
    # No leak: every blob that is neither used nor queued can be claimed.
    groups = {entry.group for entry in garbage}
    for part in parts:
        blob = part.data.blob
        if blob in used | queued | claimed or case.upload_id in groups:
            continue
        assert await case.claim(part)
    # An acknowledged part is in use, was replaced, or was deleted with its upload.
    ended = (now := await case.upload()) is None or now.record.state == uploads.DONE
    for part, result in zip(parts, results[:4], strict=True):
        if result is None and not ended:
            assert part.data.blob in used | queued


async def test_cleanup_deletes_old_results_and_reopens_interrupted_completions() -> None:
    case = await Case.begin()
    await case.commit(case.part())
    upload = await case.upload()
    assert upload is not None
    parts = await uploads.read_parts(case.rig.memory, case.upload_id)
    await upload_commits.begin_completion(
        case.rig.metadata, case.bucket, upload, parts, token=b"t", now_ms=1000
    )
    tidy = uploads.clean_up_stale_uploads
    assert await tidy(case.rig.memory, lambda entry: uploads.STALE_COMPLETION_MS - 1) == 0
    assert await tidy(case.rig.memory, lambda entry: uploads.STALE_COMPLETION_MS) == 1
    assert (now := await case.upload()) is not None
    assert now.record.state == uploads.OPEN
    assert await case.complete() is not None
    assert await tidy(case.rig.memory, lambda entry: uploads.DONE_RETENTION_MS - 1) == 0
    assert await tidy(case.rig.memory, lambda entry: uploads.DONE_RETENTION_MS) == 1
    assert await case.upload() is None


async def test_completion_result_is_kept_for_an_hour_regardless_of_wall_clocks() -> None:

    case = await Case.begin()
    await case.commit(case.part())
    assert await case.complete() is not None
    # The time of day is far from the time of the completion.
    clock = FakeClock(0.0, on_sleep="wait", wall_ns=lambda: 10**18)
    job = CompletedUploadCleanup(case.rig.memory, clock)
    result_key = keys.finished_upload_key(case.upload_key)
    for clock.seconds in (0.0, 3599.0):
        await job.work()
        assert await case.rig.memory.get_many([result_key]) != (None,)
    clock.seconds = 3600.0
    await job.work()
    assert await case.rig.memory.get_many([result_key]) == (None,)


def test_upload_ids_sort_by_time_and_read_back_from_text() -> None:
    rig = Rig()
    first = uploads.new_upload_id(1_000, rig.randomness)
    second = uploads.new_upload_id(1_001, rig.randomness)
    assert first < second
    assert uploads.parse_upload_id(first.hex()) == first
    for text in ("", "00", "g" * 32, first.hex().upper() + "0", f" {first.hex()}", "0" * 33):
        assert uploads.parse_upload_id(text) is None


async def test_completion_commits_nothing_after_its_upload_was_reopened() -> None:
    """Otherwise the object could refer to a replaced part whose blob is garbage."""
    case = await Case.begin()
    await case.commit(case.part())
    upload = await case.upload()
    assert upload is not None
    parts = await uploads.read_parts(case.rig.memory, case.upload_id)
    frozen = await upload_commits.begin_completion(
        case.rig.metadata, case.bucket, upload, parts, token=b"t", now_ms=1
    )
    assert frozen is not None
    assert await upload_commits.reopen_upload(case.rig.metadata, frozen) is not None
    replacement = case.part()
    await case.commit(replacement)
    with pytest.raises(CommitPreconditionFailed) as raised:
        await case.finish(frozen, parts.entries, ())
    assert raised.value.key == case.upload_key
    assert await case.used_blobs() == {replacement.data.blob}


async def test_sweep_finds_an_orphaned_part_and_reads_the_part_table_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ops.keeper.gc.sweep.GRACE_SECONDS", -1.0)
    async with running_service(tmp_path, monkeypatch) as service:
        upload_id = await service.create()
        commit_part = upload_commits.commit_part

        async def lost(*_: object, **__: object) -> None:
            raise OutcomeUnknown("lost before it was applied")

        monkeypatch.setattr(upload_commits, "commit_part", lost)
        with pytest.raises(OutcomeUnknown):
            await service.part(upload_id, 1, b"p" * 4096)
        monkeypatch.setattr(upload_commits, "commit_part", commit_part)
        stray = service.blobs()
        parts = [(n, await service.part(upload_id, n, b"p" * 4096)) for n in range(1, 30)]
        await service.complete(upload_id, parts)
        read: list[BlobRef] = []
        read_bytes = service.store.read_bytes

        async def counted(ref: BlobRef) -> bytes:
            read.append(ref)
            return await read_bytes(ref)

        monkeypatch.setattr(service.store, "read_bytes", counted)
        before = service.blobs()
        sweep = ImmediateSweep(
            service.rig.memory, {"n": service.node}, service.rig.clock, service.store
        )
        await sweep.work()
        assert len(read) == 1
        assert service.blobs() == before - stray
        assert await service.body() == b"p" * 4096 * 29
        for (
            drive
            # the part table is unreadable, so any part may be in use
        ) in service.node.drives.values():
            drive.shards = {k: v for k, v in drive.shards.items() if k.blob != read[0].blob}
        await sweep.work()
        assert service.blobs() == before - stray - {read[0].blob}


@pytest.mark.parametrize("count", [2, 30])
async def test_sweep_queries_no_node_for_parts_that_an_object_uses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, count: int
) -> None:
    """Querying every node for every part would take days and gigabytes in a large store."""
    async with running_service(tmp_path, monkeypatch) as service:
        upload_id = await service.create()
        numbers = range(1, count + 1)
        parts = [(n, await service.part(upload_id, n, b"p" * 4096)) for n in numbers]
        await service.complete(upload_id, parts)
        service.node.calls.clear()
        sweep = ImmediateSweep(
            service.rig.memory, {"n": service.node}, service.rig.clock, service.store
        )
        await sweep.work()
        assert sweep.scanned_shards > count
        assert "locate" not in service.node.calls
