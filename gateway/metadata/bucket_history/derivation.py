"""Works out which objects a transaction changes, and builds the writes for bucket history.

No commit path describes its own changes, so the history cannot disagree with what was committed.
"""

from collections.abc import Iterable, Iterator, Mapping

import msgspec

from gateway.domain import requesters
from gateway.metadata import keys
from gateway.metadata.content import NoData, content_of
from gateway.metadata.entries import ObjectEntry, etag_text
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import (
    CURRENT_VERSION_CHANGE_KINDS,
    Change,
    ChangeKind,
    PendingChanges,
    encode_no_object,
)
from gateway.metadata.history_format.instants import Instant
from gateway.metadata.objects.appends import looks_like_append, replaced_bytes
from gateway.metadata.records import ObjectRecord, UnreadableRecord, encode
from gateway.metadata.transactions.blob_groups import build_nested_txn
from gateway.metadata.unreadable import record_or_placeholder
from placement.metastore.interface import (
    Compare,
    ComparedKeyProperty,
    CompareOperator,
    DeleteRange,
    Operation,
    Put,
    Txn,
)

RecordWrites = dict[bytes, bytes | None]
"""The object records that a transaction writes, by key. None stands for a delete."""

_RECORD_FAMILIES = frozenset((keys.OBJECTS, keys.DELETE_MARKERS, keys.VERSIONS))
# Looking up a member of an enum is slow, and every PUT and DELETE needs these.
_PUT, _DELETE = ChangeKind.PUT, ChangeKind.DELETE
_VERSION, _EQUAL = ComparedKeyProperty.VERSION, CompareOperator.EQUAL
_UPDATABLE_FIELDS = (
    *("commit_id", "tags", "acl", "retention", "legal_hold", "hold_lifted"),
    *("replication", "replicas", "imported"),
)
_AFTER_ALL_INSTANTS = b"\xff" * keys.INSTANT_SIZE_BYTES
_EMPTY_DAMAGED_RECORD = b"\xff"
"""Saved in history for a corrupt, zero-length record, as an empty value means "no object"."""


class DerivedChange(msgspec.Struct, frozen=True, gc=False):
    """A change to an object, derived from a transaction's writes and not yet timestamped.

    `described` is the record that the change feed describes, and `retained` is the one to keep.
    """

    kind: ChangeKind
    object_key: bytes
    described: ObjectRecord | None
    retained: ObjectEntry | None
    is_append: bool = False


def flatten_nested_txns(operations: tuple[Operation, ...]) -> tuple[Operation, ...]:
    """Return a transaction's operations as a flat list, expanding nested transactions."""
    if Txn not in map(type, operations):
        return operations
    flat: list[Operation] = []
    for operation in operations:
        if type(operation) is Txn:
            assert not operation.compares, "a conditional write cannot be recorded"
            flat += flatten_nested_txns(operation.success)
        else:
            flat.append(operation)
    return tuple(flat)


def find_object_record_writes(operations: Iterable[Operation]) -> RecordWrites:
    writes: RecordWrites = {}
    for operation in operations:
        if type(operation) is Put:
            if operation.key[:2] in _RECORD_FAMILIES:
                writes[operation.key] = operation.value
        elif type(operation) is DeleteRange and operation.key[:2] in _RECORD_FAMILIES:
            assert operation.range_end is None, "the delete of a range cannot be recorded"
            writes[operation.key] = None
    return writes


def derive_changes(
    writes: RecordWrites, before: Mapping[bytes, ObjectEntry], *, is_versioned: bool
) -> list[DerivedChange]:
    """Return the object changes that a transaction's writes make, in the order of the writes.

    `before` has the current versions that are replaced or deleted, and the noncurrent versions that
    are deleted. It may also have those that are updated.
    """
    if not is_versioned:
        changes = []
        for key, value in writes.items():
            written = None if value is None else record_or_placeholder(key, value)
            change = _derive_current_version_change(key, before.get(key), written)
            if change is not None:
                changes.append(change)
        return changes
    by_object: dict[bytes, RecordWrites] = {}
    for key, value in writes.items():
        by_object.setdefault(keys.current_key_of_version(key), {})[key] = value
    return [
        change
        for object_key, own in by_object.items()
        for change in _derive_versioned_changes(object_key, own, before)
    ]


def _derive_versioned_changes(
    object_key: bytes, writes: RecordWrites, before: Mapping[bytes, ObjectEntry]
) -> Iterator[DerivedChange]:
    """Yield the changes to one key of a versioned bucket.

    A version that only moves between records does not count as changed.
    """
    old = [before[key] for key in writes if key in before]
    new = {
        key: record_or_placeholder(key, value) for key, value in writes.items() if value is not None
    }
    marker_key, change = keys.delete_marker_key(object_key), None
    if object_key in writes or marker_key in writes:
        change = _derive_current_version_change(
            object_key,
            before.get(object_key) or before.get(marker_key),
            new.get(object_key) or new.get(marker_key),
        )
    old_identities = {_version_identity(version.record) for version in old}
    new_identities = set(map(_version_identity, new.values()))
    for version in old:
        if _version_identity(version.record) not in new_identities:
            is_append = change is not None and change.is_append and change.retained is version
            yield DerivedChange(
                ChangeKind.DELETE_VERSION, object_key, version.record, version, is_append
            )
    for key, record in new.items():
        is_moved = key not in before and _version_identity(record) in old_identities
        if key.startswith(keys.VERSIONS) and not is_moved:
            yield DerivedChange(ChangeKind.PUT_VERSION, object_key, record, None)
    if change is not None:
        yield change


