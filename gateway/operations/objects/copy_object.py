"""CopyObject, which shares the source's blobs where possible.

The data is read if the source's ETag or checksum does not apply to the copy, and is stored again if
the encryption or the scheme differs.
"""

from collections.abc import Mapping
from dataclasses import dataclass

import msgspec

from gateway.access.authorization import access_denied, get_authorizer
from gateway.blobs.content.manifest import body_blobs
from gateway.blobs.errors import BlobDamaged
from gateway.context import Context
from gateway.domain.conditions import (
    ConditionOutcome,
    ReadConditions,
    WriteConditions,
    evaluate_copy_source,
)
from gateway.domain.notifications import EventCause
from gateway.domain.object_lock import ObjectLock
from gateway.domain.storage_classes import StorageChoice
from gateway.domain.tags import Tags
from gateway.domain.versions import format_version_id
from gateway.metadata.content import Appended, content_of
from gateway.metadata.entries import BucketEntry, ObjectEntry, etag_text
from gateway.metadata.errors import CommitPreconditionFailed, PreconditionFailed
from gateway.metadata.objects.preconditions import check_write_conditions
from gateway.metadata.records import BlobRef, Checksum, ObjectRecord
from gateway.metadata.transactions.blob_groups import group_owner_of_copy
from gateway.operation import (
    Operation,
    ResourceKind,
    RouteMatch,
    build_event_cause,
    get_principal,
)
from gateway.operations.acl_grants import RequestedAcl, new_object_ownership, parse_acl_headers
from gateway.operations.history.past_objects import find_past_object, with_last_tags_and_acls
from gateway.operations.keepalive_responses import EarlyHeadersCallback, Headers, with_keepalive
from gateway.operations.objects.copy_digests import compute_copy_digests
from gateway.operations.objects.copy_encryption import (
    CopyDestination,
    CopyPlan,
    copy_by_rewriting_data,
    plan_copy,
)
from gateway.operations.objects.encryption import (
    RequestedEncryption,
    effective_encryption_rule,
    encryption_headers,
    parse_encryption_headers,
)
from gateway.operations.objects.expiration import expiration_headers
from gateway.operations.objects.headers import (
    WEBSITE_REDIRECT,
    ObjectHeaders,
    checksum_elements,
    parse_object_headers,
    parse_read_conditions,
    parse_version_id,
    parse_website_redirect_header,
    parse_write_conditions,
    quoted_etag,
)
from gateway.operations.objects.lock_headers import parse_lock_headers, resolve_version_lock
from gateway.operations.objects.object_writes import OBJECT_SIZE_BYTES_MAX
from gateway.operations.objects.ranges import build_copy_pacer
from gateway.operations.objects.tag_headers import parse_tags_for_copy
from gateway.operations.objects.versions import (
    FindObject,
    find_version,
    response_version_id,
    version_headers,
    written_version_id,
)
from gateway.operations.storage_class import STORAGE_CLASS, parse_storage_class, resolve_storage
from gateway.s3.addressing import decode_escapes, is_bucket_name
from gateway.s3.checksums import ChecksumAlgorithm, ChecksumType, parse_algorithm
from gateway.s3.errors import UNEXPECTED_BODY_MESSAGE, ErrorCode, S3Error, invalid_argument
from gateway.s3.headers import format_modified_time
from gateway.s3.history_names import HISTORY_SUFFIX, parse_history_bucket_name
from gateway.s3.message import Principal, S3Request, S3Response, Throttle
from gateway.s3.xml import element, xml_response
from placement.runtime.attempts import Attempts

COPY_SOURCE_HEADER = "x-amz-copy-source"
SOURCE_VERSION_HEADER = "x-amz-copy-source-version-id"
_DIRECTIVES = frozenset({"COPY", "REPLACE"})


@dataclass(frozen=True, slots=True)
class CopySource:
    """The object in x-amz-copy-source, and the conditions on it.

    `version` is None for the current version and b"" for the null version.
    """

    bucket: str
    key: str
    conditions: ReadConditions | None
    version: bytes | None = None


