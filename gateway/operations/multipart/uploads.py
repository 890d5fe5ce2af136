"""CreateMultipartUpload, UploadPart and AbortMultipartUpload."""

from gateway.access.condition_keys import upload_condition_headers
from gateway.context import Context
from gateway.domain.multipart import PART_SIZE_BYTES_MAX
from gateway.metadata.errors import TooMuchContention
from gateway.metadata.multipart import upload_commits, uploads
from gateway.metadata.records import UploadRecord
from gateway.operation import (
    Operation,
    ResourceKind,
    RouteMatch,
    decode_import_request,
    get_object_key,
    get_principal,
)
from gateway.operations.acl_grants import new_object_ownership, parse_acl_headers
from gateway.operations.bucket_settings import find_bucket
from gateway.operations.multipart import complete, listing, part_copy
from gateway.operations.multipart.parts import (
    decode_upload_target,
    find_open_upload,
    look_up_upload,
    no_such_upload,
    part_data_key,
    part_response_checksum,
    store_part,
    upload_checksum_algorithm,
    upload_checksum_type,
)
from gateway.operations.multipart.source_version import parse_source_version_uuid
from gateway.operations.objects.encryption import (
    encryption_headers,
    has_md5_etag,
    new_encryption_key,
    parse_encryption_headers,
)
from gateway.operations.objects.expiration import lifecycle_abort_headers
from gateway.operations.objects.headers import (
    parse_object_headers,
    parse_part_number,
)
from gateway.operations.objects.lock_headers import (
    parse_lock_headers,
    require_checksum_if_locked,
    resolve_upload_lock,
)
from gateway.operations.objects.object_writes import check_object_size, get_payload
from gateway.operations.objects.tag_headers import parse_tagging_header
from gateway.operations.objects.write_rules import write_rules_for
from gateway.operations.storage_class import parse_storage_class, resolve_storage
from gateway.s3.checksums import (
    ChecksumAlgorithm,
    ChecksumType,
    encode_base64,
    parse_upload_checksum_headers,
)
from gateway.s3.errors import invalid_request
from gateway.s3.headers import quote_etag
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import element, xml_response
from placement.runtime.attempts import Attempts

# CreateMultipartUpload


async def _create_upload(context: Context, request: S3Request) -> S3Response:
    key, principal = get_object_key(request), get_principal(request)
    object_headers = parse_object_headers(request.headers)
    algorithm, kind = parse_upload_checksum_headers(request.headers) or (None, None)
    tags = parse_tagging_header(request)
    lock = parse_lock_headers(request.headers)
    acl = parse_acl_headers(request.headers, request.query)
    storage_class = parse_storage_class(request.headers)
    source_version = parse_source_version_uuid(request)
    imported = decode_import_request(request)

    bucket = await find_bucket(context, request)
    storage = resolve_storage(context, bucket, storage_class)
    encryption_key = await new_encryption_key(context, parse_encryption_headers(request), bucket)
    encryption = b"" if encryption_key is None else encryption_key.encoded
    now_ms = context.clock.now_ms()
    rules = write_rules_for(imported, source_version or None)
    lock = rules.requested_lock(lock, context.clock)
    rules.resolve_lock(bucket, lock, principal, key, context.clock)  # fails before parts are sent
    ownership = await new_object_ownership(context, bucket, principal, acl)
    upload_id = uploads.new_upload_id(now_ms, context.randomness)
    record = UploadRecord(
        upload_id=upload_id,
        owner=ownership.owner,
        acl=ownership.grants,
        initiator=principal.account_id,
        created_ms=now_ms,
        checksum_algorithm="" if algorithm is None else algorithm.text,
        checksum_type="" if kind is None else kind.value,
        content_type=object_headers.content_type,
        headers=object_headers.headers,
        metadata=object_headers.metadata,
        storage_class=storage.storage_class,
        scheme=storage.recorded_scheme,
        tags=tags,
        retention=lock.retention,
        legal_hold=lock.is_held,
        hold_lifted=lock.is_legal_hold_lifted,
        encryption=encryption,
        begun_with=upload_condition_headers(request),
        source_version=source_version,
        initiator_id=principal.identity_id,
        imported=b"" if imported is None else imported.source + imported.upload,
    )
    await upload_commits.create(context.metadata, bucket, key, record)

    headers = lifecycle_abort_headers(bucket, key, now_ms)
    headers += encryption_headers(encryption, created=True)
    if algorithm is not None:
        headers.append(("x-amz-checksum-algorithm", record.checksum_algorithm))
        headers.append(("x-amz-checksum-type", record.checksum_type))
    children = [
        element("Bucket", bucket.name),
        element("Key", key),
        element("UploadId", upload_id.hex()),
    ]
    return xml_response("InitiateMultipartUploadResult", children, headers)


