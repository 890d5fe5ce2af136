"""Finds and verifies every shard of an object, for `ostraka admin object locate`.

Shards are read blob by blob. A page ends after some seconds and returns the cursor for the next
one, so the server keeps no state.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

from gateway.blobs.errors import ObjectsError
from gateway.domain.versions import (
    VersionIdKind,
    classify_version_id,
    format_version_id,
    version_bytes,
)
from gateway.metadata import keys
from gateway.metadata.content import content_of, direct_blobs
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import BucketBusy, NoSuchBucket
from gateway.metadata.records import BlobRef, RecordError
from gateway.metadata.unreadable import entry_or_placeholder, require_readable
from ops.admin.errors import AdminError, invalid_cursor, no_such_bucket, unavailable
from ops.keeper.repair.shard_scan import blobs_of
from ops.store.clients import Clients
from placement.cluster_map import MapDrive
from placement.errors import MetastoreUnavailable, PeerUnavailable
from placement.ids import BlobId, DriveId
from storage_node.interface import READABLE, DriveReport, NodeInterface, ShardId, ShardOutcome

VERIFY_TIMEOUT_SECONDS = 60.0
"""A node's timeout for reading its shards of one blob. After it they count as missing."""
PAGE_TIME_LIMIT_SECONDS = 5.0
"""The time limit for one page of results. It is checked after each blob."""


@dataclass(frozen=True, slots=True)
class LocatedShard:
    """The location and health of one shard. `home` is true if the shard is on its preferred drive.

    `health` is "whole", "damaged", "missing", or "unreachable" if the drive is offline.
    """

    index: int
    drive: str
    path: str
    node: str
    host: str
    zone: str
    home: bool
    health: str


@dataclass(frozen=True, slots=True)
class LocatedBlob:
    """A blob's shards. `tolerance` is how many drives it can lose, negative if it is unreadable."""

    blob: str
    scheme: str
    size_bytes: int
    tolerance: int
    shards: tuple[LocatedShard, ...]


@dataclass(frozen=True, slots=True)
class ShardsPage:
    """A page of an object version's blobs. `after` is the next page's cursor, or "" at the end."""

    version_id: str
    blobs: tuple[LocatedBlob, ...]
    after: str


class ShardLocator:
    """Locates an object's shards. `reports` returns a report for every drive in the map."""

    def __init__(
        self, clients: Clients, reports: Callable[[], Awaitable[Sequence[DriveReport]]]
    ) -> None:
        self._clients = clients
        self._reports = reports

    async def page(
        self, bucket: str, key: str, version_id: str = "", after: str = ""
    ) -> ShardsPage:
        """Return a page of an object version's blobs (default: current). Raises AdminError."""
        clock = self._clients.clock
        until = clock.monotonic() + PAGE_TIME_LIMIT_SECONDS
        try:
            version = await self._require_version(bucket, key, version_id)
            refs = await self._read_blob_refs(version)
            pinned = version.record.commit_id.hex()
            begin = _parse_cursor(after, pinned)
            checker = _BlobChecker(self._clients, await self._reports())
            blobs: list[LocatedBlob] = []
            for ref in refs[begin:]:
                blobs.append(await checker.locate(ref))
                if clock.monotonic() >= until:
                    break
        except (MetastoreUnavailable, PeerUnavailable, BucketBusy) as error:
            raise unavailable(error) from error
        reached = begin + len(blobs)
        left = f"{pinned}.{reached}" if reached < len(refs) else ""
        return ShardsPage(format_version_id(version.record.public_version_id), tuple(blobs), left)

    async def _require_version(self, bucket: str, key: str, version_id: str) -> ObjectEntry:
        (kv,) = await self._clients.metastore.get_many([keys.bucket(bucket)])
        try:
            entry = self._clients.metadata.buckets.cache_entry(bucket, kv)
            found = await self._find_version(entry, key, version_id)
        except NoSuchBucket as error:
            raise no_such_bucket(bucket) from error
        if found is None or found.record.delete_marker:
            names = {"bucket": bucket, "key": key}
            if not version_id:
                message = f"There is no object {key} in {bucket}."
                raise AdminError(404, "NoSuchKey", message, "no_such_object", **names)
            what = "a delete marker" if found is not None else "missing"
            message = f"Version {version_id} of {key} in {bucket} is {what}."
            raise AdminError(
                404, "NoSuchVersion", message, "no_such_version", **names, version_id=version_id
            )
        try:
            require_readable(found)
        except RecordError as error:
            raise AdminError(
                500, "InternalError", f"{error}.", "record_damaged", bucket=bucket, key=key
            ) from error
        return found

    async def _find_version(
        self, entry: BucketEntry, key: str, version_id: str
    ) -> ObjectEntry | None:
        if version_id:
            if classify_version_id(version_id) is not VersionIdKind.NAMED:
                raise AdminError(
                    400,
                    "InvalidArgument",
                    f"{version_id} is not a version id.",
                    "invalid_version_id",
                    version_id=version_id,
                )
            versions = self._clients.metadata.versions
            return await versions.find(entry, key, version_bytes(version_id))
        object_key = entry.object_key(key)
        (kv,) = await self._clients.metastore.get_many([object_key])
        return entry_or_placeholder(object_key, kv)

    async def _read_blob_refs(self, version: ObjectEntry) -> list[BlobRef]:
        try:
            return await blobs_of(version.record, self._clients.objects)
        except ObjectsError:
            return list(direct_blobs(content_of(version.record)))  # the manifest is unreadable


