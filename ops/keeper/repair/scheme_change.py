"""Re-encodes an object with another scheme, and replaces its record by compare-and-swap.

A concurrent write wins: the swap then fails, and the copy is discarded. Bytes are copied as stored,
so an encrypted object needs no key. Copying an object of many blobs may take longer than the sweep
waits for a commit, so a leased reference protects the new group for as long as this process is
copying.
"""

import contextlib
from collections.abc import Callable, Iterable, Sequence
from functools import partial

import msgspec

from gateway.blobs.content.manifest import blob_layouts, encode_parts, parts_of
from gateway.blobs.store import ObjectStore
from gateway.blobs.write.bodies import StreamBody
from gateway.blobs.write.hashing import NoHashing
from gateway.blobs.write.staging import StagedBlob
from gateway.domain.storage.write_plan import without_retired_class
from gateway.domain.storage_classes import (
    RecordedScheme,
    StorageChoice,
    already_has_scheme,
    choose_storage,
    scheme_from_record,
)
from gateway.metadata import keys
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.records import BlobRef, ObjectRecord, PartRef, encode
from gateway.metadata.transactions.blob_groups import (
    group_unclaimed_compare,
    release_blob_group_writes,
)
from gateway.metadata.transactions.stored_blob import StoredBlob
from gateway.metadata.transactions.write_windows import is_window_compare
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
from placement.schemes import Scheme

LEASE_SECONDS = 600
LEASE_RENEW_INTERVAL_SECONDS = 60.0
"""How often the lease is renewed during a copy. The time that is left suffices for the largest
blob.
"""

DAMAGE_MARK_COMPARES_MAX = 64
"""The most skipped-drive markers that a transaction checks. Beyond it, it checks one per drive."""


class _ReencodedCopy(msgspec.Struct):
    """The new copy of an object being re-encoded: the blobs written so far, and their lease."""

    group: GroupId
    scheme: Scheme
    lease: int = 0
    renewed_at: float = 0.0
    staged: list[StagedBlob] = msgspec.field(default_factory=list)
    stored: list[StoredBlob] = msgspec.field(default_factory=list)