@dataclass(frozen=True, slots=True)
class CopyObjectInput:
    """Input of CopyObject. If `headers` or `tags` is None, the source's values are copied."""

    bucket: str
    key: str
    principal: Principal
    cause: EventCause
    source: CopySource
    headers: ObjectHeaders | None
    algorithm: ChecksumAlgorithm | None
    conditions: WriteConditions | None
    tags: Tags | None
    lock: ObjectLock
    acl: RequestedAcl | None
    encryption: RequestedEncryption | None
    redirect: tuple[tuple[str, str], ...] = ()
    """The copy's website redirect header. The source's redirect is not copied."""
    storage_class: str = ""
    """The copy's storage class. The source's class is not copied."""
    unchanged: bool = False
    """True if the object is copied onto itself and the request changes nothing."""
    throttle: Throttle | None = None


def parse_copy_source(headers: Mapping[str, str]) -> CopySource:
    """Parse x-amz-copy-source and its conditional headers. Raises InvalidArgument."""
    text = headers[COPY_SOURCE_HEADER]
    path, has_query, query = text.partition("?")
    # S3 decodes `+` as a space here, and clients send both `+` and %20.
    bucket, _, key = _decode_source(path.replace("+", " "), text).removeprefix("/").partition("/")
    if bucket.startswith("arn:"):
        raise S3Error(ErrorCode.NOT_IMPLEMENTED, details={"Header": COPY_SOURCE_HEADER})
    if not is_bucket_name(bucket) and parse_history_bucket_name(bucket) is None:
        # This is often a URL passed by mistake.
        raise invalid_argument(COPY_SOURCE_HEADER, text, "Invalid copy source bucket name")
    if not key:
        raise invalid_argument(COPY_SOURCE_HEADER, text, "Invalid copy source object key")
    name, _, version = query.partition("=")
    if has_query and (name != "versionId" or "&" in version):  # a "?" in the key is sent as %3F
        raise invalid_argument(COPY_SOURCE_HEADER, text, "Unsupported copy source parameter.")
    return CopySource(
        bucket,
        key,
        parse_read_conditions(headers, "x-amz-copy-source-"),
        parse_version_id(_decode_source(version, text)) if has_query else None,
    )


def _decode_source(text: str, whole: str) -> str:
    try:
        # Headers are decoded as latin-1, so first recover any unescaped UTF-8.
        return decode_escapes(text.encode("latin-1"))
    except S3Error, UnicodeError:
        raise invalid_argument(COPY_SOURCE_HEADER, whole, "Invalid copy source encoding") from None


async def find_copy_source(
    context: Context, source: CopySource, principal: Principal
) -> tuple[BucketEntry, ObjectEntry]:
    """Look up the source of a copy, authorize reading it and evaluate its conditions.

    Raises NoSuchBucket, NoSuchKey, NoSuchVersion, NotBucketOwner, AccessDenied, PreconditionFailed,
    or InvalidRequest for a delete marker.
    """
    authorizer = get_authorizer(principal)
    if authorizer is not None:
        version_id = None if source.version is None else format_version_id(source.version)
        principal = authorizer.principal_for_copy_source(source.bucket, source.key, version_id)
    find: FindObject = find_past_object if source.bucket.endswith(HISTORY_SUFFIX) else find_version
    try:
        entry, current = await find(context, source.bucket, source.key, principal, source.version)
    except S3Error as error:
        if error.code is not ErrorCode.METHOD_NOT_ALLOWED:
            raise
        raise S3Error(
            ErrorCode.INVALID_REQUEST,
            "The source of a copy request may not specifically refer to a delete marker by "
            "version id.",
        ) from None
    if source.conditions is not None:
        record = current.record
        conditions = source.conditions.without_future_date(context.clock.now_ms())
        outcome = evaluate_copy_source(
            conditions, etag=etag_text(record), modified_ms=record.modified_ms
        )
        if outcome.outcome is not ConditionOutcome.PROCEED:
            raise PreconditionFailed(outcome.header)
    return entry, current


def _decode_request(request: S3Request) -> CopyObjectInput:
    assert request.bucket is not None
    assert request.key is not None
    headers = request.headers
    if request.body.size_bytes:
        raise S3Error(ErrorCode.INVALID_REQUEST, UNEXPECTED_BODY_MESSAGE)
    if "range" in headers:
        raise invalid_argument("Range", headers["range"], "RANGE is not supported in Copy!")
    source = parse_copy_source(headers)
    directive = headers.get("x-amz-metadata-directive", "COPY")
    if directive not in _DIRECTIVES:
        raise invalid_argument("x-amz-metadata-directive", directive, "Unknown metadata directive.")
    replaces = directive == "REPLACE"
    is_self_copy = (source.bucket, source.key) == (request.bucket, request.key)
    encryption = parse_encryption_headers(request)
    redirect = parse_website_redirect_header(headers)
    changes = encryption is not None or redirect or STORAGE_CLASS in headers
    name = headers.get("x-amz-checksum-algorithm")
    return CopyObjectInput(
        request.bucket,
        request.key,
        get_principal(request),
        build_event_cause(request, "ObjectCreated:Copy"),
        source,
        parse_object_headers(headers) if replaces else None,
        None if name is None else parse_algorithm(name),
        parse_write_conditions(headers),
        parse_tags_for_copy(request),
        parse_lock_headers(headers),
        parse_acl_headers(headers, request.query),
        encryption,
        redirect,
        parse_storage_class(headers),
        unchanged=is_self_copy and not replaces and source.version is None and not changes,
        throttle=request.throttle,
    )


