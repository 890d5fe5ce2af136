"""Recovers objects from their shards if they were written after the last metadata snapshot.

Such an object may never have been committed, or may have been deleted since. These objects are
therefore listed separately, and recovered only at an operator's request.
"""

import asyncio
import itertools
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass

import msgspec

from gateway.blobs.content.manifest import body_blobs, layout_of
from gateway.blobs.errors import ObjectsError
from gateway.domain.encryption import EncryptionKind
from gateway.domain.storage_classes import RecordedScheme, has_too_few_data_shards
from gateway.domain.versions import ENABLED
from gateway.kms import vault
from gateway.kms.interface import KeyNotFound, KeyUnusable
from gateway.metadata import keys
from gateway.metadata.content import (
    Appended,
    Multipart,
    NoData,
    SingleBlob,
    content_of,
    count_linked_parts,
    required_format,
    with_content,
)
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import MetadataError
from gateway.metadata.multipart import uploads
from gateway.metadata.objects import appends
from gateway.metadata.records import (
    BlobRef,
    BucketRecord,
    EncryptionEnvelope,
    ObjectRecord,
    PartRecord,
    RecordError,
    UploadRecord,
    decode,
    encode,
)
from gateway.metadata.rewind.rules import is_same_write
from gateway.metadata.snapshots import MetadataRebuiltRecord, digest_of
from gateway.metadata.transactions.blob_groups import group_unclaimed_compare, replace_record_writes
from gateway.metadata.transactions.stored_blob import StoredBlob
from gateway.metadata.unreadable import entry_or_placeholder
from gateway.s3.message import Principal
from ops.errors import OperationFailed
from ops.keeper.batches import chunks
from ops.keeper.blob_usage import BlobUsage, look_up_blob_usage
from ops.rebuild.drive_contents import describe_blobs, envelope_of
from ops.rebuild.drive_scan import ShardFilter, scan_drives
from ops.rebuild.scan_position import ScanPosition
from ops.store.clients import Clients
from ops.store.map_store import MapStore
from placement.cluster_map import EXTENDED_OBJECTS_FORMAT
from placement.errors import PeerUnavailable
from placement.ids import BlobId, BucketId, UploadId
from placement.metastore.interface import (
    Compare,
    Put,
    Txn,
    key_absent_condition,
    key_unchanged_condition,
    key_unchanged_since_read_condition,
)
from placement.metastore.pages import iter_keys_with_prefix
from storage_node.formats.shard import ShardEnvelope, decode_envelope, encode_envelope
from storage_node.interface import NodeInterface, ShardInfo

CLOCK_SKEW_MARGIN_MS = 300_000
"""The allowed clock skew between gateways and the keeper.

A write that precedes the snapshot by more than this is assumed to be in the snapshot.
"""
LOOKUPS_AT_ONCE = 128
"""The number of metadata lookups that are sent together."""
CONCURRENT_VERIFICATIONS_MAX = 8
"""The number of blobs whose shards are verified concurrently."""
PUT_AT_ONCE = 32
_BUCKETS_PER_PAGE = 1000

log = logging.getLogger("ostraka.rebuild")


@dataclass(frozen=True, slots=True)
class UnrecordedWrite:
    """An object or upload part that exists only as shards, without a metadata record.

    `bucket` is empty if the metadata does not have the bucket, because shards store only its id.
    """

    kind: str
    bucket: str
    key: str
    size_bytes: int
    created_ms: int
    readable: bool
    envelope: ShardEnvelope
    part: int = 0

    def to_json(self) -> dict[str, object]:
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


