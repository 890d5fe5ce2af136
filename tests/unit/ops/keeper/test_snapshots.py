"""Metadata snapshots restore the key space."""

import asyncio
from collections.abc import Sequence

import msgspec
import pytest

from gateway.blobs.store import ObjectStore
from gateway.blobs.topology import Topology
from gateway.metadata import keys
from gateway.metadata.records import RecordError, decode, encode
from gateway.metadata.snapshots import (
    PART_KIND_CHANGES,
    PART_KIND_PAGES,
    MetadataRebuiltRecord,
    SnapshotPart,
    decode_changes,
    encode_changes,
)
from ops.admin.status_details import snapshot_text
from ops.config.environment import SNAPSHOT_SECONDS
from ops.errors import OperationFailed
from ops.keeper import metadata_snapshots as duty
from ops.keeper.blob_usage import BlobUsage, look_up_blob_usage
from ops.keeper.framework.job import Job, StepResult
from ops.keeper.framework.steps import JobSteps, StoreConditions
from ops.keeper.jobs import BackgroundJobs
from ops.keeper.metadata_snapshots import SnapshotWriter
from ops.keeper.repair.shard_scan import scan_blob_pages
from ops.rebuild.plan import candidate_plans
from ops.rebuild.restore import RebuildIdentity, confirm_rebuild, mark_rebuild_started, restore
from ops.store.metadata_age import DeletionGuard
from placement.errors import PeerUnavailable
from placement.ids import BucketId, DriveId
from placement.membership.records import CLUSTER, cluster_record, node_key
from placement.membership.records import encode as encode_membership
from placement.metastore.interface import DeleteRange, Put, Range, Txn, prefix_end
from placement.runtime.clock import SystemClock
from storage_node.formats.shard import decode_envelope
from storage_node.interface import ShardId, ShardOutcome
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.metadata_doubles import SeededRandomness
from tests.support.doubles.snapshot_store import (
    CLUSTER_ID,
    CLUSTER_KEY,
    IDENTITY,
    Store,
    content,
    running_store,
)
from tests.support.doubles.sweeps import ImmediateSweep


