"""Storing shards and committing in one call: order and failures."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import msgspec
import pytest

from gateway.blobs.store import ObjectStore
from gateway.blobs.topology import Topology
from gateway.blobs.write.commit import commit_blob
from gateway.metadata import keys
from gateway.metadata.errors import PreconditionFailed
from gateway.metadata.records import BlobRef, CurrentMapEpochRecord, ObjectRecord, encode
from gateway.metadata.transactions.retry import Transactions, TxnOutcome
from gateway.metadata.transactions.stored_blob import ShardsNotStored, StoredBlob
from placement.cluster_map import ClusterMap, MapDrive
from placement.errors import DuplicateKey, OutcomeUnknown
from placement.ids import BlobId, DriveId, Epoch, Slot
from placement.metastore.interface import (
    Put,
    Txn,
    TxnResult,
    key_exists_condition,
    key_unchanged_condition,
)
from placement.rpc.client import RpcClient
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.schemes import Scheme
from storage_node.interface import ShardInfo, ShardOutcome
from storage_node.rpc.client import NodeClient
from storage_node.rpc.put_and_commit import PutAndCommitClient
from tests.support.doubles.fake_clock import FakeClock
from tests.support.storage.commit_doubles import BLOB, BODY, COMMIT, KEY, Scene, running_scene
from tests.support.waiting import eventually_async

STORED, FAILED = ShardOutcome.STORED, ShardOutcome.DRIVE_FAILED


async def test_shards_and_record_are_both_stored(tmp_path: Path) -> None:
    async with running_scene(tmp_path) as one:
        outcomes, result = await one.put()
        assert outcomes == (STORED,) * 3
        assert result is not None
        assert result.succeeded
        assert await one.value() == b"record"
        assert [info.length for info in await one.shards()] == [len(BODY)] * 3


async def test_nothing_is_committed_before_the_shards_are_durable(tmp_path: Path) -> None:
    async with running_scene(tmp_path) as one:
        assert one.flusher is not None
        held = one.flusher.held = []
        put = asyncio.ensure_future(one.put())
        await eventually_async(lambda: bool(held))
        await one.owner.txn(Txn((), (Put(b"o/other", b""),)))  # after another commit has completed
        assert await one.value() is None
        assert not put.done()
        held[0]()
        _, result = await put
        assert result is not None
        assert result.succeeded
        assert await one.value() == b"record"


async def test_without_all_shards_the_transaction_is_dropped(tmp_path: Path) -> None:
    async with running_scene(tmp_path) as one:
        one.fail(1)
        outcomes, result = await one.put()
        assert outcomes == (STORED, FAILED, STORED)
        assert result is None
        assert await one.value() is None


async def test_a_rejected_transaction_leaves_the_shards(tmp_path: Path) -> None:
    async with running_scene(tmp_path) as one:
        outcomes, result = await one.put(Txn((key_exists_condition(KEY),), (Put(KEY, b"record"),)))
        assert outcomes == (STORED,) * 3
        assert result is not None
        assert not result.succeeded
        twice = Txn((), (Put(KEY, b"1"), Put(KEY, b"2")))
        with pytest.raises(DuplicateKey):
            await one.put(twice, b"c" * 16)
        assert await one.value() is None
        assert len(await one.shards(BLOB)) == len(await one.shards(b"c" * 16)) == 3


async def test_lost_response_leaves_the_outcome_unknown_and_allows_a_retry(tmp_path: Path) -> None:
    async with running_scene(tmp_path) as one:
        assert one.flusher is not None
        held = one.flusher.held = []
        put = asyncio.ensure_future(one.put())
        await eventually_async(lambda: bool(held))
        await one.rpc.close()
        with pytest.raises(OutcomeUnknown):
            await put
        one.flusher.held = None
        held[0]()
        again = await RpcClient.connect(str(tmp_path / "s"), name="test")
        try:
            outcomes, result = await PutAndCommitClient(again, "local").put_and_commit(
                one.puts(), [BODY], COMMIT
            )
        finally:
            await again.close()
        # The owner may or may not apply the first attempt after its caller has disconnected.
        assert outcomes == (STORED,) * 3
        assert result is not None
        assert await one.value() == b"record"
        assert len(await one.shards()) == 3


async def test_malformed_messages_are_rejected(tmp_path: Path) -> None:
    async with running_scene(tmp_path) as one:
        (shard, *_) = one.puts()
        beyond = msgspec.structs.replace(shard, length=len(BODY) + 1)
        with pytest.raises(ValueError, match="exceeds the payload or the size limit"):
            await one.joint.put_and_commit([beyond], [BODY], COMMIT)
        assert await one.value() is None


# --- the gateway's side ---


class ScriptedStore:
    """A fake store or carrier that returns the given results, one per transaction."""

    def __init__(self, *results: TxnResult | Exception) -> None:
        self.results = list(results)
        self.are_shards_stored = False
        self.calls = 0

    async def txn(self, txn: Txn) -> TxnResult:
        self.calls += 1
        result = self.results.pop(0)
        if isinstance(result, Exception):
            raise result
        self.are_shards_stored = True
        return result


DONE = TxnResult(True, 7, ())
REFUSED = TxnResult(False, 7, ())
LOST = OutcomeUnknown("no answer")
LEFT = ShardsNotStored("a drive failed")


def attempt(carrier: ScriptedStore, store: ScriptedStore) -> TxnOutcome:
    clock = FakeClock(on_sleep="yield", base=SystemClock())
    transactions = Transactions(store, clock=clock, randomness=SystemRandomness())  # type: ignore[arg-type]
    return asyncio.run(transactions.run(COMMIT, carrier))


def test_shards_are_sent_with_every_attempt_until_stored() -> None:
    carrier, store = ScriptedStore(LOST, LOST, DONE), ScriptedStore()
    assert attempt(carrier, store) == TxnOutcome(True, True, 7)
    assert (carrier.calls, store.calls) == (3, 0)


def test_transactions_are_sent_alone_once_the_shards_are_stored() -> None:
    carrier, store = ScriptedStore(), ScriptedStore(DONE)
    carrier.are_shards_stored = True
    assert attempt(carrier, store) == TxnOutcome(True, True, 7)
    assert (carrier.calls, store.calls) == (0, 1)


def test_shard_failure_on_the_first_attempt_is_reported() -> None:
    with pytest.raises(ShardsNotStored):
        attempt(ScriptedStore(LEFT), ScriptedStore())


def test_shard_failure_on_a_retry_leaves_the_outcome_unknown() -> None:
    """The first attempt may have created the object, so its shards must not be deleted."""
    with pytest.raises(OutcomeUnknown):
        attempt(ScriptedStore(LOST, LEFT), ScriptedStore())


def test_rejection_after_a_lost_response_is_not_certain() -> None:
    assert attempt(ScriptedStore(LOST, REFUSED), ScriptedStore()) == TxnOutcome(False, False, 7)


class Gateway:
    """An object store that sends small blobs with their transactions: two copies on three
    drives.
    """

    def __init__(self, scenario: Scene) -> None:
        self.scene = scenario
        drives = tuple(
            MapDrive(Slot(n), drive, "local", f"h{n}", "zone")
            for n, drive in enumerate(scenario.drives)
        )
        self.map = ClusterMap(Epoch(1), drives, Scheme(2, 1))
        self.topology = Topology({"local": NodeClient(scenario.rpc)}, scenario.owner, SystemClock())
        self.store = ObjectStore(
            {"local": NodeClient(scenario.rpc)},
            self.topology,
            SystemClock(),
            SystemRandomness(),
            joint=scenario.joint,
        )
        self.transactions = Transactions(
            scenario.owner, clock=SystemClock(), randomness=SystemRandomness()
        )
        self.carried: list[bool] = []

    async def put(self, previous: int = 0) -> BlobRef:
        """Store an object as PutObject does, provided that its record is at revision `previous`."""
        staged = await self.store.stage_bytes(b"ostraka" * 100)

        def build(ref: BlobRef) -> ObjectRecord:
            return ObjectRecord(
                owner="1",
                group=ref.blob,
                size_bytes=ref.size_bytes,
                etag=b"",
                modified_ms=0,
                commit_id=b"",
                data=ref,
            )

        async def publish(record: ObjectRecord, value: bytes, stored: StoredBlob) -> BlobRef:
            self.carried.append(stored.carrier is not None)
            txn = Txn(
                (key_unchanged_condition(KEY, previous), *stored.compares),
                (Put(KEY, value), *stored.puts),
            )
            if not (await self.transactions.run(txn, stored.carrier)).succeeded:
                raise PreconditionFailed("If-Match")
            assert record.data is not None
            return record.data

        return await commit_blob(self.store, staged, KEY, build, publish, use_carrier=True)

    async def drives_of(self, ref: BlobRef) -> set[DriveId]:
        return {info.drive for info in await self.scene.shards(ref.blob)}


def run_with_gateway(directory: Path, scenario: Callable[[Gateway], Awaitable[None]]) -> None:
    async def run() -> None:
        async with running_scene(directory) as one:
            gateway = Gateway(one)
            puts = (
                Put(keys.map_epoch_key(Epoch(1)), gateway.map.encode()),
                Put(keys.MAP_CURRENT, encode(CurrentMapEpochRecord(epoch=1))),
            )
            await one.owner.txn(Txn((), puts))
            await gateway.topology.start()
            try:
                await scenario(gateway)
            finally:
                await gateway.store.close()
                await gateway.topology.close()

    asyncio.run(run())


def test_small_blob_is_sent_with_its_record(tmp_path: Path) -> None:
    async def scenario(gateway: Gateway) -> None:
        ref = await gateway.put()
        assert gateway.carried == [True]
        assert await gateway.store.read_bytes(ref) == b"ostraka" * 100
        assert len(await gateway.drives_of(ref)) == 2

    run_with_gateway(tmp_path, scenario)


def test_drive_that_fails_during_a_put_is_replaced_and_marked(tmp_path: Path) -> None:
    async def scenario(gateway: Gateway) -> None:
        gateway.scene.fail(0)
        refs = []
        revision = 0
        while True:  # until a shard is placed on the failed drive
            refs.append(await gateway.put(revision))
            (found,) = await gateway.scene.owner.get_many([KEY])
            assert found is not None
            revision = found.mod_revision
            if False in gateway.carried:
                break
        assert gateway.carried[-2:] == [True, False]
        for ref in refs:
            there = await gateway.drives_of(ref)
            assert len(there) == 2
            assert gateway.scene.drives[0] not in there
            assert await gateway.store.read_bytes(ref) == b"ostraka" * 100
        partition = gateway.topology.partition(BlobId(refs[-1].blob))
        assert await gateway.scene.value(keys.damage_mark_key(partition, Slot(0))) is not None

    run_with_gateway(tmp_path, scenario)


def test_a_rejected_record_leaves_no_shards(tmp_path: Path) -> None:
    async def scenario(gateway: Gateway) -> None:
        with pytest.raises(PreconditionFailed):
            await gateway.put(previous=99)
        assert gateway.carried == [True]
        infos = [info for drive in gateway.scene.drives for info in await _all(gateway, drive)]
        assert infos == []

    run_with_gateway(tmp_path, scenario)


async def _all(gateway: Gateway, drive: DriveId) -> list[ShardInfo]:
    return list(await gateway.scene.node.list(drive, None, 100))
