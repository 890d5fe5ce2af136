"""Queues the existing objects of a bucket for replication, in pages.

Current objects come first, so that a version that is superseded during the scan is found among the
old versions. They are scanned again at the end, for versions that have become current again. A
remote store that assigns its own version ids gets only current versions, because a page may begin in
the middle of a key's versions, which are listed newest first.
"""

import logging
from collections.abc import Iterator
from functools import partial
from typing import Final

import msgspec

from gateway.metadata import keys
from gateway.metadata.buckets.replication import BackfillRecord, queue_existing_version
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import ObjectRecord, decode, encode
from ops.keeper.tolerant_reads import try_decode
from placement.metastore.interface import DeleteRange, KeyValue, Metastore, Put, Range, prefix_end
from placement.metastore.writes import write_if_unchanged

PAGE_RECORDS: Final = 60
"""The number of objects per page. One transaction must fit a delete marker and a version for
each.
"""
_PAGES_PER_COMMIT_MAX: Final = 32
"""Pages with few tasks share a commit of the cursor, which costs far more than their read."""

log = logging.getLogger("ostraka.keeper.replication")


async def queue_existing_objects(
    metastore: Metastore, entry: BucketEntry, cursor: KeyValue, *, keeps_ids: bool
) -> None:
    """Queue the next page of existing objects for replication, and advance or delete the cursor.

    `keeps_ids` is whether the remote store preserves version ids. Nothing is written if the
    backfill was restarted concurrently.
    """
    destination = keys.destination_of_queue(keys.queue_prefix_of_backfill(cursor.key))
    objects = keys.current_objects_prefix(entry.bucket_id)
    families = [objects, keys.delete_marker_key(objects)]
    if keeps_ids:
        families += [keys.noncurrent_versions_prefix(objects), objects]
    position = decode(BackfillRecord, cursor.value)
    for number in range(position.family, len(families)):
        family = families[number]
        is_begun = number == position.family and position.after
        start = position.after + b"\x00" if is_begun else family
        are_markers, tasks, after = family.startswith(keys.DELETE_MARKERS), list[Put](), b""
        for _ in range(_PAGES_PER_COMMIT_MAX):
            page = await metastore.range(Range(start, prefix_end(family), limit=PAGE_RECORDS))
            if not (kvs := page.kvs):
                break
            after, start = kvs[-1].key, kvs[-1].key + b"\x00"
            if are_markers and keeps_ids:
                kvs = (*await _versions_behind_delete_markers(metastore, kvs), *kvs)
            elif are_markers and not position.scope:
                # Only a marker that was queued before can have an object there to hide.
                kvs = tuple(
                    kv for kv in kvs if (r := try_decode(ObjectRecord, kv)) and r.replication
                )
            tasks += _task_writes(entry, destination, kvs, position)
            if not page.more or len(tasks) >= (1 if are_markers else PAGE_RECORDS):
                break
        if after:
            advanced = msgspec.structs.replace(position, family=number, after=after)
            await write_if_unchanged(metastore, cursor, *tasks, Put(cursor.key, encode(advanced)))
            return
    await write_if_unchanged(metastore, cursor, DeleteRange(cursor.key))
    assert entry.replication is not None
    name = entry.replication.destinations.get(destination)
    log.info("the existing objects of bucket %s are queued for replication to %s", entry.name, name)


async def _versions_behind_delete_markers(
    metastore: Metastore, markers: tuple[KeyValue, ...]
) -> list[KeyValue]:
    """Return the newest version behind each delete marker.

    That version is sent first. Otherwise the remote bucket's lifecycle rules could remove the lone
    marker, and the object would reappear.
    """
    versions = [
        keys.noncurrent_versions_prefix(keys.current_key_of_version(kv.key)) for kv in markers
    ]
    found = await metastore.read([Range(each, prefix_end(each), limit=1) for each in versions])
    return [kv for each in found for kv in each.kvs]


def _task_writes(
    entry: BucketEntry, destination: bytes, kvs: tuple[KeyValue, ...], scan: BackfillRecord
) -> Iterator[Put]:
    for kv in kvs:
        warn = partial(log.warning, "%r is not replicated: %s", kv.key)
        if record := try_decode(ObjectRecord, kv, warn):
            yield from queue_existing_version(entry, destination, kv.key, record, scan)
