"""Blob groups, references and garbage: the writes that create, release and reclaim blobs.

A blob group is the unit of garbage collection: a single blob, or a multipart upload with its parts.
Its first owner is the record whose key is stored with its shards. To claim a group is to set
`claimed` in its garbage entry `g/<group>`, after which its shards may be deleted.

Each of these rules prevents a specific race:

- Any record other than the first owner that uses a group, such as a copy, names the first owner in
  `group_owner`. The transaction that creates such a record writes the reference
  `r/<group>/<its key>`, and requires its source to be unchanged.
- The transaction that deletes or replaces a record deletes its reference and puts `g/<group>`,
  unless the new record uses the same group.
- A group is claimed before it is deleted. The claim requires that the first owner does not use the
  group and that `r/<group>/` is empty. A claimed group cannot come into use again, because a copy
  needs an unchanged source and no source is left.
- The group of an append keeps the older group below it in use, through the record `A/<group>` and
  that record's reference. The claim of the newer group deletes both, and queues the older group.
- A group's first commit requires `g/<group>` to be absent, so it fails if the sweep has claimed the
  group as an orphan.
- A transaction whose response was lost is sent again, and the first attempt may still arrive later.
  It must not recreate a record that was deleted in between. `g/<group>` records the deletion for as
  long as such an attempt could be applied (see `write_windows`): a first commit requires it to be
  absent, and a copy requires it to be unchanged (`build_replay_guard_compares`).
"""

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from gateway.metadata import keys
from gateway.metadata.content import (
    Appended,
    Multipart,
    NoData,
    SingleBlob,
    content_of,
    inline_blobs,
    owned_content,
)
from gateway.metadata.records import (
    GarbageRecord,
    ObjectRecord,
    RecordError,
    UploadRecord,
    decode,
    encode,
)
from gateway.metadata.transactions.write_windows import window_compare
from placement.errors import MetastoreUnavailable
from placement.metastore.interface import (
    OPERATIONS_MAX,
    Compare,
    DeleteRange,
    KeyValue,
    Metastore,
    Operation,
    Put,
    Range,
    ReplicatedMetastore,
    Txn,
    key_absent_condition,
    key_unchanged_condition,
    key_unchanged_since_read_condition,
    prefix_empty_condition,
    prefix_end,
)
from placement.metastore.pages import get_all
from placement.metastore.transactions import matches


def queue_garbage_put(
    record_key: bytes,
    record: ObjectRecord,
    now_ms: int,
    *,
    skips_grace: bool = False,
    is_moved: bool = False,
) -> Put:
    """Return the write that queues a deleted or replaced object's blobs for garbage collection."""
    owned = owned_content(content_of(record))
    entry = GarbageRecord(
        commit_id=record.commit_id,
        queued_ms=now_ms,
        blobs=inline_blobs(owned),
        manifest=owned.manifest,
        group=record.group,
        owner_key=record.group_owner or record_key,
        skips_grace=skips_grace,
        is_moved=is_moved,
    )
    return Put(keys.garbage(record.group), encode(entry))


def release_blob_group_writes(
    record_key: bytes, record: ObjectRecord, now_ms: int, *, is_moved: bool = False
) -> tuple[Operation, ...]:
    """Return the writes that drop an object's reference to its blobs and queue them as garbage."""
    garbage = queue_garbage_put(record_key, record, now_ms, is_moved=is_moved)
    if record.group_owner:
        return (garbage, DeleteRange(keys.group_reference_key(record.group, record_key)))
    return (garbage,)


def replace_record_writes(
    record_key: bytes,
    record: ObjectRecord,
    value: bytes,
    previous: ObjectRecord | None,
    now_ms: int,
) -> tuple[Operation, ...]:
    """Return the writes that replace `previous` with `record`, whose encoding is `value`."""
    operations: list[Operation] = [Put(record_key, value)]
    if record.group_owner:
        operations.append(Put(keys.group_reference_key(record.group, record_key), b""))
    if previous is not None and previous.group != record.group:
        operations.extend(release_blob_group_writes(record_key, previous, now_ms))
    return tuple(operations)


