"""Finds, page by page, the objects that cannot be read from the online drives.

A page walks each bucket's objects and versions in listing order and then its history, and asks every
node which of their shards it holds. The server keeps no state: each page returns the next cursor.
"""

import asyncio
import base64
import binascii
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from gateway.blobs.content.manifest import read_manifest
from gateway.blobs.errors import BlobDamaged
from gateway.domain.versions import format_version_id
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import BUCKET_ID_SIZE_BYTES
from gateway.metadata.content import Content, content_of, direct_blobs, require_complete
from gateway.metadata.history_format.history_records import NO_OBJECT, PURGED
from gateway.metadata.records import (
    BlobRef,
    BucketRecord,
    ObjectRecord,
    ObjectRecordDamaged,
    decode,
)
from gateway.metadata.unreadable import record_or_placeholder
from ops.admin.errors import invalid_cursor, no_such_bucket
from ops.keeper.repair.shard_scan import PAGE_RECORDS, LocatedBlob, merge_locations, scan_versions
from ops.store.clients import Clients
from placement.cluster_map import MapDrive
from placement.errors import PeerUnavailable
from placement.ids import BlobId, DriveId
from placement.metastore.interface import KeyValue, Range, prefix_end
from placement.metastore.pages import iter_keys, iter_pages_with_prefix
from storage_node.interface import READABLE, DriveReport, NodeInterface, ShardHolder

OBJECTS_PER_PAGE = 5_000
LOST_PER_PAGE = 500
PAGE_TIME_LIMIT_SECONDS = 5.0
"""The time limit for one page of results. Like the count limits, it is checked after each batch."""
BATCH_BLOBS = 100
"""The number of blobs in one query, which occupies a node for some milliseconds.

After each batch the scan pauses for as long as the batch took, leaving half the time to clients.
"""
NODE_TIMEOUT_SECONDS = 5.0
"""A node's timeout for one batch. A node that exceeds it is skipped for the rest of the page."""
BUCKETS_PER_READ = 100
_HISTORY_POSITION_PREFIX = b"\xff"
"""The prefix of a scan position inside a bucket's history. No UTF-8 object key starts with it."""


@dataclass(frozen=True, slots=True)
class UnreadableDrive:
    """An unreadable drive that may hold missing shards.

    `condition` is what its node reports, "away" if no node serves it, or "removed" if it has left
    the map.
    """

    id: str
    path: str
    node: str
    host: str
    zone: str
    condition: str


@dataclass(frozen=True, slots=True)
class LostObject:
    """An object version that cannot be read.

    A plain object is one blob, and a multipart object has one for each part. `blobs_lost` of them
    are unreadable, and the worst has `shards_left` of `shards_needed`. `is_retained` marks a version
    that was read from the bucket's history.
    """

    bucket: str
    key: str
    version_id: str
    is_latest: bool
    size_bytes: int
    shards_left: int
    shards_needed: int
    blobs_lost: int
    drives: tuple[UnreadableDrive, ...]
    is_retained: bool = False


@dataclass(frozen=True, slots=True)
class LostObjectsPage:
    """One page of unreadable object versions, found by checking `examined` versions.

    `after` is the next page's cursor, or "". `silent` lists the registered nodes that did not
    respond, whose shards were counted as missing.
    """

    objects: tuple[LostObject, ...]
    examined: int
    after: str
    silent: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ScanPosition:
    """A position in the scan: a bucket name, and a record key without its prefix and bucket id."""

    bucket: str = ""
    start: bytes = b""

    @property
    def text(self) -> str:
        """The position as an opaque cursor for the next request."""
        return base64.urlsafe_b64encode(self.bucket.encode() + b"/" + self.start).decode()

    @classmethod
    def parse(cls, text: str) -> ScanPosition:
        """Decode a cursor. An empty cursor is the start of the scan. Raises AdminError."""
        if not text:
            return cls()
        try:
            bucket, slash, start = base64.b64decode(text, b"-_", validate=True).partition(b"/")
            if not slash:
                raise ValueError("no slash")
            return cls(bucket.decode(), start)
        except (ValueError, binascii.Error) as error:
            raise invalid_cursor() from error


