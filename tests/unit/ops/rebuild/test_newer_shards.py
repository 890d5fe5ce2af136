"""A rebuild trusts only verified shards."""

import asyncio
from collections.abc import Sequence
from types import SimpleNamespace
from typing import cast

import msgspec

from gateway.metadata import keys
from gateway.metadata.records import BlobRef, BucketRecord, ObjectRecord, decode, encode
from gateway.metadata.snapshots import MetadataRebuiltRecord
from ops.rebuild.newer_shards import UnrecordedWrite, find_unrecorded_writes, recover_write
from ops.store.clients import Clients
from placement.errors import PeerUnavailable
from placement.ids import BlobId, BucketId, DriveId
from placement.metastore.interface import Put, Txn
from placement.runtime.clock import SystemClock
from storage_node.formats.shard import ShardEnvelope, encode_envelope
from storage_node.interface import PutShardRequest, ShardId, ShardInfo, ShardOutcome
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.memory_node import MemoryNode

DRIVES = [DriveId(bytes([n]) * 16) for n in range(1, 4)]
BUCKET_ID, BLOB = BucketId(b"i" * 8), BlobId(b"b" * 16)
NEW = 1_000_000_000
RECORD = ObjectRecord(
    owner="o",
    group=BLOB,
    size_bytes=5,
    etag=b"e",
    commit_id=b"12345678",
    modified_ms=NEW,
    data=BlobRef(blob=BLOB, k=1, m=2, stripe_size_bytes=1 << 20, size_bytes=5),
)
TRUE = ShardEnvelope(
    group=BLOB,
    blob=BLOB,
    index=0,
    k=1,
    m=2,
    stripe_size_bytes=1 << 20,
    size_bytes=5,
    owner_key=keys.current_object_key(BUCKET_ID, b"key"),
    record=encode(RECORD),
    created_ms=NEW,
)


class CorruptingNode(MemoryNode):
    """A node whose verification reports `decayed` shards as damaged, or fails if `silent` is
    set.
    """

    decayed: frozenset[int] = frozenset()
    silent = False

    async def stat(
        self, shards: Sequence[tuple[DriveId, ShardId]], *, verify: bool = False
    ) -> tuple[ShardInfo | ShardOutcome, ...]:
        assert verify
        if self.silent:
            raise PeerUnavailable("it does not answer")
        found = await super().stat(shards)
        return tuple(
            ShardOutcome.DAMAGED if shard.index in self.decayed else result
            for (_, shard), result in zip(shards, found, strict=True)
        )


def find_writes(
    envelopes: Sequence[ShardEnvelope], decayed: Sequence[int]
) -> list[UnrecordedWrite]:
    """Return the unrecorded writes found for one object whose copies have these envelopes."""

    async def main() -> list[UnrecordedWrite]:
        node = CorruptingNode(DRIVES)
        node.decayed = frozenset(decayed)
        puts = [
            PutShardRequest(drive, BLOB, index, encode_envelope(envelope), 0, 13)
            for index, (drive, envelope) in enumerate(zip(DRIVES, envelopes, strict=True))
        ]
        await node.put(puts, [b"8 bytes.hello"])
        metastore = MemoryMetastore(SystemClock())
        rebuilt = MetadataRebuiltRecord(running=False, incarnation=2, as_of_ms=NEW - 1000)
        bucket = BucketRecord(bucket_id=BUCKET_ID, owner="o", region="r", created_ms=1)
        await metastore.txn(
            Txn(
                (),
                (
                    Put(keys.METADATA_REBUILT, encode(rebuilt)),
                    Put(keys.bucket("bucket"), encode(bucket)),
                    Put(keys.bucket("damaged"), b"\xff"),  # affects only its own objects
                ),
            )
        )
        clients = cast(
            "Clients",
            SimpleNamespace(metastore=metastore, nodes={"n": node}, clock=SystemClock()),
        )
        found = [item async for item in find_unrecorded_writes(clients, lambda _: None)]
        for item in found:
            if not item.readable:
                assert await recover_write(clients, item) == "too few of its shards are intact"
        return found

    return asyncio.run(main())


def copies(*changed: int, **change: object) -> list[ShardEnvelope]:
    """Return three envelopes, with `change` applied to those at the `changed` indexes."""
    return [
        msgspec.structs.replace(TRUE, index=index, **(change if index in changed else {}))
        for index in range(3)
    ]


def test_object_is_reconstructed_from_its_shards() -> None:
    (item,) = find_writes(copies(), decayed=())
    assert (item.bucket, item.key, item.readable) == ("bucket", "key", True)


def test_corrupt_header_is_ignored() -> None:
    record = encode(msgspec.structs.replace(RECORD, etag=b"decayed"))
    (item,) = find_writes(
        copies(0, record=record, owner_key=keys.current_object_key(BUCKET_ID, b"kez")), decayed=[0]
    )
    assert (item.key, item.readable) == ("key", True)
    assert decode(ObjectRecord, item.envelope.record).etag == b"e"


def test_corrupt_header_does_not_hide_the_intact_ones() -> None:
    (item,) = find_writes(copies(0, created_ms=1), decayed=[0])
    assert item.key == "key"


def test_object_without_an_intact_shard_is_reported_and_not_restored() -> None:
    (item,) = find_writes(copies(), decayed=[0, 1, 2])
    assert not item.readable


def test_one_intact_copy_is_enough() -> None:
    (item,) = find_writes(copies(), decayed=[0, 2])
    assert item.readable
    assert item.envelope.index == 1