async def test_snapshot_and_later_changes_restore_the_key_space(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(700)
        lease = await store.metastore.lease_grant(60)
        await store.metastore.txn(Txn((), (Put(node_key("n"), b"alive", lease),)))
        await store.work()
        state = await store.state()
        assert state.whole
        assert state.parts > 3
        assert {part.kind for part, _ in store.parts().values()} == {
            PART_KIND_PAGES,
            PART_KIND_CHANGES,
        }
        assert (await store.rebuilt())[0] == await store.content()
        # A change of each kind after it.
        await store.put({b"j/000001": b"changed", b"q/new": b"new"})
        await store.metastore.txn(Txn((), (DeleteRange(b"j/000100", b"j/000200"),)))
        await store.work()
        assert (await store.state()).number == 1
        found, restored = await store.rebuilt()
        assert found == await store.content()
        assert found[b"j/000001"] == b"changed"
        assert restored.snapshot == 1
        assert node_key("n") not in found


async def test_leased_keys_are_not_restored(monkeypatch: pytest.MonkeyPatch) -> None:
    """A restored reference of an unfinished copy would keep its blob from ever being deleted."""
    reference = keys.group_reference_key(b"g" * 16, b"o/key")
    async with running_store(monkeypatch) as store:
        await store.work()
        lease = await store.metastore.lease_grant(60)
        held = Put(reference, b"", lease)
        await store.metastore.txn(Txn((), (held, Put(b"j/other", b"1"))))
        await store.work()
        found, _ = await store.rebuilt()
        assert found[b"j/other"] == b"1"
        assert reference not in found


async def test_pending_replication_backfill_is_restored(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Nothing else records them, because the queue holds only versions that were already found."""
    begun = keys.backfill_progress_key(
        keys.replication_queue_prefix(BucketId(b"bucket--"), b"far away")
    )
    async with running_store(monkeypatch) as store:
        await store.put({begun: b"after the first"})
        await store.work()
        await store.put({begun: b"after the second"})
        await store.work()
        found, _ = await store.rebuilt()
        assert found[begun] == b"after the second"


async def test_changes_made_while_pages_are_read_are_not_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Pages are read at different revisions. Replaying the changes makes them consistent."""
    async with running_store(monkeypatch) as store:
        await store.fill(900)
        for round_ in range(400):
            more = await store.duty.work()
            state = await store.state()
            if state.whole and not more:
                break
            behind = b"j/%06d" % store.chance.randrange(900)
            await store.put({behind: b"round %d" % round_})
            gone = b"j/%06d" % store.chance.randrange(900)
            await store.metastore.txn(Txn((), (DeleteRange(gone),)))
            store.clock.seconds += 6
        await store.work()
        assert (await store.state()).number == 1
        assert (await store.rebuilt())[0] == await store.content()


async def test_another_keeper_resumes_an_interrupted_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(900)
        for _ in range(3):
            assert await store.duty.work()
        before = await store.state()
        assert not before.paged
        assert before.parts == 3
        await store.work(store.another())
        after = await store.state()
        assert (after.chain, after.whole) == (before.chain, True)
        assert (await store.rebuilt())[0] == await store.content()


async def test_keeper_with_older_metadata_writes_a_separate_incarnation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A rebuild uses the latest incarnation, even if an earlier one reached a higher revision."""
    async with running_store(monkeypatch) as store:
        await store.work()
        record = cluster_record(CLUSTER_ID, 2, CLUSTER_KEY)  # as `hold_if_older` does
        await store.put({CLUSTER: encode_membership(record), b"j/later": b"1"})
        await store.work()
        lives = [part.incarnation for _, (part, _) in sorted(store.parts().items())]
        assert lives[0] == 1
        assert lives[-1] == 2


async def test_data_from_an_earlier_incarnation_is_not_written_into_the_next(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An etcd restored from seconds ago reaches the same revisions through different changes."""
    async with running_store(monkeypatch) as store:
        await store.work()
        await store.duty.work()
        await store.put({b"j/both": b"1"})
        store.clock.seconds += 6
        await store.duty.work()
        assert store.duty._pending is not None
        store.duty._pending.changes.append((b"j/lost", b"1"))  # stands for a change that was undone
        record = cluster_record(CLUSTER_ID, 2, CLUSTER_KEY)
        await store.put({CLUSTER: encode_membership(record)})
        await store.work()
        fresh = MemoryMetastore(store.clock)
        later = RebuildIdentity(CLUSTER_ID, 3, CLUSTER_KEY)
        await mark_rebuild_started(fresh, later)
        await restore(fresh, store.nodes, later, lambda _: None)
        assert await content(fresh) == await store.content()


async def test_only_one_of_two_concurrent_keepers_commits(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(900)
        other = store.another()
        for _ in range(60):
            await asyncio.gather(store.duty.work(), other.work())
        await store.work()
        assert (await store.rebuilt())[0] == await store.content()


async def test_a_small_store_that_crashes_soon_after_its_snapshot_is_copied_again_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(300)
        await store.work()
        await store.put({b"q/a": b"1"})
        await store.put({b"q/b": b"2"})
        await store.metastore.compact((await store.metastore.range(Range(b"q/a"))).revision)
        late = store.another()
        while await late.work():
            pass
        assert late.status().age_seconds < 1
        assert (await store.rebuilt())[0] == await store.content()


async def test_compacted_changes_trigger_a_new_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_store(monkeypatch) as store:
        monkeypatch.setattr(duty, "FORCED_SNAPSHOT_BYTES_PER_SECOND", 1)
        await store.fill(300)
        await store.work()
        age_seconds = store.duty.status().age_seconds
        assert age_seconds < 120
        await store.put({b"q/a": b"1"})
        await store.put({b"q/b": b"2"})
        now = (await store.metastore.range(Range(b"q/a"))).revision
        await store.metastore.compact(now)
        late = store.another()
        store.clock.seconds += 100
        assert not await late.work()  # too soon after the last snapshot began
        assert late.status().age_seconds > 100
        store.clock.seconds += 400
        await store.work(late)
        assert (await store.state()).number == 2
        assert late.status().age_seconds < 120
        assert (await store.rebuilt())[0] == await store.content()


@pytest.mark.parametrize("forgotten", [False, True])
async def test_snapshot_with_a_start_time_in_the_future_counts_as_old(
    forgotten: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_store(monkeypatch) as store:
        store.clock.seconds += 10 * 365 * 86_400
        await store.work()
        await store.put({b"q/a": b"1"})
        await store.work()
        store.clock.seconds -= 10 * 365 * 86_400
        if forgotten:
            await store.put({b"q/b": b"2"})
            await store.metastore.compact((await store.metastore.range(Range(b"q/a"))).revision)
        await store.work(store.another())
        assert (await store.state()).number == 2
        assert (await store.rebuilt())[0] == await store.content()


async def _three_snapshots(store: Store) -> None:
    await store.fill(300)
    for number in range(1, 4):
        await store.work()
        assert (await store.state()).number == number
        await store.put({b"q/%d" % number: b"after snapshot %d" % number})
        await store.work()
        if number < 3:
            store.clock.seconds += 86_400
    await store.work()


def _damage(store: Store, shards: Sequence[tuple[DriveId, ShardId]]) -> None:
    for drive, shard in shards:
        store.node.drives[drive].flip(shard, -1)


async def test_two_complete_snapshots_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_store(monkeypatch) as store:
        await _three_snapshots(store)
        found = await store.metastore.range(
            Range(keys.SNAPSHOT_PARTS, prefix_end(keys.SNAPSHOT_PARTS))
        )
        numbers = {decode(SnapshotPart, kv.value).number for kv in found.kvs}
        assert numbers == {2, 3}
        queued = await store.metastore.range(Range(keys.GARBAGE, prefix_end(keys.GARBAGE)))
        gone = {part.data.blob for (number, _), (part, _) in store.parts().items() if number == 1}
        assert {kv.key[2:] for kv in queued.kvs} == gone
        named = {
            ref.blob
            async for page in scan_blob_pages(store.metastore, store.objects)
            for ref in page.refs
        }
        assert named == {decode(SnapshotPart, kv.value).data.blob for kv in found.kvs}


async def test_damaged_snapshot_falls_back_to_the_previous_one_without_loss(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_store(monkeypatch) as store:
        await _three_snapshots(store)
        parts = store.parts()
        pages = [
            at for at, (part, _) in parts.items() if at[0] == 3 and part.kind == PART_KIND_PAGES
        ]
        _damage(store, parts[pages[0]][1])
        found, restored = await store.rebuilt()
        assert restored.snapshot == 2
        assert restored.unreadable == 1
        assert found == await store.content()
        # Remove the snapshot entirely, including the record that it existed.
        for drive, shard in parts[pages[0]][1]:
            del store.node.drives[drive].shards[shard]
        found, restored = await store.rebuilt()
        assert restored.snapshot == 2
        assert found == await store.content()


async def test_rebuild_stops_at_the_last_intact_change(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(300)
        await store.work()
        before = await store.content()
        for value in (b"1", b"2"):
            await store.put({b"q/a": value})
            await store.work()
        parts = store.parts()
        _damage(store, parts[max(parts)][1])
        found, restored = await store.rebuilt()
        assert found == {**before, b"q/a": b"1"}
        assert restored.unreadable == 1


async def test_up_to_m_damaged_shards_of_each_part_do_no_harm(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(300)
        await store.work()
        for _, shards in store.parts().values():
            _damage(store, shards[:2])
        assert (await store.rebuilt())[0] == await store.content()
        for _, shards in store.parts().values():
            _damage(store, shards[2:])
        with pytest.raises(OperationFailed, match="no complete, readable snapshot"):
            await store.rebuilt()


async def test_sweep_deletes_parts_of_abandoned_snapshots(monkeypatch: pytest.MonkeyPatch) -> None:
    """The sweep keeps unknown snapshots, because the metadata may have to be rebuilt from them."""
    async with running_store(monkeypatch) as store:
        await store.fill(300)
        await store.work()
        state = await store.state()

        async def stray(number: int, part: int) -> bytes:
            (named,) = list(store.parts().values())[0:1]
            staged = await store.objects.stage_bytes(b"x" * 100)
            record = encode(named[0])
            await store.objects.commit(staged, keys.snapshot_part_key(number, part), record)
            return staged.ref.blob

        begun = await stray(state.number, state.parts)
        passed = await stray(state.number, 0)
        foreign = await stray(state.number + 1, 0)
        before = {s.blob for d in store.node.drives.values() for s in d.shards}
        sweep = ImmediateSweep(store.metastore, store.nodes, store.clock)
        store.clock.seconds += 40
        monkeypatch.setattr("ops.keeper.gc.sweep.GRACE_SECONDS", -1.0)  # arrived just now
        await sweep.work()
        after = {s.blob for d in store.node.drives.values() for s in d.shards}
        assert before - after == {begun, passed}
        assert foreign in after
        assert (await store.rebuilt())[0] == await store.content()
        await store.metastore.txn(Txn((), (DeleteRange(keys.SNAPSHOT),)))
        await sweep.work()
        for drive in store.node.drives.values():
            for _, envelope in drive.shards.values():
                usage = await look_up_blob_usage(
                    store.metastore, decode_envelope(envelope), now_ms=0
                )
                assert usage is BlobUsage.USED


async def test_changes_pending_at_a_restart_are_written_on_the_first_poll(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(10)
        await store.work()
        await store.put({b"j/late": b"before the restart"})
        restarted = store.another()
        while await restarted.work():
            pass
        assert (await store.rebuilt())[0] == await store.content()
        # Later changes are batched as usual.
        store.clock.seconds += 6
        await store.put({b"j/later": b"x"})
        assert not await restarted.work()
        assert b"j/later" not in (await store.rebuilt())[0]


async def test_last_changes_are_written_when_the_keeper_stops(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(300)
        await store.duty.finish()  # stopped before its first poll
        assert (await store.state()).whole
        assert (await store.rebuilt())[0] == await store.content()
        assert not await store.duty.work()
        store.clock.seconds += 6
        await store.put({b"j/early": b"read by the duty, and waiting"})
        assert not await store.duty.work()
        assert b"j/early" not in (await store.rebuilt())[0]
        await store.put({b"j/late": b"not read yet"})
        await store.duty.finish()
        assert (await store.rebuilt())[0] == await store.content()
        assert store.duty.status().age_seconds == 0
        # Nothing changed: nothing is written.
        written = store.duty.parts_written
        await store.duty.finish()
        assert store.duty.parts_written == written


async def test_store_that_compacts_at_shutdown_continues_its_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(300)
        await store.work()
        for changed in (b"j/late", b"z/u/not-copied", b"j/later"):
            await store.put({changed: b"before the stop"})
            await store.duty.finish()
            present = (await store.metastore.range(Range(changed))).revision
            await store.metastore.compact(present)
            store.duty = store.another()
            await store.put({b"j/after-%s" % changed: b"the start"})
            await store.work()
            assert (await store.rebuilt())[0] == await store.content()
            assert (await store.state()).number == 1


async def test_a_keeper_that_stops_does_not_wait_for_stuck_drives(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(10)
        await store.work()
        await store.put({b"j/late": b"x"})
        unblocked = asyncio.Event()

        async def put(*_: object, **__: object) -> tuple[ShardOutcome, ...]:
            await unblocked.wait()
            raise PeerUnavailable("never")

        monkeypatch.setattr(duty, "SHUTDOWN_TIMEOUT_SECONDS", 0.05)
        monkeypatch.setattr(store.node, "put", put)
        await store.duty.finish()
        assert "could not be written to the drives in time" in caplog.text
        unblocked.set()


async def test_keeper_that_stops_without_drives_or_metadata_logs_unwritten_changes(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(10)
        await store.work()
        await store.put({b"j/late": b"x"})
        store.node.down = True
        await store.topology.health.poll()
        await store.duty.finish()
        assert "were not written" in caplog.text


async def test_a_change_reaches_the_drives_within_half_a_minute_however_busy_the_store_is(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(10)
        await store.work()
        made: dict[bytes, float] = {}
        for second in range(120):
            key = b"j/second-%03d" % second
            await store.put({key: b"x"})
            made[key] = store.clock.seconds
            if second % 5 == 0:  # the job's interval
                while await store.duty.work():
                    pass
                restored = (await store.rebuilt())[0]
                late = [store.clock.seconds - made[key] for key in made if key not in restored]
                assert max(late, default=0.0) <= 30
                assert store.duty.status().age_seconds <= 30
            store.clock.seconds += 1


async def test_the_copy_keeps_up_with_a_busy_store(monkeypatch: pytest.MonkeyPatch) -> None:
    """A few seconds of changes can exceed one part.

    If the copy fell behind, changes would be compacted before they were copied, and the drives
    could not trim the metadata log.
    """
    async with running_store(monkeypatch) as store:
        await store.work()
        await store.fill(5000)
        changed = (await store.metastore.range(Range(keys.MAP_CURRENT))).revision
        store.clock.seconds += 31
        while await store.duty.work():
            pass
        assert (await store.state()).told >= changed


async def test_an_idle_store_is_not_copied_again(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(50)
        await store.work()
        written = store.duty.parts_written
        present = (await store.metastore.range(Range(b"j/"))).revision
        for _ in range(5):
            store.clock.seconds += 86_400
            await store.work()
        assert (await store.metastore.range(Range(b"j/"))).revision == present
        assert (await store.state()).number == 1
        assert store.duty.parts_written == written
        assert store.duty.status().age_seconds < 60


async def test_snapshot_waits_for_drives_and_then_continues(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(300)
        store.node.down = True
        await store.topology.health.poll()
        assert not await store.duty.work()
        store.clock.seconds += 600
        assert store.duty.status().age_seconds >= 600
        store.node.down = False
        await store.topology.health.poll()
        await store.work()
        assert (await store.rebuilt())[0] == await store.content()


async def test_rebuild_requires_an_empty_store_and_the_right_key(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(50)
        await store.work()
        with pytest.raises(OperationFailed, match="already has metadata"):
            await mark_rebuild_started(store.metastore, IDENTITY)
        empty = MemoryMetastore(store.clock)
        other, same = (
            RebuildIdentity(CLUSTER_ID, 2, b"x" * 32),
            RebuildIdentity(CLUSTER_ID, 1, CLUSTER_KEY),
        )
        with pytest.raises(OperationFailed, match="cluster key"):
            await restore(empty, store.nodes, other, lambda _: None)
        with pytest.raises(OperationFailed, match="incarnation 1"):
            await restore(empty, store.nodes, same, lambda _: None)
        with pytest.raises(OperationFailed, match="no rebuild"):
            await confirm_rebuild(store.metastore)


async def test_interrupted_rebuild_starts_again(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_store(monkeypatch) as store:
        await store.fill(300)
        await store.work()
        fresh = MemoryMetastore(store.clock)
        await mark_rebuild_started(fresh, IDENTITY)
        await fresh.txn(Txn((), (Put(b"j/left-over", b"x"), Put(b"z/left-over", b"x"))))
        with pytest.raises(OperationFailed, match="not finished"):
            await confirm_rebuild(fresh)
        await mark_rebuild_started(fresh, IDENTITY)
        await restore(fresh, store.nodes, IDENTITY, lambda _: None)
        assert await content(fresh) == await store.content()
        assert (await confirm_rebuild(fresh)).incarnation == 2
        # Snapshots of the next incarnation are distinct from the previous ones and sort later.
        topology = Topology(store.nodes, fresh, store.clock)
        await topology.refresh()
        await topology.health.poll()
        objects = ObjectStore(store.nodes, topology, store.clock, SeededRandomness(8), buffers=1)
        await store.work(SnapshotWriter(fresh, objects, store.clock, SeededRandomness(9)))
        await objects.close()
        newest = next(candidate_plans(part for part, _ in store.parts().values()))
        assert newest.end.incarnation == 2
        assert newest.parts[0].number == 2


def test_foreign_bytes_are_not_decoded_as_a_part() -> None:
    whole = encode_changes([(b"a", b"1"), (b"b", None)])
    assert decode_changes(whole) == [(b"a", b"1"), (b"b", None)]
    for damaged in (b"", b"\x02" + whole[1:], whole[:-3], whole[:1] + b"nonsense", b"\x01"):
        with pytest.raises(RecordError):
            decode_changes(damaged)


@pytest.mark.parametrize("value", ["", "x", "-1", "0", "1e99"])
def test_invalid_interval_defaults_to_a_day(value: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(SNAPSHOT_SECONDS, value)
    assert duty.snapshot_interval_seconds() == 86_400


async def test_status_line_shows_snapshot_age_and_pending_confirmation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_store(monkeypatch) as store:
        assert "Not checked yet" in snapshot_text(store.duty.status())
        await store.fill(300)
        await store.work()
        line = snapshot_text(store.duty.status())
        assert "Stored on the drives, updated" in line
        assert "rebuilt" not in line
        assert "not confirmed" in snapshot_text(
            msgspec.structs.replace(store.duty.status(), unconfirmed=1.0)
        )


async def test_garbage_and_sweep_wait_for_the_operator(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_store(monkeypatch) as store:
        duties = object.__new__(BackgroundJobs)
        duties.guard = DeletionGuard(store.metastore)
        ran: list[bool] = []

        async def work() -> bool:
            ran.append(True)
            return True

        conditions = StoreConditions(duties._may_delete, store.metastore.verify)
        gated = JobSteps(
            Job("garbage", work, 1.0, deletes=True), SystemClock(), conditions
        ).run_step
        rebuilt = encode(MetadataRebuiltRecord(running=False, incarnation=2))
        await store.put({keys.METADATA_REBUILT: rebuilt})
        assert await gated() is StepResult.PAUSED
        assert not ran
        assert duties.guard.is_held is True
        await confirm_rebuild(store.metastore)
        assert await gated() is StepResult.MORE_DUE
        assert ran
        assert duties.guard.is_held is False


async def test_old_snapshots_stay_while_a_rebuild_is_not_confirmed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_store(monkeypatch) as store:
        await store.put(
            {keys.METADATA_REBUILT: encode(MetadataRebuiltRecord(running=False, incarnation=2))}
        )
        await _three_snapshots(store)
        assert {number for number, _ in store.parts()} == {1, 2, 3}
        queued = await store.metastore.range(Range(keys.GARBAGE, prefix_end(keys.GARBAGE)))
        assert not queued.kvs
