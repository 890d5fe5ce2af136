"""Gives an object another scheme, and re-encodes its data if that is needed."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Sequence
from weakref import WeakValueDictionary

import msgspec

from gateway.blobs.content.manifest import blob_layouts, body_blobs
from gateway.blobs.store import ObjectStore
from gateway.domain.storage.write_plan import without_retired_class
from gateway.domain.storage_classes import (
    RecordedScheme,
    StorageChoice,
    already_has_scheme,
    choose_storage,
    has_too_few_data_shards,
    scheme_from_record,
)
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.records import ObjectRecord, encode
from ops.keeper.reencoding.object_move import ObjectMove, commit_record
from ops.keeper.reencoding.parts import PartCopier
from placement.metastore.interface import (
    Compare,
    Metastore,
    Operation,
    Put,
    Txn,
    key_unchanged_condition,
)
from placement.runtime.clock import Clock, Randomness
from placement.schemes import Scheme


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
        self._locks: WeakValueDictionary[bytes, asyncio.Lock] = WeakValueDictionary()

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
            return await self.relabel(found, wanted, compares, others)
        return await self.reencode_and_swap(found, wanted, compares, others)

    async def relabel(
        self,
        found: ObjectEntry,
        wanted: ObjectRecord,
        compares: Sequence[Compare],
        others: Sequence[Operation] = (),
    ) -> bool:
        """Replace an object's record like `replace_record`, but never re-encode its data."""
        unchanged = key_unchanged_condition(found.record_key, found.mod_revision)
        txn = Txn((*compares, unchanged), tuple(others))
        return await commit_record(self._metastore, Put(found.record_key, encode(wanted)), txn)

    async def reencode_and_swap(
        self,
        found: ObjectEntry,
        wanted: ObjectRecord,
        compares: Sequence[Compare],
        others: Sequence[Operation] = (),
    ) -> bool:
        """Replace an object's record like `replace_record`, but always re-encode its data."""
        async with self.moving(
            found.record, PartCopier(self._objects, self.scheme_of(wanted))
        ) as move:
            return await move.swap(found, wanted, compares, others)

    @contextlib.asynccontextmanager
    async def moving(self, record: ObjectRecord, copier: PartCopier) -> AsyncIterator[ObjectMove]:
        """Begin a move. Objects that share data take turns, so that they can share its copy."""
        first = (await body_blobs(record, self._objects))[0]
        move = ObjectMove(self._metastore, copier, self._clock, self._randomness)
        async with self._locks.setdefault(first.blob, asyncio.Lock()):
            try:
                yield move
            finally:
                await move.close()

    async def has_full_width(self, record: ObjectRecord) -> bool:
        blobs, schemes = await blob_layouts(record, self._objects), self._objects.schemes
        return not any(has_too_few_data_shards(record.scheme, one, schemes) for one in blobs)

    async def _can_skip_reencoding(self, record: ObjectRecord, wanted: ObjectRecord) -> bool:
        if not record.size_bytes:
            return True
        kept = StorageChoice(wanted.storage_class, scheme_from_record(wanted.scheme))
        blobs = await blob_layouts(record, self._objects)
        return already_has_scheme(kept, record.scheme, blobs, self._objects.schemes)
