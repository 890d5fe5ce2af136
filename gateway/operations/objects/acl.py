"""GetBucketAcl, PutBucketAcl, GetObjectAcl and PutObjectAcl."""

from dataclasses import dataclass

import msgspec

from gateway.access.authorization import access_denied
from gateway.context import Context
from gateway.domain import acl
from gateway.domain.access import BUCKET_OWNER_ENFORCED
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import BucketRecord, ObjectRecord
from gateway.operation import Operation, ResourceKind, RouteMatch, build_event_cause, get_principal
from gateway.operations.acl_grants import (
    CANNED_HEADER,
    RequestedAcl,
    acl_elements,
    look_up_accounts,
    parse_acl_headers,
    reject_blocked_public_acl,
    resolve_acl,
)
from gateway.operations.bucket_settings import BucketSetting, find_bucket, update_bucket_record
from gateway.operations.objects.metadata_update import update_version_record
from gateway.operations.objects.versions import (
    decode_object_target,
    find_version,
    requested_version_headers,
)
from gateway.s3.documents.access import ACCESS_DOCUMENT_LIMIT_BYTES, parse_acl
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import Principal, S3Request, S3Response
from gateway.s3.xml import xml_response


@dataclass(frozen=True, slots=True)
class AclUpdate:
    """The ACL in a put request. `owner` is the canonical ID in the body's Owner element, if any."""

    requested: RequestedAcl
    owner: str | None


def _parse_acl_update(request: S3Request) -> AclUpdate:
    """Parse the ACL from either the headers or the body. Specifying both is an error."""
    requested = parse_acl_headers(request.headers, request.query)
    has_document = bool(request.document.strip())
    if requested is not None:
        if has_document:
            raise S3Error(
                ErrorCode.INVALID_REQUEST,
                "Specifying both Canned ACLs and Body Grants is not allowed"
                if requested.canned is not None
                else "Specifying both Header Grants and Body Grants is not allowed",
            )
        return AclUpdate(requested, None)
    if not has_document:
        raise S3Error(
            ErrorCode.MISSING_SECURITY_HEADER, details={"MissingHeaderName": CANNED_HEADER}
        )
    document = parse_acl(request.document)
    return AclUpdate(RequestedAcl(None, document.grants), document.owner)


async def _resolve_acl_grants(
    context: Context, entry: BucketEntry, new: AclUpdate, owner: str, *, of_bucket: bool
) -> acl.Grants | None:
    """Return the grants to store for a bucket or object that belongs to the account `owner`.

    Raises AccessControlListNotSupported, AccessDenied, or an error from resolving the grantees.
    """
    if entry.record.ownership == BUCKET_OWNER_ENFORCED:
        raise S3Error(ErrorCode.ACL_NOT_SUPPORTED)
    if new.owner is not None:
        document_owner = await context.metadata.accounts.find_id_by_canonical_id(new.owner)
        if document_owner is not None and document_owner != owner:
            raise access_denied()  # an ACL cannot transfer ownership
    grants = await resolve_acl(
        context, new.requested, owner=owner, bucket_owner=entry.record.owner, of_bucket=of_bucket
    )
    reject_blocked_public_acl(entry, grants)
    return grants


async def _put_bucket_acl(context: Context, request: S3Request) -> None:
    new = _parse_acl_update(request)
    entry = await find_bucket(context, request)
    grants = await _resolve_acl_grants(context, entry, new, entry.record.owner, of_bucket=True)

    def change(record: BucketRecord) -> BucketRecord:
        if record.ownership == BUCKET_OWNER_ENFORCED:  # ACLs were disabled concurrently
            raise S3Error(ErrorCode.ACL_NOT_SUPPORTED)
        return msgspec.structs.replace(record, acl=grants)

    await update_bucket_record(context, request, change)


async def _put_object_acl(context: Context, request: S3Request) -> S3Response:
    cause = build_event_cause(request, "ObjectAcl:Put")
    target, new = decode_object_target(request), _parse_acl_update(request)
    entry, current = await find_version(
        context, target.bucket, target.key, target.principal, target.version, changing="PUT"
    )
    owner = current.record.owner
    grants = await _resolve_acl_grants(context, entry, new, owner, of_bucket=False)

    def change(record: ObjectRecord) -> ObjectRecord:
        if record.owner != owner:  # another account overwrote the object
            raise S3Error(ErrorCode.OPERATION_ABORTED)
        return msgspec.structs.replace(record, acl=grants)

    entry, record = await update_version_record(context, target, change, cause=cause)
    return S3Response(200, requested_version_headers(entry, record, target))


async def _get_bucket_acl(context: Context, request: S3Request) -> S3Response:
    entry, principal = await find_bucket(context, request), get_principal(request)
    children = await _render_acl(context, entry, entry.record.owner, entry.record.acl, principal)
    return xml_response("AccessControlPolicy", children)


async def _get_object_acl(context: Context, request: S3Request) -> S3Response:
    target = decode_object_target(request)
    entry, current = await find_version(
        context, target.bucket, target.key, target.principal, target.version
    )
    record = current.record
    children = await _render_acl(context, entry, record.owner, record.acl, target.principal)
    headers = requested_version_headers(entry, record, target)
    return xml_response("AccessControlPolicy", children, headers)


async def _render_acl(
    context: Context,
    entry: BucketEntry,
    owner: str,
    grants: acl.Grants | None,
    principal: Principal,
) -> list[str]:
    """Render an ACL. With ACLs disabled, it shows only the bucket owner's full control."""
    if entry.record.ownership == BUCKET_OWNER_ENFORCED:
        owner, grants = entry.record.owner, None
    grantees = {grantee for grantee, _ in acl.effective_grants(grants, owner)} - acl.GROUPS.keys()
    accounts = await look_up_accounts(context, grantees | {owner}, principal)
    return acl_elements(owner, grants, accounts, context.dialect)


_BUCKET_ACL = BucketSetting("acl", ACCESS_DOCUMENT_LIMIT_BYTES)
OPERATIONS: tuple[Operation, ...] = (
    _BUCKET_ACL.operation("GET", "GetBucketAcl", "s3:GetBucketAcl", _get_bucket_acl),
    _BUCKET_ACL.put("PutBucketAcl", "s3:PutBucketAcl", _put_bucket_acl),
    Operation(
        name="GetObjectAcl",
        match=RouteMatch("GET", ResourceKind.OBJECT, ("acl",)),
        permission="s3:GetObjectAcl",
        handle=_get_object_acl,
    ),
    Operation(
        name="PutObjectAcl",
        match=RouteMatch("PUT", ResourceKind.OBJECT, ("acl",)),
        permission="s3:PutObjectAcl",
        handle=_put_object_acl,
        document_limit_bytes=ACCESS_DOCUMENT_LIMIT_BYTES,
    ),
)
