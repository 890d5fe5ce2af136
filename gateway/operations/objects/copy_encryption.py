"""Decides whether a copy can share its source's blobs, and rewrites the data if it cannot.

The decision depends on the encryption settings and the scheme.
"""

from collections.abc import Awaitable
from typing import NamedTuple

import msgspec

from gateway.blobs.content.body_staging import stage_body
from gateway.blobs.write.bodies import StreamBody
from gateway.blobs.write.commit import commit_blob
from gateway.context import Context
from gateway.domain.conditions import WriteConditions
from gateway.domain.encryption import EncryptionKind, EncryptionSpec
from gateway.domain.notifications import EventCause
from gateway.domain.storage_classes import StorageChoice
from gateway.kms.customer import unwrap_customer_data_key
from gateway.kms.interface import KeyUnusable
from gateway.metadata.content import (
    SingleBlob,
    with_content,
)
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.objects.read_leases import ending_read
from gateway.metadata.records import BlobRef, EncryptionEnvelope, ObjectRecord
from gateway.metadata.transactions.stored_blob import StoredBlob
from gateway.operations.objects.encryption import (
    ObjectEncryptionKey,
    RequestedEncryption,
    data_key_for_copy_source,
    decode_envelope,
    generate_encryption_key,
    resolve_encryption,
)
from gateway.operations.objects.object_writes import OBJECT_SIZE_BYTES_MAX, build_checksum_record
from gateway.operations.objects.ranges import PaceStream, stream_range
from gateway.operations.storage_class import source_uses_same_scheme
from gateway.s3.checksums import ChecksumAlgorithm, Digests
from gateway.s3.errors import invalid_request


class CopyPlan(NamedTuple):
    """The plan for copying an object's data.

    `source_key` decrypts an encrypted source. If `rewrites` is true, the data is stored again,
    encrypted with `encryption_key` unless that is None. Otherwise the copy shares the source's
    blobs.
    """

    source_key: bytes | None
    encryption_key: ObjectEncryptionKey | None
    rewrites: bool

    def encryption(self, source: ObjectRecord) -> bytes:
        """Return the encoded encryption envelope of the copy, or b"" if it is not encrypted."""
        if not self.rewrites:
            return source.encryption
        return b"" if self.encryption_key is None else self.encryption_key.encoded


class CopyDestination(NamedTuple):
    """The target of a copy whose data is stored again. `record` lacks fields computed from data."""

    entry: BucketEntry
    key: str
    previous: ObjectEntry | None
    record: ObjectRecord
    conditions: WriteConditions | None
    storage: StorageChoice
    cause: EventCause


async def plan_copy(
    context: Context,
    requested: RequestedEncryption | None,
    source: ObjectRecord,
    entry: BucketEntry,
    storage: StorageChoice,
    *,
    may_share: bool = True,
) -> CopyPlan:
    """Decide whether a copy shares the source's blobs or rewrites them, and obtain the keys.

    Raises an encryption or key service error, or InvalidRequest if the source is too large to be
    rewritten.
    """
    is_too_large = source.size_bytes > OBJECT_SIZE_BYTES_MAX
    # If neither side specifies a scheme, a source too large to rewrite keeps its old default
    # scheme.
    shares = (
        is_too_large and storage.scheme is None and source.scheme is None
    ) or await source_uses_same_scheme(context, storage, source)
    decryption_key = await data_key_for_copy_source(context, source.encryption, requested)
    settings = resolve_encryption(context, requested, entry)
    if shares and may_share and has_same_encryption(decode_envelope(source.encryption), settings):
        return CopyPlan(decryption_key, None, rewrites=False)
    if is_too_large:
        raise invalid_request(
            "The specified copy source is larger than the maximum allowable size for a copy "
            f"source: {OBJECT_SIZE_BYTES_MAX}"
        )
    encryption_key = None if settings is None else await generate_encryption_key(context, settings)
    return CopyPlan(decryption_key, encryption_key, rewrites=True)


def has_same_encryption(source: EncryptionEnvelope | None, settings: EncryptionSpec | None) -> bool:
    """Return whether the source's encryption and key match those required for the copy.

    Data that was only encrypted at rest may be shared with a copy that requests no encryption.
    """
    if source is None:
        return settings is None
    if settings is None:
        return source.kind == EncryptionKind.AT_REST.value
    if source.kind != settings.kind.value:
        return False
    if settings.customer is not None:
        try:
            unwrap_customer_data_key(settings.customer.key, source.wrapped_key)
        except KeyUnusable:
            return False
        return True
    if settings.kind is EncryptionKind.SSE_KMS:
        return (source.key_id, source.context, source.bucket_key) == (
            settings.key_id,
            settings.context,
            settings.bucket_key,
        )
    return True


async def copy_by_rewriting_data(
    context: Context, copy: CopyDestination, source: ObjectRecord, plan: CopyPlan, pace: PaceStream
) -> ObjectRecord:
    """Read the source, store its data as one new blob and commit the copy's record.

    Raises BlobDamaged if the source cannot be read, or any error of PutObject.
    """
    encryption_key = plan.encryption_key
    keeps_md5 = encryption_key is None or encryption_key.has_md5_etag
    checksum = copy.record.checksum
    algorithm = (
        ChecksumAlgorithm.CRC64NVME if checksum is None else ChecksumAlgorithm(checksum.algorithm)
    )
    digests = Digests(algorithm, md5=keeps_md5)
    size_bytes = source.size_bytes
    stream = await stream_range(context, source, 0, size_bytes, plan.source_key)
    body = StreamBody(pace(stream))
    cipher = None if encryption_key is None else encryption_key.cipher
    with ending_read(stream):
        staged = await stage_body(
            context.objects,
            body,
            size_bytes,
            digests,
            cipher,
            scheme=copy.storage.scheme,
            may_compress=context.may_compress(copy.entry.record, is_encrypted=cipher is not None),
        )
    etag = digests.md5 if keeps_md5 else context.randomness.token(16)
    record_key = copy.entry.object_key(copy.key)

    def build(ref: BlobRef) -> ObjectRecord:
        return msgspec.structs.replace(
            with_content(
                copy.record,
                SingleBlob(ref, staged.size_bytes, staged.saved_bytes, staged.compression),
            ),
            group=ref.blob,
            group_owner=b"",
            etag=etag,
            etag_parts=0,
            checksum=build_checksum_record(digests),
        )

    def publish(record: ObjectRecord, value: bytes, stored: StoredBlob) -> Awaitable[ObjectRecord]:
        return context.metadata.commits.commit(
            copy.entry,
            record_key,
            record,
            value=value,
            stored=stored,
            previous=copy.previous,
            conditions=copy.conditions,
            cause=copy.cause,
        )

    return await commit_blob(
        context.objects, staged.blob, record_key, build, publish, use_carrier=True
    )
