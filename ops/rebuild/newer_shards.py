"""Recovers objects that were written after the last snapshot and changes, from their shards.

Nobody can say of them that their commit ever came, nor that they were not deleted since. So they are
told apart, and put back only when an operator says so.
"""

import asyncio
import itertools
import logging
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from gateway.domain.storage_classes import SchemeOf, StoredAs, is_narrow
from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import MetadataError
from gateway.metadata.multipart import uploads
from gateway.metadata.records import (
    BlobRef,
    BucketRecord,
    ObjectRecord,
    PartRecord,
    RecordError,
    UploadRecord,
    decode,
    encode,
)
from gateway.metadata.snapshots import RebuiltRecord, digest_of
from gateway.metadata.transactions.stored_blob import Stored
from gateway.s3.message import Principal
from ops.errors import Refused
from ops.keeper.blob_usage import Usage, usage_of
from ops.rebuild.drive_contents import shards
from ops.store.clients import Clients
from placement.errors import PeerUnavailable
from placement.ids import BlobId, BucketId, UploadId
from placement.metastore.interface import Put, Txn, absent, unchanged
from placement.metastore.pages import all_under
from placement.schemes import Scheme
from storage_node.formats.shard import ShardEnvelope, decode_envelope, encode_envelope
from storage_node.interface import NodeInterface, ShardInfo

MARGIN_MS = 300_000
"""Clocks of gateways and keeper may differ by so much: what is older was known, and has ended."""
LOOKS_AT_ONCE = 128
"""Questions to the metadata, which travel together."""
VERIFIED_AT_ONCE = 8
"""Blobs whose shards are read."""
PUT_AT_ONCE = 32
_BUCKETS_A_PAGE = 1000

log = logging.getLogger("ostraka.rebuild")


@dataclass(frozen=True, slots=True)
class NewerShards:
    """An object, or a part of an upload, that only its shards tell of. `bucket` is empty when the
    metadata does not know it: its name is nowhere then."""

    kind: str
    bucket: str
    key: str
    size_bytes: int
    created_ms: int
    readable: bool
    envelope: ShardEnvelope
    part: int = 0

    def shown(self) -> dict[str, Any]:
        """For JSON."""
        return {
            "kind": self.kind,
            "bucket": self.bucket,
            "bucket_id": self.envelope.owner_key[2:10].hex(),
            "key": self.key,
            "size_bytes": self.size_bytes,
            "created_ms": self.created_ms,
            "readable": self.readable,
            "blob": self.envelope.blob.hex(),
        } | ({"part": self.part} if self.part else {})


async def later_shards(
    clients: Clients, seen: Callable[[int], None], since_ms: int | None = None
) -> AsyncIterator[NewerShards]:
    """Yield the unreferenced objects and parts written since `since_ms`, in no order.

    The default is the time of the rebuilt metadata; Refused is raised if there is none. Memory use
    is about 32 bytes for each result.

    A listing reads headers without their checksums: they tell what to look at. What is yielded was
    read, and verified.
    """
    if since_ms is None:
        (found,) = await clients.metastore.get_many([keys.REBUILT])
        if found is None:
            raise Refused("no rebuild waits to be confirmed")
        since_ms = decode(RebuiltRecord, found.value).as_of_ms - MARGIN_MS
    names = await _bucket_names(clients)
    told: set[bytes] = set()
    async for page in _unlike(clients, seen, since_ms):
        unused = await asyncio.gather(*(_is_unused(clients, listed) for listed in page))
        new = {one.blob: one for one in itertools.compress(page, unused) if one.blob not in told}
        told |= new.keys()
        envelopes = list(new.values())
        for start in range(0, len(envelopes), VERIFIED_AT_ONCE):
            batch = envelopes[start : start + VERIFIED_AT_ONCE]
            looks = [_look_at(clients, one, since_ms, names) for one in batch]
            for item in await asyncio.gather(*looks):
                if item is not None:
                    yield item


async def _look_at(
    clients: Clients, listed: ShardEnvelope, since_ms: int, names: dict[bytes, str]
) -> NewerShards | None:
    """What a blob's shards tell, once they are verified. None for one that is in use after all."""
    whole, readable = await _verified(clients, BlobId(listed.blob))
    if whole is not None and _header(whole) != _header(listed):
        if not _is_later(whole, since_ms):
            return None
        if not await _is_unused(clients, whole):
            return None
    try:
        return _read(whole or listed, names, readable=readable)
    except RecordError as error:
        log.warning("blob %s: %s", listed.blob.hex(), error)
        return None