def group_owner_of_copy(
    source_key: bytes,
    source: ObjectRecord,
    destination_key: bytes,
    previous: ObjectRecord | None,
) -> bytes:
    """Return the `group_owner` for a copy: the key of the first record that used its blobs.

    An object copied onto itself keeps its own `group_owner`.
    """
    if previous is not None and source_key == destination_key and previous.group == source.group:
        return previous.group_owner
    return source.group_owner or source_key


def build_nested_txn(compares: tuple[Compare, ...], operations: Sequence[Operation]) -> Txn:
    """Build a transaction that may have more operations than etcd allows on one level.

    All conditions go into the outer transaction. The writes go into nested transactions that are as
    large as etcd allows (a level's limit shrinks by its parent's size).
    """
    if len(operations) <= OPERATIONS_MAX:
        return Txn(compares, tuple(operations))
    width = max(len(compares) + 1, _OUTER_WIDTH_MIN)  # a fence may add a condition
    room = OPERATIONS_MAX - width
    nested = [
        Txn((), tuple(operations[start : start + room]))
        for start in range(0, len(operations), room)
    ]
    assert len(nested) <= width
    return Txn(compares, tuple(nested))


DELETES_PER_TXN_MAX = 100
"""Maximum number of objects in one delete transaction. Of etcd's 128 operations, their 101
conditions and a fence leave 26 writes per nested transaction, which is enough for four writes per object.
"""
RECORDED_KEYS_PER_TXN_MAX = 50
"""Maximum objects per delete transaction if history is on, which adds a condition per object."""
_OUTER_WIDTH_MIN = 16


async def claim(metastore: Metastore, group: bytes, owner_key: bytes, *, now_ms: int) -> Txn | None:
    """Build a transaction that reserves a blob group for deletion. Return None if it is in use.

    `owner_key` is the group's first owner, taken from the garbage entry or a shard's envelope. An
    upload's key also covers the object that it completes to. Once the transaction succeeds, the
    shards may be deleted as soon as readers' deadlines allow. The garbage entry must stay until the
    longest retry of a commit has passed.
    """
    owners, references = _owner_keys(owner_key), keys.group_references_prefix(group)
    *found, used, queued, base = await metastore.read(
        [
            *(Range(key) for key in owners),
            Range(references, prefix_end(references), limit=1, keys_only=True),
            Range(keys.garbage(group)),
            Range(keys.append_base_key(group)),
        ]
    )
    state = _GroupState(
        group,
        owner_key,
        {kv.key: kv for result in found for kv in result.kvs},
        is_referenced=bool(used.kvs),
        queued=next(iter(queued.kvs), None),
        base=next(iter(base.kvs), None),
    )
    return await _build_claim(metastore, state, now_ms)


async def claim_queued(
    metastore: Metastore, entries: Sequence[tuple[KeyValue, GarbageRecord]], *, now_ms: int
) -> list[Txn | RecordError | None]:
    """Build the `claim` of each garbage entry's group, with few reads if the entries are neighbors.

    A claim fails if its entry has changed since the caller read it. The reads need not share a
    snapshot: a claim compares what they found, and a record that stops using a group queues it again.
    If only a damaged record may use a group, the result for it is that record's error.
    """
    groups = [record.group for _, record in entries]
    owner_keys = sorted({key for _, record in entries for key in _owner_keys(record.owner_key)})
    owners = {kv.key: kv for kv in await get_all(metastore, owner_keys) if kv is not None}
    references = await _first_keys_under(metastore, list(map(keys.group_references_prefix, groups)))
    bases = await _first_keys_under(metastore, list(map(keys.append_base_key, groups)))
    states = (
        _GroupState(record.group, record.owner_key, owners, reference is not None, queued, base)
        for (queued, record), reference, base in zip(entries, references, bases, strict=True)
    )
    return [await _build_claim(metastore, one, now_ms) or _find_owner_damage(one) for one in states]


def _find_owner_damage(state: _GroupState) -> RecordError | None:
    owner = state.owners.get(_owner_keys(state.owner_key)[-1])
    if owner is not None and not state.is_referenced:
        try:
            decode(ObjectRecord, owner.value)
        except RecordError as error:
            return error
    return None


