"""Rebuilds a missing shard from k others in bounded memory."""

from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager

import msgspec

from gateway.blobs.write.staging import geometry_of
from gateway.domain.storage.ranges import CHECKSUM_SIZE_BYTES, StripeGeometry
from gateway.metadata.records import BlobRef
from placement.buffer import Buffer
from placement.codec import checksum_bytes, codec_for
from placement.fragment_binding import matches_checksum, shard_checksum_seed, stripe_checksum_seed
from placement.ids import BlobId, DriveId
from placement.runtime.priority_limiter import PriorityLimiter, Reservation
from placement.runtime.supervised_tasks import gather_all
from storage_node.interface import (
    SEGMENT_SHARD_SIZE_BYTES_MAX,
    CommitShardRequest,
    GetShardRequest,
    NodeInterface,
    PutShardRequest,
    ShardId,
    ShardOutcome,
    StagedShard,
)

STRIPES_PER_STEP = 16
"""The number of stripes rebuilt per step. A hard disk then spends more time reading than seeking."""

ReserveMemory = Callable[[int], AbstractAsyncContextManager[Reservation]]


class ShardRebuildError(Exception):
    """A shard cannot be rebuilt at present. A later attempt may succeed."""


class RebuildSource(msgspec.Struct, frozen=True):
    """The location of an intact shard to read from during a rebuild."""

    node: NodeInterface
    drive: DriveId
    index: int


class RebuildDestination(msgspec.Struct, frozen=True):
    """The location and envelope of the shard to rebuild."""

    node: NodeInterface
    drive: DriveId
    index: int
    envelope: bytes


def shard_read_order(blob: bytes, indexes: Collection[int]) -> list[int]:
    """Order shard indexes by a rotation that depends on the blob.

    All blobs of a partition have the same drives, and this spreads the reads over all of them.
    """
    ordered = sorted(indexes)
    turn = blob[-1] % len(ordered) if ordered else 0
    return ordered[turn:] + ordered[:turn]


def _no_memory_limit(size_bytes: int) -> AbstractAsyncContextManager[Reservation]:
    return PriorityLimiter(size_bytes).acquire_reservation(size_bytes, 0)


async def rebuild_shard(
    ref: BlobRef,
    sources: Mapping[int, RebuildSource],
    destination: RebuildDestination,
    reserve: ReserveMemory = _no_memory_limit,
) -> int:
    """Rebuild a shard at `destination`, and return the bytes written. Raises ShardRebuildError.

    `sources` is keyed by shard index. Damaged sources are skipped as long as k remain. A source
    with the destination's index is simply copied. Each step holds its memory through `reserve`.
    """
    geometry = geometry_of(ref)
    usable = dict(sources)
    if len(usable) < ref.k:
        raise ShardRebuildError(f"only {len(usable)} of the {ref.k} required shards are left")

    @asynccontextmanager
    async def rebuilt(first: int, last: int) -> AsyncIterator[Buffer]:
        length = geometry.shard_offset(last) - geometry.shard_offset(first)
        async with reserve(length * (1 if destination.index in usable else ref.k + 2)) as memory:
            body = await _rebuild_stripes(ref, geometry, usable, destination.index, first, last)
            memory.shrink_to(length)
            yield body

    if geometry.shard_size_bytes <= SEGMENT_SHARD_SIZE_BYTES_MAX:
        async with rebuilt(0, geometry.stripes) as body:
            return await _put_rebuilt_shard(ref, destination, body)
    return await _write_file(ref, geometry, rebuilt, destination)


async def _put_rebuilt_shard(ref: BlobRef, destination: RebuildDestination, body: Buffer) -> int:
    blob, index = BlobId(ref.blob), destination.index
    put = PutShardRequest(destination.drive, blob, index, destination.envelope, 0, len(body))
    (outcome,) = await destination.node.put([put], [body], background=True)
    if outcome is not ShardOutcome.STORED:
        raise ShardRebuildError(f"the drive returned {outcome.name}")
    return len(body)