async def _unlike(
    clients: Clients, seen: Callable[[int], None], since_ms: int
) -> AsyncIterator[list[ShardEnvelope]]:
    """What later shards tell, each once, in pages. Where the headers of a blob differ, each is a reason to
    look."""
    met: set[bytes] = set()
    page: list[ShardEnvelope] = []
    async for _, _, listed in shards(clients.nodes, seen):
        if not _is_later(listed, since_ms) or (header := _header(listed)) in met:
            continue
        met.add(header)
        page.append(listed)
        if len(page) == LOOKS_AT_ONCE:
            yield page
            page = []
    yield page


def _header(envelope: ShardEnvelope) -> bytes:
    """The same for all shards of a blob."""
    return digest_of(encode_envelope(msgspec.structs.replace(envelope, index=0)))


def _is_later(envelope: ShardEnvelope, since_ms: int) -> bool:
    is_part = envelope.owner_key.startswith(keys.SNAPSHOT_PARTS)
    return envelope.created_ms >= since_ms and not is_part


async def _is_unused(clients: Clients, envelope: ShardEnvelope) -> bool:
    """Whether no record uses the blob."""
    now_ms = clients.clock.now_ms()
    return await usage_of(clients.metastore, envelope, now_ms=now_ms) is Usage.ORPHAN


async def _verified(clients: Clients, blob: BlobId) -> tuple[ShardEnvelope | None, bool]:
    """The envelope of the blob's shards that pass their checksums, header and fragments, and whether
    they are enough to read it by; None when there is none. Reads no more shards than are needed."""
    intact: dict[int, ShardEnvelope] = {}
    for name in sorted(clients.nodes):
        node = clients.nodes[name]
        (infos,) = await node.locate([blob])
        for info in infos:
            if info.shard.index in intact:
                continue
            envelope = await _intact(node, info)
            if envelope is None:
                continue
            intact[info.shard.index] = envelope
            if len(intact) >= envelope.k:
                return envelope, True
    return next(iter(intact.values()), None), False


async def _intact(node: NodeInterface, info: ShardInfo) -> ShardEnvelope | None:
    """What a shard tells, once its node has read and verified it."""
    shard = info.shard
    try:
        (found,) = await node.stat([(info.drive, shard)], verify=True)
        if isinstance(found, ShardInfo):
            envelope = decode_envelope(found.envelope)
            if (envelope.blob, envelope.index) == (shard.blob, shard.index):
                return envelope
        log.warning("shard %s.%d is not as it was written", shard.blob.hex(), shard.index)
    except (PeerUnavailable, ValueError) as error:
        log.warning("shard %s.%d: %s", shard.blob.hex(), shard.index, error)
    return None


async def put_all_back(
    clients: Clients, items: Sequence[NewerShards]
) -> AsyncIterator[tuple[NewerShards, str]]:
    """Commit what the shards tell, and say of each why that was refused; "" when it is done."""
    for batch in in_turns(items):
        refusals = await asyncio.gather(*(put_back(clients, item) for item in batch))
        for done in zip(batch, refusals, strict=True):
            yield done


def in_turns(items: Sequence[NewerShards]) -> Iterator[list[NewerShards]]:
    """Oldest first, and of one key one after the other: so the newest is in its place at last."""
    batch: dict[tuple[str, str], NewerShards] = {}
    for item in sorted(items, key=lambda item: item.created_ms):
        if (item.bucket, item.key) in batch or len(batch) == PUT_AT_ONCE:
            yield list(batch.values())
            batch = {}
        batch[item.bucket, item.key] = item
    if batch:
        yield list(batch.values())


async def put_back(clients: Clients, item: NewerShards) -> str:
    """Why it was refused; "" when it is done."""
    if not item.readable:
        return "too few of its shards are whole"
    if not item.bucket:
        return "its bucket is not known"
    try:
        bucket = await clients.metadata.bucket(item.bucket, await _owner_of(clients, item.bucket))
        if item.kind == "part":
            return await _put_part_back(clients, bucket, item)
        return await _put_object_back(clients, bucket, item)
    except (MetadataError, RecordError) as error:
        return str(error)


