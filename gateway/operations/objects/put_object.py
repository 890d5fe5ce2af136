"""PutObject, and helpers shared with the other operations that write a whole object."""

from collections.abc import Awaitable
from functools import lru_cache
from typing import Final

import msgspec

from gateway.context import Context
from gateway.domain.conditions import Verdict, WriteConditions, judge_write
from gateway.domain.encryption import EncryptionRefused
from gateway.domain.notifications import Cause
from gateway.domain.object_lock import UNLOCKED, Lock
from gateway.domain.quotas import NOTHING, Amount
from gateway.domain.storage_classes import Kept
from gateway.domain.tags import Tags
from gateway.domain.versions import ENABLED
from gateway.kms.interface import KeyServiceError
from gateway.metadata.access_check import admit_to_object
from gateway.metadata.entries import BucketEntry, ObjectEntry, etag_text
from gateway.metadata.errors import (
    MetadataError,
    NoSuchKey,
    PreconditionFailed,
    PresumptionBroken,
)
from gateway.metadata.records import BlobRef, Checksum, ObjectRecord
from gateway.metadata.transactions.stored_blob import Stored
from gateway.objects.commit import commit_blob
from gateway.objects.encrypted import stage_body
from gateway.objects.interface import Staged
from gateway.operation import (
    AnyOperation,
    Operation,
    ResourceKind,
    RouteMatch,
    change_cause,
    get_principal,
)
from gateway.operations.acl_grants import (
    AclAsked,
    ObjectAccess,
    access_of_new,
    acl_asked,
    own_access,
)
from gateway.operations.objects.encryption import (
    EncryptionAsked,
    Sealed,
    encryption_asked,
    encryption_headers,
    new_encryption,
    plain_size_of,
)
from gateway.operations.objects.expiration import expiration_headers, expiration_of
from gateway.operations.objects.headers import (
    ObjectHeaders,
    checksum_headers,
    object_headers,
    quoted_etag,
    write_conditions,
)
from gateway.operations.objects.lock_headers import asked_lock, demand_checksum, lock_of_version
from gateway.operations.objects.tag_headers import request_tags
from gateway.operations.objects.versions import VERSION_ID, made_version
from gateway.operations.storage_class import class_asked, kept_in
from gateway.s3.checksums import (
    ALGORITHM_BY_HEADER,
    ChecksumAlgorithm,
    ChecksumType,
    Digests,
)
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import Principal, S3Request, S3Response
from gateway.s3.payload import Payload

