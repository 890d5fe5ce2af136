"""Builds the record of an appended object, and the writes that keep its earlier data alive.

An append stores one new blob, which starts a new blob group as in any PUT. The new record also lists
the blobs that it keeps from the previous record. Those stay in their own groups. The record
`A/<new group>`, called the group's *base*, refers to the next older group as a copy would, and that
group may have a base too. Garbage collection releases a base when it claims the group above it
(`gateway.metadata.transactions.blob_groups`, and decision 0093).
"""

from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from gateway.domain.storage.part_merging import count_parts_to_merge
from gateway.metadata import keys
from gateway.metadata.content import (
    Appended,
    Content,
    NoData,
    SingleBlob,
    content_of,
    count_linked_parts,
    owned_content,
    with_content,
)
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.records import BlobRef, ObjectRecord, PartRef, RecordError, decode, encode
from placement.metastore.interface import Metastore, Put

INLINE_PARTS_MAX: Final = 32
"""The most parts that an appended object's record lists. Earlier ones move to a manifest."""


class AppendPlan(msgspec.Struct, frozen=True):
    """The data that an append keeps, and the base that keeps it alive. By default that is nothing.

    The rest is rewritten as the start of the new part.
    """

    kept: Content = NoData()
    base: ObjectRecord | None = None


async def plan_append(
    metastore: Metastore, previous: ObjectEntry, appended_bytes: int
) -> AppendPlan:
    """Choose the small parts that an append merges. The commit must require `previous`."""
    content = content_of(previous.record)
    unlinked = len(content.parts) - count_linked_parts(content)
    linked = [part.size_bytes for part in content.parts[unlinked:]]
    # The parts that have no group of their own can only be rewritten all together.
    merged = count_parts_to_merge([content.size_bytes - sum(linked), *linked], appended_bytes)
    if merged > len(linked) or not content.size_bytes:
        return AppendPlan()
    plan = await plan_merge(metastore, previous, merged)
    return plan or plan_keeping_all(previous.record_key, previous.record)


async def plan_merge(metastore: Metastore, previous: ObjectEntry, count: int) -> AppendPlan | None:
    """Plan to replace the last `count` parts. Return None unless each has a group with a base."""
    if not count:
        return plan_keeping_all(previous.record_key, previous.record)
    content = content_of(previous.record)
    if not isinstance(content, Appended) or not 0 < count <= content.linked_parts:
        return None
    merged = content.parts[-count:]
    kept = Appended(
        content.parts[:-count],
        content.manifest,
        content.size_bytes - sum(part.size_bytes for part in merged),
        content.saved_bytes - sum(part.saved_bytes for part in merged),
        content.linked_parts - count,
    )
    base = await read_base(metastore, merged[0].data.blob)
    return None if base is None else AppendPlan(kept, base)


async def read_base(metastore: Metastore, group: bytes) -> ObjectRecord | None:
    """Return a group's base, or None if it has none or that is damaged."""
    (found,) = await metastore.get_many([keys.append_base_key(group)])
    try:
        return None if found is None else decode(ObjectRecord, found.value)
    except RecordError:
        return None


def plan_keeping_all(record_key: bytes, record: ObjectRecord) -> AppendPlan:
    content, owner_key = content_of(record), record.group_owner or record_key
    base = bare_record(record.group, owner_key, record.commit_id, owned_content(content))
    return AppendPlan(content, base)


def bare_record(group: bytes, owner_key: bytes, commit_id: bytes, content: Content) -> ObjectRecord:
    """Return a record with only what garbage collection needs to know."""
    record = ObjectRecord(
        owner="",
        group=group,
        size_bytes=0,
        etag=b"",
        modified_ms=0,
        commit_id=commit_id,
        group_owner=owner_key,
    )
    return with_content(record, content)


def with_appended_part(record: ObjectRecord, plan: AppendPlan, part: PartRef) -> ObjectRecord:
    """Return the record with the data that `plan` keeps, followed by the new blob in `part`."""
    kept = plan.kept
    content = Appended(
        (*kept.parts, part),
        kept.manifest,
        kept.size_bytes + part.size_bytes,
        kept.saved_bytes + part.saved_bytes,
        0 if plan.base is None else count_linked_parts(kept) + 1,
    )
    return replace(with_content(record, content), group=part.data.blob, group_owner=b"")


def looks_like_append(old: ObjectRecord, new: ObjectRecord) -> bool:
    """Return whether `new` has the fields that one append to `old` gives.

    Blobs are not compared, because merges and moves replace them. So another appended object that
    was renamed over `old` can match too.
    """
    return (
        new.etag_parts == (old.etag_parts or 1) + 1
        and isinstance(content_of(new), Appended)
        and not old.delete_marker
        and new.size_bytes > old.size_bytes
        and new.order >= old.order
        and (new.metadata, new.tags, new.acl) == (old.metadata, old.tags, old.acl)
    )


def base_writes(group: bytes, base: ObjectRecord | None) -> tuple[Put, ...]:
    """Return the writes that keep `base` alive for as long as `group` is."""
    if base is None:
        return ()
    key = keys.append_base_key(group)
    return Put(key, encode(base)), Put(keys.group_reference_key(base.group, key), b"")


def parts_for_manifest(all_parts: Sequence[PartRef]) -> Sequence[PartRef]:
    """Return the parts that `with_manifest` expects in the manifest.

    The previous record's last part stays inline, so that `replaced_bytes` sees what is shared.
    """
    return all_parts[:-2]


def with_manifest(record: ObjectRecord, manifest: BlobRef) -> ObjectRecord:
    """Return a new appended record in which a new manifest replaces the earlier parts."""
    old = content_of(record)
    return with_content(
        record, Appended(old.parts[-2:], manifest, old.size_bytes, old.saved_bytes, 1)
    )


def manifest_base_writes(
    record_key: bytes, record: ObjectRecord, base: ObjectRecord | None
) -> tuple[Put, ...]:
    """Return `base_writes` for a record from `with_manifest`.

    The manifest is a group between the record and `base`. It is held as a plain blob, because the
    parts that it lists belong to older groups.
    """
    manifest = content_of(record).manifest
    assert manifest is not None
    table = bare_record(manifest.blob, record_key, record.commit_id, SingleBlob(manifest))
    return *base_writes(record.group, table), *base_writes(table.group, base)


def replaced_bytes(old: Content, new: Content) -> int:
    """Return the size of the data in `old` that its successor `new` does not keep by an append."""
    if not count_linked_parts(new):
        return old.size_bytes
    kept, size_bytes = {part.data.blob for part in new.parts}, 0
    for part in reversed(old.parts):
        if part.data.blob in kept:
            return size_bytes
        size_bytes += part.size_bytes
    return size_bytes if old.manifest == new.manifest else old.size_bytes
