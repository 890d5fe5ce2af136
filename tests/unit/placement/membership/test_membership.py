"""Membership: registration, the live view and leader election."""

import asyncio
from collections.abc import AsyncIterator

import msgspec
import pytest

from placement.errors import MetastoreUnavailable, OutcomeUnknown, RevisionCompacted
from placement.membership.leadership import NO_TERM, Leadership, leader_key
from placement.membership.records import (
    CLUSTER,
    DRIVES,
    LEADERS,
    NODES,
    ClusterRecord,
    DriveRecord,
    MembershipError,
    NodeRecord,
    decode,
    drive_key,
    encode,
    join_cluster,
    node_key,
)
from placement.membership.registrar import NodeRegistrar
from placement.membership.view import MembershipView
from placement.metastore.interface import (
    DeleteRange,
    Put,
    Range,
    Txn,
    TxnResult,
    WatchBatch,
    key_unchanged_condition,
    prefix_end,
)
from placement.runtime.clock import SystemClock, SystemRandomness
from tests.sim.loop import Process, VirtualLoop
from tests.support.doubles.membership import DRIVE, drive, node
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.waiting import eventually_async


def test_records_round_trip_and_invalid_records_are_rejected() -> None:
    assert decode(NodeRecord, encode(node())) == node()
    assert decode(DriveRecord, encode(drive())) == drive()
    for odd in (b"", b"\x02" + encode(node())[1:], b"\x01\xc0", b"\x01\x91\x01"):
        with pytest.raises(MembershipError):
            decode(NodeRecord, odd)


def test_a_later_version_may_append_fields() -> None:
    fields = msgspec.msgpack.decode(encode(node())[1:])
    later = b"\x01" + msgspec.msgpack.encode([*fields, "new", 7])
    assert decode(NodeRecord, later) == node()
    earlier = b"\x01" + msgspec.msgpack.encode(fields[:-1])
    assert decode(NodeRecord, earlier) == node()


async def test_first_process_sets_the_cluster_id_and_a_wrong_key_is_rejected() -> None:
    metastore = MemoryMetastore(SystemClock())
    key = bytes(range(32))
    first, second = await asyncio.gather(
        *(join_cluster(metastore, key, SystemRandomness()) for _ in range(2))
    )
    assert isinstance(first, ClusterRecord)
    assert first == second
    assert len(first.cluster_id) == 16
    with pytest.raises(MembershipError, match="does not match this cluster"):
        await join_cluster(metastore, bytes(32), SystemRandomness())


class ForgetfulMetastore(MemoryMetastore):
    """A metastore that loses the response to the next write of a drive record in a given state."""

    loses = b""

    async def txn(self, txn: Txn) -> TxnResult:
        result = await super().txn(txn)
        if self.loses and any(
            isinstance(each, Put) and self.loses in each.value for each in txn.success
        ):
            self.loses = b""
            raise OutcomeUnknown("the answer was lost")
        return result


async def test_node_is_registered_after_start_even_if_its_first_lease_expires() -> None:
    class Brief(MemoryMetastore):
        """A metastore whose first lease expires as soon as it is granted."""

        granted = 0

        async def lease_grant(self, ttl_seconds: int) -> int:
            lease = await super().lease_grant(ttl_seconds)
            self.granted += 1
            if self.granted == 1:
                await self.lease_revoke(lease)
            return lease

    metastore = Brief(SystemClock())
    registrar = NodeRegistrar(metastore, node(), SystemClock())
    await registrar.start([drive()])
    found = await metastore.get_many([node_key("n1:9100"), drive_key(DRIVE)])
    assert None not in found
    await registrar.close()


@pytest.mark.parametrize("wanted", ["up", None])
async def test_drive_record_is_rewritten_after_a_lost_response(wanted: str | None) -> None:
    """The unacknowledged write may have been applied, although the drive's state has reverted."""
    metastore = ForgetfulMetastore(SystemClock())
    registrar = NodeRegistrar(metastore, node(), SystemClock())
    await registrar.start([drive()])
    metastore.loses = b"failed"
    registrar.update([drive(condition="failed")])
    await eventually_async(lambda: not metastore.loses, 10)
    registrar.update([drive(condition=wanted)] if wanted else [])

    async def next_condition() -> str | None:
        (found,) = await metastore.get_many([drive_key(DRIVE)])
        return None if found is None else decode(DriveRecord, found.value).condition

    async with asyncio.timeout(5):
        while await next_condition() != wanted:  # noqa: ASYNC110 - no event
            await asyncio.sleep(0.01)
    await registrar.close()


