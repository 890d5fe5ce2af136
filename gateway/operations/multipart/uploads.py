"""CreateMultipartUpload, UploadPart and AbortMultipartUpload."""

from dataclasses import dataclass

from gateway.condition_keys import upload_condition_headers
from gateway.context import Context
from gateway.domain.multipart import PART_SIZE_BYTES_MAX
from gateway.domain.object_lock import Lock
from gateway.domain.tags import Tags
from gateway.metadata.errors import Contended
from gateway.metadata.multipart import upload_commits, uploads
from gateway.metadata.records import UploadRecord
from gateway.minio_replication import source_version
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch, get_principal
from gateway.operations.acl_grants import AclAsked, access_of_new, acl_asked
from gateway.operations.multipart import complete as multipart_complete
from gateway.operations.multipart import listing as multipart_listing
from gateway.operations.multipart import part_copy as upload_part_copy
from gateway.operations.multipart.parts import (
    NewPart,
    UploadNamed,
    algorithm_of,
    checksum_type_of,
    find_open,
    key_for_part,
    look_up,
    no_such_upload,
    shown_checksum,
    store_part,
    upload_named,
)
from gateway.operations.objects.encryption import (
    EncryptionAsked,
    encryption_asked,
    encryption_headers,
    keeps_md5,
    new_encryption,
)
from gateway.operations.objects.expiration import abort_headers
from gateway.operations.objects.headers import (
    Headers,
    ObjectHeaders,
    object_headers,
    read_part_number,
)
from gateway.operations.objects.lock_headers import (
    asked_lock,
    demand_checksum,
    lock_of_upload,
    lock_of_version,
)
from gateway.operations.objects.put_object import payload_of
from gateway.operations.objects.tag_headers import request_tags
from gateway.operations.storage_class import class_asked, kept_in
from gateway.s3.checksums import (
    ChecksumAlgorithm,
    ChecksumType,
    encode_base64,
    upload_checksum,
)
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.headers import quote_etag
from gateway.s3.message import Principal, S3Request, S3Response
from gateway.s3.payload import Payload
from gateway.s3.xml import element, xml_response

_ABORT_TRIES = 8


# CreateMultipartUpload


@dataclass(frozen=True, slots=True)
class Create:
    """Input of CreateMultipartUpload."""

    bucket: str
    key: str
    principal: Principal
    headers: ObjectHeaders
    checksum: tuple[ChecksumAlgorithm, ChecksumType] | None
    tags: Tags
    lock: Lock
    acl: AclAsked | None
    encryption: EncryptionAsked | None
    storage_class: str
    begun_with: tuple[tuple[str, str], ...]
    source_version: bytes


@dataclass(frozen=True, slots=True)
class Created:
    """Result of CreateMultipartUpload.

    `encryption` is the encoded envelope, and `ending` holds the x-amz-abort-* headers.
    """

    asked: Create
    upload_id: str
    encryption: bytes
    ending: Headers


def _decode_create(request: S3Request) -> Create:
    assert request.bucket is not None
    assert request.key is not None
    return Create(
        request.bucket,
        request.key,
        get_principal(request),
        object_headers(request.headers),
        upload_checksum(request.headers),
        request_tags(request),
        asked_lock(request.headers),
        acl_asked(request.headers, request.query),
        encryption_asked(request),
        class_asked(request.headers),
        upload_condition_headers(request),
        source_version(request),
    )


async def _create(context: Context, asked: Create) -> Created:
    bucket = await context.metadata.bucket(asked.bucket, asked.principal)
    kept = kept_in(context, bucket, asked.storage_class)
    sealed = None
    if (
        asked.encryption is not None
        or bucket.record.encryption is not None
        or context.encrypts_everything
    ):
        sealed = await new_encryption(context, asked.encryption, bucket)
    encryption = b"" if sealed is None else sealed.encoded
    now_ms = context.clock.now_ms()
    lock_of_version(bucket.record, asked.lock, context.clock)  # validate before any parts are sent
    access = await access_of_new(context, bucket, asked.principal, asked.acl)
    upload_id = uploads.new_upload_id(now_ms, context.randomness)
    algorithm, kind = asked.checksum if asked.checksum is not None else (None, None)
    record = UploadRecord(
        upload_id=upload_id,
        owner=access.owner,
        acl=access.grants,
        initiator=asked.principal.account_id,
        created_ms=now_ms,
        checksum_algorithm="" if algorithm is None else algorithm.text,
        checksum_type="" if kind is None else kind.value,
        content_type=asked.headers.content_type,
        headers=asked.headers.headers,
        metadata=asked.headers.metadata,
        storage_class=kept.storage_class,
        scheme=kept.named,
        tags=asked.tags,
        retention=asked.lock.retention,
        legal_hold=asked.lock.is_held,
        hold_lifted=asked.lock.is_lifted,
        encryption=encryption,
        begun_with=asked.begun_with,
        source_version=asked.source_version,
        initiator_id=asked.principal.identity_id,
    )
    await upload_commits.create(context.metadata, bucket, asked.key, record)
    ending = abort_headers(bucket, asked.key, now_ms) if bucket.lifecycle else []
    return Created(asked, upload_id.hex(), encryption, ending)


