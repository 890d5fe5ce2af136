"""A rebuild selects shards in the drives' indexes, and reads the headers of only those."""

import asyncio
import os
from contextlib import aclosing, asynccontextmanager
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from gateway.metadata import keys
from gateway.metadata.records import BlobRef, ObjectRecord, encode
from gateway.metadata.snapshots import MetadataRebuiltRecord
from ops.rebuild import drive_scan, scan_position
from ops.rebuild.drive_scan import ShardFilter, scan_drives
from ops.rebuild.newer_shards import find_unrecorded_writes
from ops.rebuild.restore import put_changes
from ops.rebuild.served_node import serve_node_on_private_socket
from placement.ids import BucketId
from placement.metastore.interface import Put, Range, Txn
from placement.runtime.clock import SystemClock, SystemRandomness
from storage_node import shard_search
from storage_node.drive.health import IndexCompleteness
from storage_node.drive.reader import ShardReader
from storage_node.formats.shard import ShardEnvelope, encode_envelope
from storage_node.index.run_times import RunTimes
from storage_node.interface import SNAPSHOT_ID_SUFFIX, NodeTooOld, PutShardRequest
from storage_node.io.files import OsFileLayer
from storage_node.node import Node
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.snapshot_store import running_store
from tests.support.storage.nodes import node_config

HOUR_SECONDS = 3600


class Machine:
    """Real drives, a clock that can jump, and a count of the headers that were read."""

    def __init__(self, folder, monkeypatch):
        self.folder, self.headers, self.wrong_by_seconds = folder, 0, 0
        self.true_clock = FakeClock(10**6, on_sleep="wait")
        self.clock = FakeClock(0, on_sleep="wait", wall_ns=self._wall_ns, base=self.true_clock)
        read = ShardReader.read_envelope

        async def counted(*arguments):
            self.headers += 1
            return await read(*arguments)

        monkeypatch.setattr(ShardReader, "read_envelope", counted)
        monkeypatch.setattr(shard_search, "SUFFIX_PAGE_ENTRIES", 64)
        monkeypatch.setattr(shard_search, "AGE_PAGE_ENTRIES", 64)
        monkeypatch.setattr(shard_search, "FOUND_SHARDS_MAX", 16)

    def _wall_ns(self):
        return self.true_clock.now_ns() + self.wrong_by_seconds * 10**9

    @asynccontextmanager
    async def running(self):
        config, files = node_config(self.folder), OsFileLayer()
        node = await Node.open(
            config, files, self.clock, SystemRandomness(), runs_maintenance=False
        )
        try:
            async with serve_node_on_private_socket(node, self.folder) as client:
                self.node, self.client = node, client
                yield
        finally:
            await node.close()

    async def put(self, count, suffix=b""):
        """Store unrecorded objects of one copy each, and return their blob ids."""
        blobs = [os.urandom(16 - len(suffix)) + suffix for _ in range(count)]
        drives, now_ms, puts = list(self.node.drives), self.true_clock.now_ms(), []
        for number, blob in enumerate(blobs):
            data = BlobRef(blob=blob, k=1, m=0, stripe_size_bytes=1 << 20, size_bytes=1)
            record = ObjectRecord(
                owner="o", group=blob, size_bytes=1, etag=b"e", commit_id=b"c", data=data,
                modified_ms=now_ms,
            )  # fmt: skip
            owner = keys.current_object_key(BucketId(b"b" * 8), blob.hex().encode())
            envelope = ShardEnvelope(blob, blob, 0, 1, 0, 1 << 20, 1, owner, encode(record), now_ms)
            drive = drives[number % len(drives)]
            puts.append(PutShardRequest(drive, blob, 0, encode_envelope(envelope), 0, 9))
        await self.client.put(puts, [bytes(9)])
        return set(blobs)

    async def scan(self, wanted):
        self.headers = 0
        pages = scan_drives({"n": self.client}, wanted)
        return {info.shard.blob async for page in pages for info in page.shards}


@pytest.fixture
def machine(tmp_path, monkeypatch):
    return Machine(tmp_path, monkeypatch)


async def test_finding_snapshots_reads_as_many_headers_in_a_larger_store(machine):
    async with machine.running():
        parts = await machine.put(40, SNAPSHOT_ID_SUFFIX)
        for objects in (20, 2000):
            await machine.put(objects)
            assert await machine.scan(ShardFilter(SNAPSHOT_ID_SUFFIX)) == parts
            assert machine.headers == len(parts)
            await machine.node.run_maintenance()
            for drive in machine.node.drives.values():
                await drive.index_writer.write_back()
        assert await machine.scan(ShardFilter(SNAPSHOT_ID_SUFFIX)) == parts


