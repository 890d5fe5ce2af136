"""One etcd member with a flipped bit in its database never overrules the other two."""

import contextlib
from typing import Any

import msgspec
import pytest

from gateway.metadata import keys
from gateway.metadata.records import ObjectRecord, RecordError, decode, encode
from gateway.metadata.transactions.blob_groups import queue_garbage_put
from ops.admin.record_checksums import add_checksums
from ops.config.process_settings import ClusterSettings
from ops.keeper.gc.garbage import GarbageCollector
from ops.keeper.repair.damaged_records import DamagedRecordRepair
from ops.store.cluster_settings import join_etcd, open_cluster_store
from placement.errors import MetastoreUnavailable
from placement.ids import BucketId
from placement.membership.records import join_cluster
from placement.metastore.etcd import EtcdOptions, open_etcd
from placement.metastore.etcd.checksums import ChecksumMismatch, add_checksum, verified_value
from placement.metastore.interface import DeleteRange, Put, Range, Txn, prefix_end
from placement.runtime.clock import SystemClock, SystemRandomness
from tests.support.doubles.repair_cluster import Cluster
from tests.support.etcd_process import EtcdCluster

CLUSTER_KEY = bytes(range(32))
RECORD = ObjectRecord(
    owner="1", group=bytes(16), size_bytes=5, etag=b"the-etag-of-pots", modified_ms=0, commit_id=b""
)
OBJECTS = Range(keys.OBJECTS, prefix_end(keys.OBJECTS), limit=100)


@pytest.fixture
def three_members():
    with contextlib.closing(EtcdCluster(3)) as cluster:
        yield cluster


def settings_of(cluster: EtcdCluster) -> ClusterSettings:
    return ClusterSettings(etcd=list(cluster.endpoints), cluster_key=CLUSTER_KEY)


def flip_bit(cluster: EtcdCluster, number: int, *patterns: bytes) -> None:
    """Stop a member, flip a bit at the end of each pattern in its database, and start it again."""
    member = cluster.members[number]
    assert member.process is not None
    member.process.terminate()
    member.process.wait()
    database = member.data / "member" / "snap" / "db"
    content = database.read_bytes()
    for pattern in patterns:
        assert pattern in content
        content = content.replace(pattern, pattern[:-1] + bytes([pattern[-1] ^ 1]))
    database.write_bytes(content)
    member.start()
    for each in cluster.members:
        each.wait_healthy()


@contextlib.asynccontextmanager
async def client_of_first_member(cluster: EtcdCluster):
    store = await open_etcd(EtcdOptions(cluster.endpoints))
    store._members._preferred = 0
    try:
        yield store
    finally:
        await store.close()


async def write(cluster: EtcdCluster, *operations) -> None:
    """Write as a gateway does, and wait until every member has applied the write."""
    store, _ = await join_etcd(settings_of(cluster), SystemClock(), SystemRandomness())
    await store.txn(Txn((), operations))
    await store.close()
    for endpoint in cluster.endpoints:
        await (await open_etcd(EtcdOptions((endpoint,)))).close()


def test_every_flipped_bit_of_a_key_or_stored_value_is_noticed_or_harmless():
    key, value = b"o/key", b"\x01value"
    whole = key + add_checksum(key, value)
    for bit in range(8 * len(whole)):
        damaged = (int.from_bytes(whole, "big") ^ 1 << bit).to_bytes(len(whole), "big")
        with contextlib.suppress(ChecksumMismatch):
            assert verified_value(damaged[:5], damaged[5:]) == value, bit
            assert damaged[:5] == key, bit


async def test_a_damaged_record_is_read_from_another_member(three_members):
    key, renamed = (
        keys.current_object_key(BucketId(bytes(8)), name) for name in (b"pots", b"jars-0")
    )
    other = encode(RECORD).replace(b"pots", b"jars")
    await write(three_members, Put(key, encode(RECORD)), Put(renamed, other))
    flip_bit(three_members, 0, RECORD.etag, b"jars-0")
    async with client_of_first_member(three_members) as store:
        (found,) = await store.get_many([key])
        assert decode(ObjectRecord, found.value) == RECORD
        assert (await store.get_many([renamed]))[0].value == other
    async with client_of_first_member(three_members) as store:
        assert [kv.key for kv in (await store.range(OBJECTS)).kvs] == [renamed, key]

    alone = await open_etcd(EtcdOptions(three_members.endpoints[:1]))
    damaged = await alone.range(OBJECTS)
    await alone.close()
    assert len(damaged.kvs) == 2
    for kv in damaged.kvs:
        with pytest.raises(RecordError):
            decode(ObjectRecord, kv.value)


