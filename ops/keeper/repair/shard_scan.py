"""Lists every blob in the metadata and the locations of its shards, in pages."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Container, Mapping, Sequence
from functools import partial
from operator import itemgetter
from typing import NamedTuple

import msgspec

from gateway.blobs.content.manifest import read_manifest
from gateway.blobs.errors import ObjectsError
from gateway.blobs.store import ObjectStore
from gateway.metadata import keys
from gateway.metadata.content import (
    NoData,
    SingleBlob,
    content_of,
    direct_blobs,
    inline_blobs,
    owned_content,
    require_complete,
)
from gateway.metadata.families import OBJECT_DATA, family_of, held_content
from gateway.metadata.history_format.history_records import NO_OBJECT, PURGED
from gateway.metadata.records import BlobRef, ObjectRecord, ObjectRecordDamaged, Record, RecordError
from ops.keeper.batches import chunks
from ops.keeper.repair.loss_tolerance import loss_tolerance
from ops.keeper.tolerant_reads import try_decode
from placement.cluster_map import MapDrive
from placement.hashing import Placement
from placement.ids import BlobId, DriveId
from placement.metastore.interface import KeyValue, Metastore, Range, prefix_end
from placement.metastore.pages import get_all, iter_pages_with_prefix
from placement.runtime.supervised_tasks import gather_all
from storage_node.interface import NodeInterface, ShardHolder

PAGE_RECORDS = 500
PAGE_REFERENCES = 100
PAGE_BLOBS = 2000
"""The most parts in one page of objects. This bounds memory: a part's locations take 2 KB, and an
object has up to 10,000 parts.
"""
_PART_ENTRY_BYTES_MIN = 32
"""The minimum size of an entry in a part table."""
BLOBS_PER_CALL = 128
"""The number of blobs per request to a node. It is small, so that client requests are not
delayed.
"""
BLOBS_PER_NODE = 64
LOOKUPS_PER_CALL = 256
"""The number of lookups of one blob on one drive per request to a node."""
_MARKER_PREFIXES = (keys.DELETE_MARKERS, *keys.HISTORY_RECORD_PREFIXES)


class ShardLocation(msgspec.Struct, frozen=True):
    """The node and drive that hold a shard."""

    node: str
    drive: DriveId


class LocatedBlob(msgspec.Struct):
    """A blob and the locations of its shards by index. Repair updates it as it moves shards."""

    ref: BlobRef
    shards: dict[int, list[ShardLocation]]

    @property
    def missing(self) -> tuple[int, ...]:
        """The shard indexes that no drive holds."""
        return tuple(i for i in range(self.ref.k + self.ref.m) if not self.shards.get(i))

    @property
    def drives_by_index(self) -> dict[int, list[DriveId]]:
        return {i: [location.drive for location in held] for i, held in self.shards.items()}

    @property
    def drives(self) -> set[DriveId]:
        return {location.drive for held in self.shards.values() for location in held}

    @property
    def tolerance(self) -> int:
        """How many more drives the blob can lose. Negative if the blob is unreadable."""
        return loss_tolerance(list(self.drives_by_index.values()), self.ref.k)

    def is_correctly_placed(self, order: Sequence[MapDrive]) -> bool:
        """Return whether every shard exists exactly once, on its preferred drive in `order`."""
        width = self.ref.k + self.ref.m
        if len(order) < width:
            return False
        for index in range(width):
            held = self.shards.get(index)
            if not held or len(held) > 1 or held[0].drive != order[index].drive_id:
                return False
        return True

    def has_exclusive_drive(self, index: int) -> bool:
        """Return whether shard `index` is on a drive that holds no other shard of the blob."""
        others = {h.drive for i, held in self.shards.items() if i != index for h in held}
        return any(location.drive not in others for location in self.shards.get(index, ()))


PlacedBlob = tuple[BlobRef, Sequence[MapDrive]]
"""A blob that has each shard on its preferred drive, and those drives by shard index."""


class ScanPosition(NamedTuple):
    """A position in the metadata scan: the kind of record (`step`), and the next key."""

    step: int = 0
    key: bytes = b""


class BlobPage(msgspec.Struct):
    """The blobs of a page of records, and the position of the next page.

    `unlisted` holds the part tables that could not be read, and `damaged` the records that could
    not be decoded. A blob that several records share is in `counted` on only one page of a scan.
    """

    next: ScanPosition = ScanPosition()
    refs: list[BlobRef] = msgspec.field(default_factory=list)
    counted: set[bytes] = msgspec.field(default_factory=set)
    unlisted: list[tuple[BlobRef, Exception]] = msgspec.field(default_factory=list)
    damaged: list[KeyValue] = msgspec.field(default_factory=list)


_RecordPages = AsyncIterator[tuple[Sequence[KeyValue], bytes, Container[bytes]]]
"""Pages of metadata records. Each has the key at which the scan continues, and the keys of the
records that stand in for the first owner of their blobs.
"""


def blobs_per_lookup(node_count: int) -> int:
    """Return how many blobs to locate together, so that calls per blob do not grow with the nodes."""
    return min(BLOBS_PER_NODE * node_count, 2 * PAGE_BLOBS)


async def scan_blob_pages(
    metastore: Metastore,
    objects: ObjectStore,
    start: ScanPosition = ScanPosition(),  # noqa: B008
    blobs_min: int = 0,
) -> AsyncGenerator[BlobPage]:
    """Yield pages of the blobs of parts, uploads, objects, versions, history and metadata snapshots.

    A blob may be yielded twice. The scan is not atomic, so records that a blob can move to are read
    after those it can move from: parts become objects, and objects are copied and renamed.

    Pages of one step are joined until they hold `blobs_min` blobs or records.
    """
    steps: tuple[Callable[[bytes], _RecordPages], ...] = (
        partial(_pages_with_prefix, metastore, keys.PARTS, PAGE_RECORDS),
        partial(_pages_with_prefix, metastore, keys.UPLOADS, PAGE_RECORDS),
        partial(_all_versions, metastore),
        partial(_objects_sharing_blobs, metastore),
        partial(_pages_with_prefix, metastore, keys.SNAPSHOT_PARTS, PAGE_RECORDS),
        *(partial(_damaged_markers, metastore, prefix) for prefix in _MARKER_PREFIXES),
    )
    for step, read in list(enumerate(steps))[start.step :]:
        page, records = BlobPage(), 0
        async for kvs, key, heirs in read(start.key if step == start.step else b""):
            page.next, records = ScanPosition(step, key), records + (len(kvs) or PAGE_REFERENCES)
            for kv in kvs:
                await _add_blobs(page, kv, objects, is_heir=kv.key in heirs)
            if max(len(page.refs), records) >= blobs_min:
                yield page
                page, records = BlobPage(), 0
        if records:
            yield page


async def _add_blobs(page: BlobPage, kv: KeyValue, objects: ObjectStore, *, is_heir: bool) -> None:
    family = family_of(kv.key)
    if family is None or (record := try_decode(family.record_type, kv)) is None:
        page.damaged.append(kv)
        return
    content = held_content(record)
    page.refs += direct_blobs(content)
    is_borrowed = isinstance(record, ObjectRecord) and record.group_owner and not is_heir
    owned = NoData() if is_borrowed else owned_content(content)
    page.counted.update([ref.blob for ref in direct_blobs(owned)])
    if isinstance(content, SingleBlob):
        return
    try:
        listed = await read_manifest(content.manifest, objects)
        page.refs += (part.data for part in listed)
        page.counted.update(part.data.blob for part in listed if owned.manifest)
        require_complete(content, listed + content.parts)
    except ObjectRecordDamaged:
        page.damaged.append(kv)
    except (ObjectsError, RecordError) as error:
        assert content.manifest is not None
        page.unlisted.append((content.manifest, error))


async def _damaged_markers(metastore: Metastore, prefix: bytes, start: bytes) -> _RecordPages:
    """Yield only damaged records. No other step reads the delete markers under this prefix."""
    async for kvs, key, _ in _pages_with_prefix(metastore, prefix, PAGE_RECORDS, start):
        records = [kv for kv in kvs if kv.value not in (NO_OBJECT, PURGED)]
        yield [kv for kv in records if try_decode(ObjectRecord, kv) is None], key, ()


async def _pages_with_prefix(
    metastore: Metastore, prefix: bytes, page_keys: int, start: bytes
) -> _RecordPages:
    async for page in iter_pages_with_prefix(metastore, prefix, page_keys=page_keys, start=start):
        if page.kvs:
            yield page.kvs, page.kvs[-1].key + b"\x00", ()


async def scan_versions(
    metastore: Metastore, within: bytes = b"", start: bytes = b""
) -> AsyncIterator[list[KeyValue]]:
    """Yield pages of objects and their versions.

    All versions of a key are read atomically, so a version that becomes or stops being current is
    not missed, unless the key has more versions than fit into a page. `within` is a key prefix and
    `start` the first key, both without the family prefix.
    """
    ends = [prefix_end(family + within) for family in (keys.OBJECTS, keys.VERSIONS)]
    start = max(start, within)
    while True:
        current, others = await metastore.read(
            [
                Range(family + start, end, limit=PAGE_RECORDS)
                for family, end in zip((keys.OBJECTS, keys.VERSIONS), ends, strict=True)
            ]
        )
        kvs = sorted((*current.kvs, *others.kvs), key=lambda kv: kv.key[2:])
        cuts = [result.kvs[-1].key for result in (current, others) if result.more]
        if not cuts:
            yield kvs
            return
        last = min(cuts, key=lambda key: key[2:])
        # The last key's versions may be incomplete. Read it again in the next page, unless it is
        # the only key.
        whole = keys.current_key_of_version(last)[2:]
        before = [kv for kv in kvs if kv.key[2:] < whole]
        if before:
            yield before
            start = whole
            continue
        yield [kv for kv in kvs if kv.key[2:] <= last[2:]]
        start = last[2:] + b"\x00"


async def _all_versions(metastore: Metastore, start: bytes) -> _RecordPages:
    """Yield pages of all objects and versions, with a bounded number of parts in each page.

    The rest of a split page is read again when it is needed, so that objects deleted by then do not
    count as lost.
    """
    is_split = True
    while is_split:
        is_split = False
        async for kvs in scan_versions(metastore, start=start):
            some = _take_objects_within_part_limit(kvs)
            if is_split := len(some) < len(kvs):
                start = kvs[len(some)].key[2:]
                yield some, start, ()
                break
            if some:
                yield some, some[-1].key[2:] + b"\x00", ()


def _take_objects_within_part_limit(kvs: list[KeyValue]) -> list[KeyValue]:
    """Return the leading objects that have at most `PAGE_BLOBS` parts in total, but at least one.

    The versions of a key stay together, unless they alone exceed the limit.
    """
    count = 0
    for number, kv in enumerate(kvs):
        count += _part_count(kv)
        if number and count > PAGE_BLOBS:
            whole = keys.current_key_of_version(kv.key)
            same = sum(keys.current_key_of_version(other.key) == whole for other in kvs[:number])
            return kvs[: (number - same) or number]
    return kvs


def _part_count(kv: KeyValue) -> int:
    if (record := try_decode(ObjectRecord, kv)) is None:
        return 0
    content = content_of(record)
    table_bytes = 0 if content.manifest is None else content.manifest.size_bytes
    return len(inline_blobs(content)) + table_bytes // _PART_ENTRY_BYTES_MIN


async def _objects_sharing_blobs(metastore: Metastore, start: bytes) -> _RecordPages:
    """Yield pages of the records that hold a reference, except most noncurrent versions.

    This finds an object that was copied or renamed to a key that the scan had already passed, and
    whose source was deleted. It also finds one that moved into its bucket's history in between,
    and the earlier manifests of appended objects, which only their base records list.
    """
    group = keys.group_of_reference(start)
    async for kvs, end, _ in _pages_with_prefix(
        metastore, keys.BLOB_GROUP_REFERENCES, PAGE_REFERENCES, start
    ):
        left, firsts = [], set()
        for reference in (kv.key for kv in kvs):
            key = keys.record_key_of_reference(reference)
            if group != (group := keys.group_of_reference(reference)):
                firsts.add(key)
            if family_of(key) == OBJECT_DATA and (
                key in firsts or not key.startswith(keys.VERSIONS)
            ):
                left.append((reference, key))
        while True:
            records = await metastore.get_many([key for _, key in left]) if left else ()
            found = [(pair, kv) for pair, kv in zip(left, records, strict=True) if kv is not None]
            some = _take_objects_within_part_limit([kv for _, kv in found])
            left = [pair for pair, _ in found[len(some) :]]
            heirs = await _find_heirs(metastore, [kv for kv in some if kv.key in firsts])
            yield some, found[len(some) - 1][0][0] + b"\x00" if left else end, heirs
            if not left:
                break


async def _find_heirs(metastore: Metastore, users: Sequence[KeyValue]) -> set[bytes]:
    """Return the keys of the records whose blob group no longer has its first owner."""
    records = {
        kv.key: one for kv in users if (one := try_decode(ObjectRecord, kv)) and one.group_owner
    }
    stored = await get_all(metastore, [record.group_owner for record in records.values()])
    owners = (try_decode(ObjectRecord, kv) for kv in stored)
    owned = {owner.group for owner in owners if owner and not owner.group_owner}
    return {key for key, record in records.items() if record.group not in owned}


async def blobs_of(record: Record, objects: ObjectStore) -> list[BlobRef]:
    """Return the blobs that a record uses, including its part table and the parts in it."""
    content = held_content(record)
    listed = await read_manifest(content.manifest, objects)
    return [*(part.data for part in listed), *direct_blobs(content)]


async def locate_blobs(
    refs: Sequence[BlobRef], nodes: Mapping[str, NodeInterface], placement: Placement | None = None
) -> list[LocatedBlob]:
    """Locate the shards of the blobs. Raises PeerUnavailable.

    With a `placement`, the drives are asked as in `check_placement`.
    """
    if placement is not None:
        placed, others = await check_placement(refs, nodes, placement)
        return [_as_located(*blob) for blob in placed] + others
    unique, nodes = _sort_unique(refs), dict(sorted(nodes.items()))
    wanted = [BlobId(ref.blob) for ref in unique]
    responses = await gather_all([_query_shard_holders(node, wanted) for node in nodes.values()])
    return merge_locations(unique, dict(zip(nodes, responses, strict=True)))


def _as_located(ref: BlobRef, drives: Sequence[MapDrive]) -> LocatedBlob:
    return LocatedBlob(ref, {i: [ShardLocation(d.node, d.drive_id)] for i, d in enumerate(drives)})


def _sort_unique(refs: Sequence[BlobRef]) -> list[BlobRef]:
    """Sort blobs by id, because neighboring ids are adjacent in the drives' indexes."""
    by_id = {ref.blob: ref for ref in refs}
    return [by_id[blob] for blob in sorted(by_id)]


