"""Counts metadata records that cannot be decoded, and repairs them from the drives.

The drives hold two copies of a record: the metadata snapshot has it as of half a minute ago, and
the envelopes of its blob's shards have it as first written. Either may be outdated, so a copy is
restored only if `record_proof` shows that it is the damaged record. Other records are reported.
"""

import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Container, Mapping, Sequence
from contextlib import aclosing
from typing import NamedTuple

import msgspec

from gateway.blobs.errors import ObjectsError
from gateway.blobs.store import ObjectStore
from gateway.metadata import keys
from gateway.metadata.families import FAMILIES, family_of
from gateway.metadata.records import ObjectRecord, Record, RecordError, decode, encode
from gateway.metadata.snapshots import SnapshotPart, decode_changes
from gateway.metadata.unreadable import with_version_order
from ops.keeper.job_status import DamagedRecordsStatus
from ops.keeper.repair.record_proof import is_proven_original
from ops.keeper.tolerant_reads import try_decode
from placement.errors import PeerUnavailable
from placement.ids import BlobId
from placement.metastore.interface import KeyValue, Metastore, Operation, Put
from placement.metastore.pages import iter_keys_with_prefix
from placement.metastore.writes import write_if_unchanged
from storage_node.formats.shard import ShardEnvelope, decode_envelope
from storage_node.interface import NodeInterface, ShardInfo

REPAIRS_PER_SCAN_MAX = 100
"""The most records repaired after one shard scan. The rest wait for the next scan."""
KEYS_SHOWN_MAX = 10
PAGE_RECORDS = 500
ID_SIZE_BYTES = 16
BLOB_ID_SEARCH_BYTES = 2048
"""A record's blob id is within this many bytes of its start."""
_OBJECT_KEY_PREFIXES = (
    keys.OBJECTS,
    keys.DELETE_MARKERS,
    keys.VERSIONS,
    *keys.HISTORY_RECORD_PREFIXES,
)
_UNSCANNED_KEY_PREFIXES = tuple(
    prefix
    for prefix, family in FAMILIES.items()
    if not family.holds_blobs and prefix != keys.DELETE_MARKERS
)
"""The key prefixes that the shard scan does not read, because their records refer to no blobs."""

log = logging.getLogger("ostraka.keeper.records")


class _OriginalRecord(NamedTuple):
    """The key and value that a record had when it was damaged."""

    key: bytes
    value: bytes