async def test_missing_drive_record_is_rewritten() -> None:
    metastore = MemoryMetastore(SystemClock())
    registrar = NodeRegistrar(metastore, node(), SystemClock(), lease_seconds=2)
    await registrar.start([drive()])
    await metastore.txn(Txn((), (DeleteRange(drive_key(DRIVE)),)))
    async with asyncio.timeout(5):
        while (await metastore.get_many([drive_key(DRIVE)]))[0] is None:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    await registrar.close()


async def test_node_records_appear_on_registration_and_vanish_on_leave() -> None:
    clock = SystemClock()
    metastore = MemoryMetastore(clock)
    view = MembershipView(metastore, clock)
    changes: list[int] = []
    view.changed.append(lambda: changes.append(len(view.drives)))
    await view.start()
    registrar = NodeRegistrar(metastore, node(), clock)
    await registrar.start([drive()])
    await eventually_async(lambda: set(view.drives) == {DRIVE}, 10)
    assert view.nodes == {"n1:9100": node()}
    registrar.update([drive(condition="failed")])
    await eventually_async(lambda: view.drives[DRIVE].condition == "failed", 10)
    registrar.update([])
    await eventually_async(lambda: not view.drives, 10)
    registrar.update([drive()])
    await eventually_async(lambda: bool(view.drives), 10)
    await registrar.close()
    await eventually_async(lambda: not view.nodes and not view.drives, 10)
    assert changes[0] == 0
    await view.close()


def test_leases_of_a_node_and_a_leader_are_renewed_without_a_gap() -> None:
    async def scenario(clock: Process) -> None:
        metastore = MemoryMetastore(clock)
        registrar = NodeRegistrar(metastore, node(), clock, lease_seconds=10)
        leadership = Leadership(metastore, "one", clock, lease_seconds=10)
        await registrar.start([drive()])
        leadership.start()
        assert await leadership.try_acquire("repair")
        leased = [node_key(node().name), leader_key("repair")]
        first = await metastore.get_many(leased)
        assert all(first)
        await clock.sleep(100)
        # A key that had expired and been written again would have another revision.
        assert await metastore.get_many(leased) == first
        await leadership.close()
        await registrar.close()
        await metastore.close()

    loop = VirtualLoop()
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(scenario(Process(0, "node", loop)))


class SlowMetastore(MemoryMetastore):
    """A metastore that takes `delay_seconds` to handle each read, write or renewal."""

    delay_seconds = 0

    async def get_many(self, keys):
        await asyncio.sleep(self.delay_seconds)
        return await super().get_many(keys)

    async def txn(self, txn):
        await asyncio.sleep(self.delay_seconds)
        return await super().txn(txn)

    async def lease_keep_alive(self, lease):
        await asyncio.sleep(self.delay_seconds)
        return await super().lease_keep_alive(lease)


@pytest.mark.parametrize("cause", ["start", "lost lease", "changed drives"])
def test_node_stays_registered_when_its_writes_take_longer_than_its_lease(cause):
    async def scenario(clock):
        metastore = SlowMetastore(clock)
        ids = [bytes([number]) * 16 for number in range(60)]
        registrar = NodeRegistrar(metastore, node(), clock)
        metastore.delay_seconds = 2 if cause == "start" else 0
        async with asyncio.timeout(300):
            await registrar.start([drive(drive_id=each) for each in ids])
        metastore.delay_seconds = 2
        if cause == "lost lease":
            await metastore.lease_revoke(registrar._lease)
        elif cause == "changed drives":
            registrar.update([drive(drive_id=each, condition="full") for each in ids])
        await clock.sleep(300)
        keys = [node_key(node().name), *map(drive_key, ids)]
        first = await metastore.get_many(keys)
        assert all(first)
        await clock.sleep(100)
        assert await metastore.get_many(keys) == first
        await registrar.close()
        await metastore.close()

    loop = VirtualLoop()
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(scenario(Process(0, "node", loop)))