async def check_placement(
    refs: Sequence[BlobRef], nodes: Mapping[str, NodeInterface], placement: Placement
) -> tuple[list[PlacedBlob], list[LocatedBlob]]:
    """Return the blobs whose preferred drives each hold just their own shard, and locate the others.

    Only the others are looked up on all drives, so a surplus copy of a complete blob's shard is not
    reported. Raises PeerUnavailable.
    """
    nodes = dict(sorted(nodes.items()))
    lookups: dict[str, list[tuple[DriveId, BlobId]]] = {name: [] for name in nodes}
    preferred: list[PlacedBlob] = []
    held: dict[bytes, set[ShardHolder]] = {}
    for ref in _sort_unique(refs):
        blob = BlobId(ref.blob)
        drives = placement.of_blob(blob).preferred_drives(placement.partition(blob), ref.k + ref.m)
        preferred.append((ref, drives))
        held[blob] = set()
        for drive in drives:
            if drive.node in lookups:
                lookups[drive.node].append((drive.drive_id, blob))

    async def query_node(name: str) -> None:
        for some in chunks(sorted(lookups[name], key=itemgetter(0)), LOOKUPS_PER_CALL):
            wanted: dict[DriveId, list[BlobId]] = {}
            for drive, blob in some:
                wanted.setdefault(drive, []).append(blob)
            for blob, holders in (await nodes[name].holders_on(wanted)).items():
                held[blob].update(holders)

    await gather_all(map(query_node, nodes))
    placed: list[PlacedBlob] = []
    others: list[BlobRef] = []
    for ref, expected in preferred:
        in_place = {(drive.drive_id, index) for index, drive in enumerate(expected)}
        if held[ref.blob] == in_place and len(in_place) == ref.k + ref.m:
            placed.append((ref, expected))
        else:
            others.append(ref)
    return placed, await locate_blobs(others, nodes)


async def _query_shard_holders(
    node: NodeInterface, wanted: Sequence[BlobId]
) -> list[Sequence[ShardHolder]]:
    response: list[Sequence[ShardHolder]] = []
    for some in chunks(wanted, BLOBS_PER_CALL):
        response += await node.holders(some)
    return response


def merge_locations(
    refs: Sequence[BlobRef], responses: Mapping[str, Sequence[Sequence[ShardHolder]]]
) -> list[LocatedBlob]:
    """Combine the nodes' responses into each blob's shard locations. `refs` must be unique."""
    locations: list[dict[int, list[ShardLocation]]] = [{} for _ in refs]
    for name, response in responses.items():
        for ref, held, holders in zip(refs, locations, response, strict=True):
            for drive, index in holders:
                if index < ref.k + ref.m:  # a larger index comes from a damaged drive index
                    held.setdefault(index, []).append(ShardLocation(name, drive))
    return [LocatedBlob(ref, held) for ref, held in zip(refs, locations, strict=True)]
