"""CompleteMultipartUpload, which turns the parts into an object exactly once, even if retried.

The upload is first set to `completing`, which freezes its parts. A long part table is then written
to a blob. Finally, one transaction commits the object and sets the upload to `done`. A repeated
request, whether concurrent or after a crash, resumes from the recorded state.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from gateway.blobs.content.manifest import encode_parts
from gateway.blobs.errors import ObjectsError
from gateway.blobs.write.commit import commit_blob
from gateway.context import Context
from gateway.domain.conditions import WriteConditions
from gateway.domain.multipart import (
    PART_NUMBER_MAX,
    PART_SIZE_BYTES_MIN,
    ListedPart,
    PartListProblem,
    PartNotFound,
    PartsNotAscending,
    PartTooSmall,
    UploadedPart,
    check_part_list,
    etag_of_parts,
    part_list_digest,
)
from gateway.domain.notifications import EventCause
from gateway.domain.object_lock import UNLOCKED, ObjectLock
from gateway.domain.storage_classes import scheme_from_record
from gateway.metadata.content import Multipart, with_content
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import (
    CommitPreconditionFailed,
    MetadataError,
    NoSuchBucket,
    TooMuchContention,
)
from gateway.metadata.multipart import upload_commits, uploads
from gateway.metadata.multipart.uploads import COMPLETING, DONE, PartEntry, UploadEntry
from gateway.metadata.objects.preconditions import check_write_conditions
from gateway.metadata.records import BlobRef, Checksum, ObjectRecord, PartRef, UploadRecord, encode
from gateway.metadata.transactions.stored_blob import StoredBlob
from gateway.operation import Operation, ResourceKind, RouteMatch, build_event_cause
from gateway.operations.multipart.parts import (
    UploadTarget,
    decode_upload_target,
    look_up_upload,
    no_such_upload,
    upload_checksum_algorithm,
    upload_checksum_type,
)
from gateway.operations.multipart.source_version import with_source_version
from gateway.operations.objects.encryption import (
    RequestedEncryption,
    check_completion_customer_key,
    encryption_headers,
    parse_encryption_headers,
)
from gateway.operations.objects.expiration import expiration_headers
from gateway.operations.objects.headers import (
    checksum_elements,
    parse_write_conditions,
    quoted_etag,
)
from gateway.operations.objects.lock_headers import resolve_upload_lock
from gateway.operations.objects.lost_data import find_lost_version
from gateway.operations.objects.versions import version_headers, written_version_id
from gateway.operations.objects.write_rules import WriteRules, write_rules_for
from gateway.s3.addressing import object_url
from gateway.s3.checksums import (
    ALGORITHM_BY_ELEMENT,
    ChecksumAlgorithm,
    ChecksumType,
    composite_checksum,
    decode_base64,
    full_object_checksum,
    parse_checksum_header,
    parse_checksum_type,
)
from gateway.s3.documents.requests import (
    COMPLETE_DOCUMENT_LIMIT_BYTES,
    CompletedPart,
    parse_completed_parts,
)
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument, invalid_request
from gateway.s3.headers import parse_digits
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import element, xml_response
from placement.ids import GroupId
from placement.runtime.attempts import Attempts

INLINE_TABLE_SIZE_BYTES_MAX = 512
"""Maximum size of a part table that is stored in the object's record instead of in a blob."""
_OBJECT_SIZE_HEADER = "x-amz-mp-object-size"


@dataclass(frozen=True, slots=True)
class CompleteUploadInput:
    """Input of CompleteMultipartUpload.

    `listed` holds the part numbers and ETags. `parts` also has the client's checksums.
    """

    target: UploadTarget
    listed: tuple[ListedPart, ...]
    parts: tuple[CompletedPart, ...]
    token: bytes
    checksum: tuple[ChecksumAlgorithm, str] | None
    checksum_type: ChecksumType | None
    size_bytes: int | None
    conditions: WriteConditions | None
    location: str
    encryption: RequestedEncryption | None
    cause: EventCause


@dataclass(frozen=True, slots=True)
class AssembledObject:
    """The object that the listed parts form. `unused` holds parts uploaded but not listed."""

    parts: tuple[PartRef, ...]
    size_bytes: int
    etag: bytes
    checksum: Checksum
    narrow: bool
    unused: tuple[PartEntry, ...]


# Decoding


