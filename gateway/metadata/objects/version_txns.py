"""Builds the transactions that add and delete versions, with their events and replication tasks."""

from collections.abc import Sequence

import msgspec

from gateway.domain.notifications import EventCause
from gateway.metadata import keys
from gateway.metadata.buckets.replication import queue_new_version, queue_promoted_version
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.objects import versions
from gateway.metadata.objects.event_queue import DELETE_EVENT, MARKER_CREATED_EVENT, queue_event
from gateway.metadata.objects.versions import KeyState
from gateway.metadata.records import ObjectRecord, encode
from gateway.metadata.transactions.blob_groups import build_nested_txn
from placement.metastore.interface import (
    Compare,
    Operation,
    Txn,
    key_absent_condition,
    key_unchanged_condition,
)


class RecordChange(msgspec.Struct, frozen=True, gc=False):
    """The conditions and writes that store `record` under one key, and delete `replaced`."""

    record: ObjectRecord
    replaced: ObjectEntry | None
    compares: tuple[Compare, ...]
    operations: tuple[Operation, ...]


def add_version(
    entry: BucketEntry,
    state: KeyState,
    record: ObjectRecord,
    cause: EventCause | None,
    now_ms: int,
    *,
    reduced_width: bool = False,
) -> RecordChange:
    """Add a version or delete marker, which has its final id and order, to a versioned bucket.

    It becomes current if its order is the highest. `reduced_width` queues it for re-encoding.
    """
    record_key = state.object_key
    record, tasks = queue_new_version(entry, record_key, record, cause, now_ms)
    kind = MARKER_CREATED_EVENT if record.delete_marker else ""
    events = queue_event(entry, cause, record_key, record, now_ms, kind=kind)
    compares: tuple[Compare, ...] = state.compares
    if state.null is not None:
        compares += (_version_unchanged_condition(state.null),)
    if record.order > state.order:
        writes = versions.make_current_writes(state, record, encode(record), now_ms)
    else:
        record_key, writes = versions.insert_noncurrent_writes(state, record)
        compares += (key_absent_condition(record_key),)
    if reduced_width:
        writes.put(keys.reencode_marker_key(record_key), b"")
    replaced = versions.replaced_null_version(state, record)
    return RecordChange(record, replaced, compares, writes.operations((*events, *tasks)))


def delete_txn(
    entry: BucketEntry, targets: Sequence[ObjectEntry], cause: EventCause | None, now_ms: int
) -> Txn:
    """Delete noncurrent versions, or objects of an unversioned bucket: all of them or none.

    There may be at most `DELETES_PER_TXN_MAX` targets. Their commit ids must differ, because an
    event's key contains the commit id.
    """
    events: list[Operation] = []
    if entry.notifications:
        for each in targets:
            events += queue_event(
                entry, cause, each.record_key, each.record, now_ms, kind=DELETE_EVENT
            )
    compares = (entry.unchanged_condition_for(cause), *map(_version_unchanged_condition, targets))
    return build_nested_txn(compares, versions.remove(targets, now_ms).operations(events))


def delete_current_txn(
    entry: BucketEntry,
    state: KeyState,
    newest: ObjectEntry | None,
    cause: EventCause | None,
    now_ms: int,
    *,
    reduced_width: bool = False,
) -> Txn:
    """Delete a key's current version, and make the `newest` of its other versions current.

    `reduced_width` means that `newest` is queued for re-encoding.
    """
    assert state.present is not None
    events = queue_event(
        entry, cause, state.object_key, state.present.record, now_ms, kind=DELETE_EVENT
    )
    if newest is not None:
        newest, tasks = queue_promoted_version(entry, state.present.record, newest, cause, now_ms)
        events = (*events, *tasks)
    writes = versions.promote(state, newest, reduced_width=reduced_width, now_ms=now_ms)
    compares = (entry.unchanged_condition_for(cause), *state.compares)
    return Txn(
        compares if newest is None else (*compares, _version_unchanged_condition(newest)),
        writes.operations(events),
    )


def _version_unchanged_condition(version: ObjectEntry) -> Compare:
    return key_unchanged_condition(version.record_key, version.mod_revision)
