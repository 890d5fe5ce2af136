"""Reads the pages from which a listing of versions is made."""

from collections.abc import Awaitable, Callable, Sequence

from gateway.domain.listing import StartMode
from gateway.domain.version_listing import VersionItem, VersionPage, VersionPosition
from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import ListedVersion
from gateway.metadata.unreadable import decode_versions_for_listing
from placement.metastore.interface import (
    KeyValue,
    Range,
    RangeResult,
    prefix_end,
)

SnapshotReader = Callable[[BucketEntry, Sequence[Range]], Awaitable[tuple[RangeResult, ...]]]
"""A function that reads key ranges of a bucket atomically, such as `Metadata.snapshot`."""


class BucketVersions:
    """A `VersionPageSource` that merges a bucket's current objects, markers and noncurrent versions.

    Each page is read atomically. An unversioned bucket has only current objects.
    """

    def __init__(self, snapshot: SnapshotReader, entry: BucketEntry) -> None:
        self._snapshot = snapshot
        self._entry = entry
        objects = keys.current_objects_prefix(entry.bucket_id)
        self._families: tuple[bytes, ...] = (objects,)
        if entry.record.versioning:
            self._families = (
                objects,
                keys.delete_marker_key(objects),
                keys.noncurrent_versions_prefix(objects),
            )

    async def page(
        self, prefix: bytes, start: VersionPosition, limit: int
    ) -> VersionPage[ListedVersion]:
        """Return a page of versions. Raises NoSuchBucket if the bucket was deleted or recreated."""
        ranges = [self._build_key_range(family, prefix, start, limit) for family in self._families]
        requests = [each for each in ranges if each is not None]
        if not requests:
            return VersionPage([], None)
        results = await self._snapshot(self._entry, requests)
        found: list[KeyValue] = []
        last: bytes | None = None  # every key family has been read up to here
        for result in results:
            found.extend(result.kvs)
            if result.more:
                end = result.kvs[-1].key[2:]
                last = end if last is None else min(last, end)
        if len(results) > 1:
            found.sort(key=lambda kv: kv.key[2:])
        if last is not None:
            found = [kv for kv in found if kv.key[2:] <= last]
        items = _to_listing_items(found)
        after = None
        if last is not None:
            after = VersionPosition(StartMode.AT, items[-1].key, items[-1].order)
        if start.below is not None:
            below = start.below
            items = [item for item in items if item.key != start.key or item.order < below]
        return VersionPage(items, after)

    def _build_key_range(
        self, family: bytes, prefix: bytes, start: VersionPosition, limit: int
    ) -> Range | None:
        first = family + keys.escape(prefix)
        bound = family + keys.escape(start.key)
        if start.origin is StartMode.AFTER:
            bound = prefix_end(bound + keys.KEY_TERMINATOR)
        elif start.origin is StartMode.PAST:
            bound = prefix_end(bound)
        elif start.below is not None and family.startswith(keys.VERSIONS):
            bound += keys.KEY_TERMINATOR + keys.version_order_suffix(start.below) + b"\x00"
        begin, end = max(first, bound), prefix_end(first)
        # The key's current version is read again and dropped, so leave room for it.
        limit += start.below is not None
        return Range(begin, end, limit) if begin < end else None


def _to_listing_items(found: Sequence[KeyValue]) -> list[VersionItem[ListedVersion]]:
    heads = decode_versions_for_listing(found)
    return [
        VersionItem(
            keys.s3_key_of_record_key(keys.current_key_of_version(kv.key)),
            head.order,
            head,
            latest=not kv.key.startswith(keys.VERSIONS),
        )
        for kv, head in zip(found, heads, strict=True)
    ]