def _parse_cursor(after: str, pinned: str) -> int:
    """Return the blob number in a pagination cursor.

    Raises AdminError if the cursor is malformed, or if the object was replaced, so that its commit
    differs from `pinned`.
    """
    if not after:
        return 0
    commit, dot, number = after.partition(".")
    if not dot or not number.isascii() or not number.isdecimal() or len(number) > 9:
        raise invalid_cursor()
    if commit != pinned:
        raise AdminError(
            409,
            "ConcurrentModification",
            "The object was replaced while its shards were being listed. Run the command again.",
            "object_replaced",
        )
    return int(number)


class _BlobChecker:
    """Verifies the blobs of one page, using the drive reports from the start of that page."""

    def __init__(self, clients: Clients, reports: Sequence[DriveReport]) -> None:
        self._clients = clients
        self._paths = {report.drive: report.path for report in reports}
        self._readable = {r.drive for r in reports if r.condition in READABLE}
        self._drives = {drive.drive_id: drive for drive in clients.topology.map.drives}

    async def locate(self, ref: BlobRef) -> LocatedBlob:
        blob = BlobId(ref.blob)
        order = self._clients.topology.write_order(blob, ref.k + ref.m)
        responses = await asyncio.gather(
            *(_verify_on_node(name, node, blob) for name, node in self._clients.live_nodes.items())
        )
        held = [shard for response in responses for shard in response]
        shards = []
        for index in range(ref.k + ref.m):
            home = order[index] if index < len(order) else None
            there = [shard for shard in held if shard.index == index]
            if not there:
                shards.append(self._describe_missing(index, home))
            shards += [self._describe_stored(shard, home) for shard in there]
        whole = [shard for shard in shards if shard.health == "whole"]
        tolerance = min(len({s.index for s in whole}), len({s.drive for s in whole})) - ref.k
        scheme = f"{ref.k}+{ref.m}"
        return LocatedBlob(blob.hex(), scheme, ref.size_bytes, tolerance, tuple(shards))

    def _describe_stored(self, shard: _VerifiedShard, home: MapDrive | None) -> LocatedShard:
        known = self._drives.get(shard.drive)
        return LocatedShard(
            index=shard.index,
            drive=shard.drive.hex(),
            path=self._paths.get(shard.drive, ""),
            node=shard.node,
            host=known.host if known else "",
            zone=known.zone if known else "",
            home=home is not None and home.drive_id == shard.drive,
            health="whole" if shard.is_whole else "damaged",
        )

    def _describe_missing(self, index: int, home: MapDrive | None) -> LocatedShard:
        if home is None:
            return LocatedShard(index, "", "", "", "", "", False, "missing")
        return LocatedShard(
            index=index,
            drive=home.drive_id.hex(),
            path=self._paths.get(home.drive_id, ""),
            node=home.node,
            host=home.host,
            zone=home.zone,
            home=False,
            health="missing" if home.drive_id in self._readable else "unreachable",
        )


@dataclass(frozen=True, slots=True)
class _VerifiedShard:
    """A shard on a node, and whether its content passed verification."""

    node: str
    drive: DriveId
    index: int
    is_whole: bool


async def _verify_on_node(name: str, node: NodeInterface, blob: BlobId) -> Sequence[_VerifiedShard]:
    try:
        async with asyncio.timeout(VERIFY_TIMEOUT_SECONDS):
            (infos,) = await node.locate([blob])
            wanted = [(info.drive, ShardId(blob, info.shard.index)) for info in infos]
            stats = await node.stat(wanted, verify=True) if wanted else ()
    except PeerUnavailable, TimeoutError:
        return ()
    return [
        _VerifiedShard(name, drive, shard.index, not isinstance(stat, ShardOutcome))
        for (drive, shard), stat in zip(wanted, stats, strict=True)
    ]