def _encode_create(created: Created) -> S3Response:
    asked = created.asked
    response = xml_response(
        "InitiateMultipartUploadResult",
        [
            element("Bucket", asked.bucket),
            element("Key", asked.key),
            element("UploadId", created.upload_id),
        ],
    )
    response.headers.extend(created.ending)
    if created.encryption:
        response.headers.extend(encryption_headers(created.encryption, created=True))
    if asked.checksum is not None:
        algorithm, kind = asked.checksum
        response.headers.append(("x-amz-checksum-algorithm", algorithm.text))
        response.headers.append(("x-amz-checksum-type", kind.value))
    return response


# UploadPart


@dataclass(frozen=True, slots=True)
class UploadPart:
    """Input of UploadPart."""

    named: UploadNamed
    number: int
    payload: Payload
    encryption: EncryptionAsked | None


def _decode_part(request: S3Request) -> UploadPart:
    payload = payload_of(request)
    if payload.size_bytes > PART_SIZE_BYTES_MAX:
        raise S3Error(
            ErrorCode.ENTITY_TOO_LARGE,
            details={
                "ProposedSize": str(payload.size_bytes),
                "MaxSizeAllowed": str(PART_SIZE_BYTES_MAX),
            },
        )
    return UploadPart(
        upload_named(request),
        read_part_number(request.query["partNumber"]),
        payload,
        encryption_asked(request),
    )


def _demand_algorithm(upload: UploadRecord, sent: ChecksumAlgorithm | None) -> None:
    """Raise InvalidRequest unless the part's checksum uses the upload's algorithm.

    A composite checksum requires one from the client. For a full-object checksum it is optional,
    because the gateway computes it.
    """
    if not upload.checksum_algorithm:
        return
    algorithm = algorithm_of(upload)
    optional = checksum_type_of(upload) is ChecksumType.FULL_OBJECT
    if sent is algorithm or (sent is None and optional):
        return
    actual = "null" if sent is None else sent.text.lower()
    raise S3Error(
        ErrorCode.INVALID_REQUEST,
        "Checksum Type mismatch occurred, expected checksum Type: "
        f"{algorithm.text.lower()}, actual checksum Type: {actual}",
    )


async def _upload_part(context: Context, asked: UploadPart) -> NewPart:
    found = await find_open(context, asked.named)
    upload, payload = found[1].record, asked.payload
    _demand_algorithm(upload, payload.algorithm)
    if found[0].record.object_lock:
        lock = lock_of_upload(found[0].record, upload, context.clock.now_ms())
        demand_checksum(lock, "Put Part", is_there=payload.has_integrity)
    data_key = await key_for_part(context, upload, asked.encryption)
    digests = payload.digests(algorithm_of(upload), md5=keeps_md5(upload.encryption))
    return await store_part(
        context,
        asked.named,
        found,
        asked.number,
        payload,
        digests,
        lambda: payload.verify(digests),
        data_key,
    )


def _encode_part(part: NewPart) -> S3Response:
    algorithm, value = shown_checksum(part.upload, part.record)
    headers = [
        ("ETag", quote_etag(part.record.etag.hex())),
        (algorithm.header, encode_base64(value)),
    ]
    if part.record.encryption:
        headers += encryption_headers(part.record.encryption)
    return S3Response(200, headers)


# AbortMultipartUpload


async def _abort(context: Context, named: UploadNamed) -> None:
    """Abort an upload. As in S3, this succeeds if the upload was recently completed or aborted."""
    for _ in range(_ABORT_TRIES):
        bucket, upload_id, upload, _ = await look_up(context, named)
        if upload is None:
            if await upload_commits.was_aborted(context.metadata, bucket, named.key, upload_id):
                return
            raise no_such_upload(named)
        if upload.record.state == uploads.DONE:
            return
        now_ms = context.clock.now_ms()
        if await upload_commits.abort(context.metadata, bucket, upload, now_ms=now_ms):
            return
    raise Contended("the upload was modified concurrently too many times")


def _encode_abort(_: None) -> S3Response:
    return S3Response(204)


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="CreateMultipartUpload",
        match=RouteMatch("POST", ResourceKind.OBJECT, query=("uploads",)),
        permission="s3:PutObject",
        decode=_decode_create,
        handle=_create,
        encode=_encode_create,
    ),
    Operation(
        name="UploadPart",
        match=RouteMatch("PUT", ResourceKind.OBJECT, query=("partNumber", "uploadId")),
        permission="s3:PutObject",
        decode=_decode_part,
        handle=_upload_part,
        encode=_encode_part,
        length_required=True,
    ),
    Operation(
        name="AbortMultipartUpload",
        match=RouteMatch("DELETE", ResourceKind.OBJECT, query=("uploadId",)),
        permission="s3:AbortMultipartUpload",
        decode=upload_named,
        handle=_abort,
        encode=_encode_abort,
    ),
    *upload_part_copy.OPERATIONS,
    *multipart_listing.OPERATIONS,
    *multipart_complete.OPERATIONS,
)