def _decode_request(request: S3Request) -> CompleteUploadInput:
    parts = parse_completed_parts(request.document)
    for part in parts:
        if part.part_number < 1:
            raise invalid_argument("PartNumber", str(part.part_number), "PartNumber must be >= 1")
        if part.part_number > PART_NUMBER_MAX:
            raise invalid_argument(
                "PartNumber",
                str(part.part_number),
                f"Part number must be an integer between 1 and {PART_NUMBER_MAX}, inclusive",
            )
    listed = tuple(ListedPart(part.part_number, part.etag.strip('"')) for part in parts)
    return CompleteUploadInput(
        target=decode_upload_target(request),
        listed=listed,
        parts=parts,
        token=part_list_digest(listed),
        checksum=parse_checksum_header(request.headers),
        checksum_type=parse_checksum_type(request.headers.get("x-amz-checksum-type")),
        size_bytes=_parse_object_size(request.headers),
        conditions=parse_write_conditions(request.headers),
        location=object_url(request),
        encryption=parse_encryption_headers(request),
        cause=build_event_cause(request, "ObjectCreated:CompleteMultipartUpload"),
    )


def _parse_object_size(headers: Mapping[str, str]) -> int | None:
    text = headers.get(_OBJECT_SIZE_HEADER)
    if text is None:
        return None
    if re.fullmatch("-[0-9]{1,18}", text):
        raise invalid_request(f"Value for {_OBJECT_SIZE_HEADER} header is less than zero: '{text}'")
    size_bytes = parse_digits(text, 18)
    if size_bytes is None:
        raise invalid_request(f"Value for {_OBJECT_SIZE_HEADER} header is invalid: '{text}'")
    return size_bytes


# Validation


def _rules_of(params: CompleteUploadInput) -> WriteRules:
    return write_rules_for(params.cause.imported, params.cause.replica)


def assemble_object_from_parts(
    params: CompleteUploadInput, upload: UploadRecord, entries: Sequence[PartEntry]
) -> AssembledObject:
    """Validate the client's part list and compute the object's size, ETag and checksum.

    Raises InvalidPart, InvalidPartOrder, EntityTooSmall, BadDigest or InvalidRequest.
    """
    stored_parts = {
        entry.number: UploadedPart(entry.record.etag, entry.record.size_bytes) for entry in entries
    }
    problem = check_part_list(params.listed, stored_parts)
    keeps_small_parts = isinstance(problem, PartTooSmall) and _rules_of(params).allows_small_parts
    if problem is not None and not keeps_small_parts:
        raise _part_list_error(problem, params)
    by_number = {entry.number: entry for entry in entries}
    chosen = [by_number.pop(part.number) for part in params.listed]
    size_bytes = sum(entry.record.size_bytes for entry in chosen)
    checksum = _compute_checksum(upload, chosen)
    _check_object_checksum(params, upload, checksum)
    _check_part_checksums(params, upload, chosen)
    if params.size_bytes is not None and params.size_bytes != size_bytes:
        raise invalid_request(
            f"The provided '{_OBJECT_SIZE_HEADER}' header value {params.size_bytes} does not match what "
            f"was computed: {size_bytes}"
        )
    return AssembledObject(
        parts=tuple(
            PartRef(
                number=entry.number,
                data=entry.record.data,
                checksum=entry.record.checksum,
                salt=entry.record.salt,
                plain_size_bytes=entry.record.plain_size_bytes,
                compression=entry.record.compression,
            )
            for entry in chosen
        ),
        size_bytes=size_bytes,
        etag=etag_of_parts([entry.record.etag for entry in chosen]),
        checksum=checksum,
        narrow=any(entry.record.narrow for entry in chosen),
        unused=tuple(by_number.values()),
    )


def _part_list_error(problem: PartListProblem, params: CompleteUploadInput) -> S3Error:
    match problem:
        case PartsNotAscending():
            return S3Error(
                ErrorCode.INVALID_PART_ORDER, details={"UploadId": params.target.upload_id}
            )
        case PartNotFound(part):
            return _invalid_part_error(params, part)
        case PartTooSmall(part, size_bytes):
            return S3Error(
                ErrorCode.ENTITY_TOO_SMALL,
                details={
                    "ETag": part.etag,
                    "MinSizeAllowed": str(PART_SIZE_BYTES_MIN),
                    "ProposedSize": str(size_bytes),
                    "PartNumber": str(part.number),
                },
            )


def _invalid_part_error(params: CompleteUploadInput, part: ListedPart) -> S3Error:
    return S3Error(
        ErrorCode.INVALID_PART,
        details={
            "UploadId": params.target.upload_id,
            "PartNumber": str(part.number),
            "ETag": part.etag,
        },
    )


def _compute_checksum(upload: UploadRecord, chosen: Sequence[PartEntry]) -> Checksum:
    algorithm, kind = upload_checksum_algorithm(upload), upload_checksum_type(upload)
    if kind is ChecksumType.COMPOSITE:
        value = composite_checksum(algorithm, [entry.record.checksum for entry in chosen])
    else:
        value = full_object_checksum(
            algorithm, [(entry.record.checksum, entry.record.size_bytes) for entry in chosen]
        )
    return Checksum(
        algorithm=algorithm.text,
        type=kind.value,
        value=value,
        parts=len(chosen) if kind is ChecksumType.COMPOSITE else 0,
    )