async def test_garbage_is_not_deleted_because_one_member_has_lost_a_reference(
    three_members, monkeypatch
):
    monkeypatch.setattr("ops.keeper.gc.garbage.GRACE_SECONDS", 0.0)
    drives = Cluster()
    await drives.store(0, 4, 9000)
    (source,) = (await drives.metastore.range(OBJECTS)).kvs
    record, before = decode(ObjectRecord, source.value), drives.bodies()
    copy = keys.current_object_key(BucketId(bytes(8)), b"copy")
    await write(
        three_members,
        Put(copy, source.value),
        Put(keys.group_reference_key(record.group, copy), b""),
        queue_garbage_put(source.key, record, 0),
    )
    flip_bit(three_members, 0, keys.BLOB_GROUP_REFERENCES + record.group)
    async with client_of_first_member(three_members) as store:
        garbage = GarbageCollector(
            store, drives.repair.scan._objects, {"n": drives.node}, SystemClock()
        )
        for _ in range(2):
            with pytest.raises(MetastoreUnavailable, match="do not confirm"):
                await garbage.work()
    assert drives.bodies() == before


async def test_an_upgraded_cluster_gets_checksums_only_by_command(etcd_cluster, monkeypatch):
    monkeypatch.setattr("ops.admin.record_checksums.PAGE_RECORDS", 2)
    monkeypatch.setattr("ops.admin.record_checksums.PAGES_PER_SPACE_CHECK", 2)
    settings, everything = settings_of(etcd_cluster), Range(b"\x00", b"\x00")
    puts = tuple(Put(b"o/%d" % number, b"\x01old %d" % number) for number in range(9))
    old = await open_etcd(EtcdOptions(etcd_cluster.endpoints))
    await old.txn(Txn((), (DeleteRange(b"\x00", b"\x00"),)))
    await join_cluster(old, CLUSTER_KEY, SystemRandomness())
    await old.txn(Txn((), puts[:-1]))
    await old.close()

    running = await open_cluster_store(settings, SystemClock(), SystemRandomness())
    try:
        await running.txn(Txn((), puts[-1:]))
        before, _ = await running.list_without_checksum(everything)
        assert len(before) == 10

        command = await open_cluster_store(settings, SystemClock(), SystemRandomness())
        list_page, late = command.list_without_checksum, [Put(b"o/0 late", b"\x01")]

        async def write_behind_the_scan(page):
            if page.key > b"o/1" and late:  # this client has not seen a checksum yet
                await running.txn(Txn((), (late.pop(),)))
            return await list_page(page)

        monkeypatch.setattr(command, "list_without_checksum", write_behind_the_scan)
        rewritten = [await add_checksums(command, print) for _ in range(2)]
        await command.close()
        assert rewritten == [11, 0]
        after = await running.get_many([kv.key for kv in before])
        assert [kv and kv.value for kv in after] == [kv.value for kv in before]
        await running.txn(Txn((), (Put(b"o/new", b"\x01new"),)))
        assert await running.list_without_checksum(everything) == ([], None)
    finally:
        await running.close()


async def test_record_without_an_intact_member_is_restored_only_as_it_was():
    drives, stored = Cluster(), {}
    no_snapshots: Any = None
    for number, name in enumerate((b"plain", b"held")):
        key = keys.current_object_key(BucketId(bytes(8)), name)
        await drives.store(number, 4, 100, key)
        first = decode(ObjectRecord, (await drives.metastore.range(Range(key))).kvs[0].value)
        stored[key] = msgspec.structs.replace(first, legal_hold=name == b"held")
    with contextlib.closing(EtcdCluster(1)) as cluster:
        await write(cluster, *(Put(key, encode(record)) for key, record in stored.items()))
        flip_bit(cluster, 0, *(encode(record)[:30] for record in stored.values()))
        async with client_of_first_member(cluster) as store:
            repair = DamagedRecordRepair(store, no_snapshots, {"local": drives.node})
            for kv in await store.get_many(list(stored)):
                repair.add_damaged_record(kv)
            await repair.repair()
            plain, _ = await store.get_many(list(stored))
    assert plain.value == encode(stored[plain.key])
    assert repair.left == (f"held in bucket {bytes(8).hex()}",)
