"""PutObject of a whole object, and helpers shared with the other operations that write one."""

from collections.abc import Awaitable
from functools import lru_cache
from typing import Final

import msgspec

from gateway.blobs.content.body_staging import StagedBody, stage_body
from gateway.blobs.write.commit import commit_blob
from gateway.context import Context
from gateway.domain.conditions import WriteConditions
from gateway.domain.encryption import EncryptionError
from gateway.domain.notifications import EventCause
from gateway.domain.object_lock import UNLOCKED, ObjectLock
from gateway.domain.quotas import ZERO_USAGE, UsageAmount
from gateway.domain.storage_classes import StorageChoice
from gateway.domain.tags import Tags
from gateway.domain.versions import ENABLED
from gateway.kms.interface import KeyServiceError
from gateway.metadata.content import (
    with_content,
)
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import (
    MetadataError,
    NewKeyPredictionFailed,
)
from gateway.metadata.objects.preconditions import check_write_conditions
from gateway.metadata.record_authorization import check_object_access
from gateway.metadata.records import BlobRef, Checksum, ObjectRecord
from gateway.metadata.transactions.stored_blob import StoredBlob
from gateway.operation import (
    build_event_cause,
    get_principal,
)
from gateway.operations.acl_grants import (
    ObjectOwnership,
    RequestedAcl,
    default_ownership,
    new_object_ownership,
    parse_acl_headers,
)
from gateway.operations.objects.encryption import (
    ObjectEncryptionKey,
    RequestedEncryption,
    encryption_headers,
    new_encryption_key,
    parse_encryption_headers,
)
from gateway.operations.objects.expiration import expiration_headers
from gateway.operations.objects.headers import (
    ObjectHeaders,
    checksum_headers,
    parse_object_headers,
    parse_write_conditions,
    quoted_etag,
)
from gateway.operations.objects.lock_headers import (
    parse_lock_headers,
    require_checksum_if_locked,
    resolve_imported_lock,
    resolve_version_lock,
    without_expired_retention,
)
from gateway.operations.objects.tag_headers import parse_tagging_header
from gateway.operations.objects.versions import VERSION_ID, written_version_id
from gateway.operations.storage_class import parse_storage_class, resolve_storage
from gateway.s3.checksums import ALGORITHM_BY_HEADER, ChecksumAlgorithm, ChecksumType, Digests
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import Principal, S3Request, S3Response
from gateway.s3.payload import Payload

OPTIMISTIC_SIZE_BYTES_MAX = 64 << 10
"""Maximum size of a PUT that assumes its key is new and skips the metadata read.

Larger bodies gain little from skipping the read, and lose more if the write is repeated.
"""
OBJECT_SIZE_BYTES_MAX = 5 << 30
"""Maximum body size of a single PUT. Source: S3 User Guide, "Uploading objects"."""
CREATED_EVENT: Final = "ObjectCreated:Put"
_BASIC_HEADERS: Final = frozenset(
    {
        *("accept", "accept-encoding", "authorization", "connection", "content-length"),
        *("content-md5", "content-type", "expect", "host", "user-agent"),
        *("amz-sdk-invocation-id", "amz-sdk-request", "x-amz-content-sha256", "x-amz-date"),
        *("x-amz-decoded-content-length", "x-amz-sdk-checksum-algorithm", "x-amz-security-token"),
        *("x-amz-trailer", *ALGORITHM_BY_HEADER),
    }
)
"""Headers that set nothing on the object except its content type.

Nearly all requests have only these headers, so the decoder can skip looking for the others.
"""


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
    storage_class: str = ""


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
    presumed: bool = False
    """Whether the write skipped its metadata read, using the cached bucket and assuming a new
    key.
    """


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


def decode_put_object(request: S3Request) -> PutObjectInput:
    assert request.bucket is not None
    assert request.key is not None
    payload = get_payload(request)
    check_object_size(payload)
    principal = get_principal(request)
    cause = build_event_cause(request, CREATED_EVENT)
    if not request.query and request.headers.keys() <= _BASIC_HEADERS:
        headers = _basic_object_headers(request.headers.get("content-type", ""))
        return PutObjectInput(
            request.bucket, request.key, principal, cause, payload, headers, None, (), UNLOCKED
        )
    return PutObjectInput(
        request.bucket,
        request.key,
        principal,
        cause,
        payload,
        parse_object_headers(request.headers),
        parse_write_conditions(request.headers),
        parse_tagging_header(request),
        parse_lock_headers(request.headers),
        parse_acl_headers(request.headers, request.query),
        encryption=parse_encryption_headers(request),
        storage_class=parse_storage_class(request.headers),
    )


