"""Stores an object's data again, and replaces its record by compare-and-swap (decision 0103).

The data moves one blob group at a time, oldest first, as if the object's appends were repeated. A
group that another record has already moved is shared instead. A leased base record holds the groups
that are finished, until the object's record takes them over. A concurrent write wins.
"""

import asyncio
import contextlib
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from gateway.blobs.content.manifest import body_blobs, encode_parts, parts_of
from gateway.blobs.errors import BlobDamaged
from gateway.blobs.write.staging import StagedBlob
from gateway.metadata import keys
from gateway.metadata.content import (
    Multipart,
    SingleBlob,
    content_of,
    with_content,
    with_moved_content,
)
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.history_format.history_keys import head_key
from gateway.metadata.objects import appends
from gateway.metadata.objects.appends import AppendPlan
from gateway.metadata.records import BlobRef, ObjectRecord, PartRef, encode
from gateway.metadata.transactions.blob_groups import (
    group_unclaimed_compare,
    queue_garbage_put,
    release_blob_group_writes,
)
from gateway.metadata.transactions.stored_blob import StoredBlob
from gateway.metadata.transactions.write_windows import is_window_compare
from ops.keeper.reencoding.moved_groups import (
    MovedGroup,
    find_copy,
    moved_group_write,
    prove_group_in_use,
)
from ops.keeper.reencoding.parts import PartCopier
from placement.errors import LeaseNotFound, MetastoreUnavailable, OutcomeUnknown
from placement.ids import GroupId
from placement.metastore.interface import (
    Compare,
    DeleteRange,
    Metastore,
    Operation,
    Put,
    Txn,
    key_exists_condition,
    key_unchanged_condition,
)
from placement.runtime.clock import Clock, Randomness
from placement.runtime.progress import note_progress
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task

LEASE_SECONDS = 600
_LEASE_RENEW_INTERVAL_SECONDS = 60.0

DAMAGE_MARK_COMPARES_MAX = 64
"""The most skipped-drive markers that a transaction checks. Beyond it, it checks one per drive."""
_HEAD_ATTEMPTS_MAX = 32


class _Layer(NamedTuple):
    """A blob group to copy. `user` is the object's record or a base, and `parts` are the group's."""

    user: ObjectRecord
    parts: tuple[PartRef, ...]


