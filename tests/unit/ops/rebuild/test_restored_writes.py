"""Objects and parts that are restored from their shards: reduced widths and lost settings."""

from types import SimpleNamespace
from typing import cast

import pytest
from msgspec.structs import replace

from gateway.context import KeyServices
from gateway.domain.versions import ENABLED
from gateway.kms.ring import STORE_MASTER_KEY_ID, KeyRing
from gateway.metadata import keys
from gateway.metadata.records import BucketRecord, PartRecord, decode, encode
from gateway.metadata.sealing import SealingKey
from ops.rebuild.newer_shards import UnrecordedWrite, recover_write
from ops.store.clients import Clients
from placement.ids import UploadId
from placement.metastore.interface import DeleteRange, Put, Txn
from storage_node.formats.shard import ShardEnvelope, decode_envelope
from storage_node.interface import ShardOutcome
from tests.support.doubles.multipart_service import Service, service

__all__ = ["service"]

BODY = b"body" * 10_000


async def take_offline(service: Service, count: int) -> None:
    """Take `count` of the six drives offline."""
    for number, drive in enumerate(service.node.drives.values()):
        drive.fails = ShardOutcome.DRIVE_FAILED if number < count else None
    await service.topology.health.poll()


def unrecorded_write(service: Service, kind: str, part: int = 0) -> UnrecordedWrite:
    """Return the unrecorded write that the shards of the only blob describe."""
    envelopes: list[ShardEnvelope] = [
        decode_envelope(envelope)
        for drive in service.node.drives.values()
        for _, envelope in drive.shards.values()
    ]
    assert len({envelope.blob for envelope in envelopes}) == 1
    return UnrecordedWrite(kind, "bucket", "key", len(BODY), 0, True, envelopes[0], part)


def clients_of(service: Service) -> Clients:
    rig = service.rig
    return cast(
        "Clients",
        SimpleNamespace(
            metadata=rig.metadata,
            metastore=rig.memory,
            objects=service.store,
            topology=service.topology,
        ),
    )


async def lose(service: Service, key: bytes) -> None:
    """Delete a record and its re-encoding request from the metadata."""
    gone = (DeleteRange(key), DeleteRange(keys.reencode_marker_key(key)))
    await service.rig.memory.txn(Txn((), gone))


@pytest.mark.parametrize(("away", "queued"), [(0, 0), (2, 1)])
async def test_restored_object_with_reduced_width_is_queued_for_reencoding(
    service: Service, away: int, queued: int
) -> None:
    await take_offline(service, away)
    await service.call("PutObject", "PUT", "key", BODY)
    await take_offline(service, 0)
    entry = await service.context.metadata.buckets.read_unchecked("bucket")
    await lose(service, entry.object_key("key"))
    assert await recover_write(clients_of(service), unrecorded_write(service, "object")) == ""
    assert await service.body() == BODY
    assert len(await service.under(keys.REDUCED_WIDTH)) == queued
    assert await service.under(keys.DAMAGE_MARKS), "repair must look for missing shards"


@pytest.mark.parametrize(("away", "queued"), [(0, 0), (2, 1)])
async def test_object_completed_from_a_restored_part_is_queued_for_reencoding(
    service: Service, away: int, queued: int
) -> None:
    upload = await service.create()
    await take_offline(service, away)
    etag = await service.part(upload, 1, BODY)
    await take_offline(service, 0)
    upload_key = await service.upload_key(upload)
    await lose(service, keys.part(UploadId(upload_key[-16:]), 1))
    assert await recover_write(clients_of(service), unrecorded_write(service, "part", 1)) == ""
    (part,) = await service.under(keys.PARTS)
    assert decode(PartRecord, part).narrow == bool(queued)
    await service.complete(upload, [(1, etag)])
    assert await service.body() == BODY
    assert len(await service.under(keys.REDUCED_WIDTH)) == queued
    assert await service.under(keys.DAMAGE_MARKS), "repair must look for missing shards"


async def test_damaged_record_fails_only_its_own_part(service: Service) -> None:
    """`serve` restores missing records at startup, so an error would keep it from starting."""
    upload = await service.create()
    await service.part(upload, 1, BODY)
    upload_key = await service.upload_key(upload)
    await lose(service, keys.part(UploadId(upload_key[-16:]), 1))
    await service.rig.memory.txn(Txn((), (Put(upload_key, b"\xff"),)))
    assert await recover_write(clients_of(service), unrecorded_write(service, "part", 1))


@pytest.mark.parametrize("master_key", ["kept", "lost", "created again"])
async def test_an_object_that_cannot_be_decrypted_is_named_and_not_restored(
    service: Service, master_key
):
    rig, clients = service.rig, clients_of(service)
    before, clients.keys = (
        KeyRing(
            rig.memory,
            sealing_key=SealingKey(bytes(32)),
            clock=rig.clock,
            randomness=rig.randomness,
        )
        for _ in range(2)
    )
    service.context.encryption = KeyServices(before, before, at_rest=True)
    await service.call("PutObject", "PUT", "key", BODY)
    entry = await rig.metadata.buckets.read_unchecked("bucket")
    await lose(service, entry.object_key("key"))
    if master_key != "kept":
        await rig.memory.txn(Txn((), (DeleteRange(keys.kms_key(STORE_MASTER_KEY_ID)),)))
    if master_key == "created again":
        await clients.keys.new_data_key(STORE_MASTER_KEY_ID, b"")

    reason = await recover_write(clients, unrecorded_write(service, "object"))

    if master_key == "kept":
        assert (reason, await service.body()) == ("", BODY)
    else:
        assert STORE_MASTER_KEY_ID in reason
        assert await service.record() is None


async def test_a_version_is_not_restored_into_a_bucket_that_has_lost_its_versioning(
    service: Service,
):
    async def set_versioning(service, status):
        key = keys.bucket("bucket")
        (stored,) = await service.rig.memory.get_many([key])
        record = replace(decode(BucketRecord, stored.value), versioning=status)
        await service.rig.memory.txn(Txn((), (Put(key, encode(record)),)))
        return await service.context.metadata.buckets.read_unchecked("bucket")

    entry = await set_versioning(service, ENABLED)
    await service.call("PutObject", "PUT", "key", BODY)
    before = await service.record()
    assert before is not None
    version_id = before.version_id
    await lose(service, entry.object_key("key"))
    clients, write = clients_of(service), unrecorded_write(service, "object")
    await set_versioning(service, "")
    assert "enable versioning" in await recover_write(clients, write)
    assert await service.record() is None
    await set_versioning(service, ENABLED)
    assert await recover_write(clients, write) == ""
    after = await service.record()
    assert after is not None
    assert after.version_id == version_id
