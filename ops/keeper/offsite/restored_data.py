"""Reads a saved version's data from the provider, for `DataCopier`."""

from msgspec.structs import replace

from gateway.blobs.content.body_staging import stage_body
from gateway.blobs.write.bodies import StreamBody
from gateway.blobs.write.hashing import NoHashing
from gateway.blobs.write.staging import StagedBlob
from gateway.context import Context
from gateway.domain.encryption import EncryptionKind
from gateway.kms.ring import KeyRing
from gateway.metadata.content import Content
from gateway.metadata.records import EncryptionEnvelope, PartRef, decode
from gateway.operations.objects.encryption import unwrap_data_key
from ops.keeper.offsite.layout import SavedVersion
from ops.keeper.offsite.transfers import Download, DownloadedPart
from ops.keeper.sites.data import with_wrapped_key
from placement.ids import GroupId
from placement.schemes import Scheme


class ProviderData:
    """A `DataSource` for one version. Plain text is compressed again if it was compressed."""

    def __init__(
        self, context: Context, ring: KeyRing, saved: SavedVersion, download: Download
    ) -> None:
        self._context = context
        self._ring = ring
        self._saved = saved
        self._download = download
        self._is_encrypted = bool(saved.record.encryption)

    async def rewrap(self, encryption: bytes) -> bytes:
        envelope = decode(EncryptionEnvelope, encryption)
        if self._saved.data_key:
            await self._ring.create_missing([envelope.key_id])  # it may be newer than the settings
            return await with_wrapped_key(self._context, encryption, self._saved.data_key)
        if envelope.kind != EncryptionKind.SSE_C.value:
            await unwrap_data_key(self._context, envelope, None)  # Vault must still have the key
        return encryption

    async def list_parts(self, content: Content) -> tuple[PartRef, ...]:
        return self._saved.parts

    async def stage(
        self, part: PartRef, group: GroupId | None, scheme: Scheme | None
    ) -> tuple[StagedBlob, PartRef]:
        size_bytes = part.data.size_bytes if self._is_encrypted else part.size_bytes
        may_compress = part.compression is not None and not self._is_encrypted
        staged = await stage_body(
            self._context.objects,
            StreamBody(DownloadedPart(self._download, size_bytes)),
            size_bytes,
            NoHashing(),
            None,
            group=group,
            scheme=scheme,
            may_compress=may_compress,
        )
        compression = staged.compression if may_compress else part.compression
        return staged.blob, replace(part, data=staged.blob.ref, compression=compression)
