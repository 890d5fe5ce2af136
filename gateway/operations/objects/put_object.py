"""PutObject, which appends to an object if it has `x-amz-write-offset-bytes`."""

from collections.abc import Awaitable
from functools import partial

import msgspec

from gateway.blobs.content.body_staging import stage_body
from gateway.context import Context
from gateway.domain.encryption import EncryptionError
from gateway.domain.object_lock import UNLOCKED
from gateway.kms.interface import KeyServiceError
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import MetadataError, NewKeyPredictionFailed, PreconditionFailed
from gateway.metadata.objects.commits import PresumedWrite
from gateway.metadata.objects.preconditions import check_write_conditions
from gateway.metadata.record_authorization import check_object_access
from gateway.operation import Operation, ResourceKind, RouteMatch, build_event_cause, get_principal
from gateway.operations.acl_grants import default_ownership, new_object_ownership, parse_acl_headers
from gateway.operations.objects.append import rules
from gateway.operations.objects.append.operation import Append
from gateway.operations.objects.encryption import new_encryption_key, parse_encryption_headers
from gateway.operations.objects.headers import parse_object_headers, parse_write_conditions
from gateway.operations.objects.lock_headers import parse_lock_headers, require_checksum_if_locked
from gateway.operations.objects.lost_data import find_lost_version
from gateway.operations.objects.object_writes import (
    CREATED_EVENT,
    ObjectWrite,
    PutObjectInput,
    check_object_size,
    commit_object,
    estimate_put_usage,
    get_payload,
    put_response,
)
from gateway.operations.objects.tag_headers import parse_tagging_header
from gateway.operations.storage_class import STORAGE_CLASS, parse_storage_class, resolve_storage
from gateway.s3.checksums import ChecksumAlgorithm
from gateway.s3.errors import ErrorCode, S3Error, invalid_request
from gateway.s3.message import S3Request, S3Response

OPTIMISTIC_SIZE_BYTES_MAX = 64 << 10
"""Maximum size of a PUT that assumes its key is new and skips the metadata read.

Larger bodies gain little from skipping the read, and lose more if the write is repeated.
"""
_OBJECT_SIZE_HEADER = "x-amz-object-size"


def decode_put_object(request: S3Request) -> PutObjectInput:
    assert request.bucket is not None
    assert request.key is not None
    payload = get_payload(request)
    check_object_size(payload)
    principal = get_principal(request)
    cause = build_event_cause(request, CREATED_EVENT)
    names_class = STORAGE_CLASS in request.headers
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
        storage_class=parse_storage_class(request.headers) if names_class else None,
    )


async def put_object(context: Context, put: PutObjectInput) -> S3Response:
    entry = _bucket_for_optimistic_write(context, put)
    if entry is not None:
        data = await put.payload.read_all(OPTIMISTIC_SIZE_BYTES_MAX)
        put.payload.put_back(data)
        presumed = partial(_is_optimistic_write_valid, put, entry)
        try:
            result = await _write_object(context, put, entry, None, presumed=presumed)
        except NewKeyPredictionFailed:
            context.metadata.new_key_prediction.record_write(entry.bucket_id, new=False)
        except S3Error, MetadataError, EncryptionError, KeyServiceError:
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
    return entry if entry is not None and _is_allowed(put, entry, None) else None


def _is_optimistic_write_valid(
    put: PutObjectInput, cached: BucketEntry, entry: BucketEntry, current: ObjectEntry | None
) -> bool:
    return entry.mod_revision == cached.mod_revision and _is_allowed(put, entry, current)


def _is_allowed(put: PutObjectInput, entry: BucketEntry, current: ObjectEntry | None) -> bool:
    try:
        check_object_access(entry, current, put.principal)
    except S3Error, MetadataError:
        return False
    return True


async def _write_object(
    context: Context,
    put: PutObjectInput,
    entry: BucketEntry,
    previous: ObjectEntry | None,
    *,
    presumed: PresumedWrite | None = None,
) -> S3Response:
    if put.conditions is not None:  # fail before the body is received
        check_write_conditions(put.conditions, entry.object_key(put.key), previous)
    storage = resolve_storage(context, entry, put.storage_class or "")
    lost = None
    if put.cause.imported and put.cause.imported.is_restore:
        lost = await find_lost_version(context, entry, put.key, put.cause.imported)
    elif context.metadata.quotas.active:
        context.metadata.quotas.require_room(
            entry, estimate_put_usage(entry, previous, put.payload.size_bytes)
        )
    lock = put.rules.resolve_lock(entry, put.lock, put.principal, put.key, context.clock)
    if entry.record.object_lock and put.rules.needs_checksum_if_locked:
        require_checksum_if_locked(lock, "Put Object", has_checksum=put.payload.is_protected)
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
            lost,
        ),
        staged,
        digests,
    )
    return put_response(entry, put.key, record, record.checksum)


def _put_or_append(context: Context, request: S3Request) -> Awaitable[S3Response]:
    put = decode_put_object(request)
    offset = request.headers.get(rules.WRITE_OFFSET_HEADER)
    if offset is None:
        return put_object(context, put)
    return _append_object(context, put, rules.parse_write_offset(offset))


async def _append_object(context: Context, put: PutObjectInput, offset: int) -> S3Response:
    if not put.rules.may_append:
        raise invalid_request("A replica or an imported version cannot be an append.")
    entry, previous = await context.metadata.lookup(put.bucket, put.key, put.principal)
    if previous is None and not offset:
        check_write_conditions(put.conditions, entry.object_key(put.key), None)
        response = await _create_object(context, put)
    else:
        previous = rules.require_appendable(put, offset, entry, previous)
        response = await Append(context, put, entry, previous).run()
    size_bytes = offset + put.payload.size_bytes
    response.headers = [*response.headers, (_OBJECT_SIZE_HEADER, str(size_bytes))]
    return response


async def _create_object(context: Context, put: PutObjectInput) -> S3Response:
    """Write a new object for an append at offset 0. It fails if another write creates it first."""
    if_absent = msgspec.structs.replace(
        put, conditions=parse_write_conditions({"if-none-match": "*"})
    )
    try:
        return await put_object(context, if_absent)
    except PreconditionFailed:
        if put.conditions is not None:
            raise
        raise S3Error(ErrorCode.INVALID_WRITE_OFFSET) from None


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="PutObject",
        match=RouteMatch("PUT", ResourceKind.OBJECT),
        permission="s3:PutObject",
        handle=_put_or_append,
        length_required=True,
    ),
)
