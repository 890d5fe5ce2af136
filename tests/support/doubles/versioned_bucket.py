"""Operations on the metadata of a versioned bucket, and a check of its invariants."""

from collections.abc import Iterator

import msgspec

from gateway.domain.conditions import WriteConditions
from gateway.domain.notifications import EventCause
from gateway.metadata import keys
from gateway.metadata.bucket_history.history import BucketHistory
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.history_format.instants import PointInTime
from gateway.metadata.records import BucketRecord, ObjectRecord, UnreadableRecord, decode, encode
from gateway.metadata.store import Metadata
from gateway.metadata.transactions import blob_groups
from gateway.metadata.unreadable import record_or_placeholder
from placement.metastore.interface import (
    KeyValue,
    Put,
    Range,
    Txn,
    key_unchanged_condition,
    prefix_end,
)
from tests.support.doubles.commits import (
    garbage,
    reclaim_all,
    references,
)
from tests.support.doubles.metadata_doubles import OWNER, Rig, stored

ENABLED, SUSPENDED = "Enabled", "Suspended"


async def set_state(metadata: Metadata, state: str) -> None:
    def change(record: BucketRecord) -> BucketRecord:
        return msgspec.structs.replace(record, versioning=state)

    await metadata.change_bucket("bucket", OWNER, change)


async def ready(rig: Rig, state: str = ENABLED) -> None:
    await rig.ready()
    lost, rig.faulty.lost_responses = rig.faulty.lost_responses, 0.0
    if state:
        await set_state(rig.metadata, state)
    rig.faulty.lost_responses = lost


async def put(
    rig: Rig,
    key: str = "k",
    record: ObjectRecord | None = None,
    *,
    metadata: Metadata | None = None,
    conditions: WriteConditions | None = None,
    narrow: bool = False,
    cause: EventCause | None = None,
) -> ObjectRecord:
    metadata = metadata or rig.metadata
    record = record or rig.record()
    entry, previous = await metadata.lookup("bucket", key, OWNER)
    return await metadata.commits.commit(
        entry,
        entry.object_key(key),
        record,
        stored=stored(record, narrow=narrow),
        previous=previous,
        conditions=conditions,
        cause=cause,
    )


async def delete(
    rig: Rig,
    key: str = "k",
    metadata: Metadata | None = None,
    cause: EventCause | None = None,
) -> ObjectRecord | None:
    metadata = metadata or rig.metadata
    entry, previous = await metadata.lookup("bucket", key, OWNER)
    deleted = await metadata.commits.delete(
        entry, entry.object_key(key), previous=previous, cause=cause
    )
    return deleted.marker


async def delete_version(
    rig: Rig, version_id: bytes, key: str = "k", metadata: Metadata | None = None
) -> ObjectEntry | None:
    metadata = metadata or rig.metadata
    entry = await metadata.bucket("bucket", OWNER)
    return await metadata.versions.delete_version(entry, key, version_id)


async def copy(
    rig: Rig, key: str, version_id: bytes, to: str, metadata: Metadata | None = None
) -> ObjectRecord | None:
    """Copy a version, or return None if the source does not exist."""
    metadata = metadata or rig.metadata
    entry, source = await metadata.versions.lookup("bucket", key, OWNER, version_id)
    if source is None or source.record.delete_marker:
        return None
    _, previous = await metadata.lookup("bucket", to, OWNER)
    record = msgspec.structs.replace(
        source.record,
        commit_id=rig.randomness.token(8),
        group_owner=blob_groups.group_owner_of_copy(
            source.record_key,
            source.record,
            entry.object_key(to),
            None if previous is None else previous.record,
        ),
    )
    return await metadata.commits.commit(
        entry, entry.object_key(to), record, previous=previous, source=source
    )


async def reencode(rig: Rig, record_key: bytes) -> tuple[ObjectRecord, ObjectRecord] | None:
    """Replace a record's blob group, as the keeper does for an object of reduced width.

    Return the old and the new record, or None if the record changed first.
    """
    (found,) = await rig.faulty.get_many([record_key])
    if found is None:
        return None
    old = decode(ObjectRecord, found.value)
    fresh = rig.record()
    new = msgspec.structs.replace(old, group=fresh.group, data=fresh.data, group_owner=b"")
    txn = Txn(
        (
            key_unchanged_condition(record_key, found.mod_revision),
            blob_groups.group_unclaimed_compare(new.group),
        ),
        (Put(record_key, encode(new)), *blob_groups.release_blob_group_writes(record_key, old, 1)),
    )
    return (old, new) if (await rig.faulty.txn(txn)).succeeded else None