class DamagedRecordRepair(msgspec.Struct):
    """Collects the damaged metadata records that a shard scan finds, and repairs them afterward.

    `count` is the number that remained damaged after the last scan, and `left` names some of them.
    """

    metastore: Metastore
    objects: ObjectStore
    nodes: Mapping[str, NodeInterface]
    count: int = 0
    left: tuple[str, ...] = ()
    repaired: int = 0
    scanned: set[bytes] = msgspec.field(default_factory=set)
    """The keys of all those that hold blobs, which the redundancy count also finds."""
    _found: list[KeyValue] = msgspec.field(default_factory=list)
    _found_keys: set[bytes] = msgspec.field(default_factory=set)

    def begin(self) -> None:
        """Reset the collected records at the start of a shard scan."""
        self._found, self._found_keys = [], set()

    def add_damaged_record(self, kv: KeyValue) -> None:
        if kv.key in self._found_keys:
            return  # found twice: by its key and through its reference
        self._found_keys.add(kv.key)
        if len(self._found) < REPAIRS_PER_SCAN_MAX:
            self._found.append(kv)

    async def repair(self) -> bool:
        """Repair the collected records at the end of a shard scan.

        Return True if any record was repaired, in which case its blobs have yet to be scanned.
        """
        for family in _UNSCANNED_KEY_PREFIXES:
            async for kv in iter_keys_with_prefix(self.metastore, family, page_keys=PAGE_RECORDS):
                if _try_decode(kv.key, kv.value) is None:
                    self.add_damaged_record(kv)
        found, left = self._found, []
        # Repair the records of snapshot parts first, because the other records are read from those
        # parts.
        found.sort(key=lambda kv: not kv.key.startswith(keys.SNAPSHOT_PARTS))
        snapshots: dict[bytes, _OriginalRecord] | None = None
        for kv in found:
            if snapshots is None and not kv.key.startswith(keys.SNAPSHOT_PARTS):
                snapshots = await self._read_from_snapshots(found)
            if await self._repair_record(kv, (snapshots or {}).get(kv.key)):
                self._found_keys.discard(kv.key)
                log.warning(
                    "the metadata record of %s was damaged and has been repaired",
                    format_record_key(kv.key),
                )
            else:
                log.error(
                    "the metadata record of %s is damaged, and the drives hold no exact copy of it",
                    format_record_key(kv.key),
                )
                left.append(format_record_key(kv.key))
        repaired = len(found) - len(left)
        self.repaired += repaired
        self.count = len(self._found_keys)
        self.scanned = {
            key for key in self._found_keys if not key.startswith(_UNSCANNED_KEY_PREFIXES)
        }
        self.left = tuple(left[:KEYS_SHOWN_MAX])
        return repaired > 0

    def status(self) -> DamagedRecordsStatus:
        return DamagedRecordsStatus(self.count, self.repaired, list(self.left))

    async def _repair_record(self, kv: KeyValue, from_snapshot: _OriginalRecord | None) -> bool:
        original = from_snapshot or await self._read_from_shards(kv)
        if original is None:
            return False
        if original.key == kv.key:
            return await write_if_unchanged(self.metastore, kv, Put(kv.key, original.value))
        # The record was moved while it was damaged, so it lacks the changes that a move makes.
        record = decode(ObjectRecord, original.value)
        if kv.key.startswith(keys.VERSIONS):
            record = await self._with_id_for_version_key(kv.key, record)
        record = _as_moved(record, original.key, kv.key)
        writes: list[Operation] = [Put(kv.key, encode(record))]
        if record.group_owner:
            writes.append(Put(keys.group_reference_key(record.group, kv.key), b""))
        return await write_if_unchanged(self.metastore, kv, *writes)

    async def _with_id_for_version_key(self, key: bytes, record: ObjectRecord) -> ObjectRecord:
        """Return a recovered version record, with its id changed if needed to match its `key`.

        A record that became noncurrent while it was damaged has a key that does not match its id.
        """
        order = keys.order_of_version(key)
        is_in_place = record.order == order
        if is_in_place and not record.version_id:
            pointer_key = keys.null_version_pointer_key(keys.current_key_of_version(key))
            (pointer,) = await self.metastore.get_many([pointer_key])
            is_in_place = pointer is not None and int.from_bytes(pointer.value, "big") == order
        return record if is_in_place else with_version_order(record, order)

    async def _read_from_snapshots(self, found: Sequence[KeyValue]) -> dict[bytes, _OriginalRecord]:
        """Return the originals of damaged records that the metadata snapshots hold, by damaged key."""
        wanted: dict[bytes, list[KeyValue]] = {}
        for kv in found:
            for key in _possible_original_keys(kv.key):
                wanted.setdefault(key, []).append(kv)
        count, parts = sum(not kv.key.startswith(keys.SNAPSHOT_PARTS) for kv in found), []
        async for kv in iter_keys_with_prefix(self.metastore, keys.SNAPSHOT_PARTS, page_keys=1000):
            if part := try_decode(SnapshotPart, kv):
                parts.append(part)
            else:
                self.add_damaged_record(kv)
        originals: dict[bytes, _OriginalRecord] = {}
        values = _iter_snapshot_values(
            wanted, parts, lambda part: self.objects.read_bytes(part.data)
        )
        async with aclosing(values):
            async for key, value in values:
                for kv in wanted[key]:
                    if kv.key not in originals and _is_original(kv, key, value):
                        originals[kv.key] = _OriginalRecord(key, value)
                if len(originals) == count:
                    break
        return originals

    async def _read_from_shards(self, kv: KeyValue) -> _OriginalRecord | None:
        """Return the original of a damaged record, if the envelope of one of its shards holds it.

        Any 16 bytes of the damaged value may be the blob id, so all of them are looked up on the
        nodes.
        """
        head = kv.value[:BLOB_ID_SEARCH_BYTES]
        windows = [
            BlobId(head[at : at + ID_SIZE_BYTES]) for at in range(len(head) - ID_SIZE_BYTES + 1)
        ]
        for node in self.nodes.values():
            try:
                for infos in await node.locate(windows):
                    for info in infos:
                        if (envelope := await _read_verified_envelope(node, info)) is None:
                            continue
                        if original := _find_in_envelope(kv, envelope):
                            return original
                        break  # the blob's other shards have the same record
            except PeerUnavailable as error:
                log.info("skipping a node in the search for a damaged record: %s", error)
        return None