@lru_cache(maxsize=256)
def _basic_object_headers(content_type: str) -> ObjectHeaders:
    """Return the headers to store for an object whose request sets only a content type."""
    return parse_object_headers({"content-type": content_type} if content_type else {})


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


async def put_object(context: Context, put: PutObjectInput) -> S3Response:
    entry = _bucket_for_optimistic_write(context, put)
    if entry is not None:
        data = await put.payload.read_all(OPTIMISTIC_SIZE_BYTES_MAX)
        put.payload.put_back(data)
        try:
            result = await _write_object(context, put, entry, None, presumed=True)
        except NewKeyPredictionFailed:
            context.metadata.new_key_prediction.record_write(entry.bucket_id, new=False)
        except (S3Error, MetadataError, EncryptionError, KeyServiceError):
            pass  # the cached bucket may be stale, so retry with a fresh read
        else:
            context.metadata.new_key_prediction.record_write(entry.bucket_id, new=True)
            return result
        put.payload.put_back(data)
    entry, previous = await context.metadata.lookup(put.bucket, put.key, put.principal)
    context.metadata.new_key_prediction.record_write(entry.bucket_id, new=previous is None)
    return await _write_object(context, put, entry, previous)


def _bucket_for_optimistic_write(context: Context, put: PutObjectInput) -> BucketEntry | None:
    """Return the cached bucket if this small PUT can skip its metadata read, otherwise None.

    The commit verifies that the bucket is unchanged and the key is new, so decisions based on the
    cache still hold. A request that would be denied takes the normal path, which reports the error.
    """
    if put.payload.size_bytes > OPTIMISTIC_SIZE_BYTES_MAX:
        return None
    if put.conditions is not None or put.acl is not None or put.lock != UNLOCKED:
        return None
    entry = context.metadata.cached_bucket_for_new_key(put.bucket)
    if entry is None:
        return None
    try:
        check_object_access(entry, None, put.principal)
    except (S3Error, MetadataError):
        return None
    return entry


async def _write_object(
    context: Context,
    put: PutObjectInput,
    entry: BucketEntry,
    previous: ObjectEntry | None,
    *,
    presumed: bool = False,
) -> S3Response:
    if put.conditions is not None:  # fail before the body is received
        check_write_conditions(put.conditions, entry.object_key(put.key), previous)
    storage = resolve_storage(context, entry, put.storage_class)
    if context.metadata.quotas.active:
        context.metadata.quotas.require_room(
            entry, estimate_put_usage(entry, previous, put.payload.size_bytes)
        )
    if put.cause.imported is None:
        lock = put.lock
        if put.cause.replica is not None:
            lock = without_expired_retention(lock, context.clock.machine_ms())
        lock = resolve_version_lock(entry.record, lock, context.clock)
    else:
        lock = resolve_imported_lock(entry, put.lock, put.principal, put.key, context.clock)
    # An import or a replicating MinIO server sends a checksum only if the original upload had one.
    if entry.record.object_lock and put.cause.replica is None and put.cause.imported is None:
        require_checksum_if_locked(lock, "Put Object", has_checksum=put.payload.has_md5_or_checksum)
    access = default_ownership(entry, put.principal)
    if put.acl is not None:
        access = await new_object_ownership(context, entry, put.principal, put.acl)
    payload, encryption_key = put.payload, None
    if (
        put.encryption is not None
        or entry.record.encryption is not None
        or context.encrypts_everything
    ):
        encryption_key = await new_encryption_key(context, put.encryption, entry)
    keeps_md5 = encryption_key is None or encryption_key.has_md5_etag
    digests = payload.digests(ChecksumAlgorithm.CRC64NVME, md5=keeps_md5)
    cipher = None if encryption_key is None else encryption_key.cipher
    staged = await stage_body(
        context.objects,
        payload,
        payload.size_bytes,
        digests,
        cipher,
        scheme=storage.scheme,
        may_compress=context.may_compress(entry.record, is_encrypted=cipher is not None),
    )
    try:
        payload.verify(digests)
    except S3Error:
        await context.objects.discard(staged.blob)
        raise
    record = await commit_object(
        context,
        ObjectWrite(
            entry,
            previous,
            put.key,
            put.cause,
            access,
            put.headers,
            put.conditions,
            put.tags,
            lock,
            encryption_key,
            storage,
            presumed,
        ),
        staged,
        digests,
    )
    return put_response(entry, put.key, record, record.checksum)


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
        return with_content(record, staged.as_content(ref))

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
        )

    return await commit_blob(
        context.objects, staged.blob, record_key, build, publish, use_carrier=True
    )