@dataclass(frozen=True, slots=True)
class ScannedVersion:
    """An object version's record, as the scan read it."""

    bucket: str
    kv: KeyValue
    record: ObjectRecord

    @property
    def content(self) -> Content:
        return content_of(self.record)


@dataclass(frozen=True, slots=True)
class VersionBatch:
    """Object versions that are checked for lost shards together, and where the scan resumes."""

    versions: Sequence[ScannedVersion]
    after: ScanPosition


@dataclass(slots=True)
class VersionLoss:
    """The unreadable blobs of one version, and the drives that may hold their missing shards."""

    left: int = 0
    needed: int = 0
    blobs: int = 0
    drives: dict[DriveId, MapDrive] = field(default_factory=dict)

    def add(self, blob: LocatedBlob, drives: Iterable[MapDrive]) -> None:
        """Count an unreadable blob, and note the drives that may hold its missing shards."""
        left = _count_shards(blob)
        if not self.blobs or left - blob.ref.k < self.left - self.needed:
            self.left, self.needed = left, blob.ref.k
        self.blobs += 1
        self.drives |= {drive.drive_id: drive for drive in drives}


def _count_shards(blob: LocatedBlob) -> int:
    """Return the number of distinct shard indexes that exist, even if they share drives."""
    return blob.ref.k + blob.ref.m - len(blob.missing)


class LostObjectFinder:
    """Lists the unreadable objects. `reports` returns a report for every drive in the map."""

    def __init__(
        self, clients: Clients, reports: Callable[[], Awaitable[Sequence[DriveReport]]]
    ) -> None:
        self._clients = clients
        self._reports = reports

    async def page(self, after: str = "", bucket: str = "", prefix: str = "") -> LostObjectsPage:
        """Return a page of unreadable objects, filtered by bucket and prefix. Raises AdminError."""
        position = ScanPosition.parse(after)
        clock = self._clients.clock
        until = clock.monotonic() + PAGE_TIME_LIMIT_SECONDS
        checker = _VersionLossChecker(self._clients, {r.drive: r for r in await self._reports()})
        lost: list[LostObject] = []
        examined = 0
        began = clock.monotonic()
        async for batch in self._iter_version_batches(
            position, bucket, keys.escape(prefix.encode())
        ):
            lost += await checker.find_lost(batch.versions)
            examined += len(batch.versions)
            is_full = examined >= OBJECTS_PER_PAGE or len(lost) >= LOST_PER_PAGE
            if is_full or clock.monotonic() >= until:
                return LostObjectsPage(
                    tuple(lost), examined, batch.after.text, checker.unresponsive_nodes
                )
            await clock.sleep(clock.monotonic() - began)
            began = clock.monotonic()
        return LostObjectsPage(tuple(lost), examined, "", checker.unresponsive_nodes)

    async def _iter_version_batches(
        self, position: ScanPosition, wanted: str, prefix: bytes
    ) -> AsyncIterator[VersionBatch]:
        """Yield the object versions in batches.

        An empty batch follows each bucket, so that a page can also end among many empty buckets.
        """
        async for name, record in self._iter_buckets(position, wanted):
            start = position.start if name == position.bucket else b""
            async for kvs in self._iter_records(record, prefix, start):
                for batch in _split_into_batches(name, kvs):
                    yield batch
            yield VersionBatch((), ScanPosition(f"{name}\x00"))

    async def _iter_records(
        self, bucket: BucketRecord, prefix: bytes, start: bytes
    ) -> AsyncIterator[list[KeyValue]]:
        """Yield pages of a bucket's object versions, then of those in its history, from `start`."""
        metastore, within = self._clients.metastore, bucket.bucket_id + prefix
        if not start.startswith(_HISTORY_POSITION_PREFIX):
            async for kvs in scan_versions(metastore, within, bucket.bucket_id + start):
                yield kvs
            start = _HISTORY_POSITION_PREFIX
        for family in keys.HISTORY_RECORD_PREFIXES if bucket.history is not None else ():
            first = max(start.removeprefix(_HISTORY_POSITION_PREFIX), family + within)
            if first < prefix_end(family + within):
                async for page in iter_pages_with_prefix(
                    metastore, family + within, page_keys=PAGE_RECORDS, start=first
                ):
                    yield [kv for kv in page.kvs if kv.value not in (NO_OBJECT, PURGED)]

    async def _iter_buckets(
        self, position: ScanPosition, wanted: str
    ) -> AsyncIterator[tuple[str, BucketRecord]]:
        metastore = self._clients.metastore
        if wanted:
            (kv,) = await metastore.get_many([keys.bucket(wanted)])
            if kv is None:
                raise no_such_bucket(wanted)
            if position.bucket <= wanted:
                yield wanted, decode(BucketRecord, kv.value)
            return
        request = Range(keys.bucket(position.bucket), prefix_end(keys.BUCKETS), BUCKETS_PER_READ)
        async for kv in iter_keys(metastore, request):
            yield kv.key[len(keys.BUCKETS) :].decode(), decode(BucketRecord, kv.value)


