"""Makes an object's versions at the provider equal to those in this store.

Data is written before its record, and a version reaches its new slot before it leaves the old one.
The bucket can therefore be restored as it is at any moment.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial
from http import HTTPStatus
from typing import Final
from urllib.parse import quote
from weakref import WeakValueDictionary

from msgspec.structs import replace

from gateway.blobs.content.manifest import parts_of
from gateway.blobs.errors import ObjectsError
from gateway.blobs.write.bodies import StreamBody
from gateway.domain.encryption import EncryptionKind
from gateway.kms.vault import CIPHERTEXT_PREFIX
from gateway.metadata import keys
from gateway.metadata.errors import SiteError
from gateway.metadata.records import ObjectRecord, PartRef, decode, encode
from gateway.metadata.sites.followed import has_same_data, is_same_version, with_attributes_of
from gateway.operations.objects.encryption import decode_envelope, unwrap_data_key
from gateway.operations.objects.ranges import stream_range
from ops.keeper.batches import chunks
from ops.keeper.offsite.data_objects import DataObjects
from ops.keeper.offsite.layout import (
    DATA,
    RECORDS,
    SLOT_HEADER,
    CopyDamaged,
    SavedVersion,
    StoredData,
    data_headers,
    data_names,
    slot_of,
)
from ops.keeper.offsite.provider import (
    REQUESTS_AT_ONCE,
    Provider,
    ProviderRefused,
    fields_of,
    require_version,
)
from ops.keeper.offsite.transfers import Download, upload
from ops.keeper.sites.backlog import Stage, Work
from ops.keeper.sites.copy_tasks import Unsettled
from ops.keeper.sites.data import SMALL_SIZE_BYTES, Lanes
from ops.keeper.sites.local import LocalSite
from ops.keeper.sites.primary import Primary
from placement.runtime.supervised_tasks import gather_all

_VERSIONS_PER_STEP: Final = 64
_SAMPLED_SHARE: Final = 0.001
_SAMPLED_SIZE_BYTES_MAX: Final = 64 << 20
_COPIED_SIZE_BYTES_MAX: Final = 5 << 30


class ObjectMirror:
    """Copies and deletes versions. Before a change, it calls `on_difference` and `require_turn`."""

    def __init__(
        self,
        site: LocalSite,
        source: Primary,
        provider: Provider,
        on_difference: Callable[[Work], None],
        require_turn: Callable[[], Awaitable[None]],
    ) -> None:
        self._site = site
        self._context = site.context
        self._source = source
        self._provider = provider
        self._on_difference = on_difference
        self._require_turn = require_turn
        self.data = DataObjects(provider)
        self._lanes = Lanes()
        self._reads = asyncio.Semaphore(REQUESTS_AT_ONCE)
        self._name_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self.reads_all_data = False
        self.copied = 0

    async def run(self, work: Work) -> bool:
        """Do the work's stage, and return whether versions are left to delete."""
        noncurrent = sorted(key for key in work.record_keys if key.startswith(keys.VERSIONS))
        bucket, has_deletions = self._site.bucket_names.get(work.key[2:10], ""), False
        began = self._context.clock.monotonic()
        # The objects of a deleted bucket and of its successor can have the same names.
        async with self._name_locks.setdefault(data_names(work.key, bucket)[0], asyncio.Lock()):
            for some in list(chunks(noncurrent, _VERSIONS_PER_STEP)) or [()]:
                absent = await self._copy_versions(work, bucket, some)
                if work.stage is Stage.DELETE:
                    await gather_all(self._delete(work, key) for key in absent)
                else:
                    has_deletions |= bool(absent)
        if self._provider.unsettled and not has_deletions:
            self._require_settled(bucket, [work.key, *noncurrent], began)
        return has_deletions

    def _require_settled(self, bucket: str, slots: Sequence[bytes], checked_at: float) -> None:
        unsettled = self._provider.unsettled
        names = [
            name for key in slots for name in (RECORDS + slot_of(key), *data_names(key, bucket))
        ]
        if (until := max(unsettled.get(name, checked_at) for name in names)) > checked_at:
            raise Unsettled(until)
        for name in names:
            unsettled.pop(name, None)

    async def _copy_versions(self, work: Work, bucket: str, named: Sequence[bytes]) -> list[bytes]:
        """Copy the current version and the named ones, and return the keys that have none."""
        key, marker = work.key, keys.delete_marker_key(work.key)
        current = await self._read_saved(key)
        displaced = [keys.version(key, current.record.order)] if current else []
        found = await self._source.read([key, marker, *displaced, *named])
        wanted = {
            key if at == marker else at: decode(ObjectRecord, each.value)
            for at, each in found.items()
        }

        async def copy_noncurrent(slot: bytes) -> None:
            new = SavedVersion(key=slot, bucket=bucket, encoded=encode(wanted[slot]))
            await self._copy(work, new, await self._read_saved(slot), current)

        await gather_all(map(copy_noncurrent, wanted.keys() - {key}))
        if key in wanted:
            new = SavedVersion(key=key, bucket=bucket, encoded=encode(wanted[key]))
            await self._copy(work, new, current, None)
        return [each for each in (*named, key) if each not in wanted]

    async def _read_saved(self, key: bytes) -> SavedVersion | None:
        async with self._reads:
            try:
                return await self._provider.read_record(RECORDS + slot_of(key), SavedVersion)
            except CopyDamaged:
                return None

    async def _copy(
        self, work: Work, new: SavedVersion, old: SavedVersion | None, current: SavedVersion | None
    ) -> None:
        """Put `new` into the slot that has `old`. Its data may be that of the `current` slot."""
        record, slot = new.record, slot_of(new.key)
        is_same = old and old.bucket == new.bucket and has_same_data(old.record, record)
        kept = old if old and is_same and await self._is_intact(old) else None
        if kept and is_same_version(kept.record, record):
            await self.data.delete(slot, (), kept.data_name)
            self.data.release(slot)
            return
        self._on_difference(work)
        if kept is None and current and has_same_data(current.record, record):
            kept = await self._copy_at_provider(current, new)
        if kept is not None:
            new = replace(kept, encoded=encode(with_attributes_of(kept.record, record)))
        elif not record.delete_marker:
            new = await self._upload(new, record)
        await self._require_turn()
        await self.data.delete(slot, [old.data.name] if old and old.data else (), new.data_name)
        await self._provider.write_record(RECORDS + slot, new)
        self.data.release(slot)
        self.copied += 1

    async def _is_intact(self, saved: SavedVersion) -> bool:
        if (data := saved.data) is None:
            return True
        if not await self._provider.is_current(data):
            return False
        is_sampled = self._context.randomness.uniform() < _SAMPLED_SHARE
        if self.reads_all_data or (is_sampled and data.size_bytes <= _SAMPLED_SIZE_BYTES_MAX):
            download = Download(self._provider, data)
            try:
                async with self._lanes.for_size(data.size_bytes), aclosing(download):
                    async for _ in download.read(data.size_bytes):
                        pass
            except SiteError:  # A provider that detects damage reports it as an outage.
                return False
        return True

    async def _copy_at_provider(
        self, source: SavedVersion, new: SavedVersion
    ) -> SavedVersion | None:
        """Move a version that has become noncurrent without an upload, if the provider can."""
        data, name = source.data, DATA + slot_of(new.key)
        if data is None or not SMALL_SIZE_BYTES < data.size_bytes <= _COPIED_SIZE_BYTES_MAX:
            return None
        path = quote(f"/{self._provider.bucket}/{data.name}")
        headers = {
            "x-amz-copy-source": f"{path}?versionId={quote(data.version, safe='')}",
            "x-amz-metadata-directive": "REPLACE",
            SLOT_HEADER: slot_of(new.key),
        }
        await self.data.claim(slot_of(new.key), name)
        with suppress(SiteError):
            done = await self._provider.send("PUT", name, headers=headers)
            fields_of(done, "CopyObjectResult")
            data = replace(data, name=name, version=require_version(done))
            return replace(source, key=new.key, bucket=new.bucket, data=data)
        return None

    async def _upload(self, new: SavedVersion, record: ObjectRecord) -> SavedVersion:
        envelope, data_key = decode_envelope(record.encryption), None
        if envelope and not (
            envelope.kind == EncryptionKind.SSE_C.value
            or envelope.wrapped_key.startswith(CIPHERTEXT_PREFIX)
        ):
            data_key = await unwrap_data_key(self._context, envelope, None)
        try:
            async with self._lanes.for_size(record.size_bytes):
                parts = await parts_of(record, self._context.objects)
                data = await self._upload_data(new, record, parts)
        except ObjectsError:
            self._source.jump_to_present()  # the object may have been replaced since
            raise
        return replace(new, parts=parts, data=data, data_key=data_key or b"")

    async def _upload_data(
        self, new: SavedVersion, record: ObjectRecord, parts: Sequence[PartRef]
    ) -> StoredData:
        async def upload_as(name: str) -> StoredData:
            await self._require_turn()
            await self.data.claim(slot_of(new.key), name)
            headers = data_headers(new.key, name, record)
            return await upload(self._provider, name, headers, await self._open(record, parts))

        *readable, hidden = data_names(new.key, new.bucket)
        if readable and not record.encryption:
            try:
                return await upload_as(readable[0])
            except ProviderRefused as error:
                if error.status not in (HTTPStatus.BAD_REQUEST, HTTPStatus.CONFLICT):
                    raise
        return await upload_as(hidden)

    async def _open(self, record: ObjectRecord, parts: Sequence[PartRef]) -> StreamBody:
        context = self._context
        if not record.encryption:
            return StreamBody(await stream_range(context, record, 0, record.size_bytes, None))
        blobs = [(each.data, 0, each.data.size_bytes) for each in parts if each.data.size_bytes]
        stream = await context.metadata.long_reads.protect(
            record, partial(context.objects.read, blobs)
        )
        assert not isinstance(stream, bytes)
        return StreamBody(stream)

    async def _delete(self, work: Work, key: bytes) -> None:
        old, slot = await self._read_saved(key), slot_of(key)
        await self._require_turn()
        await self.data.delete(slot, [old.data.name if old and old.data else DATA + slot])
        self.data.release(slot)
        if old is not None:
            self._on_difference(work)
            await self._provider.send("DELETE", RECORDS + slot)
