"""Reads the envelopes of all shards of a blob, and checks that they name the same owner.

An envelope can pass its checksum and still be wrong, if it was copied from a damaged one or damaged
before it was written. A decision about a whole blob therefore considers all of its envelopes.
"""

import logging
from collections.abc import Mapping, Sequence

import msgspec

from gateway.metadata.records import BlobRef
from ops.keeper.blob_usage import blob_ref_from_envelope
from ops.keeper.repair.shard_rebuild import RebuildDestination, RebuildSource, rebuild_shard
from placement.ids import BlobId, DriveId
from storage_node.formats.shard import ShardEnvelope, decode_envelope, encode_envelope
from storage_node.interface import NodeInterface, ShardId, ShardInfo, ShardOutcome

log = logging.getLogger("ostraka.keeper.envelopes")


def owner_fields(envelope: ShardEnvelope) -> ShardEnvelope:
    """Return an envelope without the fields that may differ between the shards of a blob."""
    return msgspec.structs.replace(envelope, index=-1, record=b"", created_ms=0)


class StoredShard(msgspec.Struct, frozen=True):
    """A shard on a drive, with its decoded envelope."""

    node: NodeInterface
    drive: DriveId
    shard: ShardId
    envelope: ShardEnvelope
    age_seconds: float

    @property
    def owner(self) -> ShardEnvelope:
        """The envelope without its per-shard fields, which is equal for all shards of a blob.

        An envelope that describes a different shard is returned unchanged, so that it matches no
        other.
        """
        named = self.envelope
        if named.blob != self.shard.blob or named.index != self.shard.index:
            return named
        return owner_fields(named)

    def belongs_to(self, ref: BlobRef) -> bool:
        """Return whether the envelope describes this shard of the blob `ref`."""
        return (
            self.envelope.index == self.shard.index and blob_ref_from_envelope(self.envelope) == ref
        )


class BlobEnvelopes(msgspec.Struct, frozen=True):
    """The reachable shards of a blob. `unread` counts those that are unreadable or damaged."""

    shards: tuple[StoredShard, ...]
    unread: int

    @property
    def by_owner(self) -> list[list[StoredShard]]:
        """The shards grouped by the owning object named in their headers, largest group first."""
        groups: dict[ShardEnvelope, list[StoredShard]] = {}
        for held in self.shards:
            groups.setdefault(held.owner, []).append(held)
        return sorted(groups.values(), key=len, reverse=True)

    @property
    def age_seconds(self) -> float:
        return min((held.age_seconds for held in self.shards), default=0.0)


async def read_blob_envelopes(nodes: Mapping[str, NodeInterface], blob: BlobId) -> BlobEnvelopes:
    """Read the envelopes of a blob's shards from all nodes. Raises PeerUnavailable.

    A shard with an undecodable envelope is reported to its node as damaged.
    """
    found: list[StoredShard] = []
    unread = 0
    for node in nodes.values():
        (infos,) = await node.locate([blob])
        if not infos:
            continue
        results = await node.stat([(info.drive, info.shard) for info in infos])
        for info, result in zip(infos, results, strict=True):
            held = await shard_from_stat(node, info.drive, info.shard, result)
            if held is None:
                unread += 1
            else:
                found.append(held)
    return BlobEnvelopes(tuple(found), unread)


async def read_stored_shard(
    node: NodeInterface, drive: DriveId, shard: ShardId
) -> StoredShard | None:
    """Read one shard's envelope, or return None if it is unreadable. Raises PeerUnavailable."""
    (result,) = await node.stat([(drive, shard)])
    return await shard_from_stat(node, drive, shard, result)


async def shard_from_stat(
    node: NodeInterface, drive: DriveId, shard: ShardId, result: ShardInfo | ShardOutcome
) -> StoredShard | None:
    """Return the shard if its envelope is readable. A damaged shard is reported to its node."""
    if result is ShardOutcome.MISSING or result is ShardOutcome.DRIVE_FAILED:
        return None
    try:
        envelope = decode_envelope(b"" if isinstance(result, ShardOutcome) else result.envelope)
    except ValueError:
        await node.report_damage(drive, shard)
        return None
    age_seconds = 0.0 if isinstance(result, ShardOutcome) else result.age_seconds
    return StoredShard(node, drive, shard, envelope, age_seconds)


async def correct_envelopes(right: ShardEnvelope, all_shards: Sequence[StoredShard]) -> int:
    """Rewrite the shards whose envelope (header) differs from `right`, and return their number.

    Raises ShardRebuildError and PeerUnavailable.
    """
    sources = {
        held.shard.index: RebuildSource(held.node, held.drive, held.shard.index)
        for held in all_shards
    }
    corrected = 0
    for held in all_shards:
        wanted = msgspec.structs.replace(right, index=held.shard.index)
        if held.owner == StoredShard(held.node, held.drive, held.shard, wanted, 0.0).owner:
            continue
        log.warning(
            "shard %d of %s names the owner %r, but other shards name %r: rewriting it",
            held.shard.index, held.shard.blob.hex(), held.envelope.owner_key, right.owner_key,
        )  # fmt: skip
        destination = RebuildDestination(
            held.node, held.drive, held.shard.index, encode_envelope(wanted)
        )
        await rebuild_shard(blob_ref_from_envelope(right), sources, destination)
        corrected += 1
    return corrected
