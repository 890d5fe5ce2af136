"""Copies a version's data from another place into blobs of this site's own scheme.

Encrypted bytes stay as they are. Only the data key is wrapped again, with this site's own master
key, so the sites share no key material and SSE-C needs no customer key.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from typing import Final, NamedTuple, Protocol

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
    with_moved_content,
)
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.records import (
    BlobRef,
    EncryptionEnvelope,
    ObjectRecord,
    PartRef,
    decode,
    encode,
)
from gateway.metadata.transactions.blob_groups import group_unclaimed_compare
from gateway.metadata.transactions.stored_blob import StoredBlob
from ops.keeper.reencoding.object_move import LEASE_SECONDS, keep_lease_alive
from ops.keeper.sites.parts import PartsCopy
from ops.keeper.sites.primary import Primary, PrimaryBlob
from ops.keeper.sites.versions import DataCommit
from placement.errors import LeaseNotFound, MetastoreUnavailable, OutcomeUnknown
from placement.ids import GroupId
from placement.runtime.supervised_tasks import run_until_first_ends
from placement.schemes import Scheme

SMALL_SIZE_BYTES: Final = 128 << 10
_LANES: Final = ((SMALL_SIZE_BYTES, 256), (2 << 20, 16), (1 << 63, 4))
"""Object sizes, and how many objects up to each size are copied at once. Each lane holds 32 MiB."""

Publish = Callable[[ObjectRecord, DataCommit], Awaitable[None]]


class Lanes:
    """Limits concurrent transfers by their size, so that large objects do not delay small ones."""

    def __init__(self) -> None:
        self._lanes = [(size, asyncio.Semaphore(count)) for size, count in _LANES]

    def for_size(self, size_bytes: int) -> asyncio.Semaphore:
        return next(lane for size, lane in self._lanes if size_bytes <= size)


class DataSource(Protocol):
    """The place that has a version's data."""

    async def rewrap(self, encryption: bytes) -> bytes:
        """Return the version's encryption envelope for this site."""

    async def list_parts(self, content: Content) -> tuple[PartRef, ...]: ...

    async def stage(
        self, part: PartRef, group: GroupId | None, scheme: Scheme | None
    ) -> tuple[StagedBlob, PartRef]:
        """Stage the next part, and return it with its description at this site."""


async def with_wrapped_key(context: Context, encryption: bytes, data_key: bytes) -> bytes:
    """Return an envelope whose data key is wrapped by this site's master key of the same name."""
    envelope, services = decode(EncryptionEnvelope, encryption), context.encryption
    assert services is not None
    is_from_vault = envelope.wrapped_key.startswith(CIPHERTEXT_PREFIX)
    wrapped = await (services.kms if is_from_vault else services.store_keys).wrap_data_key(
        envelope.key_id, data_key, envelope.context.encode()
    )
    return encode(replace(envelope, wrapped_key=wrapped))


class PrimaryData(NamedTuple):
    """A `DataSource` for the stored bytes of the primary site."""

    context: Context
    primary: Primary

    async def rewrap(self, encryption: bytes) -> bytes:
        if decode(EncryptionEnvelope, encryption).kind == EncryptionKind.SSE_C.value:
            return encryption
        data_key = await self.primary.read_data_key(encryption)
        return await with_wrapped_key(self.context, encryption, data_key)

    async def list_parts(self, content: Content) -> tuple[PartRef, ...]:
        if content.manifest is None:
            return content.parts
        async with aclosing(PrimaryBlob(self.primary, content.manifest)) as table:
            return decode_parts(await StreamBody(table).read_all(table.size_bytes)) + content.parts

    async def stage(
        self, part: PartRef, group: GroupId | None, scheme: Scheme | None
    ) -> tuple[StagedBlob, PartRef]:
        objects, blob = self.context.objects, part.data
        if blob.size_bytes <= SMALL_SIZE_BYTES:
            data = await self.primary.read_piece(blob, 0)
            staged = await objects.stage_bytes(data, group=group, scheme=scheme)
        else:
            async with aclosing(PrimaryBlob(self.primary, blob)) as stream:
                staged = await objects.stage(
                    StreamBody(stream), blob.size_bytes, NoHashing(), group=group, scheme=scheme
                )
        return staged, replace(part, data=staged.ref)


class DataCopier:
    """Stores the data of versions, a bounded number at once."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._metastore = context.metadata.metastore
        self._lanes = Lanes()

    async def copy(
        self,
        source: DataSource,
        owner_key: bytes,
        record: ObjectRecord,
        publish: Publish,
        earlier: ObjectEntry | None = None,
    ) -> None:
        """Store the data that `record` names at the source, and publish a record of the copy.

        `earlier` is a version at this site to which the source may have appended.
        """
        if record.delete_marker:
            return await publish(with_content(record, NoData()), DataCommit())
        async with self._lanes.for_size(record.size_bytes):
            if record.encryption:
                record = replace(record, encryption=await source.rewrap(record.encryption))
            content = content_of(record)
            parts = await source.list_parts(content)
            require_complete(content, parts)
            stage = partial(source.stage, scheme=scheme_from_record(record.scheme))
            if isinstance(content, SingleBlob):
                staged, part = await stage(parts[0], None)
                record = with_moved_content(record, content, (part,))
                return await publish_blob(self._context, staged, owner_key, record, publish)
            lease = await self._metastore.lease_grant(LEASE_SECONDS)
            copy = PartsCopy(self._context, owner_key, record, stage, lease)
            try:
                return await run_until_first_ends(
                    self._copy_parts(copy, parts, earlier, publish),
                    keep_lease_alive(self._metastore, lease, self._context.clock),
                )
            finally:
                with suppress(LeaseNotFound, MetastoreUnavailable):  # then it expires
                    await self._metastore.lease_revoke(lease)

    async def _copy_parts(
        self,
        copy: PartsCopy,
        parts: tuple[PartRef, ...],
        earlier: ObjectEntry | None,
        publish: Publish,
    ) -> None:
        try:
            await publish(*await copy.run(parts, earlier))
        except OutcomeUnknown:
            raise
        except Exception:
            await copy.discard()
            raise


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
