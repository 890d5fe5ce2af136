"""GetBucketAcl, PutBucketAcl, GetObjectAcl and PutObjectAcl."""

from dataclasses import dataclass

import msgspec

from gateway.authorization import access_denied
from gateway.context import Context
from gateway.domain import acl
from gateway.domain.access import ENFORCED
from gateway.domain.notifications import Cause
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import BucketRecord, ObjectRecord
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch, change_cause
from gateway.operations.acl_grants import (
    CANNED_HEADER,
    AclAsked,
    acl_asked,
    acl_elements,
    demand_not_public,
    people,
    resolve,
)
from gateway.operations.bucket_settings import BucketNamed, bucket_named, change_bucket, find_bucket
from gateway.operations.objects.metadata_update import change_object
from gateway.operations.objects.versions import (
    ObjectNamed,
    find_version,
    object_named,
    told_version,
    version_headers,
)
from gateway.s3.documents.access import ACCESS_DOCUMENT_LIMIT_BYTES, parse_acl
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import Principal, S3Request, S3Response
from gateway.s3.xml import xml_response


@dataclass(frozen=True, slots=True)
class NewAcl:
    """The ACL in a put request. `owner` is the canonical ID in the body's Owner element, if any."""

    asked: AclAsked
    owner: str | None


@dataclass(frozen=True, slots=True)
class PutBucketAcl:
    """Input of PutBucketAcl."""

    named: BucketNamed
    new: NewAcl


@dataclass(frozen=True, slots=True)
class PutObjectAcl:
    """Input of PutObjectAcl."""

    named: ObjectNamed
    new: NewAcl
    cause: Cause


@dataclass(frozen=True, slots=True)
class ObjectAcl:
    """Result of GetObjectAcl: the rendered elements and the version ID for the response."""

    children: list[str]
    told_version: str


def _new_acl(request: S3Request) -> NewAcl:
    """Parse the ACL from either the headers or the body. Specifying both is an error."""
    asked = acl_asked(request.headers, request.query)
    has_document = bool(request.document.strip())
    if asked is not None:
        if has_document:
            raise S3Error(
                ErrorCode.INVALID_REQUEST,
                "Specifying both Canned ACLs and Body Grants is not allowed"
                if asked.canned is not None
                else "Specifying both Header Grants and Body Grants is not allowed",
            )
        return NewAcl(asked, None)
    if not has_document:
        raise S3Error(
            ErrorCode.MISSING_SECURITY_HEADER, details={"MissingHeaderName": CANNED_HEADER}
        )
    document = parse_acl(request.document)
    return NewAcl(AclAsked(None, document.grants), document.owner)


def _decode_put_bucket(request: S3Request) -> PutBucketAcl:
    return PutBucketAcl(bucket_named(request), _new_acl(request))


def _decode_put_object(request: S3Request) -> PutObjectAcl:
    cause = change_cause(request, "ObjectAcl:Put")
    return PutObjectAcl(object_named(request), _new_acl(request), cause)


async def _grants(
    context: Context, entry: BucketEntry, new: NewAcl, owner: str, *, of_bucket: bool
) -> acl.Grants | None:
    """Return the grants to store for a bucket or object that belongs to the account `owner`.

    Raises AccessControlListNotSupported, AccessDenied, or an error from resolving the grantees.
    """
    if entry.record.ownership == ENFORCED:
        raise S3Error(ErrorCode.ACL_NOT_SUPPORTED)
    if new.owner is not None:
        named = await context.metadata.accounts.by_canonical_id(new.owner)
        if named is not None and named != owner:
            raise access_denied()  # an ACL cannot transfer ownership
    grants = await resolve(
        context,
        new.asked,
        owner=owner,
        bucket_owner=entry.record.owner,
        of_bucket=of_bucket,
    )
    demand_not_public(entry, grants)
    return grants


