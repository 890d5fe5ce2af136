"""Stores a staged blob and commits its record, retrying where that is safe."""

import asyncio
from collections.abc import Awaitable, Callable

from gateway.blobs.errors import NotEnoughDrives, PlacementChanged, WriteQuorumMissed
from gateway.blobs.store import ObjectStore
from gateway.blobs.write.staging import StagedBlob
from gateway.metadata.errors import BlobGroupReclaimed, CommitPreconditionFailed
from gateway.metadata.records import BlobRef, Record, encode
from gateway.metadata.transactions.stored_blob import ShardsNotStored, StoredBlob
from placement.errors import OutcomeUnknown

ATTEMPTS_MAX = 6


async def commit_blob[R: Record, T](
    objects: ObjectStore,
    staged: StagedBlob,
    owner_key: bytes,
    build: Callable[[BlobRef], R],
    publish: Callable[[R, bytes, StoredBlob], Awaitable[T]],
    *,
    use_carrier: bool = False,
) -> T:
    """Make a staged blob's shards durable, then publish the record that `build` creates for it.

    `publish(record, encoded record, stored)` runs the metadata transaction. With `use_carrier` it
    must run it through `stored.carrier`, which sends the shards in the same call. If drives fail or
    the map changes, the blob is staged again (with a new `BlobRef`) or its commit conditions are
    renewed. The blob is discarded after a definite failure, but never after an unknown outcome.
    """
    stored: StoredBlob | None = None
    publishing = False
    last: Exception | None = None
    try:
        for _ in range(ATTEMPTS_MAX):
            record = build(staged.ref)
            value = encode(record)
            try:
                if stored is None and use_carrier:
                    stored = objects.defer_commit(staged, owner_key, value)
                if stored is None:
                    stored = await objects.commit(staged, owner_key, value)
                publishing = True
                published = await publish(record, value, stored)
                assert stored.carrier is None or stored.carrier.are_shards_stored, (
                    "publish ignored the carrier"
                )
                return published
            except ShardsNotStored as error:
                last = error
                publishing, stored, use_carrier = False, None, False
            except (WriteQuorumMissed, BlobGroupReclaimed) as error:
                last = error
                publishing, stored = False, None
                staged = await objects.restage(staged)
            except CommitPreconditionFailed as error:
                last = error
                publishing = False
                if stored is None or error.key not in {c.key for c in stored.compares}:
                    raise
                try:
                    stored = await objects.renew(staged)
                except PlacementChanged:
                    stored = None
                    staged = await objects.restage(staged)
        raise NotEnoughDrives("drives failed repeatedly during the write") from last
    except OutcomeUnknown:
        raise
    except asyncio.CancelledError:
        if not publishing:
            await asyncio.shield(objects.discard(staged))
        raise
    except BaseException:
        await objects.discard(staged)
        raise
