"""Finds the expired changes whose old object records a bucket's snapshots still need.

For each key, a snapshot needs the first object that was replaced after the snapshot was taken. It
also needs the last records of that object and key if their tags or ACL differ, because those decide
who may read the object.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from operator import attrgetter

from gateway.metadata import keys
from gateway.metadata.bucket_history.last_records import find_latest_metadata, is_same_object
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import (
    BucketSnapshotRecord,
    Change,
    ChangeKind,
    ChangePage,
    decode_past_object,
)
from gateway.metadata.history_format.instants import Instant
from ops.keeper.batches import chunks
from ops.keeper.bucket_history import expiry_rules
from placement.metastore.interface import OPERATIONS_MAX, KeyValue, Metastore, Range
from placement.metastore.pages import get_all


async def find_needed_changes(
    metastore: Metastore,
    bucket_id: bytes,
    page: ChangePage,
    snapshots: Sequence[BucketSnapshotRecord],
) -> dict[int, int]:
    """Map each change that a snapshot needs, by index in `page`, to that snapshot's generation."""
    candidates = [
        (at, generation, key)
        for at, change in enumerate(page.changes if snapshots else ())
        if (key := change.retained_key(bucket_id))
        for generation in _generations_that_may_need(change, snapshots)
    ]
    needed: dict[int, int] = {}
    last_keys: dict[bytes, set[bytes]] = {}
    for some in chunks(candidates, OPERATIONS_MAX):
        firsts = await metastore.read([_first_entry_since(gen, key) for _, gen, key in some])
        later_states: list[tuple[int, int, bytes, ObjectEntry]] = []
        for (at, generation, key), first in zip(some, firsts, strict=True):
            if first.kvs and first.kvs[0].key == key:
                needed[at] = generation
            elif first.kvs and page.changes[at].key and (past := _decode_object(first.kvs[0])):
                later_states.append((at, generation, key, past))
        stored = await get_all(metastore, [key for _, _, key, _ in later_states])
        for (at, generation, key, past), found in zip(later_states, stored, strict=True):
            # The delete that followed a kept state may have expired already.
            may_end_key = bool(page.kept_for) or page.changes[at].kind is ChangeKind.DELETE
            if _has_other_tags_or_acl(past, _decode_object(found), may_end_key=may_end_key):
                if past.record_key not in last_keys:
                    last = await find_latest_metadata(metastore, past)
                    last_keys[past.record_key] = {each.record_key for each in last}
                if key in last_keys[past.record_key]:
                    needed[at] = generation
    return needed


def _generations_that_may_need(
    change: Change, snapshots: Sequence[BucketSnapshotRecord]
) -> Iterator[int]:
    """Yield the generations of the snapshots that may need a change."""
    last = expiry_rules.last_snapshot_before(change, snapshots)
    if last is None:
        return
    yield last
    if change.kind is ChangeKind.DELETE_VERSION:
        # The last snapshot may show a newer version, so try the first one after this was written.
        at = bisect_left(snapshots, change.modified_ms * 1000, key=attrgetter("created_us"))
        if at < len(snapshots) and snapshots[at].generation < last:
            yield snapshots[at].generation


def _has_other_tags_or_acl(
    past: ObjectEntry, later: ObjectEntry | None, *, may_end_key: bool
) -> bool:
    return (
        later is not None
        and (later.record.tags, later.record.acl) != (past.record.tags, past.record.acl)
        and (may_end_key or is_same_object(past.record, later.record))
    )


def _decode_object(found: KeyValue | None) -> ObjectEntry | None:
    entry = None if found is None else decode_past_object(found)
    return None if entry is None or entry.record.delete_marker else entry


def _first_entry_since(generation: int, retained_key: bytes) -> Range:
    """Build a query for an object's first history entry after a snapshot, up to `retained_key`."""
    if retained_key.startswith(keys.DELETED_VERSIONS):
        retained_key = history_keys.past_object_key(
            keys.current_key_of_version(retained_key),
            history_keys.instant_of_history_key(retained_key),
        )
    start = retained_key[: -keys.INSTANT_SIZE_BYTES] + Instant(generation, 0).encode()
    return Range(start, retained_key + b"\x00", limit=1)