# UploadPart


def _check_part_algorithm(upload: UploadRecord, sent: ChecksumAlgorithm | None) -> None:
    """Raise InvalidRequest unless the part's checksum uses the upload's algorithm.

    A composite checksum requires one from the client. For a full-object checksum it is optional,
    because the gateway computes it.
    """
    if not upload.checksum_algorithm:
        return
    algorithm = upload_checksum_algorithm(upload)
    optional = upload_checksum_type(upload) is ChecksumType.FULL_OBJECT
    if sent is algorithm or (sent is None and optional):
        return
    actual = "null" if sent is None else sent.text.lower()
    raise invalid_request(
        "Checksum Type mismatch occurred, expected checksum Type: "
        f"{algorithm.text.lower()}, actual checksum Type: {actual}"
    )


async def _upload_part(context: Context, request: S3Request) -> S3Response:
    target, payload = decode_upload_target(request), get_payload(request)
    check_object_size(payload, PART_SIZE_BYTES_MAX)
    number = parse_part_number(request.query["partNumber"])
    bucket_and_upload = await find_open_upload(context, target)
    upload = bucket_and_upload[1].record
    # An import verifies the whole object's ETag and checksum, and may not know those of its parts.
    if not upload.imported or payload.algorithm is not None:
        _check_part_algorithm(upload, payload.algorithm)
    # A replicating MinIO server sends part checksums only if the original upload had them.
    if bucket_and_upload[0].record.object_lock and not (upload.source_version or upload.imported):
        lock = resolve_upload_lock(bucket_and_upload[0].record, upload, context.clock)
        require_checksum_if_locked(lock, "Put Part", has_checksum=payload.is_protected)
    data_key = await part_data_key(context, upload, parse_encryption_headers(request))
    digests = payload.digests(
        upload_checksum_algorithm(upload), md5=has_md5_etag(upload.encryption)
    )
    part = await store_part(
        context,
        target,
        bucket_and_upload,
        number,
        payload,
        digests,
        lambda: payload.verify(digests),
        data_key,
    )
    algorithm, value = part_response_checksum(upload, part)
    headers = [
        ("ETag", quote_etag(part.etag.hex())),
        (algorithm.header, encode_base64(value)),
    ]
    if part.encryption:
        headers += encryption_headers(part.encryption)
    return S3Response(200, headers)


# AbortMultipartUpload


async def _abort_upload(context: Context, request: S3Request) -> S3Response:
    """Abort an upload. As in S3, this succeeds if the upload was recently completed or aborted."""
    target = decode_upload_target(request)
    attempts = Attempts(TooMuchContention("the upload was modified concurrently too many times"))
    while await attempts.next():
        bucket, upload_id, upload, _ = await look_up_upload(context, target)
        if upload is None:
            if await upload_commits.was_aborted(context.metadata, bucket, target.key, upload_id):
                return S3Response(204)
            raise no_such_upload(target)
        if upload.record.state == uploads.DONE:
            return S3Response(204)
        now_ms = context.clock.now_ms()
        if await upload_commits.abort(context.metadata, bucket, upload, now_ms=now_ms):
            return S3Response(204)


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="CreateMultipartUpload",
        match=RouteMatch("POST", ResourceKind.OBJECT, query=("uploads",)),
        permission="s3:PutObject",
        handle=_create_upload,
        body_checksums=False,  # MinIO sends the checksum of the finished object
    ),
    Operation(
        name="UploadPart",
        match=RouteMatch("PUT", ResourceKind.OBJECT, query=("partNumber", "uploadId")),
        permission="s3:PutObject",
        handle=_upload_part,
        length_required=True,
    ),
    Operation(
        name="AbortMultipartUpload",
        match=RouteMatch("DELETE", ResourceKind.OBJECT, query=("uploadId",)),
        permission="s3:AbortMultipartUpload",
        handle=_abort_upload,
    ),
    *part_copy.OPERATIONS,
    *listing.OPERATIONS,
    *complete.OPERATIONS,
)