class ObjectReencoder:
    """Re-encodes objects. `live_drives` returns the number of drives that accept writes."""

    def __init__(
        self,
        metastore: Metastore,
        objects: ObjectStore,
        clock: Clock,
        randomness: Randomness,
        live_drives: Callable[[], int],
    ) -> None:
        self._metastore = metastore
        self._objects = objects
        self._clock = clock
        self._randomness = randomness
        self.live_drives = live_drives

    def scheme_of(self, record: ObjectRecord) -> Scheme:
        """Return the scheme that the record names, or the default scheme."""
        return scheme_from_record(record.scheme) or self._objects.schemes.default

    def has_enough_drives_for(self, scheme: Scheme, live_drives: int | None = None) -> bool:
        """Return whether enough drives, of its drive class if it names one, accept `scheme`.

        `live_drives` replaces the current number of writable drives in the whole store.
        """
        if scheme.width > (self.live_drives() if live_drives is None else live_drives):
            return False
        if not scheme.drive_class:
            return True
        topology = self._objects.topology
        name = without_retired_class(topology.map, scheme).drive_class
        return not name or topology.plans.writable_count(name) >= scheme.width

    def with_storage_class(
        self, record: ObjectRecord, storage_class: str, bucket_scheme: RecordedScheme | None
    ) -> ObjectRecord:
        """Return the record in another storage class, blobs unchanged. Raises StorageClassHasNoScheme."""
        kept = choose_storage(storage_class, bucket_scheme, self._objects.schemes)
        return msgspec.structs.replace(
            record, storage_class=kept.storage_class, scheme=kept.recorded_scheme
        )

    async def replace_record(
        self,
        found: ObjectEntry,
        wanted: ObjectRecord,
        compares: Sequence[Compare],
        others: Sequence[Operation] = (),
    ) -> bool:
        """Replace an object's record with `wanted`, re-encoding its data if the scheme differs.

        `others` are applied in the same transaction. Return False, with nothing changed, if the
        record changed, a compare failed, or too few drives were online. Raises ObjectsError and
        MetastoreUnavailable.
        """
        if await self._can_skip_reencoding(found.record, wanted):
            preconditions = (
                *compares,
                key_unchanged_condition(found.record_key, found.mod_revision),
            )
            change = Put(found.record_key, encode(wanted))
            return await self._run_transaction(Txn(preconditions, (change, *others)), wanted)
        return await self.reencode_and_swap(found, wanted, compares, others)

    async def reencode_and_swap(
        self,
        found: ObjectEntry,
        wanted: ObjectRecord,
        compares: Sequence[Compare],
        others: Sequence[Operation] = (),
    ) -> bool:
        """Replace an object's record like `replace_record`, but always re-encode its data."""
        copy = _ReencodedCopy(GroupId(self._randomness.token(16)), self.scheme_of(wanted))
        try:
            renewed = await self._copy_blobs(copy, found, wanted)
        except BaseException:
            await self._discard_copy(copy)
            raise
        if any(one.reduced_width for one in copy.stored):
            await self._discard_copy(copy)
            return False  # drives went offline during the copy
        now_ms = self._clock.now_ms()
        reference = keys.group_reference_key(copy.group, found.record_key)
        txn = Txn(
            compares=(
                *compares,
                key_unchanged_condition(found.record_key, found.mod_revision),
                group_unclaimed_compare(copy.group),
                *self._preconditions(copy, found),
            ),
            success=(
                Put(found.record_key, encode(renewed)),
                *release_blob_group_writes(found.record_key, found.record, now_ms),
                DeleteRange(keys.reencode_marker_key(found.record_key)),
                *((DeleteRange(reference),) if copy.lease else ()),
                *dict.fromkeys(put for one in copy.stored for put in one.puts),
                *others,
            ),
        )
        try:
            done = await self._run_transaction(txn, renewed)
        except OutcomeUnknown:
            await self._revoke_reference_lease(copy)
            raise  # the swap may still be applied, so leave the copy to the sweep
        if not done:
            await self._discard_copy(copy)
        else:
            await self._revoke_reference_lease(copy)
        return done

    def _preconditions(self, copy: _ReencodedCopy, found: ObjectEntry) -> Sequence[Compare]:
        """Return conditions that fail the commit if the new blobs may have been garbage collected.

        A copy of many blobs outlasts the usual commit deadline, so a leased key protects it
        instead.
        """
        preconditions = _deduplicate_and_cap_conditions(
            compare for one in copy.stored for compare in one.compares
        )
        if not copy.lease:
            return tuple(preconditions)
        reference = key_exists_condition(keys.group_reference_key(copy.group, found.record_key))
        return (reference, *(c for c in preconditions if not is_window_compare(c)))

    async def _run_transaction(self, txn: Txn, wanted: ObjectRecord) -> bool:
        """Return whether the transaction was applied. After a lost response, read the record."""
        try:
            return (await self._metastore.txn(txn)).succeeded
        except OutcomeUnknown:
            (put,) = [
                op for op in txn.success if isinstance(op, Put) and op.value == encode(wanted)
            ]
            (current,) = await self._metastore.get_many([put.key])
            if current is None or current.value != put.value:
                raise
            return True

    async def _can_skip_reencoding(self, record: ObjectRecord, wanted: ObjectRecord) -> bool:
        if not record.size_bytes:
            return True
        kept = StorageChoice(wanted.storage_class, scheme_from_record(wanted.scheme))
        blobs = await blob_layouts(record, self._objects)
        return already_has_scheme(kept, record.scheme, blobs, self._objects.schemes)

    async def _copy_blobs(
        self, copy: _ReencodedCopy, found: ObjectEntry, wanted: ObjectRecord
    ) -> ObjectRecord:
        """Copy the object's blobs with the new scheme, and return its new metadata record.

        Each shard's envelope gets a record that names its blob, so that the drives still identify
        the owner.
        """
        record, record_key = found.record, found.record_key
        renewed = msgspec.structs.replace(wanted, group=copy.group, group_owner=b"", linked_parts=0)
        replace = msgspec.structs.replace
        if record.data is not None:
            staged = await self._stage_copy(copy, record.data)
            return await self._commit(
                copy, staged, record_key, lambda ref: replace(renewed, data=ref)
            )
        await self._create_leased_reference(copy, record_key)
        renewed = replace(renewed, parts=(), manifest=None)
        parts: list[PartRef] = []
        for part in await parts_of(record, self._objects):
            staged = await self._stage_copy(copy, part.data)
            alone = await self._commit(
                copy, staged, record_key, partial(_with_only_part, renewed, part)
            )
            parts += alone.parts
            await self._renew_lease(copy)
        if record.manifest is None:
            return replace(renewed, parts=tuple(parts))
        staged = await self._objects.stage_bytes(
            encode_parts(parts), group=copy.group, scheme=copy.scheme
        )
        return await self._commit(
            copy, staged, record_key, lambda ref: replace(renewed, manifest=ref)
        )

    async def _stage_copy(self, copy: _ReencodedCopy, ref: BlobRef) -> StagedBlob:
        """Read a blob and write its bytes as an uncommitted blob of the re-encoded copy."""
        group, scheme = copy.group, copy.scheme
        if not ref.size_bytes:
            return await self._objects.stage_bytes(b"", group=group, scheme=scheme)
        stream = await self._objects.read([(ref, 0, ref.size_bytes)])
        return await self._objects.stage(
            StreamBody(stream), ref.size_bytes, NoHashing(), group=group, scheme=scheme
        )

    async def _commit(
        self,
        copy: _ReencodedCopy,
        staged: StagedBlob,
        record_key: bytes,
        build: Callable[[BlobRef], ObjectRecord],
    ) -> ObjectRecord:
        copy.staged.append(staged)
        record = build(staged.ref)
        copy.stored.append(await self._objects.commit(staged, record_key, encode(record)))
        return record

    async def _create_leased_reference(self, copy: _ReencodedCopy, record_key: bytes) -> None:
        copy.lease = await self._metastore.lease_grant(LEASE_SECONDS)
        copy.renewed_at = self._clock.monotonic()
        reference = keys.group_reference_key(copy.group, record_key)
        await self._metastore.txn(Txn((), (Put(reference, b"", copy.lease),)))

    async def _renew_lease(self, copy: _ReencodedCopy) -> None:
        """Renew, if due, the lease that keeps the new blobs from being deleted as orphans.

        An expired lease is ignored here: the transaction that replaces the record then fails.
        """
        now = self._clock.monotonic()
        if copy.lease and now - copy.renewed_at >= LEASE_RENEW_INTERVAL_SECONDS:
            with contextlib.suppress(LeaseNotFound):
                await self._metastore.lease_keep_alive(copy.lease)
            copy.renewed_at = now

    async def _revoke_reference_lease(self, copy: _ReencodedCopy) -> None:
        """Revoke the lease that protects the new blobs from cleanup. On failure, it expires."""
        if copy.lease:
            with contextlib.suppress(LeaseNotFound, MetastoreUnavailable):
                await self._metastore.lease_revoke(copy.lease)

    async def _discard_copy(self, copy: _ReencodedCopy) -> None:
        for one in copy.staged:
            await self._objects.discard(one)
        await self._revoke_reference_lease(copy)


def _with_only_part(record: ObjectRecord, part: PartRef, ref: BlobRef) -> ObjectRecord:
    return msgspec.structs.replace(record, parts=(msgspec.structs.replace(part, data=ref),))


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
