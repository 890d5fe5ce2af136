"""Lets a keeper continue the published bucket usage counts after a restart, without a rescan.

A count is brought up to date by replaying the metadata changes since its revision. An idle bucket's
count is not published again, so its revision is soon compacted. One checkpoint for all buckets
therefore records a recent revision at which the published counts were still correct.
"""

import logging
from collections.abc import AsyncIterator, Mapping
from contextlib import aclosing
from functools import partial
from typing import NamedTuple

import msgspec

from gateway.metadata import keys
from gateway.metadata.limit_records import UsageRecord
from gateway.metadata.records import Record, encode
from ops.keeper.buckets.counts import ObjectTotals, object_totals
from ops.keeper.tolerant_reads import iter_readable, try_decode
from placement.errors import RevisionCompacted
from placement.membership import records as membership
from placement.metastore.interface import Metastore, Put, Range, Txn

OUTDATED_BUCKETS_MAX = 10_000
"""The most buckets that a usage checkpoint can list as outdated. With more, it is not saved."""
WATCHED_RANGE = (keys.OBJECTS, keys.USAGE_WATCH_MARK + b"\x00")
"""The keys whose changes the accounting follows."""
_PAGE_RECORDS = 500

log = logging.getLogger("ostraka.keeper.accounting")


class UsageCheckpoint(Record, frozen=True, kw_only=True):
    """States that the published totals of objects and versions are correct at `revision`.

    It covers the usage records that were written up to `checked_revision`, except those of the
    `outdated` buckets. The statement stays true, so any keeper may write it at any time.
    """

    incarnation: int
    revision: int
    checked_revision: int
    outdated: tuple[bytes, ...]


class ResumePoint(NamedTuple):
    """A bucket's totals, and a revision at which they were correct."""

    totals: ObjectTotals
    revision: int


async def read_incarnation(metastore: Metastore) -> tuple[int, int]:
    """Return the metadata's generation number (incarnation) and its current revision.

    A rebuild, a migration and a restored backup each begin a new incarnation.
    """
    found = await metastore.range(Range(membership.CLUSTER))
    if not found.kvs:
        return 0, found.revision
    cluster = membership.decode(membership.ClusterRecord, found.kvs[0].value)
    return cluster.incarnation, found.revision


async def save_checkpoint(
    metastore: Metastore,
    incarnation: int,
    revision: int,
    totals: Mapping[bytes, ObjectTotals | None],
) -> int | None:
    """Record which buckets' stored usage is correct at `revision`, to avoid rescans later.

    Buckets whose stored usage differs from the in-memory `totals` are listed as outdated. Return
    the revision of the write, or None if that list is too long to store.
    """
    _, checked_revision = await read_incarnation(metastore)
    outdated = [
        bucket_id
        async for bucket_id, usage, _ in _iter_exact_usage(metastore, incarnation)
        if usage.revision <= revision and totals.get(bucket_id) != object_totals(usage)
    ]
    if len(outdated) > OUTDATED_BUCKETS_MAX:
        return None
    checkpoint = UsageCheckpoint(
        incarnation=incarnation,
        revision=revision,
        checked_revision=checked_revision,
        outdated=tuple(outdated),
    )
    # A nested transaction is never batched with others, so its revision contains no other change.
    put = Txn((), (Put(keys.USAGE_CHECKPOINT, encode(checkpoint)),))
    return (await metastore.txn(Txn((), (put,)))).revision


async def find_resume_points(metastore: Metastore, incarnation: int) -> dict[bytes, ResumePoint]:
    """Return, by bucket id, the saved usage totals that can be updated without a rescan."""
    checkpoint = await _read_checkpoint(metastore, incarnation)
    outdated = frozenset(checkpoint.outdated)
    points: dict[bytes, ResumePoint] = {}
    async for bucket_id, usage, written in _iter_exact_usage(metastore, incarnation):
        is_covered = written <= checkpoint.checked_revision and bucket_id not in outdated
        revision = max(usage.revision, checkpoint.revision if is_covered else 0)
        points[bucket_id] = ResumePoint(object_totals(usage), revision)
    while points:
        oldest = min(point.revision for point in points.values())
        try:
            # A watch can reach further back than a read.
            watch = metastore.watch(*WATCHED_RANGE, start_revision=oldest + 1, previous=True)
            async with aclosing(watch):  # type: ignore[type-var]
                await anext(watch)
            break
        except RevisionCompacted as compacted:
            floor = max(compacted.revision, oldest + 1)
            points = {each: point for each, point in points.items() if point.revision >= floor}
    return points


async def _read_checkpoint(metastore: Metastore, incarnation: int) -> UsageCheckpoint:
    """Return the stored usage checkpoint, or an empty one if it is unusable or outdated."""
    (stored,) = await metastore.get_many([keys.USAGE_CHECKPOINT])
    message = "the usage checkpoint cannot be read, so idle buckets are recounted: %s"
    checkpoint = try_decode(UsageCheckpoint, stored, partial(log.warning, message))
    if stored is None or checkpoint is None or checkpoint.incarnation != incarnation:
        return UsageCheckpoint(incarnation=incarnation, revision=0, checked_revision=0, outdated=())
    if stored.mod_revision == checkpoint.revision + 1:
        # Nothing else was written in between, so the counts are also correct after this write.
        # After an upgrade from 0.3.0, the embedded store's history begins there.
        return msgspec.structs.replace(checkpoint, revision=stored.mod_revision)
    return checkpoint


async def _iter_exact_usage(
    metastore: Metastore, incarnation: int
) -> AsyncIterator[tuple[bytes, UsageRecord, int]]:
    """Yield (bucket id, usage, mod_revision) for each exact count made since the last rebuild."""
    # A bucket whose record is damaged is recounted, which replaces the record.
    async for kv, usage in iter_readable(metastore, UsageRecord, keys.USAGE, _PAGE_RECORDS):
        if usage.incarnation == incarnation and 0 < usage.revision < kv.mod_revision:
            yield kv.key[len(keys.USAGE) :], usage, kv.mod_revision