def _split_into_batches(bucket: str, kvs: Sequence[KeyValue]) -> Iterator[VersionBatch]:
    """Group versions into batches of about `BATCH_BLOBS` blobs. A manifest fills a whole batch."""
    batch: list[ScannedVersion] = []
    blobs = 0
    for kv in kvs:
        version = ScannedVersion(bucket, kv, record_or_placeholder(kv.key, kv.value))
        if version.record.delete_marker:
            continue
        own = BATCH_BLOBS if version.content.manifest else len(version.content.parts)
        if batch and blobs + own > BATCH_BLOBS:
            yield VersionBatch(batch, _position_after(batch[-1]))
            batch, blobs = [], 0
        batch.append(version)
        blobs += own
    if batch:
        yield VersionBatch(batch, _position_after(batch[-1]))


def _position_after(version: ScannedVersion) -> ScanPosition:
    if version.kv.key.startswith(keys.HISTORY_RECORD_PREFIXES):
        return ScanPosition(version.bucket, _HISTORY_POSITION_PREFIX + version.kv.key + b"\x00")
    within = version.kv.key[len(keys.OBJECTS) + BUCKET_ID_SIZE_BYTES :]
    return ScanPosition(version.bucket, within + b"\x00")


class _VersionLossChecker:
    """Finds the unreadable object versions for one result page, using fixed drive reports."""

    def __init__(self, clients: Clients, reports: dict[DriveId, DriveReport]) -> None:
        self._clients = clients
        self._reports = reports
        self._places = {drive.drive_id: drive for drive in clients.topology.map.drives}
        self._silent: set[str] = set()

    @property
    def unresponsive_nodes(self) -> tuple[str, ...]:
        """The names of the nodes that did not respond."""
        return tuple(sorted(self._silent))

    async def find_lost(self, batch: Sequence[ScannedVersion]) -> list[LostObject]:
        """Return the versions of a batch that cannot be read.

        Suspects are checked twice, because shards move and versions may be replaced or deleted
        meanwhile.
        """
        suspects = [version for version, _ in await self._find_losses(batch)]
        if not suspects:
            return []
        now = await self._clients.metastore.get_many([version.kv.key for version in suspects])
        still = [
            version
            for version, kv in zip(suspects, now, strict=True)
            if kv is not None and kv.mod_revision == version.kv.mod_revision
        ]
        return [
            self._to_lost_object(version, loss) for version, loss in await self._find_losses(still)
        ]

    async def _find_losses(
        self, batch: Sequence[ScannedVersion]
    ) -> list[tuple[ScannedVersion, VersionLoss]]:
        named = [direct_blobs(version.content) for version in batch]
        found = await self._locate_blobs([ref for refs in named for ref in refs])
        losses = []
        for version, refs in zip(batch, named, strict=True):
            loss = VersionLoss()
            self._add_unreadable(loss, [found[ref.blob] for ref in refs])
            if not loss.blobs:
                await self._check_parts(loss, version.content, found)
            if loss.blobs:
                losses.append((version, loss))
        return losses

    async def _check_parts(
        self, loss: VersionLoss, content: Content, found: dict[bytes, LocatedBlob]
    ) -> None:
        try:
            parts = await read_manifest(content.manifest, self._clients.objects)
            require_complete(content, parts + content.parts)
        except ObjectRecordDamaged:
            loss.blobs = loss.needed = 1  # the record has lost a part
            return
        except BlobDamaged:
            assert content.manifest is not None
            manifest = found[content.manifest.blob]
            loss.add(manifest, self._unreadable_drives(manifest))
            return
        for begin in range(0, len(parts), BATCH_BLOBS):
            refs = [part.data for part in parts[begin : begin + BATCH_BLOBS]]
            found = await self._locate_blobs(refs)
            self._add_unreadable(loss, [found[ref.blob] for ref in refs])

    def _add_unreadable(self, loss: VersionLoss, blobs: Sequence[LocatedBlob]) -> None:
        for blob in blobs:
            # An empty blob is readable without any shard.
            if blob.ref.size_bytes and _count_shards(blob) < blob.ref.k:
                loss.add(blob, self._unreadable_drives(blob))

    async def _locate_blobs(self, refs: Sequence[BlobRef]) -> dict[bytes, LocatedBlob]:
        if not refs:
            return {}
        unique = tuple({ref.blob: ref for ref in refs}.values())
        wanted = [BlobId(ref.blob) for ref in unique]
        nodes = self._clients.live_nodes
        names = [name for name in sorted(nodes) if name not in self._silent]
        results = await asyncio.gather(*(_locate_shards(nodes[name], wanted) for name in names))
        responses = {name: one for name, one in zip(names, results, strict=True) if one is not None}
        self._silent.update(set(names) - responses.keys())
        return {found.ref.blob: found for found in merge_locations(unique, responses)}

    def _unreadable_drives(self, blob: LocatedBlob) -> list[MapDrive]:
        """Return the unreadable drives that may hold a blob's missing shards.

        Earlier maps are consulted only if the newest map's drives are too few to restore the blob.
        """
        placement = self._clients.topology.placement
        width = blob.ref.k + blob.ref.m
        absent: dict[DriveId, MapDrive] = {}
        for homes in placement.preferred_drives_by_epoch(BlobId(blob.ref.blob), width):
            for index in blob.missing:
                if index < len(homes) and self._why_unreadable(homes[index].drive_id):
                    absent.setdefault(homes[index].drive_id, homes[index])
            if _count_shards(blob) + len(absent) >= blob.ref.k:
                break
        return list(absent.values())

    def _why_unreadable(self, drive: DriveId) -> str:
        """Return why a drive cannot be read, or "" if it can."""
        place, member = self._places.get(drive), self._clients.member
        if place is None:
            return "" if member is not None and drive in member.view.drives else "removed"
        if place.node in self._silent:
            return "silent"
        report = self._reports.get(drive)
        if report is None:
            return "away"
        return "" if report.condition in READABLE else report.condition.value

    def _to_lost_object(self, version: ScannedVersion, loss: VersionLoss) -> LostObject:
        record = version.record
        drives = [
            UnreadableDrive(
                drive.drive_id.hex(),
                report.path if (report := self._reports.get(drive.drive_id)) else "",
                drive.node,
                drive.host,
                drive.zone,
                self._why_unreadable(drive.drive_id),
            )
            for drive in loss.drives.values()
        ]
        return LostObject(
            bucket=version.bucket,
            key=keys.s3_key_of_record_key(keys.current_key_of_version(version.kv.key)).decode(),
            version_id=format_version_id(record.public_version_id),
            is_latest=version.kv.key.startswith(keys.OBJECTS),
            size_bytes=record.size_bytes,
            shards_left=loss.left,
            shards_needed=loss.needed,
            blobs_lost=loss.blobs,
            drives=tuple(sorted(drives, key=lambda drive: (drive.node, drive.path, drive.id))),
            is_retained=version.kv.key.startswith(keys.HISTORY_RECORD_PREFIXES),
        )


async def _locate_shards(
    node: NodeInterface, wanted: Sequence[BlobId]
) -> Sequence[Sequence[ShardHolder]] | None:
    """Ask a node which drives hold each blob's shards. Return None if it does not respond."""
    try:
        async with asyncio.timeout(NODE_TIMEOUT_SECONDS):
            return await node.holders(wanted)
    except PeerUnavailable, TimeoutError:
        return None