def test_idle_node_renews_three_times_per_lease_and_logs_a_single_failure(caplog):
    class FailsOnce(MemoryMetastore):
        renewals = 0

        async def lease_keep_alive(self, lease):
            self.renewals += 1
            if self.renewals == 100:
                raise MetastoreUnavailable("no response")
            return await super().lease_keep_alive(lease)

    async def scenario(clock):
        metastore = FailsOnce(clock)
        registrar = NodeRegistrar(metastore, node(), clock)
        await registrar.start([drive()])
        await clock.sleep(301)
        assert (metastore.renewals, caplog.messages) == (90, [])
        await clock.sleep(60)
        assert caplog.messages == [
            "cannot renew the node's registration (retrying): no response",
            "renewing the node's registration works again",
        ]
        await registrar.close()
        await metastore.close()

    loop = VirtualLoop()
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(scenario(Process(0, "node", loop)))


@pytest.mark.parametrize("is_starting", [True, False])
def test_renewals_that_fail_during_a_slow_write_are_logged_as_one_outage(is_starting, caplog):
    class Struggles(MemoryMetastore):
        write_seconds = failures = 0

        async def txn(self, txn):
            await asyncio.sleep(self.write_seconds)
            return await super().txn(txn)

        async def lease_keep_alive(self, lease):
            if self.failures:
                self.failures -= 1
                raise MetastoreUnavailable("no response")
            return await super().lease_keep_alive(lease)

    async def scenario(clock):
        metastore = Struggles(clock)
        registrar = NodeRegistrar(metastore, node(), clock)
        if is_starting:
            metastore.write_seconds, metastore.failures = 4, 1
            await registrar.start([drive()])
        else:
            await registrar.start([])
            metastore.write_seconds = 4
            registrar.update([drive()])
            await clock.sleep(1)
            metastore.failures = 4
        await clock.sleep(30)
        assert caplog.messages == [
            "cannot renew the node's registration (retrying): no response",
            "renewing the node's registration works again",
        ]
        await registrar.close()
        await metastore.close()

    loop = VirtualLoop()
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(scenario(Process(0, "node", loop)))


async def test_node_with_expired_lease_is_removed_and_can_register_again() -> None:
    clock = SystemClock()
    metastore = MemoryMetastore(clock)
    view = MembershipView(metastore, clock)
    await view.start()
    registrar = NodeRegistrar(metastore, node(), clock, lease_seconds=2)
    await registrar.start([drive()])
    # After all leases are lost, the node registers again automatically.
    await metastore.lease_revoke(registrar._lease)
    await eventually_async(lambda: not view.nodes, 10)
    await eventually_async(lambda: bool(view.nodes) and bool(view.drives), 10)
    assert registrar._task is not None
    registrar._task.cancel()  # as a killed process would
    await eventually_async(lambda: not view.nodes and not view.drives, 10)
    again = NodeRegistrar(metastore, node(run=b"run-2"), clock, lease_seconds=2)
    await again.start([drive()])
    await eventually_async(lambda: bool(view.drives), 10)
    assert view.nodes["n1:9100"].run == b"run-2"
    await again.close()
    await view.close()


async def test_second_process_at_the_same_address_stops_the_first() -> None:
    clock = SystemClock()
    metastore = MemoryMetastore(clock)
    first = NodeRegistrar(metastore, node(), clock, lease_seconds=2)
    await first.start([])
    second = NodeRegistrar(metastore, node(run=b"run-2"), clock, lease_seconds=2)
    await second.start([])
    async with asyncio.timeout(5):
        with pytest.raises(MembershipError, match="another process has registered"):
            await first.failed
    await first.close()
    await second.close()


