"""Metadata records that cannot be decoded: counted, named, and mended where the drives tell of them.

Two places know a record beside the metadata: the snapshots that the keeper writes to the drives, as it
was half a minute ago, and the envelopes of its blob's shards, as it was first written. A record that
was never changed is taken from the shards, others from the snapshots before. What is found must name
the same blobs as the damaged bytes do, as far as these are legible.
"""

import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import msgspec

from gateway.metadata import keys
from gateway.metadata.records import (
    AccessKeyRecord,
    AccountRecord,
    BucketRecord,
    KmsKeyRecord,
    ObjectRecord,
    PartRecord,
    Record,
    RecordError,
    UploadRecord,
    decode,
    encode,
)
from gateway.metadata.snapshots import SnapshotPart, decode_changes
from gateway.objects.errors import ObjectsError
from gateway.objects.interface import Objects
from placement.errors import PeerUnavailable
from placement.ids import BlobId
from placement.metastore.interface import KeyValue, Metastore, Operation, Put, Txn, unchanged
from placement.metastore.pages import pages_under
from storage_node.formats.shard import ShardEnvelope, decode_envelope
from storage_node.interface import NodeInterface, ShardInfo

MENDED_AT_ONCE = 100
"""What an inventory finds beyond these waits for the next."""
NAMED_MAX = 10
PAGE_RECORDS = 500
ID_SIZE_BYTES = 16
SEARCHED_SIZE_BYTES = 2048
"""The blob's id stands within so many of the first bytes."""
_KINDS: Mapping[bytes, type[Record]] = {
    keys.OBJECTS: ObjectRecord,
    keys.MARKERS: ObjectRecord,
    keys.VERSIONS: ObjectRecord,
    keys.PARTS: PartRecord,
    keys.UPLOADS: UploadRecord,
    keys.SNAPSHOT_PARTS[:2]: SnapshotPart,
    keys.BUCKETS: BucketRecord,
    keys.OWNED_BUCKETS: BucketRecord,
    keys.ACCOUNTS: AccountRecord,
    keys.ACCESS_KEYS: AccessKeyRecord,
    keys.KMS_KEYS: KmsKeyRecord,
}
_OTHERS = (keys.BUCKETS, keys.OWNED_BUCKETS, keys.ACCOUNTS, keys.ACCESS_KEYS, keys.KMS_KEYS)
"""Families that no inventory walks: they name no blobs."""

log = logging.getLogger("ostraka.keeper.records")


@dataclass(slots=True)
class DamagedRecords:
    """Of the inventory under way `found`, and `left` of the last whole one. `left` names some."""

    metastore: Metastore
    objects: Objects
    nodes: Mapping[str, NodeInterface]
    count: int = 0
    left: tuple[str, ...] = ()
    mended: int = 0
    _found: list[KeyValue] = field(default_factory=list)
    _found_count: int = 0

    def begin(self) -> None:
        """An inventory begins."""
        self._found, self._found_count = [], 0

    def note(self, kv: KeyValue) -> None:
        """The inventory met a record that cannot be decoded."""
        if any(kv.key == known.key for known in self._found):
            return  # met twice, at a key and by its reference
        self._found_count += 1
        if len(self._found) < MENDED_AT_ONCE:
            self._found.append(kv)

    async def mend(self) -> bool:
        """At the inventory's end. True if any record is whole again: its blobs were not looked at."""
        for family in _OTHERS:
            async for page in pages_under(self.metastore, family, page_keys=PAGE_RECORDS):
                for kv in page.kvs:
                    if _decoded(kv.key, kv.value) is None:
                        self.note(kv)
        found, left = self._found, []
        # Those of the copy first: the others are read from it.
        found.sort(key=lambda kv: not kv.key.startswith(keys.SNAPSHOT_PARTS))
        snapshots: dict[bytes, Record] | None = None
        for kv in found:
            if snapshots is None and not kv.key.startswith(keys.SNAPSHOT_PARTS):
                snapshots = await self._from_snapshots(found)
            if await self._mend(kv, (snapshots or {}).get(kv.key)):
                log.warning("the metadata record of %s was damaged and is mended", named(kv.key))
            else:
                log.error(
                    "the metadata record of %s is damaged, and nothing on the drives tells of it",
                    named(kv.key),
                )
                left.append(named(kv.key))
        mended = len(found) - len(left)
        self.mended += mended
        self.count = self._found_count - mended
        self.left = tuple(left[:NAMED_MAX])
        return mended > 0

    def told(self) -> dict[str, int | list[str]]:
        """For the admin port."""
        return {"count": self.count, "mended": self.mended, "keys": list(self.left)}

    async def _mend(self, kv: KeyValue, from_snapshot: Record | None) -> bool:
        record: Record | None = from_snapshot
        owner_key = b""
        if record is None or kv.version == 1:
            told = await self._from_shards(kv)
            if told is not None:
                owner_key, record = told
        if record is None:
            return False
        writes: list[Operation] = []
        if owner_key and isinstance(record, ObjectRecord) and owner_key != kv.key:
            # It was moved or copied since: then it uses the group by a reference.
            record = msgspec.structs.replace(record, group_owner=owner_key)
            writes.append(Put(keys.reference(record.group, kv.key), b""))
        writes.append(Put(kv.key, encode(record)))
        done = await self.metastore.txn(Txn((unchanged(kv.key, kv.mod_revision),), tuple(writes)))
        return done.succeeded

    async def _from_snapshots(self, found: Sequence[KeyValue]) -> dict[bytes, Record]:
        """What the drives' copies of the metadata hold of these keys, the newest first."""
        wanted = {kv.key: kv for kv in found}
        parts: list[SnapshotPart] = []
        async for page in pages_under(self.metastore, keys.SNAPSHOT_PARTS, page_keys=1000):
            for kv in page.kvs:
                try:
                    parts.append(decode(SnapshotPart, kv.value))
                except RecordError:
                    self.note(kv)
        told: dict[bytes, Record] = {}
        for part in reversed(parts):
            if len(told) == len(wanted):
                break
            try:
                changes = decode_changes(await self.objects.read_bytes(part.data))
            except (ObjectsError, RecordError) as error:
                log.warning("part %d of snapshot %d: %s", part.part, part.number, error)
                continue
            for key, value in reversed(changes):
                if value is not None and key in wanted and key not in told:
                    record = _decoded(key, value)
                    if record is not None and _is_of(record, wanted[key].value):
                        told[key] = record
        return told

    async def _from_shards(self, kv: KeyValue) -> tuple[bytes, Record] | None:
        """The record in the envelopes of a blob that the damaged bytes name, and whose it was first.
        Any 16 bytes may be the blob's id: the nodes know which is."""
        head = kv.value[:SEARCHED_SIZE_BYTES]
        windows = [
            BlobId(head[at : at + ID_SIZE_BYTES]) for at in range(len(head) - ID_SIZE_BYTES + 1)
        ]
        for node in self.nodes.values():
            try:
                for infos in await node.locate(windows):
                    for info in infos:
                        envelope = await _envelope(node, info)
                        if envelope is not None and _is_owner(envelope.owner_key, kv.key):
                            record = _decoded(kv.key, envelope.record)
                            if record is not None and _is_of(record, kv.value):
                                return envelope.owner_key, record
            except PeerUnavailable as error:
                log.info("a damaged record is looked for elsewhere: %s", error)
        return None