class ObjectMove:
    """Moves one object. After a lost race, another `swap` reuses what the last one has finished."""

    def __init__(
        self, metastore: Metastore, copier: PartCopier, clock: Clock, randomness: Randomness
    ) -> None:
        self._metastore = metastore
        self._copier = copier
        self._objects = copier.objects
        self._clock = clock
        self._randomness = randomness
        self._holder_key = keys.append_base_key(randomness.token(16))
        self._held: ObjectRecord | None = None
        self._lease = 0
        self._renewals: asyncio.Task[None] | None = None
        self._staged: list[StagedBlob] = []
        """The blobs that no transaction has named yet."""
        self._stored: list[StoredBlob] = []

    async def swap(
        self,
        found: ObjectEntry,
        wanted: ObjectRecord,
        compares: Sequence[Compare],
        others: Sequence[Operation] = (),
    ) -> bool:
        """Replace a record with `wanted`, whose data is moved, and apply `others` with it.

        Return False if the record changed, a compare failed, or drives went offline.
        """
        await self._discard_staged()
        key, old = found.record_key, found.record
        is_history = key.startswith(keys.HISTORY_RECORD_PREFIXES)
        owner_key = keys.current_key_of_version(key) if is_history else key
        below, layers = await self._plan(old)
        txn = Txn((), ())
        for layer in layers:
            is_top = layer.user is old
            copy, txn = await self._copy_layer(
                layer, below, wanted, owner_key, is_whole=is_top and not is_history
            )
            if not is_top or await prove_group_in_use(self._metastore, old, other_than=key):
                moved = MovedGroup(
                    group=layer.user.group, owner_key=layer.user.group_owner or key, copy=copy
                )
                txn = _extend(txn, (), [moved_group_write(moved, self._copier.target)])
            if not is_top:
                if not await self._hold(copy, txn, below):
                    return False
                below = appends.plan_keeping_all(owner_key, copy)
        if not layers:
            assert below.base is not None
            copy = with_content(below.base, below.kept)
        is_first_owner = bool(layers) and not is_history
        record = with_moved_content(wanted, content_of(copy), await parts_of(copy, self._objects))
        record = replace(
            record, group=copy.group, group_owner=b"" if is_first_owner else copy.group_owner
        )
        writes = [
            *release_blob_group_writes(key, old, self._clock.now_ms(), is_moved=True),
            DeleteRange(keys.reencode_marker_key(key)),
            *others,
        ]
        if record.group_owner:
            writes.append(Put(keys.group_reference_key(record.group, key), b""))
        if self._lease and (self._held is None or self._held.group != record.group):
            writes.append(DeleteRange(keys.group_reference_key(record.group, self._holder_key)))
        txn = _extend(txn, (*compares, key_unchanged_condition(key, found.mod_revision)), writes)
        return await self._commit(Put(key, encode(record)), txn, below)

    async def close(self) -> None:
        """Free whatever the object has not taken over. On failure, the sweep does."""
        await cancel_and_wait(self._renewals)
        await self._discard_staged()
        with contextlib.suppress(LeaseNotFound, MetastoreUnavailable):
            if self._lease:
                await self._metastore.lease_revoke(self._lease)
            if self._held is not None:
                garbage = queue_garbage_put(self._holder_key, self._held, self._clock.now_ms())
                await self._metastore.txn(Txn((), (garbage,)))

    async def _plan(self, record: ObjectRecord) -> tuple[AppendPlan, list[_Layer]]:
        """Return the start of the data that needs no copy, and the groups above it, oldest first."""
        parts = await parts_of(record, self._objects)
        kept = await self._copier.count_parts_to_keep(parts)
        user, layers = record, list[_Layer]()
        while True:
            size_bytes = sum(part.size_bytes for part in parts)
            if copy := await self._find_intact_copy(user.group, size_bytes):
                return appends.plan_keeping_all(copy.group_owner, copy), layers
            base = await appends.read_base(self._metastore, user.group)
            is_manifest = base is not None and parts[-1].data.blob != user.group
            if layers and len(parts) <= kept and not is_manifest:
                return AppendPlan(Multipart(parts, None, size_bytes), user), layers
            if base is None:
                return AppendPlan(), [_Layer(user, parts), *layers]
            if not is_manifest:
                layers.insert(0, _Layer(user, parts[-1:]))
                parts = parts[:-1]
            user = base

    async def _find_intact_copy(self, group: bytes, size_bytes: int) -> ObjectRecord | None:
        copy = await find_copy(self._metastore, group, self._copier.target)
        if copy is None or copy.size_bytes != size_bytes:
            return None
        try:
            await self._objects.require_shards(await body_blobs(copy, self._objects))
        except BlobDamaged:
            return None
        return copy

    async def _copy_layer(
        self,
        layer: _Layer,
        below: AppendPlan,
        wanted: ObjectRecord,
        owner_key: bytes,
        *,
        is_whole: bool,
    ) -> tuple[ObjectRecord, Txn]:
        """Store a group's copy. Return a record of all data up to it, and what its commit needs.

        A recovery restores a record of a single blob from its shards. So only if the blob `is_whole`
        object may they have such a record. Other parts name their original as the commit id.
        """
        source, group = content_of(layer.user), None
        has_manifest = below.base is None and source.manifest is not None
        if len(layer.parts) > 1 or has_manifest:
            group = GroupId(self._randomness.token(16))
            reference = keys.group_reference_key(group, self._holder_key)
            await self._metastore.txn(Txn((), (Put(reference, b"", await self._ensure_lease()),)))

        async def store(staged: StagedBlob, described: ObjectRecord) -> BlobRef:
            self._staged.append(staged)
            envelope = encode(replace(described, group=staged.group, group_owner=b""))
            self._stored.append(await self._objects.commit(staged, owner_key, envelope))
            note_progress()
            return staged.ref

        async def store_manifest(listed: Sequence[PartRef]) -> BlobRef:
            staged = await self._objects.stage_bytes(
                encode_parts(listed), group=group, scheme=self._copier.scheme
            )
            content = Multipart((), staged.ref, wanted.size_bytes, source.saved_bytes)
            return await store(staged, with_content(wanted, content))

        parts: list[PartRef] = []
        for old in layer.parts:
            staged, part = await self._copier.stage(old, group)
            alone = Multipart((part,), None, wanted.size_bytes)
            if is_whole and isinstance(source, SingleBlob):
                await store(staged, with_moved_content(wanted, alone, alone.parts))
            else:
                await store(staged, replace(with_content(wanted, alone), commit_id=old.data.blob))
            parts.append(part)
        manifest = await store_manifest(parts) if has_manifest else None
        content = Multipart(
            () if manifest else tuple(parts), manifest, sum(part.size_bytes for part in parts)
        )
        copy = appends.bare_record(
            group or parts[0].data.blob, owner_key, wanted.commit_id, content
        )
        writes = appends.base_writes(copy.group, below.base)
        if below.base is not None:
            copy = replace(appends.with_appended_part(copy, below, parts[0]), group_owner=owner_key)
            if len(below.kept.parts) >= appends.INLINE_PARTS_MAX:
                listed = appends.parts_for_manifest(await parts_of(copy, self._objects))
                copy = appends.with_manifest(copy, await store_manifest(listed))
                writes = appends.manifest_base_writes(owner_key, copy, below.base)
        marks = dict.fromkeys(put for one in self._stored for put in one.puts)
        lease_key = group and keys.group_reference_key(group, self._holder_key)
        compares = new_blob_conditions(self._stored, [one.group for one in self._staged], lease_key)
        return copy, Txn(compares, (*writes, *marks))

    async def _hold(self, copy: ObjectRecord, txn: Txn, below: AppendPlan) -> bool:
        """Commit a group that is not the object's last."""
        lease, held = await self._ensure_lease(), appends.plan_keeping_all(b"", copy).base
        assert held is not None
        txn = _extend(
            txn, (), [Put(keys.group_reference_key(held.group, self._holder_key), b"", lease)]
        )
        if is_done := await self._commit(Put(self._holder_key, encode(held), lease), txn, below):
            self._held = held
        return is_done

    async def _commit(self, put: Put, txn: Txn, below: AppendPlan) -> bool:
        """Commit the record that takes over the new blobs and the data `below` them."""
        if any(one.reduced_width for one in self._stored):
            return False
        if below.base is not None:
            if (proof := await prove_group_in_use(self._metastore, below.base)) is None:
                return False
            txn = _extend(txn, [proof], ())
        if self._held is not None:
            txn = _extend(
                txn,
                (),
                release_blob_group_writes(self._holder_key, self._held, self._clock.now_ms()),
            )
            if put.key != self._holder_key:
                txn = _extend(txn, (), [DeleteRange(self._holder_key)])
        # After an error, the transaction may still be applied, so the blobs are left to the sweep.
        staged, self._staged, self._stored = self._staged, [], []
        if is_done := await commit_record(self._metastore, put, txn):
            self._held = None
        else:
            self._staged = staged
        return is_done

    async def _ensure_lease(self) -> int:
        """Return the lease that protects the new blobs. If it has expired, the next commit fails."""
        if not self._lease:
            self._lease = await self._metastore.lease_grant(LEASE_SECONDS)
            self._renewals = start_restarting_task(
                self._renew_lease, self._clock, "re-encoding lease"
            )
        return self._lease

    async def _renew_lease(self) -> None:
        with contextlib.suppress(LeaseNotFound):  # the next commit fails
            await keep_lease_alive(self._metastore, self._lease, self._clock)

    async def _discard_staged(self) -> None:
        staged, self._staged, self._stored = self._staged, [], []
        for one in staged:
            await self._objects.discard(one)