async def find_in_snapshots(
    damaged: Sequence[KeyValue],
    parts: Sequence[SnapshotPart],
    read: Callable[[SnapshotPart], Awaitable[bytes]],
    can_replace: Callable[[KeyValue, bytes], bool],
) -> dict[bytes, bytes]:
    """Return the newest value that can replace each damaged record, by key.

    `parts` are ordered from the oldest to the newest.
    """
    wanted = {kv.key: kv for kv in damaged}
    found: dict[bytes, bytes] = {}
    async with aclosing(_iter_snapshot_values(wanted, parts, read)) as values:
        async for key, value in values:
            if key not in found and can_replace(wanted[key], value):
                found[key] = value
                if len(found) == len(wanted):
                    break
    return found


async def _iter_snapshot_values(
    wanted: Container[bytes],
    parts: Sequence[SnapshotPart],
    read: Callable[[SnapshotPart], Awaitable[bytes]],
) -> AsyncGenerator[tuple[bytes, bytes]]:
    """Yield every value that the snapshot parts hold for the wanted keys, newest first."""
    for part in reversed(parts):
        try:
            changes = decode_changes(await read(part))
        except (ObjectsError, RecordError) as error:
            message = "skipping part %d of metadata snapshot %d, which cannot be read: %s"
            log.warning(message, part.part, part.number, error)
            continue
        for key, value in reversed(changes):
            if value is not None and key in wanted:
                yield key, value


async def _read_verified_envelope(node: NodeInterface, info: ShardInfo) -> ShardEnvelope | None:
    """Have the node verify a shard, and return its envelope, or None if the shard is damaged."""
    (found,) = await node.stat([(info.drive, info.shard)], verify=True)
    if not isinstance(found, ShardInfo):
        return None
    try:
        return decode_envelope(found.envelope)
    except ValueError:
        return None


def _find_in_envelope(damaged: KeyValue, envelope: ShardEnvelope) -> _OriginalRecord | None:
    """Return the original of a damaged record if a shard holds it, as it is or before a move."""
    key, owner_key = damaged.key, envelope.owner_key
    copies = [_OriginalRecord(key, envelope.record)]
    if key.startswith(_OBJECT_KEY_PREFIXES) and owner_key != key:
        record = _try_decode(key, envelope.record)
        if not isinstance(record, ObjectRecord):
            return None
        copies = [_OriginalRecord(key, encode(_as_moved(record, owner_key, key)))]
        if owner_key in _possible_original_keys(key):
            copies.append(_OriginalRecord(owner_key, envelope.record))
    return next((copy for copy in copies if _is_original(damaged, *copy)), None)


def _possible_original_keys(key: bytes) -> set[bytes]:
    """Return the keys that a record may have had when it was damaged.

    An overwrite or a delete moves a damaged current version to a key for versions or history.
    """
    if not key.startswith((keys.VERSIONS, *keys.HISTORY_RECORD_PREFIXES)):
        return {key}
    current = keys.current_key_of_version(key)
    return {key, current, keys.delete_marker_key(current)}


def _as_moved(record: ObjectRecord, source: bytes, target: bytes) -> ObjectRecord:
    """Return a record as it is stored after a move, when it uses its blobs through a reference."""
    owner = b"" if record.delete_marker else record.group_owner or source
    return msgspec.structs.replace(record, group_owner=b"" if owner == target else owner)


def _is_original(damaged: KeyValue, key: bytes, value: bytes) -> bool:
    family = family_of(damaged.key)
    return family is not None and is_proven_original(family.record_type, damaged.value, key, value)


def _try_decode(key: bytes, value: bytes) -> Record | None:
    family = family_of(key)
    try:
        return None if family is None else decode(family.record_type, value)
    except RecordError:
        return None


def format_record_key(key: bytes) -> str:
    if key.startswith(_OBJECT_KEY_PREFIXES):
        plain = keys.s3_key_of_record_key(keys.current_key_of_version(key)).decode(errors="replace")
        place = (
            "the history of bucket" if key.startswith(keys.HISTORY_RECORD_PREFIXES) else "bucket"
        )
        return f"{plain} in {place} {key[2:10].hex()}"
    return key.decode(errors="replace") if key.startswith(_UNSCANNED_KEY_PREFIXES) else repr(key)