async def find_used_groups(metastore: Metastore, owner_keys: Mapping[bytes, bytes]) -> set[bytes]:
    """Return the groups that are seen in use, given the key of each group's first owner.

    The reads share no snapshot, so a group that is not returned may be in use too.
    """
    owners = await get_all(metastore, list(owner_keys.values()))
    used = {
        group
        for group, owner in zip(owner_keys, owners, strict=True)
        if owner is not None and _owner_uses_group(owner, group)
    }
    others = [group for group in owner_keys if group not in used]
    references = await _first_keys_under(metastore, list(map(keys.group_references_prefix, others)))
    return used.union(group for group, kv in zip(others, references, strict=True) if kv is not None)


async def _first_keys_under(metastore: Metastore, prefixes: list[bytes]) -> list[KeyValue | None]:
    """Return the first key under each prefix. One read suffices if few keys lie between them."""
    if not prefixes:
        return []
    span = Range(min(prefixes), prefix_end(max(prefixes)), limit=len(prefixes))
    if not (page := await metastore.range(span)).more:
        found = [kv.key for kv in page.kvs]
        positions = [bisect_left(found, prefix) for prefix in prefixes]
        return [
            page.kvs[at] if at < len(found) and found[at].startswith(prefix) else None
            for at, prefix in zip(positions, prefixes, strict=True)
        ]
    firsts: list[KeyValue | None] = []
    for start in range(0, len(prefixes), OPERATIONS_MAX):
        some = prefixes[start : start + OPERATIONS_MAX]
        pages = await metastore.read([Range(one, prefix_end(one), limit=1) for one in some])
        firsts += [next(iter(one.kvs), None) for one in pages]
    return firsts


class _GroupState(NamedTuple):
    """The records of a group. `owners` may include the records of other groups' owners."""

    group: bytes
    owner_key: bytes
    owners: Mapping[bytes, KeyValue]
    is_referenced: bool
    queued: KeyValue | None
    base: KeyValue | None


def _owner_keys(owner_key: bytes) -> tuple[bytes, ...]:
    if owner_key.startswith(keys.UPLOADS):
        return owner_key, keys.object_key_of_upload(owner_key)
    return (owner_key,)


async def _build_claim(metastore: Metastore, state: _GroupState, now_ms: int) -> Txn | None:
    group, owner_key, owners, is_referenced, queued, base = state
    if is_referenced:
        return None
    compares = []
    for key in _owner_keys(owner_key):
        if (owner := owners.get(key)) is not None and _owner_uses_group(owner, group):
            return None
        compares.append(key_unchanged_since_read_condition(key, owner))
    if queued is not None:
        entry = decode(GarbageRecord, queued.value)
    else:
        entry = GarbageRecord(commit_id=b"", queued_ms=now_ms, group=group, owner_key=owner_key)
    garbage_key = keys.garbage(group)
    compares += (
        prefix_empty_condition(keys.group_references_prefix(group)),
        key_unchanged_since_read_condition(garbage_key, queued),
    )
    claimed = Put(garbage_key, encode(msgspec.structs.replace(entry, claimed=True)))
    if base is None:
        return Txn(tuple(compares), (claimed,))
    release = await _release_append_base(metastore, base, now_ms)
    return Txn((*compares, *release.compares), (claimed, *release.success))


async def _release_append_base(metastore: Metastore, base: KeyValue, now_ms: int) -> Txn:
    """Return the conditions and writes that delete an append's base record and queue its group.

    If the group has no garbage entry, no record has released it lately, so it needs no grace
    period. Otherwise an object of many appends would take that long for each one.
    """
    try:
        record = decode(ObjectRecord, base.value)
    except RecordError:
        return Txn((), ())  # its group is unknown, and so stays in use
    garbage_key = keys.garbage(record.group)
    (queued,) = await metastore.get_many([garbage_key])
    return Txn(
        (
            key_unchanged_condition(base.key, base.mod_revision),
            key_unchanged_since_read_condition(garbage_key, queued),
        ),
        (
            DeleteRange(base.key),
            DeleteRange(keys.group_reference_key(record.group, base.key)),
            queue_garbage_put(base.key, record, now_ms, skips_grace=queued is None),
        ),
    )


