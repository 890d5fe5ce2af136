"""Reads snapshot parts and blobs from drives without any metadata."""

import logging
from collections.abc import Callable, Mapping, Sequence, Set
from contextlib import aclosing
from dataclasses import dataclass, field

from gateway.blobs.read.reader import decode_stripes, has_valid_checksums
from gateway.domain.storage.ranges import StripeGeometry, split_into_read_steps
from gateway.metadata import keys
from gateway.metadata.records import BlobRef, RecordError, decode
from gateway.metadata.snapshots import SnapshotPart, digest_of
from ops.keeper.batches import chunks
from ops.rebuild.drive_scan import ShardFilter, scan_drives
from placement.buffer import Buffer
from placement.cluster_map import ClusterMap, DriveState
from placement.errors import PeerUnavailable
from placement.fragment_binding import shard_checksum_seed
from placement.ids import BlobId, DriveId
from placement.runtime.supervised_tasks import gather_all
from storage_node.formats.shard import ShardEnvelope, decode_envelope
from storage_node.index.blob_lookup import LOOKUP_BLOBS_MAX
from storage_node.interface import (
    LOST,
    SNAPSHOT_ID_SUFFIX,
    GetShardRequest,
    NodeInterface,
    ShardId,
    ShardInfo,
    ShardOutcome,
)

log = logging.getLogger("ostraka.rebuild")


class UnreadableBlob(Exception):
    """A blob cannot be read from the available drives."""


@dataclass(frozen=True, slots=True)
class ShardAddress:
    """The node, drive and index of one shard of a blob."""

    node: str
    drive: DriveId
    index: int


@dataclass(slots=True)
class FoundSnapshotParts:
    """The snapshot parts found on the drives and their shard locations, by blob id.

    There is one part for each MiB of records and of their changes, in up to three snapshots.
    """

    parts: dict[bytes, SnapshotPart] = field(default_factory=dict)
    holders: dict[bytes, list[ShardAddress]] = field(default_factory=dict)

    def reachable_from(self, drives: Set[DriveId] | None) -> FoundSnapshotParts:
        """Return the snapshot parts with a shard on `drives` (None: all) and their predecessors."""
        if drives is None:
            return self
        known = FoundSnapshotParts()
        todo = [b for b, held in self.holders.items() if any(one.drive in drives for one in held)]
        while todo:
            blob = todo.pop()
            if blob not in known.parts and (part := self.parts.get(blob)) is not None:
                known.parts[blob], known.holders[blob] = part, self.holders[blob]
                todo += [part.before, part.changes_before]
        return known


async def count_shards(
    nodes: Mapping[str, NodeInterface], cluster_map: ClusterMap, report_gap: Callable[[str], None]
) -> int:
    """Count the shards on all readable drives. Raises PeerUnavailable.

    `report_gap` gets a message if the other drives could hold all shards of an object.
    """
    reports = [report for node in nodes.values() for report in await node.reports()]
    shards = {one.drive: one.shards for one in reports if one.condition not in LOST}
    in_use = {one.drive_id for one in cluster_map.drives if one.state is not DriveState.OUT}
    if (offline := len(in_use - shards.keys())) > cluster_map.tolerance:
        report_gap(
            f"{offline} of {len(in_use)} drives are offline, so objects may be missed. Bring them"
            " back, and repeat the command"
        )
    return sum(shards.values())


async def find_snapshot_parts(
    nodes: Mapping[str, NodeInterface],
    cluster_id: bytes,
    on_page: Callable[[int], None],
    *,
    reads_all: bool = False,
) -> FoundSnapshotParts:
    """Find the cluster's snapshot parts. `on_page` receives the number of shards passed.

    The search starts with the blobs whose id identifies them as snapshot parts, and follows each
    part's links to its predecessors. Only the index scan grows with the number of objects. Parts
    that 0.1.0 wrote have no such id, so `reads_all` reads the envelope of every shard instead.
    """
    collector = PartCollector(cluster_id)
    wanted = ShardFilter(b"" if reads_all else SNAPSHOT_ID_SUFFIX)
    async with aclosing(scan_drives(nodes, wanted)) as pages:
        async for page in pages:
            for info in page.shards:
                collector.add(page.node, info, envelope_of(info))
            on_page(page.passed)
    queried: set[bytes] = set()
    while True:
        found = collector.result()
        linked = {b for part in found.parts.values() for b in (part.before, part.changes_before)}
        if not (missing := linked - queried - found.parts.keys() - {b""}):
            return found
        queried |= missing
        for node, info in await describe_blobs(nodes, sorted(map(BlobId, missing))):
            collector.add(node, info, envelope_of(info))


