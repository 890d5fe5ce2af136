"""Decodes a blob from k random shards and compares it with the client's checksum."""

import hashlib
from collections.abc import Mapping, Sequence
from enum import Enum

from gateway.blobs.write.staging import geometry_of
from gateway.metadata import keys
from gateway.metadata.content import SingleBlob, content_of
from gateway.metadata.records import BlobRef, ObjectRecord, PartRecord, RecordError, decode
from ops.keeper.blob_usage import blob_ref_from_envelope
from ops.keeper.repair.shard_rebuild import RebuildSource, verified_fragments
from ops.keeper.repair.shard_scan import locate_blobs
from placement.buffer import Buffer
from placement.codec import codec_for
from placement.hashing import Placement
from placement.ids import BlobId
from placement.runtime.clock import Clock, Randomness
from storage_node.formats.shard import ShardEnvelope
from storage_node.interface import GetShardRequest, NodeInterface, ShardId, ShardOutcome

STRIPES_PER_STEP = 4
BYTES_PER_SECOND_MAX = 16 << 20
"""The fastest that the check reads. All its bytes pass through one keeper."""


class DecodeResult(Enum):
    """The result of decoding a blob and comparing its content.

    UNDECIDED means that shards were missing, damaged or deleted, or that there was nothing to
    compare with.
    """

    SAME = "same"
    DIFFERENT = "different"
    UNDECIDED = "undecided"


class _ShardUnreadable(Exception):
    """A shard was unreadable or failed its checksums. The damage is reported separately."""


def expected_md5(envelope: ShardEnvelope) -> bytes | None:
    """Return the MD5 of the blob's bytes from the record in the envelope, or None if it is unknown.

    The ETag of an encrypted or compressed object is not the MD5 of the stored bytes.
    """
    record: ObjectRecord | PartRecord
    try:
        if envelope.owner_key.startswith((keys.OBJECTS, keys.VERSIONS)):
            record = decode(ObjectRecord, envelope.record)
            if record.etag_parts:
                return None
        elif envelope.owner_key.startswith((keys.UPLOADS, keys.PARTS)):
            record = decode(PartRecord, envelope.record)
        else:
            return None
    except RecordError:
        return None
    content = content_of(record) if isinstance(record, ObjectRecord) else record
    if not isinstance(content, SingleBlob | PartRecord) or record.encryption or content.compression:
        return None
    data = content.data
    if data.blob != envelope.blob or data.size_bytes != record.size_bytes or len(record.etag) != 16:
        return None
    return record.etag


async def check_blob(
    envelope: ShardEnvelope,
    nodes: Mapping[str, NodeInterface],
    placement: Placement,
    clock: Clock,
    randomness: Randomness,
) -> DecodeResult:
    """Locate, decode and compare the blob that an envelope describes. Raises PeerUnavailable.

    If its MD5 is known, one random set of k shards is decoded and compared with it. Otherwise two
    sets that overlap as little as possible are compared with each other.
    """
    if not envelope.size_bytes:
        return DecodeResult.UNDECIDED
    ref = blob_ref_from_envelope(envelope)
    (blob,) = await locate_blobs([ref], nodes, placement)
    sources = {
        index: RebuildSource(nodes[held[0].node], held[0].drive, index)
        for index, held in blob.shards.items()
        if held
    }
    md5 = expected_md5(envelope)
    order = sorted(sources, key=lambda _: randomness.uniform())
    chosen = [order[: ref.k]]
    if md5 is None:
        chosen.append(order[-ref.k :])
    if len(order) < ref.k or (set(chosen[0]) == set(chosen[-1]) and md5 is None):
        return DecodeResult.UNDECIDED
    geometry = geometry_of(ref)
    digest = hashlib.md5(usedforsecurity=False)
    for first in range(0, geometry.stripes, STRIPES_PER_STEP):
        last = min(first + STRIPES_PER_STEP, geometry.stripes)
        try:
            decoded, size_bytes = await _decode_with_each_shard_set(
                ref, sources, chosen, first, last
            )
        except _ShardUnreadable:
            return DecodeResult.UNDECIDED
        if any(other != decoded[0] for other in decoded[1:]):
            return DecodeResult.DIFFERENT
        digest.update(decoded[0])
        await clock.sleep(size_bytes / BYTES_PER_SECOND_MAX)
    return DecodeResult.SAME if md5 in (None, digest.digest()) else DecodeResult.DIFFERENT


async def _decode_with_each_shard_set(
    ref: BlobRef,
    sources: Mapping[int, RebuildSource],
    chosen: Sequence[Sequence[int]],
    first: int,
    last: int,
) -> tuple[list[bytes], int]:
    """Decode stripes [first, last) from each set of shards. Raises _ShardUnreadable.

    Return the decoded data of each set and the number of bytes read.
    """
    geometry = geometry_of(ref)
    start = geometry.shard_offset(first)
    length = geometry.shard_offset(last) - start
    have: dict[int, list[memoryview]] = {}
    for index in {index for some in chosen for index in some}:
        source = sources[index]
        shard = ShardId(BlobId(ref.blob), index)
        (body,) = await source.node.get([GetShardRequest(source.drive, shard, start, length)])
        if isinstance(body, ShardOutcome):
            raise _ShardUnreadable
        fragments = verified_fragments(geometry, body, first, last, shard)
        if fragments is None:
            await source.node.report_damage(source.drive, shard)
            raise _ShardUnreadable
        have[index] = fragments
    codec = codec_for(ref.k, ref.m)
    plain: list[bytes] = []
    for some in chosen:
        pieces: list[Buffer] = [
            codec.decode(
                {index: have[index][stripe - first] for index in some},
                geometry.stripe_bytes(stripe),
            )
            for stripe in range(first, last)
        ]
        plain.append(b"".join(pieces))
    return plain, length * len(have)