async def find_unrecorded_writes(
    clients: Clients, on_page: Callable[[int], None], since_ms: int | None = None
) -> AsyncGenerator[UnrecordedWrite]:
    """Yield the unreferenced objects and parts written since `since_ms`, in no order.

    The default is the time of the rebuilt metadata; OperationFailed is raised if there is none.
    That search continues where an interrupted one stopped, and yields its results again.

    Shard listings return unverified headers, which only select the candidates. The results come
    from shards that were read and verified.
    """
    position = None
    if since_ms is None:
        (found,) = await clients.metastore.get_many([keys.METADATA_REBUILT])
        if found is None:
            raise OperationFailed("no rebuild is waiting for confirmation")
        rebuilt = decode(MetadataRebuiltRecord, found.value)
        since_ms = max(rebuilt.complete_until_ms - CLOCK_SKEW_MARGIN_MS, 0)
        position = ScanPosition(clients.metastore, clients.clock, rebuilt.incarnation, since_ms)
    examiner = _ShardExaminer(clients, since_ms, await read_bucket_names(clients))
    for blobs in chunks(await position.load() if position else [], LOOKUPS_AT_ONCE):
        shards = [info for _, info in await describe_blobs(clients.nodes, blobs)]
        for item in await examiner.find_writes(shards):
            yield item
    wanted = ShardFilter(since_ms=since_ms, clock=clients.clock)
    cursors = position.cursors if position else None
    async with aclosing(scan_drives(clients.nodes, wanted, cursors)) as pages:
        async for page in pages:
            on_page(page.passed)
            items = await examiner.find_writes(page.shards)
            for item in items:
                yield item
            if position:
                await position.advance(page, [item.envelope.blob for item in items])
    if position:
        await position.finish()


class _ShardExaminer:
    """Finds the unrecorded writes among shards. It remembers about 100 bytes per recent blob."""

    def __init__(self, clients: Clients, since_ms: int, bucket_names: dict[bytes, str]) -> None:
        self._clients, self._since_ms, self._names = clients, since_ms, bucket_names
        self._digests: set[bytes] = set()
        self._handled: set[bytes] = set()

    async def find_writes(self, shards: Sequence[ShardInfo]) -> list[UnrecordedWrite]:
        """Return the writes of these shards, except those that an earlier call has returned."""
        clients, items = self._clients, []
        for page in chunks(list(self._new_envelopes(shards)), LOOKUPS_AT_ONCE):
            unused = await asyncio.gather(*(_is_orphan_blob(clients, listed) for listed in page))
            orphans = itertools.compress(page, unused)
            new = {one.blob: one for one in orphans if one.blob not in self._handled}
            self._handled |= new.keys()
            for batch in chunks(list(new.values()), CONCURRENT_VERIFICATIONS_MAX):
                items += await asyncio.gather(
                    *(
                        _verify_and_describe_write(clients, one, self._since_ms, self._names)
                        for one in batch
                    )
                )
        return [item for item in items if item is not None]

    def _new_envelopes(self, shards: Sequence[ShardInfo]) -> Iterator[ShardEnvelope]:
        """Yield the envelopes of recent writes. If those of one blob differ, yield each variant."""
        for info in shards:
            listed = envelope_of(info)
            if listed is None or not _is_data_written_since(listed, self._since_ms):
                continue
            if (digest := _envelope_digest(listed)) not in self._digests:
                self._digests.add(digest)
                yield listed


async def _verify_and_describe_write(
    clients: Clients, listed: ShardEnvelope, since_ms: int, names: dict[bytes, str]
) -> UnrecordedWrite | None:
    """Verify a blob's shards and describe the object or part that they hold.

    Return None unless the blob is recent enough and no metadata record refers to it.
    """
    verified, readable = await _verify_blob(clients, BlobId(listed.blob))
    if verified is not None and _envelope_digest(verified) != _envelope_digest(listed):
        if not _is_data_written_since(verified, since_ms):
            return None
        if not await _is_orphan_blob(clients, verified):
            return None
    try:
        return _describe_write(verified or listed, names, readable=readable)
    except RecordError as error:
        log.warning(
            "skipping blob %s, because the record in its shards cannot be read: %s",
            listed.blob.hex(),
            error,
        )
        return None


def _envelope_digest(envelope: ShardEnvelope) -> bytes:
    """Return a digest of the envelope that is the same for all shards of a blob."""
    return digest_of(encode_envelope(msgspec.structs.replace(envelope, index=0)))


def _is_data_written_since(envelope: ShardEnvelope, since_ms: int) -> bool:
    is_part = envelope.owner_key.startswith(keys.SNAPSHOT_PARTS)
    return envelope.created_ms >= since_ms and not is_part


async def _is_orphan_blob(clients: Clients, envelope: ShardEnvelope) -> bool:
    now_ms = clients.clock.now_ms()
    return await look_up_blob_usage(clients.metastore, envelope, now_ms=now_ms) is BlobUsage.ORPHAN