async def _copy_object(
    context: Context, copy: CopyObjectInput, announce: EarlyHeadersCallback
) -> S3Response:
    attempts = Attempts(S3Error(ErrorCode.OPERATION_ABORTED), limit=5)
    may_share, first_state, checked = True, None, set[BlobRef]()
    announced: ObjectRecord | None = None
    while await attempts.next():
        found, first_state = first_state or await _find_source_of_tags(context, copy), None
        entry, previous = await context.metadata.lookup(copy.bucket, copy.key, copy.principal)
        _reject_unchanged_copy(context, copy, entry)
        source_bucket, source = found or await find_copy_source(
            context, copy.source, copy.principal
        )
        if copy.tags is None and source.record.tags:
            await _authorize_tag_copy(context, copy, source_bucket, source, entry)
        check_write_conditions(copy.conditions, entry.object_key(copy.key), previous)
        storage = resolve_storage(context, entry, copy.storage_class)
        plan = await plan_copy(
            context, copy.encryption, source.record, entry, storage, may_share=may_share
        )
        record = await _build_record(context, copy, source, entry, previous, plan, storage)
        if announced is not None and entry.record.versioning:  # its headers may have been sent
            record = msgspec.structs.replace(
                record, version_id=announced.version_id, order=announced.order
            )
        announced = record
        announce(_build_response_headers(copy, entry, source, record))
        pace = build_copy_pacer(copy.throttle, source_bucket)
        try:
            if plan.rewrites:
                committed = await copy_by_rewriting_data(
                    context,
                    CopyDestination(
                        entry, copy.key, previous, record, copy.conditions, storage, copy.cause
                    ),
                    source.record,
                    plan,
                    pace,
                )
            else:
                digests = await compute_copy_digests(
                    context, copy.algorithm, source.record, plan.source_key, pace
                )
                record = msgspec.structs.replace(record, **digests._asdict())
                # The data may not have been read, so check that its shards exist before committing.
                blobs = await body_blobs(source.record, context.objects)
                await context.objects.require_shards([ref for ref in blobs if ref not in checked])
                checked.update(blobs)
                committed = await context.metadata.commits.commit(
                    entry,
                    entry.object_key(copy.key),
                    record,
                    source=source,
                    previous=previous,
                    conditions=copy.conditions,
                    cause=copy.cause,
                )
        except (CommitPreconditionFailed, BlobDamaged) as error:
            if may_share and _is_log_to_rewrite(source, entry.object_key(copy.key)):
                may_share, first_state = False, (source_bucket, source)
                continue
            # Retry if the source was replaced or deleted concurrently. Otherwise its data is
            # unreadable.
            _, reread = await find_copy_source(context, copy.source, copy.principal)
            if isinstance(error, BlobDamaged) and reread.mod_revision == source.mod_revision:
                raise
            continue
        return _encode_response(committed, _build_response_headers(copy, entry, source, committed))


def _is_log_to_rewrite(source: ObjectEntry, destination_key: bytes) -> bool:
    """Return whether to store a source's data again, because sharing needs it to stay unchanged.

    A growing log never does. A copy onto itself must still fail, or it would drop the new appends.
    """
    is_log = (
        isinstance(content_of(source.record), Appended) and source.record_key != destination_key
    )
    return is_log and source.record.size_bytes <= OBJECT_SIZE_BYTES_MAX


async def _find_source_of_tags(
    context: Context, copy: CopyObjectInput
) -> tuple[BucketEntry, ObjectEntry] | None:
    """Look up the source first if policies for the destination must test the tags copied from it."""
    authorizer = get_authorizer(copy.principal)
    if authorizer is None or copy.tags is not None:
        return None
    source_bucket, source = await find_copy_source(context, copy.source, copy.principal)
    authorizer.inherit_tags(source.record.tags)
    return source_bucket, source