def test_two_drives_with_the_same_id_are_not_both_registered(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def scenario() -> None:
        clock = SystemClock()
        metastore = MemoryMetastore(clock)
        first = NodeRegistrar(metastore, node(), clock)
        await first.start([drive()])
        second = NodeRegistrar(metastore, node("n2:9100", b"run-2"), clock)
        await second.start([drive("n2:9100")])
        assert second._duplicates == {DRIVE}
        (found,) = await metastore.get_many([drive_key(DRIVE)])
        assert found is not None
        assert decode(DriveRecord, found.value).node == "n1:9100"
        # The drive moved: the second node may register it once the first has released it.
        first.update([])
        await asyncio.sleep(0.05)
        second.update([drive("n2:9100"), drive("n2:9100", drive_id=b"e" * 16)])
        await eventually_async(lambda: not second._duplicates, 10)
        await first.close()
        await second.close()

    asyncio.run(scenario())
    assert "two drives have the same id" in caplog.text


async def test_job_has_one_leader_and_fails_over() -> None:
    clock = SystemClock()
    metastore = MemoryMetastore(clock)
    one = Leadership(metastore, "one", clock, lease_seconds=2)
    two = Leadership(metastore, "two", clock, lease_seconds=2)
    one.start()
    two.start()
    assert await one.try_acquire("repair")
    assert await one.try_acquire("repair")
    assert not await two.try_acquire("repair")
    assert await two.try_acquire("sweep")
    await asyncio.sleep(2.5)  # both keep their leases alive
    assert one.term("repair") != NO_TERM
    assert not await two.try_acquire("repair")
    await one.publish("repair", b"{}")
    assert one._task is not None
    one._task.cancel()
    await asyncio.sleep(1.6)
    assert one.term("repair") == NO_TERM  # it steps down before another process can take over
    async with asyncio.timeout(5):
        while not await two.try_acquire("repair"):  # noqa: ASYNC110 — a test may poll
            await asyncio.sleep(0.05)
    assert not await one.try_acquire("repair")
    await one.close()
    await two.close()


async def test_term_continues_unless_another_process_could_have_led() -> None:
    clock = SystemClock()
    metastore = MemoryMetastore(clock)
    one = Leadership(metastore, "one", clock)
    two = Leadership(metastore, "two", clock)
    assert one.term("repair") == NO_TERM
    assert await one.try_acquire("repair")
    first = one.term("repair")
    assert first != NO_TERM
    holds = Txn((key_unchanged_condition(leader_key("repair"), first),), ())
    assert (await metastore.txn(holds)).succeeded
    # The leader could not confirm its lease for a while, but no other process took over.
    one._trusted_until = 0.0
    assert one.term("repair") == NO_TERM
    assert await one.try_acquire("repair")
    assert one.term("repair") == first
    # Another process was the leader in between.
    await metastore.lease_revoke(one._lease)
    one._trusted_until = 0.0
    assert await two.try_acquire("repair")
    assert not await one.try_acquire("repair")
    assert one.term("repair") == NO_TERM
    await two.close()
    assert await one.try_acquire("repair")
    assert one.term("repair") > first
    assert not (await metastore.txn(holds)).succeeded
    await one.close()


async def test_records_are_stored_under_their_key_prefixes() -> None:
    clock = SystemClock()
    metastore = MemoryMetastore(clock)
    registrar = NodeRegistrar(metastore, node(), clock)
    await registrar.start([drive()])
    for prefix, key in ((NODES, node_key("n1:9100")), (DRIVES, drive_key(DRIVE))):
        found = await metastore.range(Range(prefix, prefix_end(prefix)))
        assert [kv.key for kv in found.kvs] == [key]
        assert found.kvs[0].lease == registrar._lease
    await registrar.close()


class SlowToGrant(MemoryMetastore):
    """A metastore that grants leases after a delay."""

    granted = 0

    async def lease_grant(self, ttl_seconds: int) -> int:
        self.granted += 1
        await asyncio.sleep(0.02)
        return await super().lease_grant(ttl_seconds)


async def test_jobs_acquired_concurrently_share_one_lease() -> None:
    clock = SystemClock()
    metastore = SlowToGrant(clock)
    one = Leadership(metastore, "one", clock)
    duties = [f"duty-{n}" for n in range(6)]
    assert all(await asyncio.gather(*map(one.try_acquire, duties)))
    assert metastore.granted == 1
    found = await metastore.range(Range(LEADERS, prefix_end(LEADERS)))
    assert {kv.lease for kv in found.kvs} == {one._lease}
    # The lease expires unnoticed. The process must not hold a job that others can acquire.
    await metastore.lease_revoke(one._lease)
    one._trusted_until = 0.0
    assert not any(map(one.term, duties))
    assert all(await asyncio.gather(*map(one.try_acquire, duties)))
    found = await metastore.range(Range(LEADERS, prefix_end(LEADERS)))
    assert {kv.lease for kv in found.kvs} == {one._lease}
    await one.close()


async def test_job_is_not_acquired_with_an_expired_lease() -> None:
    clock = SystemClock()
    metastore = SlowToGrant(clock)
    one = Leadership(metastore, "one", clock, lease_seconds=2)
    one.start()
    assert await one.try_acquire("repair")
    # The machine and its clock were paused, so the process trusts an expired lease.
    await metastore.lease_revoke(one._lease)
    await eventually_async(lambda: metastore.granted == 2)
    assert await one.try_acquire("repair")
    (found,) = await metastore.get_many([leader_key("repair")])
    assert found is not None
    assert found.lease == one._lease != 0
    await one.close()


async def test_job_key_without_a_lease_is_taken_over() -> None:
    clock = SystemClock()
    metastore = MemoryMetastore(clock)
    key = leader_key("repair")
    await metastore.txn(Txn((), (Put(key, b"gone"),)))
    one = Leadership(metastore, "one", clock, lease_seconds=2)
    one.start()
    assert await one.try_acquire("repair")
    (found,) = await metastore.get_many([key])
    assert found is not None
    assert (found.value, found.lease) == (b"one", one._lease)
    await one.close()


class ForgetfulWatches(MemoryMetastore):
    """Every watch ends after its first batch, as after a compaction or a lost connection."""

    async def watch(
        self,
        key: bytes,
        range_end: bytes | None = None,
        *,
        start_revision: int = 0,
        previous: bool = False,
    ) -> AsyncIterator[WatchBatch]:
        async for batch in super().watch(
            key, range_end, start_revision=start_revision, previous=previous
        ):
            yield batch
            raise RevisionCompacted(batch.revision)


async def test_view_reloads_when_its_watch_loses_history() -> None:
    clock = SystemClock()
    metastore = ForgetfulWatches(clock)
    view = MembershipView(metastore, clock)
    await view.start()
    registrar = NodeRegistrar(metastore, node(), clock)
    await registrar.start([drive()])
    await eventually_async(lambda: set(view.drives) == {DRIVE}, 10)
    registrar.update([drive(), drive(drive_id=b"e" * 16)])
    await eventually_async(lambda: len(view.drives) == 2, 10)
    await registrar.close()
    await eventually_async(lambda: not view.nodes and not view.drives, 10)
    await view.close()


async def test_node_does_not_register_in_a_different_cluster() -> None:
    """A lease can be lost because the address leads to a different etcd cluster."""
    clock = SystemClock()
    own, other, empty = (MemoryMetastore(clock) for _ in range(3))
    cluster, _ = [await join_cluster(m, bytes(32), SystemRandomness()) for m in (own, other)]
    for metastore in (other, empty):
        registrar = NodeRegistrar(metastore, node(), clock, cluster_id=cluster.cluster_id)
        with pytest.raises(MetastoreUnavailable, match="cluster"):
            await registrar.start([drive()])
        assert not (await metastore.range(Range(NODES, prefix_end(NODES)))).kvs
        await registrar.close()
    registrar = NodeRegistrar(own, node(), clock, lease_seconds=2, cluster_id=cluster.cluster_id)
    await registrar.start([drive()])
    assert (await own.get_many([node_key("n1:9100")]))[0] is not None
    # Point the same client at another store.
    await own.txn(Txn((), (DeleteRange(CLUSTER), DeleteRange(NODES, prefix_end(NODES)))))
    registrar.update([drive(condition="full")])
    await asyncio.sleep(0.05)
    assert (await own.get_many([node_key("n1:9100")])) == (None,)
    await registrar.close()


def test_drive_record_from_an_older_node_has_no_shard_count() -> None:
    stored = b"\x01" + msgspec.msgpack.encode(
        [bytes(DRIVE), "n", "n:1", "h", "z", "/d", "up", 100, 50]
    )
    record = decode(DriveRecord, stored)
    assert (record.free_bytes, record.holds_shards) == (50, False)


async def test_waiting_for_leadership_writes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SystemClock()
    metastore = MemoryMetastore(clock)
    one, two = Leadership(metastore, "one", clock), Leadership(metastore, "two", clock)
    assert await one.try_acquire("repair")
    monkeypatch.setattr(metastore, "txn", lambda _: pytest.fail("a transaction was sent"))
    assert not await two.try_acquire("repair")