async def keep_lease_alive(metastore: Metastore, lease: int, clock: Clock) -> None:
    """Renew a lease during a copy, in which one part can outlast it. Raise LeaseNotFound."""
    while True:
        await clock.sleep(_LEASE_RENEW_INTERVAL_SECONDS)
        with contextlib.suppress(MetastoreUnavailable):  # the lease outlasts several attempts
            await metastore.lease_keep_alive(lease)


async def commit_record(metastore: Metastore, put: Put, txn: Txn) -> bool:
    """Run a transaction together with `put`, and return whether it was applied.

    Whoever changes a bucket's history must also rewrite its head (`bucket_history.head_updates`).
    """
    if not put.key.startswith(keys.HISTORY_RECORD_PREFIXES):
        return await _run(metastore, put, txn)
    tried = None
    for _ in range(_HEAD_ATTEMPTS_MAX):
        (head,) = await metastore.get_many([head_key(put.key[2:10])])
        if head is None or head == tried:
            break
        tried, unchanged = head, key_unchanged_condition(head.key, head.mod_revision)
        if await _run(metastore, put, _extend(txn, [unchanged], [Put(head.key, head.value)])):
            return True
    return False


async def _run(metastore: Metastore, put: Put, txn: Txn) -> bool:
    try:
        return (await metastore.txn(_extend(txn, (), [put]))).succeeded
    except LeaseNotFound:
        return False
    except OutcomeUnknown:
        (current,) = await metastore.get_many([put.key])
        if current is None or current.value != put.value:
            raise
        return True


def _extend(txn: Txn, compares: Iterable[Compare], writes: Iterable[Operation]) -> Txn:
    return Txn((*txn.compares, *compares), (*txn.success, *writes))


def new_blob_conditions(
    stored: Sequence[StoredBlob], groups: Sequence[GroupId], leased_reference: bytes | None
) -> tuple[Compare, ...]:
    """Return conditions that fail a commit if its new blobs may have been garbage collected.

    A group of many blobs outlasts the usual commit deadline, so a leased key protects it instead.
    """
    compares = [compare for one in stored for compare in one.compares]
    compares += map(group_unclaimed_compare, groups)
    if leased_reference is not None:
        compares = [compare for compare in compares if not is_window_compare(compare)]
        compares.append(key_exists_condition(leased_reference))
    return tuple(_deduplicate_and_cap_conditions(compares))


def _deduplicate_and_cap_conditions(compares: Iterable[Compare]) -> list[Compare]:
    """Deduplicate transaction conditions. If too many remain, check one repair mark per drive.

    One mark per drive is enough: all marks of a drive are deleted before a scan begins, so while
    one exists, the next scan is yet to come and will see the copy.
    """
    each = list(dict.fromkeys(compares))
    marks = {compare: keys.slot_of_damage_mark(compare.key) for compare in each}
    if sum(map(bool, marks.values())) <= DAMAGE_MARK_COMPARES_MAX:
        return each
    kept: dict[Compare | bytes, Compare] = {}
    for compare, slot in marks.items():
        kept.setdefault(slot or compare, compare)
    return list(kept.values())