async def _authorize_tag_copy(
    context: Context,
    copy: CopyObjectInput,
    source_bucket: BucketEntry,
    source: ObjectEntry,
    entry: BucketEntry,
) -> None:
    """Raise AccessDenied unless the caller may copy the source object's tags."""
    authorizer, by_version = get_authorizer(copy.principal), copy.source.version is not None
    if authorizer is None:
        return
    later = await with_last_tags_and_acls(context, source_bucket, source, copy.principal)
    for each in (source, *later):
        if not authorizer.may_copy_tags(source_bucket, each, entry, by_version=by_version):
            raise access_denied()


def _reject_unchanged_copy(context: Context, copy: CopyObjectInput, entry: BucketEntry) -> None:
    """Raise InvalidRequest for a copy onto itself that changes nothing.

    Such a copy is allowed if the bucket has default encryption, as a way to encrypt older objects.
    """
    rule = effective_encryption_rule(context, entry.record.encryption)
    if copy.unchanged and (rule is None or not rule.algorithm):
        raise S3Error(
            ErrorCode.INVALID_REQUEST,
            "This copy request is illegal because it is trying to copy an object to itself without "
            "changing the object's metadata, storage class, website redirect location or "
            "encryption attributes.",
        )


async def _build_record(
    context: Context,
    copy: CopyObjectInput,
    source: ObjectEntry,
    entry: BucketEntry,
    previous: ObjectEntry | None,
    plan: CopyPlan,
    storage: StorageChoice,
) -> ObjectRecord:
    """Build the copy's record from the source's data and the requested headers.

    The ETag and checksum are still the source's. A requested checksum has only its algorithm set.
    """
    source_record = source.record
    stamp = context.metadata.versions.next_version_stamp(entry, previous)
    lock = resolve_version_lock(entry.record, copy.lock, context.clock)
    ownership = await new_object_ownership(context, entry, copy.principal, copy.acl)
    headers = (
        ObjectHeaders(
            source_record.content_type,
            (*(h for h in source_record.headers if h[0] != WEBSITE_REDIRECT), *copy.redirect),
            source_record.metadata,
        )
        if copy.headers is None
        else copy.headers
    )
    checksum = source_record.checksum
    if copy.algorithm is not None:
        checksum = Checksum(algorithm=copy.algorithm.text, type=ChecksumType.FULL_OBJECT, value=b"")
    return msgspec.structs.replace(
        source_record,
        owner=ownership.owner,
        acl=ownership.grants,
        modified_ms=context.clock.now_ms(),
        commit_id=context.randomness.token(8),
        group_owner=group_owner_of_copy(
            source.record_key,
            source_record,
            entry.object_key(copy.key),
            None if previous is None else previous.record,
        ),
        checksum=checksum,
        encryption=plan.encryption(source_record),
        content_type=headers.content_type,
        headers=headers.headers,
        metadata=headers.metadata,
        storage_class=storage.storage_class,
        scheme=storage.recorded_scheme,
        tags=source_record.tags if copy.tags is None else copy.tags,
        version_id=stamp.version_id,
        order=stamp.order,
        retention=lock.retention,
        legal_hold=lock.is_held,
        hold_lifted=lock.is_legal_hold_lifted,
        replication="",
        replicas=(),
        imported=None,
    )


def _encode_response(record: ObjectRecord, headers: Headers) -> S3Response:
    return xml_response(
        "CopyObjectResult",
        (
            element("LastModified", format_modified_time(record.modified_ms)),
            element("ETag", quoted_etag(record)),
            checksum_elements(record.checksum),
        ),
        headers,
    )


def _build_response_headers(
    copy: CopyObjectInput, entry: BucketEntry, source: ObjectEntry, record: ObjectRecord
) -> Headers:
    # Unlike PutObject, CopyObject reports the null version in a suspended bucket.
    headers = version_headers(response_version_id(entry, record))
    headers += encryption_headers(record.encryption, created=True)
    headers += expiration_headers(entry, copy.key, record)
    if source_version := written_version_id(source.record):  # S3 omits a null source version
        headers.append((SOURCE_VERSION_HEADER, source_version))
    return headers


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="CopyObject",
        match=RouteMatch("PUT", ResourceKind.OBJECT, headers=(COPY_SOURCE_HEADER,)),
        permission="s3:PutObject",
        handle=with_keepalive(_decode_request, _copy_object),
    ),
)