async def test_a_node_of_an_earlier_release_lists_all_drives_at_once(machine, monkeypatch):
    async with machine.running():
        blobs = await machine.put(100)
        waiting, list_shards = asyncio.Barrier(len(machine.node.drives)), machine.client.list

        async def search(_):
            raise NodeTooOld("unknown verb")

        async def list_together(drive, after, limit):
            if after is None:
                await waiting.wait()
            return await list_shards(drive, after, limit)

        machine.client = SimpleNamespace(
            search=search, list=list_together, reports=machine.client.reports
        )
        assert await machine.scan(ShardFilter(SNAPSHOT_ID_SUFFIX)) == blobs


async def test_an_incomplete_index_is_awaited(machine, monkeypatch):
    monkeypatch.setattr(drive_scan, "INDEX_POLL_SECONDS", 0.01)
    async with machine.running():
        parts = await machine.put(12, SNAPSHOT_ID_SUFFIX)
        health = next(iter(machine.node.drives.values())).health
        complete, health.index_state = health.index_state, IndexCompleteness.REBUILDING
        scanning = asyncio.ensure_future(machine.scan(ShardFilter(SNAPSHOT_ID_SUFFIX)))
        assert not (await asyncio.wait([scanning], timeout=0.2))[0]
        health.index_state = complete
        assert await scanning == parts


@pytest.mark.parametrize("behind", ["never", "until corrected", "always", "mutation"])
async def test_the_age_filter_skips_old_shards_and_keeps_every_new_one(
    machine, monkeypatch, behind
):
    if behind == "mutation":  # only the first reading of the clock is saved
        save = RunTimes.save
        monkeypatch.setattr(RunTimes, "save", lambda self: self._saved_seconds or save(self))
    machine.wrong_by_seconds = 0 if behind == "never" else -HOUR_SECONDS
    async with machine.running():
        await machine.put(300)
        for drive in machine.node.drives.values():
            await drive.index_writer.write_back()
        machine.true_clock.seconds += 10 * HOUR_SECONDS
        since_ms = machine.true_clock.now_ms()
        new = await machine.put(50)
        if behind != "always":
            machine.wrong_by_seconds = 0
    async with machine.running():
        found = await machine.scan(ShardFilter(since_ms=since_ms, clock=machine.true_clock))
    assert found == (set() if behind == "mutation" else new)
    assert machine.headers == len(found)


async def test_shards_without_an_age_are_all_read(machine, monkeypatch):
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(RunTimes, "save", lambda _: None)
        async with machine.running():
            blobs = await machine.put(30)
    machine.true_clock.seconds += HOUR_SECONDS
    async with machine.running():
        wanted = ShardFilter(since_ms=machine.true_clock.now_ms(), clock=machine.true_clock)
        assert await machine.scan(wanted) == blobs


@pytest.mark.parametrize("is_same_rebuild", [True, False])
async def test_an_interrupted_search_for_later_objects_continues(
    machine, monkeypatch, is_same_rebuild
):
    monkeypatch.setattr(scan_position, "SAVE_INTERVAL_SECONDS", 0.0)
    metastore = MemoryMetastore(SystemClock())
    passed: list[int] = []
    rebuilt = MetadataRebuiltRecord(running=False, incarnation=2, as_of_ms=10**9)
    await metastore.txn(Txn((), (Put(keys.METADATA_REBUILT, encode(rebuilt)),)))
    async with machine.running():
        blobs = await machine.put(200)
    async with machine.running():
        nodes = {"n": machine.client}
        clients: Any = SimpleNamespace(metastore=metastore, nodes=nodes, clock=machine.true_clock)
        async with aclosing(find_unrecorded_writes(clients, passed.append)) as items:
            async for _ in items:
                if sum(passed) > 120:
                    break
        if not is_same_rebuild:
            other = encode(msgspec.structs.replace(rebuilt, incarnation=3))
            await metastore.txn(Txn((), (Put(keys.METADATA_REBUILT, other),)))
        for expected in (range(1, 100) if is_same_rebuild else [200], [200]):
            passed.clear()
            found = [i.envelope.blob async for i in find_unrecorded_writes(clients, passed.append)]
            assert sorted(found) == sorted(blobs)
            assert sum(passed) in expected


async def test_a_snapshot_without_marked_ids_is_found_by_reading_all_headers(monkeypatch):
    """0.1.0 wrote such snapshots."""
    monkeypatch.setattr("ops.keeper.metadata_snapshots.SNAPSHOT_ID_SUFFIX", b"unmarked")
    async with running_store(monkeypatch) as store:
        await store.fill(300)
        await store.work()
        assert (await store.rebuilt())[0] == await store.content()


async def test_records_are_loaded_in_few_commits_and_the_last_change_wins():
    metastore = MemoryMetastore(SystemClock())
    before = (await metastore.range(Range(b"k"))).revision
    changes = [(b"k%05d" % number, b"old") for number in range(5000)]
    await put_changes(metastore, [*changes, (b"k00000", None), (b"k00001", b"new")])
    found = await metastore.range(Range(b"k", b"l"))
    assert (len(found.kvs), found.kvs[0].value) == (4999, b"new")
    assert found.revision - before <= 3
