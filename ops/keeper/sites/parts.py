"""Copies an object of several parts. Of an appended object, only the new parts are transferred."""

from collections.abc import Awaitable, Callable, Sequence
from itertools import takewhile
from typing import Final

from msgspec.structs import replace

from gateway.blobs.content.manifest import encode_parts, parts_of
from gateway.blobs.write.staging import StagedBlob
from gateway.context import Context
from gateway.domain.storage_classes import scheme_from_record
from gateway.metadata import keys
from gateway.metadata.content import (
    Appended,
    Multipart,
    content_of,
    with_content,
    with_moved_content,
)
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.objects import appends
from gateway.metadata.objects.appends import AppendPlan
from gateway.metadata.records import BlobRef, ObjectRecord, PartRef, encode
from gateway.metadata.transactions.stored_blob import StoredBlob
from ops.keeper.reencoding.object_move import new_blob_conditions
from ops.keeper.sites.versions import DataCommit
from placement.ids import GroupId
from placement.metastore.interface import Put, Txn, key_unchanged_condition

_ORIGIN_PREFIX: Final = b"copy of blob "
_APPENDED_PARTS_MAX: Final = 32
"""The most new parts whose groups fit one transaction. With more, the object is copied whole."""

Stage = Callable[[PartRef, GroupId | None], Awaitable[tuple[StagedBlob, PartRef]]]


def _origin_of(part: PartRef) -> bytes:
    """Return a name for an appended part's data that is the same at both sites.

    A copy stores it as its checksum, which the parts of an appended object do not otherwise use.
    """
    return (
        part.checksum
        if part.checksum.startswith(_ORIGIN_PREFIX)
        else _ORIGIN_PREFIX + part.data.blob
    )


class PartsCopy:
    """One attempt to copy an object's parts. References under `lease` protect the new blobs."""

    def __init__(
        self, context: Context, owner_key: bytes, record: ObjectRecord, stage: Stage, lease: int
    ) -> None:
        self._context = context
        self._objects = context.objects
        self._owner_key = owner_key
        self._record = record
        self._stage = stage
        self._lease = lease
        self._staged: list[StagedBlob] = []
        self._stored: list[StoredBlob] = []
        self._references: dict[GroupId, bytes] = {}

    async def run(
        self, parts: Sequence[PartRef], earlier: ObjectEntry | None
    ) -> tuple[ObjectRecord, DataCommit]:
        """Store the primary's `parts`, except those at the start that `earlier` has here already."""
        if isinstance(content_of(self._record), Appended):
            parts = [replace(part, checksum=_origin_of(part)) for part in parts]
        own = await parts_of(earlier.record, self._objects) if earlier else ()
        pairs = zip(own, parts[:-1], strict=False)  # the last part gives the record its own group
        shared = sum(takewhile(bool, (_origin_of(a) == b.checksum for a, b in pairs)))
        if earlier is None or not shared or len(parts) - shared > _APPENDED_PARTS_MAX:
            return await self._copy_whole(parts), self._build_commit(Txn())
        record, writes = await self._append(await self._plan(earlier, own, shared), parts[shared:])
        unchanged = key_unchanged_condition(earlier.record_key, earlier.mod_revision)
        return record, self._build_commit(Txn((unchanged,), writes))

    async def discard(self) -> None:
        for blob in self._staged:
            await self._objects.discard(blob)

    async def _copy_whole(self, parts: Sequence[PartRef]) -> ObjectRecord:
        group = GroupId(self._context.randomness.token(16))
        copies = tuple([await self._copy_part(part, group) for part in parts])
        content = Multipart(copies)
        if content_of(self._record).manifest is not None:
            content = Multipart((), await self._store_manifest(copies, group))
        return replace(with_moved_content(self._record, content, copies), group=group)

    async def _plan(
        self, earlier: ObjectEntry, own: tuple[PartRef, ...], shared: int
    ) -> AppendPlan:
        """Plan to keep the first parts. The others stay in use too if they have no groups of their own."""
        metastore, kept = self._context.metadata.metastore, own[:shared]
        if (plan := await appends.plan_merge(metastore, earlier, len(own) - shared)) is not None:
            return plan
        size_bytes, saved_bytes = sum(p.size_bytes for p in kept), sum(p.saved_bytes for p in kept)
        whole = appends.plan_keeping_all(earlier.record_key, earlier.record)
        return AppendPlan(Multipart(kept, None, size_bytes, saved_bytes), whole.base)

    async def _append(
        self, plan: AppendPlan, parts: Sequence[PartRef]
    ) -> tuple[ObjectRecord, tuple[Put, ...]]:
        record, key, writes = self._record, self._owner_key, list[Put]()
        for part in parts:
            record = appends.with_appended_part(record, plan, await self._copy_part(part, None))
            if len(plan.kept.parts) >= appends.INLINE_PARTS_MAX:
                listed = appends.parts_for_manifest(await parts_of(record, self._objects))
                record = appends.with_manifest(record, await self._store_manifest(listed, None))
                writes += appends.manifest_base_writes(key, record, plan.base)
            else:
                writes += appends.base_writes(record.group, plan.base)
            plan = appends.plan_keeping_all(key, record)
        return record, tuple(writes)

    async def _copy_part(self, part: PartRef, group: GroupId | None) -> PartRef:
        blob, copy = await self._stage(part, group)
        await self._store(blob, Multipart((copy,), None, self._record.size_bytes))
        return copy

    async def _store_manifest(self, parts: Sequence[PartRef], group: GroupId | None) -> BlobRef:
        source, scheme = content_of(self._record), scheme_from_record(self._record.scheme)
        blob = await self._objects.stage_bytes(encode_parts(parts), group=group, scheme=scheme)
        await self._store(blob, Multipart((), blob.ref, source.size_bytes, source.saved_bytes))
        return blob.ref

    async def _store(self, blob: StagedBlob, content: Multipart) -> None:
        self._staged.append(blob)
        if blob.group not in self._references:
            holder = keys.append_base_key(self._context.randomness.token(16))
            reference = self._references[blob.group] = keys.group_reference_key(blob.group, holder)
            await self._context.metadata.metastore.txn(Txn((), (Put(reference, b"", self._lease),)))
        described = replace(with_content(self._record, content), group=blob.group)
        self._stored.append(await self._objects.commit(blob, self._owner_key, encode(described)))

    def _build_commit(self, other: Txn) -> DataCommit:
        groups, stored = list(self._references), self._stored
        compares = new_blob_conditions(stored, groups, self._references[groups[0]])
        marks = dict.fromkeys(put for each in stored for put in each.puts)
        is_narrow = any(each.reduced_width for each in stored)
        return DataCommit((*compares, *other.compares), (*marks, *other.success), is_narrow)
