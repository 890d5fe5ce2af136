"""The inputs, commit and response that are common to the operations that write an object."""

from collections.abc import Awaitable
from typing import Final

import msgspec

from gateway.blobs.content.body_staging import StagedBody
from gateway.blobs.write.commit import commit_blob
from gateway.context import Context
from gateway.domain.conditions import WriteConditions
from gateway.domain.notifications import EventCause
from gateway.domain.object_lock import ObjectLock
from gateway.domain.quotas import ZERO_USAGE, UsageAmount
from gateway.domain.storage_classes import StorageChoice
from gateway.domain.tags import Tags
from gateway.domain.versions import ENABLED
from gateway.metadata.content import with_first_blob
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.objects.commits import PresumedWrite
from gateway.metadata.records import BlobRef, Checksum, ObjectRecord
from gateway.metadata.transactions.stored_blob import StoredBlob
from gateway.operations.acl_grants import ObjectOwnership, RequestedAcl
from gateway.operations.objects.encryption import (
    ObjectEncryptionKey,
    RequestedEncryption,
    encryption_headers,
)
from gateway.operations.objects.expiration import expiration_headers
from gateway.operations.objects.headers import ObjectHeaders, checksum_headers, quoted_etag
from gateway.operations.objects.versions import VERSION_ID, written_version_id
from gateway.operations.objects.write_rules import WriteRules, write_rules_for
from gateway.s3.checksums import ChecksumType, Digests
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import Principal, S3Request, S3Response
from gateway.s3.payload import Payload

OBJECT_SIZE_BYTES_MAX = 5 << 30
"""Maximum body size of a single PUT. Source: S3 User Guide, "Uploading objects"."""
CREATED_EVENT: Final = "ObjectCreated:Put"


class PutObjectInput(msgspec.Struct, frozen=True, gc=False):
    """Input of PutObject."""

    bucket: str
    key: str
    principal: Principal
    cause: EventCause
    payload: Payload
    headers: ObjectHeaders
    conditions: WriteConditions | None
    tags: Tags
    lock: ObjectLock
    acl: RequestedAcl | None = None
    encryption: RequestedEncryption | None = None
    storage_class: str | None = None
    """The class that the request names, with "" for STANDARD."""

    @property
    def rules(self) -> WriteRules:
        return write_rules_for(self.cause.imported, self.cause.replica)


class ObjectWrite(msgspec.Struct, frozen=True, gc=False):
    """The destination and attributes of an object that is being written.

    `previous` is the object that the key held when the request began. `lock` is the Object Lock
    state of the new version.
    """

    entry: BucketEntry
    previous: ObjectEntry | None
    key: str
    cause: EventCause
    access: ObjectOwnership
    headers: ObjectHeaders
    conditions: WriteConditions | None
    tags: Tags
    lock: ObjectLock
    encryption_key: ObjectEncryptionKey | None = None
    storage: StorageChoice = StorageChoice()
    presumed: PresumedWrite | None = None
    """Set if the write skipped its lookup, using the cached bucket and assuming a new key."""
    lost: ObjectEntry | None = None
    """The version whose lost data the write restores, instead of creating a version."""


def check_object_size(payload: Payload, size_bytes_max: int = OBJECT_SIZE_BYTES_MAX) -> None:
    """Raise EntityTooLarge if the body of an object or part exceeds its limit."""
    if payload.size_bytes > size_bytes_max:
        raise S3Error(
            ErrorCode.ENTITY_TOO_LARGE,
            details={
                "ProposedSize": str(payload.size_bytes),
                "MaxSizeAllowed": str(size_bytes_max),
            },
        )


def get_payload(request: S3Request) -> Payload:
    """Return the `Payload` that the pipeline attached to the request."""
    assert isinstance(request.body, Payload)
    return request.body


def build_checksum_record(digests: Digests) -> Checksum | None:
    """Return the full-object checksum record for the digests, or None without an algorithm."""
    value = digests.checksum
    if digests.algorithm is None or value is None:
        return None
    return Checksum(algorithm=digests.algorithm.text, type=ChecksumType.FULL_OBJECT, value=value)


def estimate_put_usage(
    entry: BucketEntry, previous: ObjectEntry | None, size_bytes: int
) -> UsageAmount:
    """Estimate the quota usage that a PUT adds to its bucket, before its body is received.

    The estimate is zero if the write may replace a null version that has not been read.
    """
    growth, versioning = UsageAmount(size_bytes, 1), entry.record.versioning
    if versioning == ENABLED or (previous is None and not versioning):
        return growth
    if previous is None or previous.record.version_id:
        return ZERO_USAGE
    return growth.minus(UsageAmount(previous.record.size_bytes, 1))


def put_response(
    entry: BucketEntry, key: str, record: ObjectRecord, checksum: Checksum | None
) -> S3Response:
    """Build the response to a PutObject. `checksum` is that of the request's body."""
    headers = [("ETag", quoted_etag(record)), *checksum_headers(checksum)]
    if record.encryption:
        headers += encryption_headers(record.encryption, created=True)
    if record.version_id:
        headers.append((VERSION_ID, written_version_id(record)))
    if entry.lifecycle:
        headers += expiration_headers(entry, key, record)
    return S3Response(200, headers)


async def commit_object(
    context: Context, upload: ObjectWrite, staged: StagedBody, digests: Digests
) -> ObjectRecord:
    """Store a verified body durably and then commit its record. This consumes `staged`."""
    entry = upload.entry
    record_key = entry.object_key(upload.key)
    checksum = build_checksum_record(digests)
    encryption_key = upload.encryption_key
    etag = (
        digests.md5
        if encryption_key is None or encryption_key.has_md5_etag
        else context.randomness.token(16)
    )
    now_ms = context.clock.now_ms()
    commit_id = context.randomness.token(8)
    stamp = context.metadata.versions.next_version_stamp(entry, upload.previous)

    def build(ref: BlobRef) -> ObjectRecord:
        record = ObjectRecord(
            owner=upload.access.owner,
            group=ref.blob,
            size_bytes=staged.size_bytes,
            etag=etag,
            modified_ms=now_ms,
            commit_id=commit_id,
            checksum=checksum,
            content_type=upload.headers.content_type,
            headers=upload.headers.headers,
            metadata=upload.headers.metadata,
            storage_class=upload.storage.storage_class,
            scheme=upload.storage.recorded_scheme,
            tags=upload.tags,
            version_id=stamp.version_id,
            order=stamp.order,
            retention=upload.lock.retention,
            legal_hold=upload.lock.is_held,
            hold_lifted=upload.lock.is_legal_hold_lifted,
            encryption=b"" if encryption_key is None else encryption_key.encoded,
            acl=upload.access.grants,
        )
        return with_first_blob(record, ref, staged.saved_bytes, staged.compression)

    def publish(record: ObjectRecord, value: bytes, stored: StoredBlob) -> Awaitable[ObjectRecord]:
        return context.metadata.commits.commit(
            entry,
            record_key,
            record,
            value=value,
            stored=stored,
            previous=upload.previous,
            conditions=upload.conditions,
            presumed=upload.presumed,
            cause=upload.cause,
            lost=upload.lost,
        )

    return await commit_blob(
        context.objects, staged.blob, record_key, build, publish, use_carrier=True
    )