def _check_object_checksum(
    params: CompleteUploadInput, upload: UploadRecord, computed: Checksum
) -> None:
    """Check the client's object checksum and checksum type against the computed ones."""
    if params.checksum_type is not None and params.checksum_type.value != computed.type:
        raise invalid_request(
            f"The upload was created using the {computed.type} checksum mode. The complete request "
            "must use the same checksum mode."
        )
    if params.checksum is None:
        return
    algorithm, text = params.checksum
    if algorithm.text != computed.algorithm:
        if not upload.checksum_algorithm:
            return  # AWS ignores a checksum that the upload was not created with.
        raise invalid_request(
            "Checksum Type mismatch occurred, expected checksum Type: "
            f"{upload.checksum_algorithm.lower()}, actual checksum Type: {algorithm.text.lower()}"
        )
    value, _, parts = text.strip().partition("-")
    if decode_base64(value) != computed.value or (parts and parts != str(computed.parts)):
        raise S3Error(
            ErrorCode.BAD_DIGEST,
            f"The {algorithm.text} you specified did not match the calculated checksum.",
        )


def _check_part_checksums(
    params: CompleteUploadInput, upload: UploadRecord, chosen: Sequence[PartEntry]
) -> None:
    """Check the checksums in the part list. A composite checksum requires one for every part."""
    upload_algorithm = upload_checksum_algorithm(upload)
    is_required = bool(upload.checksum_algorithm) and (
        upload_checksum_type(upload) is ChecksumType.COMPOSITE
    )
    for claimed, listed, entry in zip(params.parts, params.listed, chosen, strict=True):
        if is_required and upload_algorithm.element not in claimed.checksums:
            raise invalid_request(
                f"The upload was created using a {upload_algorithm.text.lower()} "
                "checksum. The complete request "
                "must include the checksum for each part. It was missing for part "
                f"{listed.number} in the request."
            )
        for name, text in claimed.checksums.items():
            algorithm = ALGORITHM_BY_ELEMENT[name]
            if algorithm is upload_algorithm:
                value = entry.record.checksum
            elif algorithm.text == entry.record.declared_algorithm:
                value = entry.record.declared
            else:
                raise _invalid_part_error(params, listed)
            if decode_base64(text) != value:
                raise _invalid_part_error(params, listed)


# Handling


async def _complete_upload(context: Context, request: S3Request) -> S3Response:
    params = _decode_request(request)
    attempts = Attempts(TooMuchContention("the upload was modified concurrently too many times"))
    while await attempts.next():
        bucket, upload, previous = await _find_upload(context, params.target)
        if upload.record.encryption or params.encryption is not None:
            check_completion_customer_key(
                context,
                upload.record.encryption,
                params.encryption,
                checksummed=bool(upload.record.checksum_algorithm),
            )
        if (rules := _rules_of(params)).keeps_lock:
            target = params.target
            rules.resolve_lock(bucket, UNLOCKED, target.principal, target.key, context.clock)
        state, is_same_request = upload.record.state, upload.record.token == params.token
        if state == DONE:
            result = upload.record.result
            # If the upload completed during this request, succeed even if the object was deleted.
            was_deleted = previous is None and not attempts.number
            if not is_same_request or result is None or was_deleted:
                raise no_such_upload(params.target)
            return _encode_response(params, bucket, result)
        if attempts.number and state == COMPLETING and not is_same_request:
            raise S3Error(ErrorCode.OPERATION_ABORTED)  # another completion took over
        parts = await uploads.read_parts(context.metadata.metastore, upload.upload_id)
        try:
            assembly = assemble_object_from_parts(params, upload.record, parts.entries)
        except S3Error:
            _, reread, _ = await _find_upload(context, params.target)
            if reread.mod_revision == upload.mod_revision:
                raise
            continue  # another completion changed the upload while its parts were read
        frozen: UploadEntry | None = upload
        if state != COMPLETING or not is_same_request:
            check_write_conditions(
                params.conditions, bucket.object_key(params.target.key), previous
            )
            now_ms = context.clock.now_ms()
            frozen = await upload_commits.begin_completion(
                context.metadata, bucket, upload, parts, token=params.token, now_ms=now_ms
            )
        if frozen is None:
            continue
        committed = await _commit_or_reopen_upload(
            context, params, bucket, frozen, previous, assembly
        )
        if committed is not None:
            return _encode_response(params, bucket, committed)


