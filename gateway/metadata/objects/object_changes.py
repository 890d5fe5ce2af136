"""Streams changes to current objects as any process commits them.

The changes come from a metadata watch, so they add no cost to writes. The watch does not show who
made a change; notifications that need this are queued (`gateway.metadata.objects.event_queue`).
"""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Final, NamedTuple

from gateway.metadata import keys
from gateway.metadata.content import has_uploaded_parts
from gateway.metadata.entries import etag_text
from gateway.metadata.objects.event_queue import DELETE_EVENT, MARKER_CREATED_EVENT
from gateway.metadata.records import ObjectRecord
from gateway.metadata.unreadable import record_or_placeholder
from placement.errors import RevisionCompacted
from placement.ids import BucketId
from placement.metastore.interface import (
    Event,
    KeyValue,
    Metastore,
    Range,
    prefix_end,
)
from placement.metastore.pages import get_all

CHANGE_STREAMS_MAX: Final = 200
"""Maximum number of change streams per process. Each holds one batch of up to about 4 MB."""


class ObjectChange(NamedTuple):
    """A change to a current object. Later changes have a higher `revision`.

    `event` is the notification event name without "s3:". `record` is the new object, the delete
    marker or the deleted object, or None if that is no longer known.
    """

    event: str
    bucket_id: BucketId
    key: str
    record: ObjectRecord | None
    revision: int


class TooManyChangeStreams(Exception):
    """This process already serves `CHANGE_STREAMS_MAX` streams. Retry or use another gateway."""


class ObjectChanges:
    """Provides streams of object changes, and limits their number. One per process."""

    def __init__(self, metastore: Metastore) -> None:
        self._metastore = metastore
        self._followers = 0

    @property
    def is_full(self) -> bool:
        return self._followers >= CHANGE_STREAMS_MAX

    async def follow(self, bucket_id: BucketId | None) -> AsyncGenerator[list[ObjectChange]]:
        """Yield batches of future changes in one bucket, or in all if `bucket_id` is None.

        The first batch is empty and signals that the watch is established. Raises TooManyChangeStreams,
        or a metadata store error if the consumer falls too far behind.
        """
        if self.is_full:
            raise TooManyChangeStreams
        prefix = keys.OBJECTS if bucket_id is None else keys.current_objects_prefix(bucket_id)
        self._followers += 1
        try:
            watch = self._metastore.watch(prefix, prefix_end(prefix), previous=True)
            async with aclosing(watch) as batches:  # type: ignore[type-var]
                async for batch in batches:
                    markers = await self._read_delete_markers(
                        [each for each in batch.events if each.deleted]
                    )
                    changes = [
                        to_object_change(each, markers.get(each.kv)) for each in batch.events
                    ]
                    yield [change for change in changes if change is not None]
        finally:
            self._followers -= 1

    async def _read_delete_markers(self, deletions: list[Event]) -> dict[KeyValue, ObjectRecord]:
        """Return the delete markers that replaced these objects, keyed by each event's `kv`."""
        found: dict[KeyValue, ObjectRecord] = {}
        newest = await get_all(
            self._metastore, [keys.delete_marker_key(each.kv.key) for each in deletions]
        )
        for deletion, marker in zip(deletions, newest, strict=True):
            if marker is not None or _was_versioned_object(deletion):
                marker = await self._find_marker_of_deletion(deletion, marker)
            if marker is not None:
                found[deletion.kv] = record_or_placeholder(marker.key, marker.value)
        return found

    async def _find_marker_of_deletion(
        self, deletion: Event, newest: KeyValue | None
    ) -> KeyValue | None:
        """Return the delete marker that a deletion created, even if it was replaced since."""
        revision = deletion.kv.mod_revision
        if newest is not None and newest.mod_revision == revision:
            return newest
        try:
            key = keys.delete_marker_key(deletion.kv.key)
            found = await self._metastore.range(Range(key, revision=revision))
        except RevisionCompacted:
            return None
        return found.kvs[0] if found.kvs else None


def _was_versioned_object(deletion: Event) -> bool:
    previous = deletion.previous
    return previous is not None and record_or_placeholder(previous.key, previous.value).order > 0


def to_object_change(event: Event, marker: ObjectRecord | None = None) -> ObjectChange | None:
    """Convert a watch event to an object change, or None if only settings or storage changed."""
    record_key, revision = event.kv.key, event.kv.mod_revision
    before = (
        None if event.previous is None else record_or_placeholder(record_key, event.previous.value)
    )
    record: ObjectRecord | None
    if marker is not None:
        name, record = f"ObjectRemoved:{MARKER_CREATED_EVENT}", marker
    elif event.deleted:
        name, record = f"ObjectRemoved:{DELETE_EVENT}", before
    else:
        record = record_or_placeholder(record_key, event.kv.value)
        if before is not None and _content_identity(before) == _content_identity(record):
            return None
        if before is not None and record.order < before.order:  # a delete exposed an older version
            name, record = f"ObjectRemoved:{DELETE_EVENT}", before
        else:
            name = f"ObjectCreated:{_infer_write_event_type(record)}"
    return ObjectChange(
        name,
        BucketId(record_key[len(keys.OBJECTS) :][:8]),
        keys.s3_key_of_record_key(record_key).decode(),
        record,
        revision,
    )


def _content_identity(record: ObjectRecord) -> tuple[object, ...]:
    return record.version_id, record.modified_ms, record.size_bytes, etag_text(record)


def _infer_write_event_type(record: ObjectRecord) -> str:
    """Infer the write event type from a record. Re-encrypted copies and POSTs look like PUTs."""
    if record.group_owner:
        return "Copy"
    return "CompleteMultipartUpload" if has_uploaded_parts(record) else "Put"