async def describe_blobs(
    nodes: Mapping[str, NodeInterface], blobs: Sequence[BlobId]
) -> list[tuple[str, ShardInfo]]:
    """Return the shards of these blobs with their envelopes, and the names of their nodes."""

    async def ask(name: str) -> list[tuple[str, ShardInfo]]:
        node, shards = nodes[name], []
        for some in chunks(blobs, LOOKUP_BLOBS_MAX):
            places = [(i.drive, i.shard) for infos in await node.locate(some) for i in infos]
            results = await node.stat(places) if places else ()
            shards += [(name, info) for info in results if isinstance(info, ShardInfo)]
        return shards

    return [each for shards in await gather_all(map(ask, sorted(nodes))) for each in shards]


class PartCollector:
    """Collects snapshot parts from shard envelopes.

    Envelopes may have been read without checksum verification, so if the shards of a part disagree,
    the majority wins.
    """

    def __init__(self, cluster_id: bytes) -> None:
        self._cluster_id = cluster_id
        self._variants: dict[bytes, list[SnapshotPart]] = {}
        self._holders: dict[bytes, list[ShardAddress]] = {}

    def add(self, node: str, info: ShardInfo, envelope: ShardEnvelope | None) -> None:
        """Record a shard if it belongs to a snapshot part of this cluster."""
        if envelope is None or not envelope.owner_key.startswith(keys.SNAPSHOT_PARTS):
            return
        try:
            part = decode(SnapshotPart, envelope.record)
        except RecordError as error:
            log.warning(
                "skipping a shard of metadata snapshot part %r, whose record is damaged: %s",
                envelope.owner_key,
                error,
            )
            return
        if part.cluster_id != self._cluster_id or part.data.blob != envelope.blob:
            return
        holder = ShardAddress(node, info.drive, info.shard.index)
        if holder not in (holders := self._holders.setdefault(envelope.blob, [])):
            self._variants.setdefault(envelope.blob, []).append(part)
            holders.append(holder)
            holders.sort(key=lambda one: one.index)  # data shards need no decoding

    def result(self) -> FoundSnapshotParts:
        parts = {blob: max(parts, key=parts.count) for blob, parts in self._variants.items()}
        return FoundSnapshotParts(parts, self._holders)


def envelope_of(info: ShardInfo) -> ShardEnvelope | None:
    try:
        return decode_envelope(info.envelope)
    except ValueError as error:
        log.warning(
            "shard %s.%d has a damaged header: %s", info.shard.blob.hex(), info.shard.index, error
        )
        return None


async def read_snapshot_part(
    part: SnapshotPart, holders: list[ShardAddress], nodes: Mapping[str, NodeInterface]
) -> bytes:
    """Read a snapshot part and verify its digest. Raises UnreadableBlob."""
    data = await read_blob(part.data, holders, nodes)
    if digest_of(data) != part.digest:
        raise UnreadableBlob(
            f"part {part.part} of snapshot {part.number} does not match its digest"
        )
    return data


async def read_blob(
    ref: BlobRef, holders: list[ShardAddress], nodes: Mapping[str, NodeInterface]
) -> bytes:
    """Read a blob from any k shards whose fragments pass their checksums. Raises UnreadableBlob."""
    geometry = StripeGeometry(ref.k, ref.stripe_size_bytes, ref.size_bytes)
    parts: list[Buffer] = []
    bad: set[ShardAddress] = set()
    for step in split_into_read_steps(geometry, 0, ref.size_bytes, ref.stripe_size_bytes):
        offset = geometry.shard_offset(step.first)
        length = geometry.shard_offset(step.last) - offset
        good: dict[int, memoryview] = {}
        for holder in holders:
            if len(good) >= ref.k:
                break
            if holder in bad or holder.index in good:
                continue
            shard = ShardId(BlobId(ref.blob), holder.index)
            try:
                (body,) = await nodes[holder.node].get(
                    [GetShardRequest(holder.drive, shard, offset, length)]
                )
            except PeerUnavailable:
                body = ShardOutcome.DRIVE_FAILED
            place = shard_checksum_seed(ref.blob, holder.index, ref.k)
            if isinstance(body, ShardOutcome) or not has_valid_checksums(
                geometry, step, memoryview(body), place
            ):
                bad.add(holder)
            else:
                good[holder.index] = memoryview(body)
        if len(good) < ref.k:
            raise UnreadableBlob(
                f"only {len(good)} of the {ref.k} shards needed for blob {ref.blob.hex()} are "
                "readable"
            )
        parts += decode_stripes(geometry, ref.m, step, good)
    return b"".join(parts)