async def confirm_garbage_claims(metastore: Metastore, garbage_keys: Sequence[bytes]) -> None:
    """Check that a majority of etcd members agree that these garbage entries may be deleted.

    Call this before deleting their shards. Each etcd member evaluates a transaction against its own
    data, and the client hears only one of them. A member that has lost a reference would report
    that a group was reserved for deletion although the others rejected that. Raises
    MetastoreUnavailable.
    """
    if not garbage_keys or not isinstance(metastore, ReplicatedMetastore):
        return
    for key, value in zip(garbage_keys, await metastore.get_by_majority(garbage_keys), strict=True):
        if value is None or not _permits_deletion(value):
            raise MetastoreUnavailable(
                "most etcd members do not confirm that the shards of garbage entry"
                f" {key.hex()} may be deleted"
            )


def _permits_deletion(garbage_value: bytes) -> bool:
    try:
        entry = decode(GarbageRecord, garbage_value)
    except RecordError:
        return False
    return entry.claimed or not entry.group


def _owner_uses_group(owner: KeyValue, group: bytes) -> bool:
    """Return whether the record that first owned a blob group may still use its blobs.

    A multipart upload uses its group until it is done.
    """
    try:
        if owner.key.startswith(keys.UPLOADS):
            upload = decode(UploadRecord, owner.value)
            return upload.upload_id == group and upload.state != "done"
        return decode(ObjectRecord, owner.value).group == group
    except RecordError:
        return True


def group_unclaimed_compare(group: bytes) -> Compare:
    """Return the transaction condition that these new blobs have not been queued for deletion."""
    return key_absent_condition(keys.garbage(group))


async def build_replay_guard_compares(
    metastore: Metastore, garbage: bytes
) -> tuple[Compare, Compare]:
    """Return conditions that stop a delayed duplicate of a create from undoing a later delete.

    Every delete writes the `garbage` key (a group's garbage entry or a tombstone), which stays at
    least until the current time limit for commits (the write window) has passed. The conditions
    require that key to be unchanged and the window to be open.
    """
    queued, opened = await metastore.read(
        [Range(garbage), Range(keys.WRITE_WINDOWS, prefix_end(keys.WRITE_WINDOWS), keys_only=True)]
    )
    return (
        key_unchanged_since_read_condition(garbage, next(iter(queued.kvs), None)),
        window_compare([keys.write_window_number(kv.key) for kv in opened.kvs]),
    )


def tombstone_write(name: bytes, now_ms: int) -> Put:
    """Return the write that records the deletion of a bucket, account or IAM entity by its id."""
    return Put(keys.tombstone_key(name), encode(GarbageRecord(commit_id=b"", queued_ms=now_ms)))


def shares_new_blob(other: ObjectRecord | GarbageRecord, record: ObjectRecord) -> bool:
    """Return whether another record or garbage entry names the blob stored for `record`.

    That blob is the object's data, its appended part or its part table. Shared upload parts prove
    nothing, because every attempt to complete the upload names them.
    """
    match content := content_of(record):
        case SingleBlob() | Appended():
            return other.group == record.group
        case Multipart() | NoData():
            theirs = other if isinstance(other, GarbageRecord) else content_of(other)
            return content.manifest is not None and theirs.manifest == content.manifest


def garbage_entry_proves_commit(
    garbage: GarbageRecord, record: ObjectRecord, *, is_new: bool
) -> bool:
    """Return whether the garbage entry of a record's group proves that the record was committed.

    It does if it has the record's commit id or, when the blob `is_new`, if any other commit used
    that blob. An entry that the orphan sweep wrote has no commit id.
    """
    if garbage.commit_id == record.commit_id:
        return True
    return is_new and bool(garbage.commit_id) and shares_new_blob(garbage, record)


def is_window_open(window: Compare | None, found: KeyValue | None) -> bool:
    """Return whether a write window, whose key was read as `found`, is still open.

    A write window is the period in which a write that began in it may still commit. Until it
    closes, the garbage entries of the blobs first committed in it are kept.
    """
    return window is None or matches(window, found)