async def damage_current(rig: Rig, key: str = "k") -> None:
    """Truncate the record of a key's current version or delete marker."""
    object_key = (await rig.metadata.bucket("bucket", OWNER)).object_key(key)
    (found,) = filter(
        None, await rig.memory.get_many([object_key, keys.delete_marker_key(object_key)])
    )
    await rig.memory.txn(Txn((), (Put(found.key, found.value[:-9]),)))


async def delete_damaged_version(rig: Rig) -> None:
    """Delete the only damaged noncurrent version, by the id that listings show for it."""
    found = await rig.memory.range(Range(keys.VERSIONS, prefix_end(keys.VERSIONS)))
    listed = (record_or_placeholder(kv.key, kv.value) for kv in found.kvs)
    (damaged,) = (each for each in listed if isinstance(each, UnreadableRecord))
    assert await delete_version(rig, damaged.version_id) is not None


async def read_key_space(rig: Rig) -> dict[bytes, KeyValue]:
    found = await rig.memory.range(Range(b"a", b"\xff"))
    return {kv.key: kv for kv in found.kvs}


async def versions_of(rig: Rig, key: str = "k") -> list[ObjectRecord]:
    """Return all stored versions of a key, newest first."""
    entry = await rig.metadata.bucket("bucket", OWNER)
    object_key = entry.object_key(key)
    others = keys.noncurrent_versions_prefix(object_key)
    first = await rig.memory.get_many([object_key, keys.delete_marker_key(object_key)])
    rest = await rig.memory.range(Range(others, prefix_end(others)))
    return [decode(ObjectRecord, kv.value) for kv in (*first, *rest.kvs) if kv is not None]


def records(space: dict[bytes, KeyValue]) -> Iterator[tuple[bytes, ObjectRecord]]:
    for key, kv in space.items():
        if key.startswith((keys.OBJECTS, keys.DELETE_MARKERS, keys.VERSIONS)):
            yield key, decode(ObjectRecord, kv.value)


async def check_invariants(rig: Rig) -> None:
    """Assert the invariants of the key space."""
    space = await read_key_space(rig)
    found = dict(records(space))
    by_object: dict[bytes, list[tuple[bytes, ObjectRecord]]] = {}
    for key, record in found.items():
        by_object.setdefault(keys.current_key_of_version(key), []).append((key, record))
    pointers = {key for key in space if key.startswith(b"y/")}
    for object_key, several in by_object.items():
        present = [(k, r) for k, r in several if not k.startswith(keys.VERSIONS)]
        others = [(k, r) for k, r in several if k.startswith(keys.VERSIONS)]
        assert len(present) == 1, "a key with any versions has a current one"
        assert present[0][1].delete_marker == present[0][0].startswith(keys.DELETE_MARKERS)
        assert all(record.order < present[0][1].order for _, record in others)
        assert all(key == keys.version(object_key, record.order) for key, record in others)
        assert sum(not record.version_id for _, record in several) <= 1
        pointer = keys.null_version_pointer_key(object_key)
        nulls = [record.order for _, record in others if not record.version_id]
        pointed_to = [int.from_bytes(space[pointer].value, "big")] if pointer in pointers else []
        assert pointed_to == nulls
        pointers.discard(pointer)
    assert not pointers
    expected = {
        keys.group_reference_key(record.group, key)
        for key, record in found.items()
        if record.group_owner
    }
    assert await references(rig) == expected
    used = {record.group: record.group_owner or key for key, record in found.items()}
    for group, owner in used.items():
        if group:  # the sweep cannot claim the group, whichever record it checks first
            assert await rig.claim(group, owner) is None
    queued = set(await garbage(rig))
    assert await reclaim_all(rig) == queued - set(used)


async def past_object(
    history: BucketHistory, entry: BucketEntry, point: PointInTime, key: str
) -> ObjectEntry | None:
    """Return the object that a key had at a point. A delete marker counts as none."""
    ((past, _, _),) = await history.lookup_many(entry, point, (entry.object_key(key),))
    return None if past is None or past.record.delete_marker else past
