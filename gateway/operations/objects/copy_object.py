"""CopyObject, which shares the source's blobs where possible.

The data is read if the source's ETag or checksum does not apply to the copy, and is stored again if
the encryption or the scheme differs.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from gateway.authorization import access_denied, get_authorizer
from gateway.context import Context
from gateway.domain.conditions import (
    ReadConditions,
    Verdict,
    WriteConditions,
    judge_copy_source,
)
from gateway.domain.notifications import Cause
from gateway.domain.object_lock import Lock
from gateway.domain.storage_classes import Kept
from gateway.domain.tags import Tags
from gateway.domain.versions import version_text
from gateway.metadata.entries import BucketEntry, ObjectEntry, etag_text
from gateway.metadata.errors import PreconditionFailed, RelianceBroken
from gateway.metadata.records import Checksum, ObjectRecord
from gateway.metadata.transactions.blob_groups import group_owner_of_copy
from gateway.objects.errors import BlobDamaged
from gateway.objects.manifest import body_blobs
from gateway.operation import (
    AnyOperation,
    Operation,
    ResourceKind,
    RouteMatch,
    change_cause,
    get_principal,
)
from gateway.operations.acl_grants import AclAsked, access_of_new, acl_asked
from gateway.operations.keepalive_responses import Announce, Headers, encode_in_time, in_time
from gateway.operations.objects.copy_digests import copy_digests
from gateway.operations.objects.copy_encryption import (
    NewCopy,
    Transfer,
    judge_transfer,
    store_again,
)
from gateway.operations.objects.encryption import (
    EncryptionAsked,
    encryption_asked,
    encryption_headers,
    rule_of,
)
from gateway.operations.objects.expiration import expiration_headers, expiration_of
from gateway.operations.objects.headers import (
    WEBSITE_REDIRECT,
    ObjectHeaders,
    checksum_elements,
    named_version,
    object_headers,
    quoted_etag,
    read_conditions,
    redirect_header,
    write_conditions,
)
from gateway.operations.objects.lock_headers import asked_lock, lock_of_version
from gateway.operations.objects.put_object import demand_write
from gateway.operations.objects.tag_headers import copy_tags
from gateway.operations.objects.versions import (
    find_version,
    made_version,
    shown_version,
    version_headers,
)
from gateway.operations.storage_class import STORAGE_CLASS, class_asked, kept_in
from gateway.s3.addressing import decode_escapes, is_bucket_name
from gateway.s3.checksums import ChecksumAlgorithm, ChecksumType, parse_algorithm
from gateway.s3.errors import UNEXPECTED_BODY_MESSAGE, ErrorCode, S3Error, invalid_argument
from gateway.s3.headers import format_modified
from gateway.s3.message import Principal, S3Request, S3Response
from gateway.s3.xml import element, xml_response

COPY_SOURCE = "x-amz-copy-source"
SOURCE_VERSION = "x-amz-copy-source-version-id"
_RACES_MAX = 5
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
class Copy:
    """Input of CopyObject. If `headers` or `tags` is None, the source's values are copied."""

    bucket: str
    key: str
    principal: Principal
    cause: Cause
    source: CopySource
    headers: ObjectHeaders | None
    algorithm: ChecksumAlgorithm | None
    conditions: WriteConditions | None
    tags: Tags | None
    lock: Lock
    acl: AclAsked | None
    encryption: EncryptionAsked | None
    redirect: tuple[tuple[str, str], ...] = ()
    """The copy's website redirect header. The source's redirect is not copied."""
    storage_class: str = ""
    """The copy's storage class. The source's class is not copied."""
    unchanged: bool = False
    """True if the object is copied onto itself and the request changes nothing."""


def copy_source(headers: Mapping[str, str]) -> CopySource:
    """Parse x-amz-copy-source and its conditional headers. Raises InvalidArgument."""
    text = headers[COPY_SOURCE]
    path, asks, query = text.partition("?")
    # S3 decodes `+` as a space here, and clients send both `+` and %20.
    bucket, _, key = _decoded(path.replace("+", " "), text).removeprefix("/").partition("/")
    if bucket.startswith("arn:"):
        raise S3Error(ErrorCode.NOT_IMPLEMENTED, details={"Header": COPY_SOURCE})
    if not is_bucket_name(bucket):  # often a URL passed by mistake
        raise invalid_argument(COPY_SOURCE, text, "Invalid copy source bucket name")
    if not key:
        raise invalid_argument(COPY_SOURCE, text, "Invalid copy source object key")
    name, _, version = query.partition("=")
    if asks and (name != "versionId" or "&" in version):  # a "?" in the key is sent as %3F
        raise invalid_argument(COPY_SOURCE, text, "Unsupported copy source parameter.")
    return CopySource(
        bucket,
        key,
        read_conditions(headers, "x-amz-copy-source-"),
        named_version(_decoded(version, text)) if asks else None,
    )