async def _write_file(
    ref: BlobRef,
    geometry: StripeGeometry,
    rebuilt: Callable[[int, int], AbstractAsyncContextManager[Buffer]],
    destination: RebuildDestination,
) -> int:
    node, shard = destination.node, ShardId(BlobId(ref.blob), destination.index)
    (staged,) = await node.open([(destination.drive, shard)], background=True)
    if not isinstance(staged, StagedShard):
        raise ShardRebuildError(f"the drive returned {staged.name}")
    length = 0
    try:
        for first in range(0, geometry.stripes, STRIPES_PER_STEP):
            last = min(first + STRIPES_PER_STEP, geometry.stripes)
            async with rebuilt(first, last) as body:
                outcome = await node.append(staged, [body])
                length += len(body)
                del body  # its memory is no longer reserved
            if outcome is not ShardOutcome.DONE and outcome is not ShardOutcome.STORED:
                raise ShardRebuildError(f"the drive returned {outcome.name}")
        commit = CommitShardRequest(destination.drive, staged.token, destination.envelope, length)
        (outcome,) = await node.commit([commit])
    except BaseException:
        await node.abort([(destination.drive, staged.token)])
        raise
    if outcome is not ShardOutcome.STORED:
        raise ShardRebuildError(f"the drive returned {outcome.name}")
    return length


async def _rebuild_stripes(
    ref: BlobRef,
    geometry: StripeGeometry,
    sources: dict[int, RebuildSource],
    wanted: int,
    first: int,
    last: int,
) -> Buffer:
    """Return the bytes of shard `wanted` for stripes [first, last)."""
    start = geometry.shard_offset(first)
    length = geometry.shard_offset(last) - start
    if length == 0:
        return b""
    bodies: dict[int, Buffer] = {}
    good: dict[int, list[memoryview]] = {}

    async def read(index: int) -> None:
        source, shard = sources[index], ShardId(BlobId(ref.blob), index)
        (body,) = await source.node.get([GetShardRequest(source.drive, shard, start, length)])
        if not isinstance(body, ShardOutcome) and (
            fragments := verified_fragments(geometry, body, first, last, shard)
        ):
            bodies[index], good[index] = body, fragments
        else:
            del sources[index]  # do not use it for later stripes
            await source.node.report_damage(source.drive, shard)

    if wanted in sources:  # a shard that moves only needs to be copied
        await read(wanted)
        if wanted in good:
            return bodies[wanted]
    while len(good) < ref.k:
        if len(sources) < ref.k:
            raise ShardRebuildError(f"only {len(sources)} of the {ref.k} required shards are left")
        unread = [index for index in shard_read_order(ref.blob, sources) if index not in good]
        await gather_all(map(read, unread[: ref.k - len(good)]))
    return reconstruct_shard(ref, geometry, bodies, good, wanted, first)


def reconstruct_shard(
    ref: BlobRef,
    geometry: StripeGeometry,
    bodies: Mapping[int, Buffer],
    good: Mapping[int, Sequence[memoryview]],
    wanted: int,
    first: int,
) -> bytes:
    """Compute shard `wanted` from k others, given their bytes from stripe `first` on.

    `good` holds the verified fragments of each of the `bodies`.
    """
    # Use the sources' checksum format, because an older gateway may be unable to read the newer one.
    sample = max(good)
    is_placed = checksum_bytes(good[sample][0]) != memoryview(bodies[sample])[:CHECKSUM_SIZE_BYTES]
    codec = codec_for(ref.k, ref.m)
    pieces: list[Buffer] = []
    for number, stripe in enumerate(range(first, first + len(good[sample]))):
        have: dict[int, Buffer] = {index: views[number] for index, views in good.items()}
        rebuilt = codec.reconstruct(have, [wanted], geometry.stripe_bytes(stripe))[wanted]
        seed = stripe_checksum_seed(
            shard_checksum_seed(ref.blob, wanted, ref.k) if is_placed else None, stripe
        )
        pieces += (checksum_bytes(rebuilt, seed), rebuilt)
    return b"".join(pieces)


def verified_fragments(
    geometry: StripeGeometry, body: Buffer, first: int, last: int, shard: ShardId
) -> list[memoryview] | None:
    """Return the fragments of stripes [first, last), or None if one fails its checksum."""
    place, of_many = shard_checksum_seed(shard.blob, shard.index, geometry.k), geometry.stripes > 1
    view = memoryview(body)
    fragments = []
    position = 0
    for stripe in range(first, last):
        start = position + CHECKSUM_SIZE_BYTES
        position = start + geometry.fragment_bytes(stripe)
        fragment = view[start:position]
        if position > len(view):
            return None
        stored = int.from_bytes(view[start - CHECKSUM_SIZE_BYTES : start], "little")
        if not matches_checksum(fragment, stored, place, stripe, is_multi_stripe=of_many):
            return None
        fragments.append(fragment)
    return fragments