def _version_identity(record: ObjectRecord) -> int | bytes:
    """Return a value that identifies a version: its sort order, or its bytes if it is corrupt."""
    return record.stored if isinstance(record, UnreadableRecord) else record.order


def _derive_current_version_change(
    object_key: bytes, old: ObjectEntry | None, new: ObjectRecord | None
) -> DerivedChange | None:
    if new == (None if old is None else old.record):
        return None
    if isinstance(new, UnreadableRecord) and old and _version_identity(old.record) == new.stored:
        return None
    if new is None or new.delete_marker:
        kind = _DELETE
    elif old is not None and _is_attribute_update(old.record, new):
        kind = ChangeKind.UPDATE
    elif old is not None and not new.group_owner and looks_like_append(old.record, new):
        # A renamed object would name its source as the owner of its group.
        return DerivedChange(_PUT, object_key, new, old, is_append=True)
    else:
        kind = _PUT
    return DerivedChange(kind, object_key, new, old)


def _is_attribute_update(old: ObjectRecord, new: ObjectRecord) -> bool:
    if old.group != new.group:
        return False
    return old == msgspec.structs.replace(
        new, **{name: getattr(old, name) for name in _UPDATABLE_FIELDS}
    )


def build_txn_with_history(
    compares: tuple[Compare, ...],
    operations: tuple[Operation, ...],
    changes: list[DerivedChange],
    instant: Instant,
    unique: bytes,
    requester: str,
) -> Txn:
    """Return the transaction extended to save replaced records and log its changes in history."""
    conditions, writes = list(compares), list(operations)
    described: list[Change] = []
    encoded = instant.encode()
    for change in changes:
        described.append(_to_stored_change(change, instant, requester))
        if change.kind in CURRENT_VERSION_CHANGE_KINDS:
            prefix = history_keys.past_objects_prefix(change.object_key)
            conditions.append(no_later_change_condition(prefix, encoded))
            writes += _save_to_history_writes(prefix + encoded, change.retained, requester)
        elif change.retained is not None:
            order = change.retained.record.order
            key = history_keys.deleted_version_key(change.object_key, instant, order)
            writes += _save_to_history_writes(key, change.retained, requester)
    bucket_id = changes[0].object_key[2:10]
    pending = history_keys.pending_changes_key(bucket_id, instant, unique, len(described))
    writes.append(Put(pending, encode(PendingChanges(changes=tuple(described)))))
    return build_nested_txn(tuple(conditions), writes)


def _save_to_history_writes(
    key: bytes, version: ObjectEntry | None, requester: str
) -> tuple[Put, ...]:
    """Return the writes that save a version under a history key and keep its blobs referenced."""
    if version is None:
        return (Put(key, encode_no_object(requester)),)
    record = version.record
    if isinstance(record, UnreadableRecord):
        value = record.stored or _EMPTY_DAMAGED_RECORD
    else:
        owner = b"" if record.delete_marker else record.group_owner or version.record_key
        value = encode(msgspec.structs.replace(record, group_owner=owner, changed_by=requester))
    if record.delete_marker:
        return (Put(key, value),)
    return Put(key, value), Put(keys.group_reference_key(record.group, key), b"")


def _to_stored_change(change: DerivedChange, instant: Instant, requester: str) -> Change:
    kind, record, retained = change.kind, change.described, change.retained
    key = keys.s3_key_of_record_key(change.object_key)
    retained_bytes = None
    if retained is not None and not retained.record.delete_marker:
        successor = content_of(record) if record and kind is _PUT else NoData()
        retained_bytes = replaced_bytes(content_of(retained.record), successor)
    generation, time_us = instant
    if record is None:
        return Change(
            kind=kind,
            key=key,
            generation=generation,
            time_us=time_us,
            retained_bytes=retained_bytes,
            requester=requester,
        )
    return Change(
        kind=kind,
        key=key,
        generation=generation,
        time_us=time_us,
        retained_bytes=retained_bytes,
        size_bytes=record.size_bytes,
        etag=etag_text(record),
        modified_ms=record.modified_ms,
        version_id=record.public_version_id,
        order=record.order,
        is_delete_marker=record.delete_marker,
        is_append=change.is_append and requester != requesters.REWIND,
        requester=requester,
    )


def no_later_change_condition(past_objects: bytes, instant: bytes) -> Compare:
    """Return the condition that an object's history has no change at or after `instant`.

    It keeps the instants of a key in the order of its commits, whatever the writers' clocks say.
    """
    return Compare(past_objects + instant, _VERSION, _EQUAL, 0, past_objects + _AFTER_ALL_INSTANTS)