def _decoded(text: str, whole: str) -> str:
    try:
        # Headers are decoded as latin-1, so first recover any unescaped UTF-8.
        return decode_escapes(text.encode("latin-1"))
    except (S3Error, UnicodeError):
        raise invalid_argument(COPY_SOURCE, whole, "Invalid copy source encoding") from None


async def find_source(
    context: Context, source: CopySource, principal: Principal
) -> tuple[BucketEntry, ObjectEntry]:
    """Look up the source of a copy, authorize reading it and evaluate its conditions.

    Raises NoSuchBucket, NoSuchKey, NoSuchVersion, NotBucketOwner, AccessDenied, PreconditionFailed,
    or InvalidRequest for a delete marker.
    """
    admission = get_authorizer(principal)
    if admission is not None:
        version_id = None if source.version is None else version_text(source.version)
        principal = admission.for_source(source.bucket, source.key, version_id)
    try:
        entry, current = await find_version(
            context, source.bucket, source.key, principal, source.version
        )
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
        conditions = source.conditions.at(context.clock.now_ms())
        judgement = judge_copy_source(
            conditions, etag=etag_text(record), modified_ms=record.modified_ms
        )
        if judgement.verdict is not Verdict.PROCEED:
            raise PreconditionFailed(judgement.header)
    return entry, current


def _decode(request: S3Request) -> Copy:
    assert request.bucket is not None
    assert request.key is not None
    headers = request.headers
    if request.body.size_bytes:
        raise S3Error(ErrorCode.INVALID_REQUEST, UNEXPECTED_BODY_MESSAGE)
    if "range" in headers:
        raise invalid_argument("Range", headers["range"], "RANGE is not supported in Copy!")
    source = copy_source(headers)
    directive = headers.get("x-amz-metadata-directive", "COPY")
    if directive not in _DIRECTIVES:
        raise invalid_argument("x-amz-metadata-directive", directive, "Unknown metadata directive.")
    replaces = directive == "REPLACE"
    itself = (source.bucket, source.key) == (request.bucket, request.key)
    encryption = encryption_asked(request)
    redirect = redirect_header(headers)
    changes = encryption is not None or redirect or STORAGE_CLASS in headers
    name = headers.get("x-amz-checksum-algorithm")
    return Copy(
        request.bucket,
        request.key,
        get_principal(request),
        change_cause(request, "ObjectCreated:Copy"),
        source,
        object_headers(headers) if replaces else None,
        None if name is None else parse_algorithm(name),
        write_conditions(headers),
        copy_tags(request),
        asked_lock(headers),
        acl_asked(headers, request.query),
        encryption,
        redirect,
        class_asked(headers),
        unchanged=itself and not replaces and source.version is None and not changes,
    )


class Copied(NamedTuple):
    """Result of CopyObject: the new record, both version IDs and the expiration header."""

    record: ObjectRecord
    version: str
    source_version: str
    expiration: str


async def _handle(context: Context, copy: Copy, announce: Announce) -> Copied:
    for _ in range(_RACES_MAX):
        entry, previous = await context.metadata.lookup(copy.bucket, copy.key, copy.principal)
        _demand_change(context, copy, entry)
        there, source = await find_source(context, copy.source, copy.principal)
        if copy.tags is None and source.record.tags:
            _demand_tags(copy, there, source, entry)
        demand_write(copy.conditions, copy.key, previous)
        kept = kept_in(context, entry, copy.storage_class)
        transfer = await judge_transfer(context, copy.encryption, source.record, entry, kept)
        record = await _record(context, copy, source, entry, previous, transfer, kept)
        announce(_headers(_copied(copy, entry, source, record)))
        try:
            if transfer.rewrites:
                committed = await store_again(
                    context,
                    NewCopy(entry, copy.key, previous, record, copy.conditions, kept, copy.cause),
                    source.record,
                    transfer,
                )
            else:
                digests = await copy_digests(
                    context, copy.algorithm, source.record, transfer.source_key
                )
                record = msgspec.structs.replace(record, **digests._asdict())
                # The data may not have been read, so check that its shards exist before committing.
                blobs = await body_blobs(source.record, context.objects)
                await context.objects.demand_shards(blobs)
                committed = await context.metadata.commits.commit(
                    entry,
                    entry.object_key(copy.key),
                    record,
                    source=source,
                    previous=previous,
                    conditions=copy.conditions,
                    cause=copy.cause,
                )
        except (RelianceBroken, BlobDamaged) as error:
            # Retry if the source was replaced or deleted concurrently. Otherwise its data is
            # unreadable.
            _, again = await find_source(context, copy.source, copy.principal)
            if isinstance(error, BlobDamaged) and again.mod_revision == source.mod_revision:
                raise
            continue
        return _copied(copy, entry, source, committed)
    raise S3Error(ErrorCode.OPERATION_ABORTED)


