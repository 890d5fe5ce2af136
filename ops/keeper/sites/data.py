"""Copies a version's stored bytes from the primary into blobs of this site's own scheme.

The bytes stay compressed and encrypted. Only the data key is wrapped again, with this site's own
master key, so the sites share no key material and SSE-C needs no customer key.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from gateway.blobs.content.manifest import decode_parts
from gateway.blobs.write.bodies import StreamBody
from gateway.blobs.write.commit import commit_blob
from gateway.blobs.write.hashing import NoHashing
from gateway.blobs.write.staging import StagedBlob
from gateway.context import Context
from gateway.domain.encryption import EncryptionKind
from gateway.domain.storage_classes import scheme_from_record
from gateway.kms.vault import CIPHERTEXT_PREFIX
from gateway.metadata.content import (
    Content,
    NoData,
    SingleBlob,
    content_of,
    require_complete,
    with_content,
)
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.records import BlobRef, EncryptionEnvelope, ObjectRecord, decode, encode
from gateway.metadata.transactions.blob_groups import group_unclaimed_compare
from gateway.metadata.transactions.stored_blob import StoredBlob
from ops.keeper.reencoding.object_move import (
    LEASE_RENEW_INTERVAL_SECONDS,
    LEASE_SECONDS,
)
from ops.keeper.sites.parts import PartsCopy
from ops.keeper.sites.primary import Primary, PrimaryBlob
from ops.keeper.sites.versions import DataCommit
from placement.errors import LeaseNotFound, MetastoreUnavailable, OutcomeUnknown
from placement.ids import GroupId
from placement.runtime.supervised_tasks import run_until_first_ends

SMALL_SIZE_BYTES: Final = 128 << 10
_LANES: Final = ((SMALL_SIZE_BYTES, 256), (2 << 20, 16), (1 << 63, 4))
"""Object sizes, and how many objects up to each size are copied at once. Each lane holds 32 MiB."""

Publish = Callable[[ObjectRecord, DataCommit], Awaitable[None]]


class DataCopier:
    """Copies data from the primary. Large objects do not delay small ones."""

    def __init__(self, context: Context, primary: Primary) -> None:
        self._context = context
        self._objects = context.objects
        self._metastore = context.metadata.metastore
        self._primary = primary
        self._lanes = [(size, asyncio.Semaphore(count)) for size, count in _LANES]

    async def copy(
        self, owner_key: bytes, record: ObjectRecord, publish: Publish, earlier: ObjectEntry | None
    ) -> None:
        """Store the data that `record` names at the primary, and publish a record of the copy.

        `earlier` is a version at this site to which the primary may have appended.
        """
        if record.delete_marker:
            return await publish(with_content(record, NoData()), DataCommit())
        async with next(lane for size, lane in self._lanes if record.size_bytes <= size):
            record = replace(record, encryption=await self._rewrap(record.encryption))
            if isinstance(content := content_of(record), SingleBlob):
                staged = await self._stage(record, content.data, None)
                return await publish_blob(self._context, staged, owner_key, record, publish)
            lease = await self._metastore.lease_grant(LEASE_SECONDS)
            copy = PartsCopy(self._context, owner_key, record, partial(self._stage, record), lease)
            try:
                return await run_until_first_ends(
                    self._copy_parts(copy, content, earlier, publish), self._keep_alive(lease)
                )
            finally:
                with suppress(LeaseNotFound, MetastoreUnavailable):  # then it expires
                    await self._metastore.lease_revoke(lease)

    async def _rewrap(self, encoded: bytes) -> bytes:
        envelope = decode(EncryptionEnvelope, encoded) if encoded else None
        if envelope is None or envelope.kind == EncryptionKind.SSE_C.value:
            return encoded
        services = self._context.encryption
        assert services is not None
        is_from_vault = envelope.wrapped_key.startswith(CIPHERTEXT_PREFIX)
        wrapped = await (services.kms if is_from_vault else services.store_keys).wrap_data_key(
            envelope.key_id, await self._primary.read_data_key(encoded), envelope.context.encode()
        )
        return encode(replace(envelope, wrapped_key=wrapped))

    async def _stage(
        self, record: ObjectRecord, blob: BlobRef, group: GroupId | None
    ) -> StagedBlob:
        scheme = scheme_from_record(record.scheme)
        if blob.size_bytes <= SMALL_SIZE_BYTES:
            data = await self._primary.read_piece(blob, 0)
            return await self._objects.stage_bytes(data, group=group, scheme=scheme)
        async with aclosing(PrimaryBlob(self._primary, blob)) as stream:
            return await self._objects.stage(
                StreamBody(stream), blob.size_bytes, NoHashing(), group=group, scheme=scheme
            )

    async def _copy_parts(
        self, copy: PartsCopy, source: Content, earlier: ObjectEntry | None, publish: Publish
    ) -> None:
        parts = source.parts
        if source.manifest is not None:
            async with aclosing(PrimaryBlob(self._primary, source.manifest)) as table:
                parts = decode_parts(await StreamBody(table).read_all(table.size_bytes)) + parts
        require_complete(source, parts)
        try:
            await publish(*await copy.run(parts, earlier))
        except OutcomeUnknown:
            raise
        except Exception:
            await copy.discard()
            raise

    async def _keep_alive(self, lease: int) -> None:
        while True:
            await self._context.clock.sleep(LEASE_RENEW_INTERVAL_SECONDS)
            with suppress(MetastoreUnavailable):  # the lease outlasts several attempts
                await self._metastore.lease_keep_alive(lease)


async def publish_blob(
    context: Context, staged: StagedBlob, owner_key: bytes, record: ObjectRecord, publish: Publish
) -> None:
    """Store a staged blob, and publish `record` with it in place of its single blob."""
    content = content_of(record)
    assert isinstance(content, SingleBlob)

    def build(ref: BlobRef) -> ObjectRecord:
        return replace(with_content(record, replace(content, data=ref)), group=ref.blob)

    def commit(built: ObjectRecord, _: bytes, stored: StoredBlob) -> Awaitable[None]:
        compares = (*stored.compares, group_unclaimed_compare(built.group))
        return publish(
            built, DataCommit(compares, stored.puts, stored.reduced_width, stored.carrier)
        )

    await commit_blob(context.objects, staged, owner_key, build, commit, use_carrier=True)