async def _put_object_back(clients: Clients, bucket: BucketEntry, item: NewerShards) -> str:
    record = decode(ObjectRecord, item.envelope.record)
    record_key = bucket.object_key(item.key)
    owner = await _owner_of(clients, bucket.name)
    bucket, present = await clients.metadata.lookup(bucket.name, item.key, owner)
    if present is not None and present.record.modified_ms > record.modified_ms:
        return "a newer object is in its place"
    assert record.data is not None
    # The map is not compared: the shards are where they are, and repair brings them home.
    narrow = _is_narrow(clients, record.scheme, record.data)
    stored = Stored(record.data, (), (), narrow)
    await clients.metadata.commits.commit(
        bucket, record_key, record, stored=stored, previous=present
    )
    return ""


async def _put_part_back(clients: Clients, bucket: BucketEntry, item: NewerShards) -> str:
    """Into its upload, which is begun anew if need be: whoever knows what it was to become can
    complete it, or abort it."""
    part = decode(PartRecord, item.envelope.record)
    upload_key = item.envelope.owner_key
    upload_id = UploadId(item.envelope.group)
    finished_key = keys.finished(upload_key)
    found, finished, object_ = await clients.metastore.get_many(
        [upload_key, finished_key, keys.object_of_upload(upload_key)]
    )
    if finished is not None:
        return "its upload is done"
    if object_ is not None and decode(ObjectRecord, object_.value).group == upload_id:
        return "its upload has become an object without it"
    upload = None if found is None else decode(UploadRecord, found.value)
    named = None if upload is None else upload.scheme
    part = msgspec.structs.replace(part, narrow=_is_narrow(clients, named, part.data))
    writes = [Put(keys.part(upload_id, item.part), encode(part))]
    if upload is None:
        begun = UploadRecord(
            upload_id=upload_id,
            owner=bucket.record.owner,
            initiator=bucket.record.owner,
            created_ms=part.modified_ms,
            encryption=part.encryption,
        )
        writes.append(Put(upload_key, encode(begun)))
    elif upload.state != uploads.OPEN:
        return "its upload is being completed, or is done"
    compares = (
        bucket.unchanged,
        unchanged(upload_key, found.mod_revision if found is not None else 0),
        absent(finished_key),
        absent(keys.part(upload_id, item.part)),
        absent(keys.garbage(item.envelope.blob)),
        absent(keys.garbage(upload_id)),
    )
    done = await clients.metastore.txn(Txn(compares, tuple(writes)))
    return "" if done.succeeded else "another part is in its place, or it was given up"


def _is_narrow(clients: Clients, named: SchemeOf | None, data: BlobRef) -> bool:
    """A shard's own record was made before that showed."""
    blob = StoredAs(Scheme(data.k, data.m, data.stripe_size_bytes), data.size_bytes)
    return is_narrow(named, blob, clients.objects.schemes)


def _read(
    envelope: ShardEnvelope, names: dict[bytes, str], *, readable: bool
) -> NewerShards | None:
    """What an envelope tells. None for a table of parts, which says nothing by itself."""
    owner_key = envelope.owner_key
    bucket = names.get(owner_key[2:10], "")
    if owner_key.startswith((keys.OBJECTS, keys.VERSIONS)):
        record = decode(ObjectRecord, envelope.record)
        if record.data is None or record.data.blob != envelope.blob:
            return None
        key = keys.key_of_object(keys.object_of(owner_key)).decode()
        size = record.size_bytes
        return NewerShards("object", bucket, key, size, envelope.created_ms, readable, envelope)
    if owner_key.startswith(keys.UPLOADS):
        part = decode(PartRecord, envelope.record)
        key = keys.key_of_object(keys.object_of_upload(owner_key)).decode()
        size = part.size_bytes
        return NewerShards(
            "part", bucket, key, size, envelope.created_ms, readable, envelope, part.number
        )
    return None


async def _bucket_names(clients: Clients) -> dict[bytes, str]:
    """Of those whose records can be read."""
    names: dict[bytes, str] = {}
    async for kv in all_under(clients.metastore, keys.BUCKETS, page_keys=_BUCKETS_A_PAGE):
        name = kv.key[len(keys.BUCKETS) :].decode()
        try:
            names[BucketId(decode(BucketRecord, kv.value).bucket_id)] = name
        except RecordError as error:
            log.warning("nothing is put back into bucket %s: %s", name, error)
    return names


async def _owner_of(clients: Clients, bucket: str) -> Principal:
    """The root of the account that owns the bucket."""
    (found,) = await clients.metastore.get_many([keys.bucket(bucket)])
    owner = decode(BucketRecord, found.value).owner if found is not None else ""
    return Principal(owner, "", "", "", "")