async def _find_upload(
    context: Context, target: UploadTarget
) -> tuple[BucketEntry, UploadEntry, ObjectEntry | None]:
    bucket, _, upload, current = await look_up_upload(context, target)
    if upload is None:
        raise no_such_upload(target)
    return bucket, upload, current


async def _commit_or_reopen_upload(
    context: Context,
    params: CompleteUploadInput,
    bucket: BucketEntry,
    upload: UploadEntry,
    previous: ObjectEntry | None,
    assembly: AssembledObject,
) -> ObjectRecord | None:
    """Commit the object. Return None if a precondition failed and the caller should retry.

    If the commit is rejected, the upload is reopened. If its outcome is unknown, the upload is left
    unchanged for the client to retry.
    """
    try:
        return await _commit_assembled_object(context, params, bucket, upload, previous, assembly)
    except CommitPreconditionFailed:
        return None
    except NoSuchBucket:
        raise
    except MetadataError, ObjectsError:
        await upload_commits.reopen_upload(context.metadata, upload)
        raise


async def _commit_assembled_object(
    context: Context,
    params: CompleteUploadInput,
    bucket: BucketEntry,
    upload: UploadEntry,
    previous: ObjectEntry | None,
    assembly: AssembledObject,
) -> ObjectRecord:
    now_ms = context.clock.now_ms()
    commit_id = context.randomness.token(8)
    lost = None
    if params.cause.imported and params.cause.imported.is_restore:
        lost = await find_lost_version(context, bucket, params.target.key, params.cause.imported)
    table = encode_parts(assembly.parts)
    stamp = context.metadata.versions.next_version_stamp(bucket, previous)
    if not _rules_of(params).keeps_lock:
        lock = resolve_upload_lock(bucket.record, upload.record, context.clock)
    else:
        lock = ObjectLock(upload.record.retention, upload.record.hold)
    saved_bytes = sum(part.saved_bytes for part in assembly.parts)
    inline = len(table) <= INLINE_TABLE_SIZE_BYTES_MAX

    def build(manifest: BlobRef | None) -> ObjectRecord:
        record = ObjectRecord(
            owner=upload.record.owner,
            acl=upload.record.acl,
            group=upload.upload_id,
            size_bytes=assembly.size_bytes,
            etag=assembly.etag,
            etag_parts=len(assembly.parts),
            # A multipart object's date is the upload's initiation time (S3 User Guide, "Working
            # with object metadata").
            modified_ms=upload.record.created_ms,
            commit_id=commit_id,
            checksum=assembly.checksum,
            content_type=upload.record.content_type,
            headers=upload.record.headers,
            metadata=upload.record.metadata,
            storage_class=upload.record.storage_class,
            scheme=upload.record.scheme,
            tags=upload.record.tags,
            version_id=stamp.version_id,
            order=stamp.order,
            retention=lock.retention,
            legal_hold=lock.is_held,
            hold_lifted=lock.is_legal_hold_lifted,
            encryption=upload.record.encryption,
        )
        parts = assembly.parts if manifest is None else ()
        return with_content(record, Multipart(parts, manifest, assembly.size_bytes, saved_bytes))

    async def publish(
        record: ObjectRecord, value: bytes, stored: StoredBlob | None
    ) -> ObjectRecord:
        return await upload_commits.finish(
            context.metadata,
            bucket,
            upload,
            bucket.object_key(params.target.key),
            record,
            value=value,
            stored_manifest=stored,
            previous=previous,
            conditions=params.conditions,
            unused=assembly.unused,
            reduced_width=assembly.narrow,
            now_ms=now_ms,
            cause=with_source_version(params.cause, upload.record.source_version),
            lost=lost,
        )

    if inline:
        record = build(None)
        return await publish(record, encode(record), None)
    staged = await context.objects.stage_bytes(
        table, group=GroupId(upload.upload_id), scheme=scheme_from_record(upload.record.scheme)
    )
    return await commit_blob(context.objects, staged, upload.key, build, publish)


# Encoding


def _encode_response(
    params: CompleteUploadInput, bucket: BucketEntry, record: ObjectRecord
) -> S3Response:
    headers = version_headers(written_version_id(record))
    headers += expiration_headers(bucket, params.target.key, record)
    headers += encryption_headers(record.encryption)
    return xml_response(
        "CompleteMultipartUploadResult",
        [
            element("Location", params.location),
            element("Bucket", params.target.bucket),
            element("Key", params.target.key),
            element("ETag", quoted_etag(record)),
            checksum_elements(record.checksum),
        ],
        headers,
    )


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="CompleteMultipartUpload",
        match=RouteMatch("POST", ResourceKind.OBJECT, query=("uploadId",)),
        permission="s3:PutObject",
        handle=_complete_upload,
        document_limit_bytes=COMPLETE_DOCUMENT_LIMIT_BYTES,
        body_checksums=False,
    ),
)
