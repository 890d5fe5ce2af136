"""Decides whether a copy can share its source's blobs, and rewrites the data if it cannot.

The decision depends on the encryption settings and the scheme.
"""

from collections.abc import Awaitable
from typing import NamedTuple

import msgspec

from gateway.context import Context
from gateway.domain.conditions import WriteConditions
from gateway.domain.encryption import Kind, Wanted
from gateway.domain.notifications import Cause
from gateway.domain.storage_classes import Kept
from gateway.kms.customer import unwrap_customer_data_key
from gateway.kms.interface import KeyUnusable
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.records import (
    BlobRef,
    EncryptionEnvelope,
    ObjectRecord,
)
from gateway.metadata.transactions.stored_blob import Stored
from gateway.objects.bodies import StreamBody
from gateway.objects.commit import commit_blob
from gateway.objects.encrypted import stage_body
from gateway.operations.objects.encryption import (
    EncryptionAsked,
    Sealed,
    envelope_of,
    plain_size_of,
    seal,
    source_key,
    wanted_by,
)
from gateway.operations.objects.put_object import OBJECT_SIZE_BYTES_MAX, full_object
from gateway.operations.objects.ranges import stream_range
from gateway.operations.storage_class import shares_scheme
from gateway.s3.checksums import ChecksumAlgorithm, Digests
from gateway.s3.errors import ErrorCode, S3Error


class Transfer(NamedTuple):
    """The plan for copying an object's data.

    `source_key` decrypts an encrypted source. If `rewrites` is true, the data is stored again,
    encrypted with `sealed` unless that is None. Otherwise the copy shares the source's blobs.
    """

    source_key: bytes | None
    sealed: Sealed | None
    rewrites: bool

    def encryption(self, source: ObjectRecord) -> bytes:
        """Return the encoded encryption envelope of the copy, or b"" if it is not encrypted."""
        if not self.rewrites:
            return source.encryption
        return b"" if self.sealed is None else self.sealed.encoded


class NewCopy(NamedTuple):
    """The destination of a copy whose data is rewritten. `record` lacks the data-dependent
    fields.
    """

    entry: BucketEntry
    key: str
    previous: ObjectEntry | None
    record: ObjectRecord
    conditions: WriteConditions | None
    kept: Kept
    cause: Cause


async def judge_transfer(
    context: Context,
    asked: EncryptionAsked | None,
    source: ObjectRecord,
    entry: BucketEntry,
    kept: Kept,
) -> Transfer:
    """Decide whether a copy shares the source's blobs or rewrites them, and obtain the keys.

    Raises an encryption or key service error, or InvalidRequest if the source is too large to be
    rewritten.
    """
    is_long = source.size_bytes > OBJECT_SIZE_BYTES_MAX
    # If neither side specifies a scheme, a source too large to rewrite keeps its old default
    # scheme.
    shares = (is_long and kept.scheme is None and source.scheme is None) or await shares_scheme(
        context, kept, source
    )
    opening: bytes | None = None
    wanted: Wanted | None = None
    if (
        asked is not None
        or source.encryption
        or entry.record.encryption is not None
        or context.encrypts_everything
    ):
        opening = await source_key(context, source.encryption, asked)
        wanted = wanted_by(context, asked, entry)
        shares = shares and shares_blobs(envelope_of(source.encryption), wanted)
    if shares:
        return Transfer(opening, None, rewrites=False)
    if is_long:
        raise S3Error(
            ErrorCode.INVALID_REQUEST,
            "The specified copy source is larger than the maximum allowable size for a copy "
            f"source: {OBJECT_SIZE_BYTES_MAX}",
        )
    sealed = None if wanted is None else await seal(context, wanted)
    return Transfer(opening, sealed, rewrites=True)


def shares_blobs(source: EncryptionEnvelope | None, wanted: Wanted | None) -> bool:
    """Return whether the source's encryption and key match those required for the copy.

    Data that was only encrypted at rest may be shared with a copy that requests no encryption.
    """
    if source is None:
        return wanted is None
    if wanted is None:
        return source.kind == Kind.AT_REST.value
    if source.kind != wanted.kind.value:
        return False
    if wanted.customer is not None:
        try:
            unwrap_customer_data_key(wanted.customer.key, source.wrapped_key)
        except KeyUnusable:
            return False
        return True
    if wanted.kind is Kind.SSE_KMS:
        return (source.key_id, source.context, source.bucket_key) == (
            wanted.key_id,
            wanted.context,
            wanted.bucket_key,
        )
    return True


async def store_again(
    context: Context, copy: NewCopy, source: ObjectRecord, transfer: Transfer
) -> ObjectRecord:
    """Read the source, store its data as one new blob and commit the copy's record.

    Raises BlobDamaged if the source cannot be read, or any error of PutObject.
    """
    sealed = transfer.sealed
    keeps_md5 = sealed is None or sealed.keeps_md5
    checksum = copy.record.checksum
    algorithm = (
        ChecksumAlgorithm.CRC64NVME if checksum is None else ChecksumAlgorithm(checksum.algorithm)
    )
    digests = Digests(algorithm, md5=keeps_md5)
    size_bytes = source.size_bytes
    body = StreamBody(await stream_range(context, source, 0, size_bytes, transfer.source_key))
    cipher = None if sealed is None else sealed.cipher
    staged = await stage_body(
        context.objects, body, size_bytes, digests, cipher, scheme=copy.kept.scheme
    )
    etag = digests.md5 if keeps_md5 else context.randomness.token(16)
    record_key = copy.entry.object_key(copy.key)

    def build(ref: BlobRef) -> ObjectRecord:
        return msgspec.structs.replace(
            copy.record,
            group=ref.blob,
            group_owner=b"",
            size_bytes=plain_size_of(ref, sealed),
            etag=etag,
            etag_parts=0,
            data=ref,
            parts=(),
            manifest=None,
            checksum=full_object(digests),
        )

    def publish(record: ObjectRecord, value: bytes, stored: Stored) -> Awaitable[ObjectRecord]:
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

    return await commit_blob(context.objects, staged, record_key, build, publish, along=True)
