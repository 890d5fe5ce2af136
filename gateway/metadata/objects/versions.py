"""Where each version of a key is stored, and pure builders of the writes that change versions.

In a bucket with versioning enabled or suspended, a key's current version is under the prefix `o/`,
or under `x/` if it is a delete marker. All other versions are under `v/`, newest first. A key
without a current version has no versions at all.

A transaction that changes which version is current requires both the `o/` and the `x/` record to be
unchanged. A transaction that deletes a noncurrent version requires that only of the version's own
record.

The shards of a blob name the metadata key under which their record was first stored. A record that
moves to another key therefore remembers the first key in `group_owner`, and adds the reference
`r/<group>/<its key>` to keep its blobs from being collected (see
`gateway.metadata.transactions.blob_groups`). It drops both if it moves back.
"""

from collections.abc import Iterable, Sequence
from itertools import filterfalse, starmap

import msgspec

from gateway.metadata import keys
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.records import ObjectRecord, UnreadableRecord, encode
from gateway.metadata.transactions import blob_groups
from gateway.metadata.unreadable import entry_or_placeholder
from placement.metastore.interface import (
    Compare,
    DeleteRange,
    KeyValue,
    Operation,
    Put,
    key_unchanged_condition,
)


class KeyState(msgspec.Struct, frozen=True, gc=False):
    """A key's current version as read, with the other state needed to change it.

    `present` is the current object or delete marker. `null` is the noncurrent null version, read
    only when needed. `reduced_width` means that the current version is queued for re-encoding.
    """

    object_key: bytes
    object_revision: int
    marker_revision: int
    present: ObjectEntry | None = None
    null: ObjectEntry | None = None
    reduced_width: bool = False

    @property
    def object(self) -> ObjectEntry | None:
        """The current version, unless it is a delete marker."""
        if self.present is None or self.present.record.delete_marker:
            return None
        return self.present

    @property
    def order(self) -> int:
        """The order of the current version, or -1 if there is none."""
        return -1 if self.present is None else self.present.record.order

    @property
    def is_damaged(self) -> bool:
        """Whether the current version's record cannot be decoded."""
        return self.present is not None and type(self.present.record) is UnreadableRecord

    @property
    def compares(self) -> tuple[Compare, Compare]:
        """Transaction conditions that the key's current object and marker are unchanged."""
        return (
            key_unchanged_condition(self.object_key, self.object_revision),
            key_unchanged_condition(keys.delete_marker_key(self.object_key), self.marker_revision),
        )


def state_keys(object_key: bytes) -> tuple[bytes, ...]:
    """Return the keys of an object, its delete and re-encode markers and null version pointer."""
    return (
        object_key,
        keys.delete_marker_key(object_key),
        keys.reencode_marker_key(object_key),
        keys.null_version_pointer_key(object_key),
    )


def decode_key_state(object_key: bytes, found: Sequence[KeyValue | None]) -> KeyState:
    """Decode the values read at `state_keys`. The noncurrent null version is not loaded."""
    on_object, on_marker, reencode, _ = found
    current = on_object or on_marker
    return KeyState(
        object_key,
        0 if on_object is None else on_object.mod_revision,
        0 if on_marker is None else on_marker.mod_revision,
        None if current is None else entry_or_placeholder(current.key, current),
        reduced_width=reencode is not None,
    )


def pick_version(
    version_keys: Sequence[bytes], found: Sequence[KeyValue | None], version_id: bytes
) -> ObjectEntry | None:
    """Return the version with this id among the records that were read at `version_keys`."""
    for key, kv in zip(version_keys, found, strict=True):
        entry = entry_or_placeholder(key, kv)
        if entry is None:
            continue
        # A noncurrent version's key comes from its id, so it matches even if unreadable.
        is_unreadable = isinstance(entry.record, UnreadableRecord) and key.startswith(keys.VERSIONS)
        if entry.record.version_id == version_id or is_unreadable:
            return entry
    return None


class WriteSet:
    """Collects a transaction's writes by key. The last put wins, and a put overrides a delete."""

    def __init__(self) -> None:
        self._puts: dict[bytes, bytes] = {}
        self._deletes: dict[bytes, None] = {}

    def put(self, key: bytes, value: bytes) -> None:
        self._puts[key] = value

    def delete(self, key: bytes) -> None:
        """Delete a key, unless the transaction also puts it."""
        self._deletes[key] = None

    def operations(self, others: Sequence[Operation] = ()) -> tuple[Operation, ...]:
        """Return the collected writes followed by `others`, whose puts take precedence."""
        deletes = filterfalse(self._puts.__contains__, self._deletes)
        writes: tuple[DeleteRange | Put, ...] = (
            *map(DeleteRange, deletes),
            *starmap(Put, self._puts.items()),
        )
        if not others:
            return writes
        theirs = {each.key for each in others if isinstance(each, Put)}
        return (*(each for each in writes if each.key not in theirs), *others)


def make_current_writes(
    state: KeyState, record: ObjectRecord, value: bytes, now_ms: int, *, replaces: bool = False
) -> WriteSet:
    """Return the writes that make `record`, whose encoding is `value`, the current version.

    The previous version becomes noncurrent, unless `record` `replaces` it. An existing null version
    is deleted if `record` is a null version too.
    """
    writes = WriteSet()
    target = keys.delete_marker_key(state.object_key) if record.delete_marker else state.object_key
    writes.put(target, value)
    if record.group_owner:
        writes.put(keys.group_reference_key(record.group, target), b"")
    present = state.present
    if present is not None:
        if present.record_key != target:
            writes.delete(present.record_key)
        if (record.version_id or present.record.version_id) and not replaces:
            _make_noncurrent(writes, state, present, new_group=record.group)
        else:
            _release_blob_group(writes, present, now_ms, successor=record)
    if state.null is not None and not record.version_id:
        _remove_version(writes, state.null, now_ms)
    return writes