async def _verify_blob(clients: Clients, blob: BlobId) -> tuple[ShardEnvelope | None, bool]:
    """Return the envelope of an intact shard, if any, and whether enough shards are intact to read
    the blob.

    Headers and fragments are verified. No more shards are read than necessary.
    """
    intact: dict[int, ShardEnvelope] = {}
    for name in sorted(clients.nodes):
        node = clients.nodes[name]
        (infos,) = await node.locate([blob])
        for info in infos:
            if info.shard.index in intact:
                continue
            envelope = await _verify_shard(node, info)
            if envelope is None:
                continue
            intact[info.shard.index] = envelope
            if len(intact) >= envelope.k:
                return envelope, True
    return next(iter(intact.values()), None), False


async def _verify_shard(node: NodeInterface, info: ShardInfo) -> ShardEnvelope | None:
    """Have the node verify a shard, and return its envelope, or None if the shard is damaged."""
    shard = info.shard
    try:
        (found,) = await node.stat([(info.drive, shard)], verify=True)
        if isinstance(found, ShardInfo):
            envelope = decode_envelope(found.envelope)
            if (envelope.blob, envelope.index) == (shard.blob, shard.index):
                return envelope
        log.warning("shard %s.%d is damaged", shard.blob.hex(), shard.index)
    except (PeerUnavailable, ValueError) as error:
        log.warning("shard %s.%d cannot be verified: %s", shard.blob.hex(), shard.index, error)
    return None


async def recover_writes(
    clients: Clients, items: Sequence[UnrecordedWrite]
) -> AsyncIterator[tuple[UnrecordedWrite, str]]:
    """Recover these objects and parts. Yield each with its error message, or "" on success."""
    for batch in ordered_batches(items):
        reasons = await asyncio.gather(*(recover_write(clients, item) for item in batch))
        for done in zip(batch, reasons, strict=True):
            yield done


def ordered_batches(items: Sequence[UnrecordedWrite]) -> Iterator[list[UnrecordedWrite]]:
    """Yield batches of items, oldest first.

    No batch has two items with the same key, so the newest item of a key is committed last.
    """
    batch: dict[tuple[str, str], UnrecordedWrite] = {}
    for item in sorted(items, key=lambda item: (item.created_ms, item.size_bytes)):
        if (item.bucket, item.key) in batch or len(batch) == PUT_AT_ONCE:
            yield list(batch.values())
            batch = {}
        batch[item.bucket, item.key] = item
    if batch:
        yield list(batch.values())


async def recover_write(clients: Clients, item: UnrecordedWrite) -> str:
    """Commit the record of one object or part. Return why that failed, or "" on success."""
    if not item.readable:
        return "too few of its shards are intact"
    if not item.bucket:
        return "its bucket is not known"
    try:
        if key_id := await _find_lost_master_key(clients, item):
            return f"only a rebuild restores the master key that encrypted it ({key_id})"
        bucket = await clients.metadata.bucket(item.bucket, await _owner_of(clients, item.bucket))
        if item.kind == "part":
            return await _recover_part(clients, bucket, item)
        return await _recover_object(clients, bucket, item)
    except (MetadataError, RecordError, ObjectsError) as error:
        return str(error)


async def _find_lost_master_key(clients: Clients, item: UnrecordedWrite) -> str:
    """Return the id of a write's master key if the metadata lacks the version that it needs."""
    encoded = item.envelope.record
    record = decode(PartRecord, encoded) if item.kind == "part" else decode(ObjectRecord, encoded)
    if not record.encryption:
        return ""
    encryption = decode(EncryptionEnvelope, record.encryption)
    wrapped = encryption.wrapped_key
    if encryption.kind == EncryptionKind.SSE_C.value or wrapped.startswith(vault.CIPHERTEXT_PREFIX):
        return ""
    try:
        await clients.keys.unwrap_data_key(encryption.key_id, wrapped, encryption.context.encode())
    except KeyNotFound, KeyUnusable:
        return encryption.key_id
    return ""