async def _put_bucket(context: Context, asked: PutBucketAcl) -> None:
    named = asked.named
    entry = await find_bucket(context, named)
    grants = await _grants(context, entry, asked.new, entry.record.owner, of_bucket=True)

    def change(record: BucketRecord) -> BucketRecord:
        if record.ownership == ENFORCED:  # ACLs were disabled concurrently
            raise S3Error(ErrorCode.ACL_NOT_SUPPORTED)
        return msgspec.structs.replace(record, acl=grants)

    await change_bucket(context, named, change)


async def _put_object(context: Context, asked: PutObjectAcl) -> str:
    """Set an object's ACL and return the version ID for the response."""
    named = asked.named
    entry, current = await find_version(
        context, named.bucket, named.key, named.principal, named.version, changing="PUT"
    )
    owner = current.record.owner
    grants = await _grants(context, entry, asked.new, owner, of_bucket=False)

    def change(record: ObjectRecord) -> ObjectRecord:
        if record.owner != owner:  # another account overwrote the object
            raise S3Error(ErrorCode.OPERATION_ABORTED)
        return msgspec.structs.replace(record, acl=grants)

    entry, record = await change_object(context, named, change, cause=asked.cause)
    return told_version(entry, record, named.version)


async def _get_bucket(context: Context, asked: BucketNamed) -> list[str]:
    entry = await find_bucket(context, asked)
    return await _shown(context, entry, entry.record.owner, entry.record.acl, asked.principal)


async def _get_object(context: Context, asked: ObjectNamed) -> ObjectAcl:
    entry, current = await find_version(
        context, asked.bucket, asked.key, asked.principal, asked.version
    )
    record = current.record
    return ObjectAcl(
        await _shown(context, entry, record.owner, record.acl, asked.principal),
        told_version(entry, record, asked.version),
    )


async def _shown(
    context: Context,
    entry: BucketEntry,
    owner: str,
    grants: acl.Grants | None,
    principal: Principal,
) -> list[str]:
    """Render an ACL. With ACLs disabled, it shows only the bucket owner's full control."""
    if entry.record.ownership == ENFORCED:
        owner, grants = entry.record.owner, None
    named = {grantee for grantee, _ in acl.effective(grants, owner)} - acl.GROUPS.keys()
    return acl_elements(owner, grants, await people(context, named | {owner}, principal))


def _encode_acl(children: list[str]) -> S3Response:
    return xml_response("AccessControlPolicy", children)


def _encode_object_acl(found: ObjectAcl) -> S3Response:
    response = _encode_acl(found.children)
    response.headers.extend(version_headers(found.told_version))
    return response


def _encode_done(_: None) -> S3Response:
    return S3Response(200)


def _encode_object_done(told: str) -> S3Response:
    return S3Response(200, headers=version_headers(told))


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="GetBucketAcl",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("acl",)),
        permission="s3:GetBucketAcl",
        decode=bucket_named,
        handle=_get_bucket,
        encode=_encode_acl,
    ),
    Operation(
        name="PutBucketAcl",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("acl",)),
        permission="s3:PutBucketAcl",
        decode=_decode_put_bucket,
        handle=_put_bucket,
        encode=_encode_done,
        document_limit_bytes=ACCESS_DOCUMENT_LIMIT_BYTES,
    ),
    Operation(
        name="GetObjectAcl",
        match=RouteMatch("GET", ResourceKind.OBJECT, ("acl",)),
        permission="s3:GetObjectAcl",
        decode=object_named,
        handle=_get_object,
        encode=_encode_object_acl,
    ),
    Operation(
        name="PutObjectAcl",
        match=RouteMatch("PUT", ResourceKind.OBJECT, ("acl",)),
        permission="s3:PutObjectAcl",
        decode=_decode_put_object,
        handle=_put_object,
        encode=_encode_object_done,
        document_limit_bytes=ACCESS_DOCUMENT_LIMIT_BYTES,
    ),
)