def _copied(copy: Copy, entry: BucketEntry, source: ObjectEntry, record: ObjectRecord) -> Copied:
    return Copied(
        record,
        # Unlike PutObject, CopyObject reports the null version in a suspended bucket.
        shown_version(entry, record),
        made_version(source.record),  # S3 omits a null source version
        expiration_of(entry, copy.key, record) if entry.lifecycle else "",
    )


def _demand_tags(copy: Copy, there: BucketEntry, source: ObjectEntry, entry: BucketEntry) -> None:
    """Raise AccessDenied unless the caller may copy the source object's tags."""
    admission, by_version = get_authorizer(copy.principal), copy.source.version is not None
    if admission is not None and not admission.may_copy_tags(
        there, source, entry, by_version=by_version
    ):
        raise access_denied()


def _demand_change(context: Context, copy: Copy, entry: BucketEntry) -> None:
    """Raise InvalidRequest for a copy onto itself that changes nothing.

    Such a copy is allowed if the bucket has default encryption, as a way to encrypt older objects.
    """
    rule = rule_of(context, entry.record.encryption)
    if copy.unchanged and (rule is None or not rule.algorithm):
        raise S3Error(
            ErrorCode.INVALID_REQUEST,
            "This copy request is illegal because it is trying to copy an object to itself without "
            "changing the object's metadata, storage class, website redirect location or "
            "encryption attributes.",
        )


async def _record(
    context: Context,
    copy: Copy,
    source: ObjectEntry,
    entry: BucketEntry,
    previous: ObjectEntry | None,
    transfer: Transfer,
    kept: Kept,
) -> ObjectRecord:
    """The destination's record: the source's data, the asked-for headers. What is computed from the
    bytes is still the source's; of an asked-for checksum there is the algorithm."""
    found = source.record
    stamp = context.metadata.versions.stamp(entry, previous)
    lock = lock_of_version(entry.record, copy.lock, context.clock)
    access = await access_of_new(context, entry, copy.principal, copy.acl)
    headers = (
        ObjectHeaders(
            found.content_type,
            (*(h for h in found.headers if h[0] != WEBSITE_REDIRECT), *copy.redirect),
            found.metadata,
        )
        if copy.headers is None
        else copy.headers
    )
    checksum = found.checksum
    if copy.algorithm is not None:
        checksum = Checksum(algorithm=copy.algorithm.text, type=ChecksumType.FULL_OBJECT, value=b"")
    return msgspec.structs.replace(
        found,
        owner=access.owner,
        acl=access.grants,
        modified_ms=context.clock.now_ms(),
        commit_id=context.randomness.token(8),
        group_owner=group_owner_of_copy(
            source.record_key,
            found,
            entry.object_key(copy.key),
            None if previous is None else previous.record,
        ),
        checksum=checksum,
        encryption=transfer.encryption(found),
        content_type=headers.content_type,
        headers=headers.headers,
        metadata=headers.metadata,
        storage_class=kept.storage_class,
        scheme=kept.named,
        tags=found.tags if copy.tags is None else copy.tags,
        version_id=stamp.version_id,
        order=stamp.order,
        retention=lock.retention,
        legal_hold=lock.is_held,
        hold_lifted=lock.is_lifted,
        replication="",
        replicas=(),
    )


def _encode(copied: Copied) -> S3Response:
    record = copied.record
    response = xml_response(
        "CopyObjectResult",
        (
            element("LastModified", format_modified(record.modified_ms)),
            element("ETag", quoted_etag(record)),
            checksum_elements(record.checksum),
        ),
    )
    response.headers += _headers(copied)
    return response


def _headers(copied: Copied) -> Headers:
    headers = version_headers(copied.version)
    if copied.record.encryption:
        headers += encryption_headers(copied.record.encryption, created=True)
    headers += expiration_headers(copied.expiration)
    if copied.source_version:
        headers.append((SOURCE_VERSION, copied.source_version))
    return headers


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="CopyObject",
        match=RouteMatch("PUT", ResourceKind.OBJECT, headers=(COPY_SOURCE,)),
        permission="s3:PutObject",
        decode=_decode,
        handle=in_time(_handle),
        encode=encode_in_time(_encode),
    ),
)
