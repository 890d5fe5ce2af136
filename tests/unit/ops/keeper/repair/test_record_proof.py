"""Whichever stored bit flips, a record is restored exactly or reported."""

from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from gateway.metadata import keys
from gateway.metadata.records import ObjectRecord, RecordError, decode, encode
from gateway.metadata.snapshots import SnapshotPart, encode_changes
from ops.keeper.repair.damaged_records import DamagedRecordRepair
from placement.ids import BucketId
from placement.metastore.etcd.checksums import add_checksum
from placement.metastore.etcd.messages import decode_key_value
from placement.metastore.interface import Put, Range, Txn
from tests.support.doubles.repair_cluster import Cluster

KEY = keys.current_object_key(BucketId(bytes(8)), b"jar")
OTHER_KEY = keys.current_object_key(BucketId(bytes(8)), b"copy")
VERSION_KEY = keys.version(KEY, 0)


class Drives:
    """An object whose shards hold its first record, and a snapshot with chosen values."""

    async def begin(self):
        self.cluster = Cluster()
        await self.cluster.store(1, 4, 100, KEY)
        self.metastore: Any = self.cluster.metastore
        self.first = decode(ObjectRecord, (await self.metastore.range(Range(KEY))).kvs[0].value)
        self.snapshot = []
        build: Any = SnapshotPart
        part = build(
            **dict.fromkeys(("cluster_id", "chain", "digest", "before", "changes_before"), b""),
            **dict.fromkeys(("incarnation", "number", "part", "as_of_ms", "keys"), 0),
            **dict.fromkeys(("first_revision", "last_revision"), 0),
            kind="changes",
            whole=True,
            data=self.first.data,
        )
        await self.metastore.txn(Txn((), (Put(keys.SNAPSHOT_PARTS + b"1", encode(part)),)))
        return self

    async def read_bytes(self, _):
        return encode_changes(self.snapshot)

    async def repair(self, key, damaged):
        """Return the value that the repair stores for a damaged one, or None if it is reported."""
        await self.metastore.txn(Txn((), (Put(key, damaged),)))
        (kv,) = await self.metastore.get_many([key])
        objects: Any = self
        repair = DamagedRecordRepair(self.metastore, objects, {"local": self.cluster.node})
        repair.add_damaged_record(replace(kv, version=1))  # a disk fault is not a write
        await repair.repair()
        (after,) = await self.metastore.get_many([key])
        assert repair.count == (after.value == damaged)
        return None if repair.count else after.value


def flip(value, bit):
    return (int.from_bytes(value, "big") ^ 1 << bit).to_bytes(len(value), "big")


def read_from_etcd(key, stored):
    numbers = dict.fromkeys(("create_revision", "mod_revision", "version", "lease"), 1)
    return decode_key_value(SimpleNamespace(key=key, value=stored, **numbers)).value


def damaged_values(key, value, *, has_checksum):
    """Yield what a read returns after a bit flips in each byte, if it cannot be decoded."""
    stored = add_checksum(key, value) if has_checksum else value
    for byte in range(len(stored)):
        for bit in (0,) if has_checksum else (1, 7):
            damaged = read_from_etcd(key, flip(stored, 8 * byte + bit))
            try:
                decode(ObjectRecord, damaged)
            except RecordError:
                yield damaged


def changed_records(first):
    moved = replace(first, group_owner=KEY)
    return {
        "legal hold": (KEY, replace(first, legal_hold=True)),
        "held version": (VERSION_KEY, replace(moved, legal_hold=True)),
        "copy": (OTHER_KEY, replace(moved, commit_id=b"copy", acl=(("2", "READ"),))),
        "longer": (VERSION_KEY, replace(moved, size_bytes=120)),
    }


@pytest.mark.parametrize("has_checksum", [True, False])
async def test_outdated_copies_are_never_restored(has_checksum):
    drives = await Drives().begin()
    for name, (key, record) in changed_records(drives.first).items():
        if name == "longer" and not has_checksum:
            continue  # no write changes only the size
        drives.snapshot = [(KEY, encode(drives.first))]
        if key != KEY:
            drives.snapshot.append((key, encode(replace(drives.first, group_owner=KEY))))
        for damaged in damaged_values(key, encode(record), has_checksum=has_checksum):
            assert await drives.repair(key, damaged) is None, (name, damaged)


async def test_checksum_selects_the_exact_copy_whichever_byte_is_damaged():
    drives = await Drives().begin()
    for name, (key, record) in changed_records(drives.first).items():
        drives.snapshot = [(key, encode(record)), (key, encode(drives.first))]
        for damaged in damaged_values(key, encode(record), has_checksum=True):
            assert await drives.repair(key, damaged) == encode(record), (name, damaged)


async def test_unchanged_version_is_restored_from_its_shards():
    drives = await Drives().begin()
    for key, record in ((KEY, drives.first), (VERSION_KEY, replace(drives.first, group_owner=KEY))):
        damaged = read_from_etcd(key, flip(add_checksum(key, encode(record)), 3))
        assert await drives.repair(key, damaged) == encode(record)


async def test_record_that_was_moved_while_damaged_keeps_its_legal_hold():
    drives = await Drives().begin()
    held = encode(replace(drives.first, legal_hold=True))
    damaged = read_from_etcd(KEY, flip(add_checksum(KEY, held), 3))
    assert await drives.repair(VERSION_KEY, damaged) is None
    drives.snapshot = [(KEY, held)]
    restored = decode(ObjectRecord, await drives.repair(VERSION_KEY, damaged))
    assert (restored.legal_hold, restored.group_owner) == (True, KEY)


async def test_record_whose_key_is_damaged_does_not_become_another_object():
    drives = await Drives().begin()
    key = KEY.replace(b"jar", b"kar")
    damaged = read_from_etcd(key, add_checksum(KEY, encode(drives.first)))
    assert await drives.repair(key, damaged) is None