async def _recover_object(clients: Clients, bucket: BucketEntry, item: UnrecordedWrite) -> str:
    record = decode(ObjectRecord, item.envelope.record)
    record_key = bucket.object_key(item.key)
    owner = await _owner_of(clients, bucket.name)
    bucket, present = await clients.metadata.lookup(bucket.name, item.key, owner)
    if (stored_format := required_format(record)) > 1:
        await MapStore(clients.metastore).raise_stored_format(stored_format)
    version_key = keys.version(record_key, record.order)
    (older,) = await clients.metastore.get_many([version_key])
    for known in (present, entry_or_placeholder(version_key, older)):
        if known and known.record.group != record.group and is_same_write(known.record, record):
            return await _repeat_move(clients, known, record, item.envelope.owner_key)
    marker = await clients.metadata.versions.current_delete_marker(bucket, item.key)
    if marker is not None and marker.record.modified_ms > record.modified_ms:
        return "its key was deleted later"
    if present is not None and present.record.modified_ms > record.modified_ms:
        return "a newer object has the same key"
    if record.version_id and bucket.record.versioning != ENABLED:
        return "it would replace other versions: enable versioning on its bucket, and repeat this"
    data = _last_blob(record)
    assert data is not None
    compares: tuple[Compare, ...] = ()
    writes: tuple[Put, ...] = ()
    if count_linked_parts(content := content_of(record)):
        if present is None or (plan := await _plan_lost_append(clients, present, record)) is None:
            return "it was appended to data that the object does not have"
        # Manifests that were written with the lost appends are not recovered.
        record = appends.with_appended_part(record, plan, content.parts[-1])
        compares = (key_unchanged_condition(record_key, present.mod_revision),)
        writes = appends.base_writes(record.group, plan.base)
    # Skip the map check: the shards are already stored, and repair moves them to their preferred
    # drives.
    narrow = _has_reduced_width(clients, record.scheme, data)
    stored = StoredBlob(data, compares, (*_build_repair_marks(clients, data), *writes), narrow)
    await clients.metadata.commits.commit(
        bucket, record_key, record, stored=stored, previous=present
    )
    return ""


async def _repeat_move(
    clients: Clients, known: ObjectEntry, moved: ObjectRecord, owner_key: bytes
) -> str:
    """Give a version its re-encoded blob, because the original may have been deleted since."""
    key, content = known.record_key, content_of(moved)
    if not isinstance(content, SingleBlob):
        return ""  # an append that the metadata has, and has moved since
    record = msgspec.structs.replace(
        with_content(known.record, content),
        group=moved.group,
        group_owner=b"" if owner_key == key else owner_key,
        storage_class=moved.storage_class,
        scheme=moved.scheme,
    )
    writes = replace_record_writes(
        key, record, encode(record), known.record, clients.clock.now_ms()
    )
    compares = (
        key_unchanged_condition(key, known.mod_revision),
        group_unclaimed_compare(moved.group),
    )
    done = await clients.metastore.txn(
        Txn(compares, (*writes, *_build_repair_marks(clients, content.data)))
    )
    return "" if done.succeeded else "the object has changed in the meantime: repeat this"


async def _plan_lost_append(
    clients: Clients, present: ObjectEntry, appended: ObjectRecord
) -> appends.AppendPlan | None:
    """Plan to repeat an append whose record was lost. Return None unless it continues `present`."""
    blobs = await body_blobs(present.record, clients.objects)
    kept = (await body_blobs(appended, clients.objects))[:-1]
    if len(kept) > len(blobs) or present.record.size_bytes >= appended.size_bytes:
        return None
    # A blob always follows the same data. A re-encoded part names the blob that it is a copy of.
    if (ours := blobs[len(kept) - 1]) != kept[-1]:
        copy, _ = await _verify_blob(clients, BlobId(kept[-1].blob))
        if (
            copy is None
            or ours.blob not in copy.record
            or decode(ObjectRecord, copy.record).commit_id != ours.blob
        ):
            return None
    return await appends.plan_merge(clients.metastore, present, len(blobs) - len(kept))


def _last_blob(record: ObjectRecord) -> BlobRef | None:
    """Return the blob that a PUT or an append stored with this record, if it is either."""
    match content := content_of(record):
        case SingleBlob():
            return content.data
        case Appended() if content.parts and content.parts[-1].data.blob == record.group:
            return content.parts[-1].data
        case Appended() | Multipart() | NoData():
            return None


