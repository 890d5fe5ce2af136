"""Decides which parts of an object are stored again, and how."""

from msgspec.structs import replace

from gateway.blobs.content.body_staging import count_sampled_bytes, stage_body, would_compress
from gateway.blobs.content.encrypted import SALT_SIZE_BYTES, BlobCipher
from gateway.blobs.content.manifest import layout_of
from gateway.blobs.store import ObjectStore
from gateway.blobs.write.bodies import StreamBody
from gateway.blobs.write.hashing import NoHashing
from gateway.blobs.write.staging import StagedBlob
from gateway.context import Context
from gateway.domain.encryption import EncryptionKind
from gateway.metadata.content import Multipart, with_content
from gateway.metadata.objects.read_leases import ending_read
from gateway.metadata.records import BucketRecord, ObjectRecord, PartRef
from gateway.operations.objects.encryption import data_key_for_copy_source, decode_envelope
from gateway.operations.objects.ranges import stream_range
from gateway.s3.message import ResponseStream
from placement.ids import GroupId
from placement.schemes import Scheme


class PartCopier:
    """Copies every part's bytes as they are stored, so an encrypted object needs no key."""

    def __init__(self, objects: ObjectStore, scheme: Scheme) -> None:
        self.objects = objects
        self.scheme = scheme
        self.target = f"{scheme.k}+{scheme.m}/{scheme.drive_class}/{objects.schemes.small_object_bytes}".encode()
        """Names the settings that shape the copies. Equal targets can share them."""

    async def count_parts_to_keep(self, parts: tuple[PartRef, ...]) -> int:
        """Return how many leading parts may stay as they are."""
        del parts
        return 0

    async def stage(self, part: PartRef, group: GroupId | None) -> tuple[StagedBlob, PartRef]:
        """Write a part as an uncommitted blob. Return that, and the part's new entry."""
        ref = part.data
        body = StreamBody(await self.objects.read([(ref, 0, ref.size_bytes)]))
        staged = await self.objects.stage(
            body, ref.size_bytes, NoHashing(), group=group, scheme=self.scheme
        )
        return staged, replace(part, data=staged.ref)


class PartConverter(PartCopier):
    """Stores an object's parts as a new upload would, and keeps those that already are."""

    def __init__(
        self,
        context: Context,
        bucket: BucketRecord,
        record: ObjectRecord,
        scheme: Scheme,
        samples: dict[bytes, bool],
    ) -> None:
        """`samples` caches which blobs would shrink, because versions often share them."""
        super().__init__(context.objects, scheme)
        self._context = context
        self._record = record
        self._samples = samples
        envelope = decode_envelope(record.encryption)
        self._has_key = envelope is None or envelope.kind != EncryptionKind.SSE_C.value
        self._data_key: bytes | None = None
        self._compresses = context.may_compress(bucket, is_encrypted=envelope is not None)
        self.target += b"/compressed" if self._compresses else b""

    async def count_parts_to_keep(self, parts: tuple[PartRef, ...]) -> int:
        for count, part in enumerate(parts):
            if not self._is_placed(part) or await self._changes_compression(part):
                return count
        return len(parts)

    async def stage(self, part: PartRef, group: GroupId | None) -> tuple[StagedBlob, PartRef]:
        if not await self._changes_compression(part):
            return await super().stage(part, group)
        stream, salt, cipher = await self._read(part, part.size_bytes), b"", None
        if self._data_key is not None:
            # Other bytes must never be encrypted with the same key and salt.
            salt = self._context.randomness.token(SALT_SIZE_BYTES)
            cipher = BlobCipher(self._data_key, salt)
        with ending_read(stream):
            body = await stage_body(
                self.objects,
                StreamBody(stream),
                part.size_bytes,
                NoHashing(),
                cipher,
                group=group,
                scheme=self.scheme,
                may_compress=self._compresses,
            )
        return body.blob, replace(
            part,
            data=body.blob.ref,
            salt=salt,
            plain_size_bytes=body.size_bytes,
            compression=body.compression,
        )

    def _is_placed(self, part: PartRef) -> bool:
        stored, size_bytes = layout_of(part.data)
        wanted = self.objects.topology.plans.intended_scheme(size_bytes, self.scheme)
        return (stored.k, stored.m, stored.drive_class) == (wanted.k, wanted.m, wanted.drive_class)

    async def _changes_compression(self, part: PartRef) -> bool:
        if not self._has_key or self._compresses == (part.compression is not None):
            return False
        if not self._compresses:
            return True
        blob, length = part.data.blob, count_sampled_bytes(part.size_bytes)
        if length and blob not in self._samples:
            with ending_read(stream := await self._read(part, length)):
                start = await StreamBody(stream).read_all(length)
            self._samples[blob] = await would_compress(
                self.objects, start, part.size_bytes, self.scheme
            )
        return self._samples.get(blob, False)

    async def _read(self, part: PartRef, length: int) -> ResponseStream:
        context, record = self._context, self._record
        self._data_key = self._data_key or await data_key_for_copy_source(
            context, record.encryption, None
        )
        alone = with_content(record, Multipart((part,), None, part.size_bytes))
        return await stream_range(context, alone, 0, length, self._data_key)