async def _envelope(node: NodeInterface, info: ShardInfo) -> ShardEnvelope | None:
    """What a shard tells, once its node has read and verified it."""
    (found,) = await node.stat([(info.drive, info.shard)], verify=True)
    if not isinstance(found, ShardInfo):
        return None
    try:
        return decode_envelope(found.envelope)
    except ValueError:
        return None


def _is_owner(owner_key: bytes, key: bytes) -> bool:
    """Whether a shard that was first written for `owner_key` tells of the record at `key`."""
    if key.startswith(keys.PARTS):
        return owner_key.startswith(keys.UPLOADS) and owner_key[-ID_SIZE_BYTES:] == key[2:18]
    if key.startswith(keys.SNAPSHOT_PARTS):
        return owner_key == key
    return owner_key.startswith((keys.OBJECTS, keys.VERSIONS))


def _decoded(key: bytes, value: bytes) -> Record | None:
    kind = _KINDS.get(key[:2])
    try:
        return None if kind is None else decode(kind, value)
    except RecordError:
        return None


def _is_of(record: Record, damaged: bytes) -> bool:
    """Whether these may be the same record: the bytes hold its ids, of which one may be struck."""
    match record:
        case ObjectRecord():
            data = b"" if record.data is None else record.data.blob
            ids = (record.group, record.commit_id, data, record.version_id)
        case PartRecord():
            ids = (record.data.blob, record.commit_id, record.etag, b"")
        case SnapshotPart():
            ids = (record.data.blob, record.chain, record.digest, b"")
        case BucketRecord():
            ids = (record.bucket_id, record.owner.encode(), b"", b"")
        case AccountRecord():
            ids = (record.account_id.encode(), record.canonical_id.encode(), b"", b"")
        case AccessKeyRecord():
            ids = (record.access_key.encode(), record.sealed_secret, b"", b"")
        case KmsKeyRecord():
            ids = (record.key_id.encode(), b"", b"", b"")
        case UploadRecord():
            ids = (record.upload_id, b"", b"", b"")
        case _:
            return False
    return sum(each not in damaged for each in ids) <= 1


def named(key: bytes) -> str:
    """A record's key for people."""
    if key.startswith((keys.OBJECTS, keys.MARKERS, keys.VERSIONS)):
        plain = keys.key_of_object(keys.object_of(key)).decode(errors="replace")
        return f"{plain} in bucket {key[2:10].hex()}"
    return key.decode(errors="replace") if key.startswith(_OTHERS) else repr(key)