async def _recover_part(clients: Clients, bucket: BucketEntry, item: UnrecordedWrite) -> str:
    """Add a part to its upload, recreating a missing upload so that a client can finish it."""
    part = decode(PartRecord, item.envelope.record)
    if part.compression is not None:
        await MapStore(clients.metastore).raise_stored_format(EXTENDED_OBJECTS_FORMAT)
    upload_key = item.envelope.owner_key
    upload_id = UploadId(item.envelope.group)
    finished_key = keys.finished_upload_key(upload_key)
    found, finished, object_ = await clients.metastore.get_many(
        [upload_key, finished_key, keys.object_key_of_upload(upload_key)]
    )
    if finished is not None:
        return "its upload has ended"
    if object_ is not None and decode(ObjectRecord, object_.value).group == upload_id:
        return "its upload was completed without it"
    upload = None if found is None else decode(UploadRecord, found.value)
    named = None if upload is None else upload.scheme
    part = msgspec.structs.replace(part, narrow=_has_reduced_width(clients, named, part.data))
    writes = [
        Put(keys.part(upload_id, item.part), encode(part)),
        *_build_repair_marks(clients, part.data),
    ]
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
        return "its upload is being completed or has ended"
    compares = (
        bucket.unchanged,
        key_unchanged_since_read_condition(upload_key, found),
        key_absent_condition(finished_key),
        key_absent_condition(keys.part(upload_id, item.part)),
        key_absent_condition(keys.garbage(item.envelope.blob)),
        key_absent_condition(keys.garbage(upload_id)),
    )
    done = await clients.metastore.txn(Txn(compares, tuple(writes)))
    return "" if done.succeeded else "another part has the same number, or the part was discarded"


def _build_repair_marks(clients: Clients, data: BlobRef) -> tuple[Put, ...]:
    """Return the writes that request a blob's repair, which was skipped while it had no record."""
    blob, topology = BlobId(data.blob), clients.topology
    slots = {drive.slot for drive in topology.expected_drives(blob, data.k + data.m)}
    partition = topology.partition(blob)
    return tuple(
        Put(keys.damage_mark_key(partition, slot), keys.DAMAGE_MARK_VALUE) for slot in sorted(slots)
    )


def _has_reduced_width(clients: Clients, named: RecordedScheme | None, data: BlobRef) -> bool:
    """Infer whether the blob was written with fewer data shards than its scheme specifies."""
    return has_too_few_data_shards(named, layout_of(data), clients.objects.schemes)


def _describe_write(
    envelope: ShardEnvelope, names: dict[bytes, str], *, readable: bool
) -> UnrecordedWrite | None:
    """Describe the object or part in an envelope. Return None for blobs such as part tables."""
    owner_key = envelope.owner_key
    bucket = names.get(owner_key[2:10], "")
    if owner_key.startswith((keys.OBJECTS, keys.VERSIONS)):
        record = decode(ObjectRecord, envelope.record)
        if (data := _last_blob(record)) is None or data.blob != envelope.blob:
            return None
        key = keys.s3_key_of_record_key(keys.current_key_of_version(owner_key)).decode()
        size = record.size_bytes
        return UnrecordedWrite("object", bucket, key, size, envelope.created_ms, readable, envelope)
    if owner_key.startswith(keys.UPLOADS):
        part = decode(PartRecord, envelope.record)
        key = keys.s3_key_of_record_key(keys.object_key_of_upload(owner_key)).decode()
        size = part.size_bytes
        return UnrecordedWrite(
            "part", bucket, key, size, envelope.created_ms, readable, envelope, part.number
        )
    return None


async def read_bucket_names(clients: Clients) -> dict[bytes, str]:
    """Return bucket names by bucket id, skipping buckets whose record is damaged."""
    names: dict[bytes, str] = {}
    async for kv in iter_keys_with_prefix(
        clients.metastore, keys.BUCKETS, page_keys=_BUCKETS_PER_PAGE
    ):
        name = kv.key[len(keys.BUCKETS) :].decode()
        try:
            names[BucketId(decode(BucketRecord, kv.value).bucket_id)] = name
        except RecordError as error:
            log.warning("objects of bucket %s cannot be recovered: %s", name, error)
    return names


async def _owner_of(clients: Clients, bucket: str) -> Principal:
    """Return the root principal of the account that owns the bucket."""
    (found,) = await clients.metastore.get_many([keys.bucket(bucket)])
    owner = decode(BucketRecord, found.value).owner if found is not None else ""
    return Principal(owner, "", "", "", "")