def insert_noncurrent_writes(state: KeyState, record: ObjectRecord) -> tuple[bytes, WriteSet]:
    """Return the key and the writes that add `record` as a noncurrent version.

    The caller's transaction must require the key to be absent.
    """
    target, writes = keys.version(state.object_key, record.order), WriteSet()
    assert state.present is not None
    # Rewrite the current version, so that a concurrent delete of it fails and picks its successor
    # again.
    writes.put(state.present.record_key, encode(state.present.record))
    if not record.version_id:
        order = record.order.to_bytes(8, "big")
        writes.put(keys.null_version_pointer_key(state.object_key), order)
    if not record.delete_marker:
        owner = record.group_owner or state.object_key
        record = msgspec.structs.replace(record, group_owner=owner)
        writes.put(keys.group_reference_key(record.group, target), b"")
    writes.put(target, encode(record))
    return target, writes


def rename(source: KeyState, destination: KeyState, record: ObjectRecord, now_ms: int) -> WriteSet:
    """Return the writes that move an unversioned object to another key, as `record`.

    The object's blob group is queued as garbage although it is in use, as when a copy's source is
    deleted. The garbage collector will not delete it. The entry lets an earlier write of the
    source, whose response was lost, find out that it was committed.
    """
    assert source.present is not None
    writes = remove((source.present,), now_ms)
    writes.put(destination.object_key, encode(record))
    if record.group_owner:
        writes.put(keys.group_reference_key(record.group, destination.object_key), b"")
    if destination.present is not None:
        _release_blob_group(writes, destination.present, now_ms, successor=record)
    if source.reduced_width:
        writes.delete(keys.reencode_marker_key(source.object_key))
        writes.put(keys.reencode_marker_key(destination.object_key), b"")
    return writes


def replaced_null_version(state: KeyState, record: ObjectRecord) -> ObjectEntry | None:
    """Return the null version that `record` replaces, if `record` is a null version itself."""
    if record.version_id:
        return None
    if state.present is not None and not state.present.record.version_id:
        return state.present
    return state.null


def remove(removed: Iterable[ObjectEntry], now_ms: int) -> WriteSet:
    """Return the writes that delete noncurrent versions, or objects of an unversioned bucket."""
    writes = WriteSet()
    for version in removed:
        _remove_version(writes, version, now_ms)
    return writes


def promote(
    state: KeyState, newest: ObjectEntry | None, *, reduced_width: bool, now_ms: int
) -> WriteSet:
    """Return the writes that delete the current version and make `newest`, if any, current.

    `reduced_width` means that `newest` is queued for re-encoding.
    """
    present = state.present
    assert present is not None
    writes = WriteSet()
    writes.delete(present.record_key)
    if state.reduced_width:
        writes.delete(keys.reencode_marker_key(state.object_key))
    successor: ObjectRecord | None = None
    if newest is not None:
        marker = newest.record.delete_marker
        target = keys.delete_marker_key(state.object_key) if marker else state.object_key
        writes.delete(newest.record_key)
        if not newest.record.version_id:
            writes.delete(keys.null_version_pointer_key(state.object_key))
        successor = _add_version_move_writes(writes, newest, target)
        if reduced_width:
            writes.delete(keys.reencode_marker_key(newest.record_key))
            if not marker:
                writes.put(keys.reencode_marker_key(target), b"")
    _release_blob_group(writes, present, now_ms, successor=successor)
    return writes


def _make_noncurrent(
    writes: WriteSet, state: KeyState, present: ObjectEntry, *, new_group: bytes
) -> None:
    assert present.record.version_id or not state.is_damaged, "see order_damaged_version_as_newest"
    target = keys.version(state.object_key, present.record.order)
    _add_version_move_writes(writes, present, target)
    if not present.record.version_id:
        order = present.record.order.to_bytes(8, "big")
        writes.put(keys.null_version_pointer_key(state.object_key), order)
    if state.reduced_width:
        if not present.record.delete_marker:  # a marker has nothing to re-encode
            writes.put(keys.reencode_marker_key(target), b"")
        if present.record.group != new_group:
            writes.delete(keys.reencode_marker_key(state.object_key))


def _add_version_move_writes(writes: WriteSet, version: ObjectEntry, target: bytes) -> ObjectRecord:
    """Add the writes that move a version and its group reference, and return its new record."""
    record = version.record
    if not record.delete_marker:
        owner = record.group_owner or version.record_key
        if record.group_owner:
            writes.delete(keys.group_reference_key(record.group, version.record_key))
        if owner == target:
            owner = b""
        else:
            writes.put(keys.group_reference_key(record.group, target), b"")
        record = msgspec.structs.replace(record, group_owner=owner)
    writes.put(target, encode(record))
    return record


def _remove_version(writes: WriteSet, version: ObjectEntry, now_ms: int) -> None:
    writes.delete(version.record_key)
    if not version.record.version_id and version.record_key.startswith(keys.VERSIONS):
        writes.delete(
            keys.null_version_pointer_key(keys.current_key_of_version(version.record_key))
        )
    _release_blob_group(writes, version, now_ms, successor=None)


def _release_blob_group(
    writes: WriteSet, version: ObjectEntry, now_ms: int, *, successor: ObjectRecord | None
) -> None:
    """Release a version's blobs, and queue them as garbage unless the new version uses them."""
    record = version.record
    if record.delete_marker:
        return
    if record.group_owner:
        writes.delete(keys.group_reference_key(record.group, version.record_key))
    if successor is None or successor.group != record.group:
        garbage = blob_groups.queue_garbage_put(version.record_key, record, now_ms)
        writes.put(garbage.key, garbage.value)