PRESUMED_SIZE_BYTES_MAX = 64 << 10
"""Maximum size of an optimistic write.

Larger bodies gain little from skipping the metadata read, and lose more if the write is repeated.
"""
OBJECT_SIZE_BYTES_MAX = 5 << 30
"""Maximum body size of a single PUT. Source: S3 User Guide, "Uploading objects"."""
CREATED: Final = "ObjectCreated:Put"
_TELLS_NOTHING: Final = frozenset(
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


class Put(msgspec.Struct, frozen=True, gc=False):
    """Input of PutObject."""

    bucket: str
    key: str
    principal: Principal
    cause: Cause
    payload: Payload
    headers: ObjectHeaders
    conditions: WriteConditions | None
    tags: Tags
    lock: Lock
    acl: AclAsked | None = None
    encryption: EncryptionAsked | None = None
    storage_class: str = ""


class Upload(msgspec.Struct, frozen=True, gc=False):
    """The destination and attributes of an object that is being written.

    `previous` is the object that the key held when the request began. `lock` is the Object Lock
    state of the new version.
    """

    entry: BucketEntry
    previous: ObjectEntry | None
    key: str
    cause: Cause
    access: ObjectAccess
    headers: ObjectHeaders
    conditions: WriteConditions | None
    tags: Tags
    lock: Lock
    sealed: Sealed | None = None
    kept: Kept = Kept()
    presumed: bool = False
    """True for an optimistic write, which uses the cached bucket and assumes a new key."""


class Published(msgspec.Struct, frozen=True, gc=False):
    """A committed object, with its version ID ("" if unversioned) and its expiration header."""

    record: ObjectRecord
    version: str
    expiration: str = ""


def demand_size(payload: Payload) -> None:
    """Raise EntityTooLarge if the body exceeds 5 GiB."""
    if payload.size_bytes > OBJECT_SIZE_BYTES_MAX:
        raise S3Error(
            ErrorCode.ENTITY_TOO_LARGE,
            details={
                "ProposedSize": str(payload.size_bytes),
                "MaxSizeAllowed": str(OBJECT_SIZE_BYTES_MAX),
            },
        )


def payload_of(request: S3Request) -> Payload:
    """Return the `Payload` that the pipeline attached to the request."""
    assert isinstance(request.body, Payload)
    return request.body


def _decode(request: S3Request) -> Put:
    assert request.bucket is not None
    assert request.key is not None
    payload = payload_of(request)
    demand_size(payload)
    principal = get_principal(request)
    cause = change_cause(request, CREATED)
    if not request.query and request.headers.keys() <= _TELLS_NOTHING:
        plain = _plain_headers(request.headers.get("content-type", ""))
        return Put(
            request.bucket, request.key, principal, cause, payload, plain, None, (), UNLOCKED
        )
    return Put(
        request.bucket,
        request.key,
        principal,
        cause,
        payload,
        object_headers(request.headers),
        write_conditions(request.headers),
        request_tags(request),
        asked_lock(request.headers),
        acl_asked(request.headers, request.query),
        encryption=encryption_asked(request),
        storage_class=class_asked(request.headers),
    )


@lru_cache(maxsize=256)
def _plain_headers(content_type: str) -> ObjectHeaders:
    """Return the headers to store for an object whose request sets only a content type."""
    return object_headers({"content-type": content_type} if content_type else {})


def full_object(digests: Digests) -> Checksum | None:
    """Return the full-object checksum record for the digests, or None without an algorithm."""
    value = digests.checksum
    if digests.algorithm is None or value is None:
        return None
    return Checksum(algorithm=digests.algorithm.text, type=ChecksumType.FULL_OBJECT, value=value)


def demand_write(
    conditions: WriteConditions | None, key: str, previous: ObjectEntry | None
) -> None:
    """Evaluate a write's conditions early, to fail before the body is received."""
    if conditions is None:
        return
    judgement = judge_write(conditions, None if previous is None else etag_text(previous.record))
    if judgement.verdict is Verdict.NO_SUCH_KEY:
        raise NoSuchKey(key.encode())
    if judgement.verdict is not Verdict.PROCEED:
        raise PreconditionFailed(judgement.header)


def growth_of_put(entry: BucketEntry, previous: ObjectEntry | None, payload: Payload) -> Amount:
    """Estimate the quota usage that a PUT adds to its bucket, before its body is received.

    The estimate is zero if the write may replace a null version that has not been read.
    """
    growth, versioning = Amount(payload.size_bytes, 1), entry.record.versioning
    if versioning == ENABLED or (previous is None and not versioning):
        return growth
    if previous is None or previous.record.version_id:
        return NOTHING
    return growth.minus(Amount(previous.record.size_bytes, 1))


async def _handle(context: Context, put: Put) -> Published:
    entry = _presumed_bucket(context, put)
    if entry is not None:
        data = await put.payload.read_all(PRESUMED_SIZE_BYTES_MAX)
        put.payload.put_back(data)
        try:
            published = await _write(context, put, entry, None, presumed=True)
        except PresumptionBroken:
            context.metadata.newness.saw(entry.bucket_id, new=False)
        except (S3Error, MetadataError, EncryptionRefused, KeyServiceError):
            pass  # the cached bucket may be stale, so retry with a fresh read
        else:
            context.metadata.newness.saw(entry.bucket_id, new=True)
            return published
        put.payload.put_back(data)
    entry, previous = await context.metadata.lookup(put.bucket, put.key, put.principal)
    context.metadata.newness.saw(entry.bucket_id, new=previous is None)
    return await _write(context, put, entry, previous)


def _presumed_bucket(context: Context, put: Put) -> BucketEntry | None:
    """Return the cached bucket if this small PUT can skip its metadata read, otherwise None.

    The commit verifies that the bucket is unchanged and the key is new, so decisions based on the
    cache still hold. A request that would be denied takes the normal path, which reports the error.
    """
    if put.payload.size_bytes > PRESUMED_SIZE_BYTES_MAX:
        return None
    if put.conditions is not None or put.acl is not None or put.lock != UNLOCKED:
        return None
    entry = context.metadata.bucket_for_new(put.bucket)
    if entry is None:
        return None
    try:
        admit_to_object(entry, None, put.principal)
    except (S3Error, MetadataError):
        return None
    return entry


async def _write(
    context: Context,
    put: Put,
    entry: BucketEntry,
    previous: ObjectEntry | None,
    *,
    presumed: bool = False,
) -> Published:
    demand_write(put.conditions, put.key, previous)
    kept = kept_in(context, entry, put.storage_class)
    if context.metadata.quotas.active:
        context.metadata.quotas.demand(entry, growth_of_put(entry, previous, put.payload))
    lock = lock_of_version(entry.record, put.lock, context.clock)
    if entry.record.object_lock:
        demand_checksum(lock, "Put Object", is_there=put.payload.has_integrity)
    access = own_access(entry, put.principal)
    if put.acl is not None:
        access = await access_of_new(context, entry, put.principal, put.acl)
    payload, sealed = put.payload, None
    if (
        put.encryption is not None
        or entry.record.encryption is not None
        or context.encrypts_everything
    ):
        sealed = await new_encryption(context, put.encryption, entry)
    keeps_md5 = sealed is None or sealed.keeps_md5
    digests = payload.digests(ChecksumAlgorithm.CRC64NVME, md5=keeps_md5)
    cipher = None if sealed is None else sealed.cipher
    staged = await stage_body(
        context.objects, payload, payload.size_bytes, digests, cipher, scheme=kept.scheme
    )
    try:
        payload.verify(digests)
    except S3Error:
        await context.objects.discard(staged)
        raise
    return await publish_upload(
        context,
        Upload(
            entry,
            previous,
            put.key,
            put.cause,
            access,
            put.headers,
            put.conditions,
            put.tags,
            lock,
            sealed,
            kept,
            presumed,
        ),
        staged,
        digests,
    )


async def publish_upload(
    context: Context, upload: Upload, staged: Staged, digests: Digests
) -> Published:
    """Store a verified body durably and then commit its record. This consumes `staged`."""
    entry = upload.entry
    record_key = entry.object_key(upload.key)
    checksum = full_object(digests)
    sealed = upload.sealed
    etag = digests.md5 if sealed is None or sealed.keeps_md5 else context.randomness.token(16)
    now_ms = context.clock.now_ms()
    commit_id = context.randomness.token(8)
    stamp = context.metadata.versions.stamp(entry, upload.previous)

    def build(ref: BlobRef) -> ObjectRecord:
        return ObjectRecord(
            owner=upload.access.owner,
            group=ref.blob,
            size_bytes=plain_size_of(ref, sealed),
            etag=etag,
            modified_ms=now_ms,
            commit_id=commit_id,
            data=ref,
            checksum=checksum,
            content_type=upload.headers.content_type,
            headers=upload.headers.headers,
            metadata=upload.headers.metadata,
            storage_class=upload.kept.storage_class,
            scheme=upload.kept.named,
            tags=upload.tags,
            version_id=stamp.version_id,
            order=stamp.order,
            retention=upload.lock.retention,
            legal_hold=upload.lock.is_held,
            hold_lifted=upload.lock.is_lifted,
            encryption=b"" if sealed is None else sealed.encoded,
            acl=upload.access.grants,
        )

    def publish(record: ObjectRecord, value: bytes, stored: Stored) -> Awaitable[ObjectRecord]:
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

    committed = await commit_blob(context.objects, staged, record_key, build, publish, along=True)
    expiration = expiration_of(entry, upload.key, committed) if entry.lifecycle else ""
    return Published(committed, made_version(committed), expiration)


def _encode(published: Published) -> S3Response:
    record = published.record
    headers = [("ETag", quoted_etag(record)), *checksum_headers(record.checksum)]
    if record.encryption:
        headers += encryption_headers(record.encryption, created=True)
    if published.version:
        headers.append((VERSION_ID, published.version))
    if published.expiration:
        headers += expiration_headers(published.expiration)
    return S3Response(200, headers, b"")


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutObject",
        match=RouteMatch("PUT", ResourceKind.OBJECT),
        permission="s3:PutObject",
        decode=_decode,
        handle=_handle,
        encode=_encode,
        length_required=True,
    ),
)
