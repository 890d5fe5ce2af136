"""CreateBucket, DeleteBucket, HeadBucket, ListBuckets and GetBucketLocation."""

from collections.abc import Awaitable, Callable, Iterator
from functools import partial

from gateway.access.authorization import access_denied, get_authorizer, require_bucketless_action
from gateway.context import Context
from gateway.domain.access import BUCKET_OWNER_ENFORCED, OWNERSHIPS
from gateway.domain.replication import DESTINATION_HEADER, REPLICA_HEADER, format_destination_header
from gateway.domain.tags import BUCKET_TAGS_MAX, Tags, check_tags
from gateway.domain.versions import ENABLED
from gateway.metadata.buckets.buckets import OwnedBucket, OwnedBuckets
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import BucketAlreadyOwned
from gateway.operation import Operation, ResourceKind, RouteMatch, get_bucket_name, get_principal
from gateway.operations.acl_grants import (
    AccountDisplay,
    RequestedAcl,
    account_element,
    parse_acl_headers,
    resolve_acl,
)
from gateway.operations.bucket_settings import BucketSetting, find_bucket
from gateway.operations.continuation_tokens import decode_token, encode_token
from gateway.s3.addressing import is_bucket_name, parse_regional_bucket_name
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES, parse_create_bucket
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument
from gateway.s3.headers import format_modified_time, parse_digits
from gateway.s3.message import BUCKET_REGION, Principal, S3Request, S3Response
from gateway.s3.xml import XML_HEADERS, element, xml_response

_CREATE_BUCKET_ACTION = "s3:CreateBucket"
_OWNERSHIP_HEADER = "x-amz-object-ownership"
PRIVATE_ACL = "private"
LEGACY_REGION = "us-east-1"
"""The region that has no LocationConstraint, and where re-creating your own bucket succeeds."""
BUCKETS_PER_PAGE_MAX = 10_000
_BUCKETS_FILTERED_AT_ONCE = 200
_OBJECT_LOCK_HEADER = "x-amz-bucket-object-lock-enabled"
_NAMESPACE_HEADER = "x-amz-bucket-namespace"
_BUCKET_ARN_HEADER = "x-amz-bucket-arn"
USAGE_HEADER = "x-ostraka-usage"
"""The request header that makes HeadBucket report object count, size and history retention."""
OBJECTS_HEADER = "x-ostraka-object-count"
SIZE_HEADER = "x-ostraka-bytes-used"
HISTORY_HEADER = "x-ostraka-history-seconds"


def _arn(bucket: str) -> str:
    return f"arn:aws:s3:::{bucket}"


# ListBuckets


def _parse_max_buckets(text: str | None) -> int | None:
    if text is None:
        return None
    limit = parse_digits(text, 9)
    if limit is None or not 1 <= limit <= BUCKETS_PER_PAGE_MAX:
        raise invalid_argument(
            "max-buckets", text, "Argument max-buckets must be an integer between 1 and 10000"
        )
    return limit


async def _read_visible_buckets(
    context: Context, principal: Principal, prefix: str, start: str, region: str | None, limit: int
) -> OwnedBuckets:
    """Return the page of buckets after the name `start` that ListBuckets shows to the caller."""
    authorizer = get_authorizer(principal)
    read_page = partial(
        context.metadata.buckets.list_owned, principal.account_id, prefix=prefix, region=region
    )
    if authorizer is None or not authorizer.lists_only_usable_buckets():
        return await read_page(after=start, limit=limit)
    usable: list[OwnedBucket] = []
    after: str | None = start
    while after is not None and len(usable) <= limit:
        page = await read_page(after=after, limit=_BUCKETS_FILTERED_AT_ONCE)
        usable += [each for each in page.buckets if authorizer.can_use_bucket(each.name)]
        after = page.buckets[-1].name if page.more else None
    if not usable and not prefix and not start:
        raise access_denied()
    return OwnedBuckets(tuple(usable[:limit]), len(usable) > limit)


async def _list_buckets(context: Context, request: S3Request) -> S3Response:
    query, principal = request.query, get_principal(request)
    limit = _parse_max_buckets(query.get("max-buckets"))
    prefix, region = query.get("prefix", ""), query.get("bucket-region") or None
    after = decode_token(query.get("continuation-token", ""))
    page = await _read_visible_buckets(
        context, principal, prefix, after, region, limit or BUCKETS_PER_PAGE_MAX
    )
    has_parameter = any((limit, region, prefix, after))
    lines = [
        f"<Bucket><Name>{each.name}</Name>"
        f"<CreationDate>{format_modified_time(each.created_ms)}</CreationDate>"
        # AWS includes the region only if the request has a parameter.
        f"{element('BucketRegion', each.region) if has_parameter else ''}"
        f"{element('BucketArn', _arn(each.name))}</Bucket>"
        for each in page.buckets
    ]
    owner = account_element("Owner", AccountDisplay(principal.canonical_id, principal.name))
    children = [owner, "<Buckets>", *lines, "</Buckets>"]
    if page.more:
        last = page.buckets[-1].name
        children.append(element("ContinuationToken", encode_token(last)))
    if prefix:
        children.append(element("Prefix", prefix))
    return xml_response("ListAllMyBucketsResult", children)


# CreateBucket


async def _create_bucket(context: Context, request: S3Request) -> S3Response:
    bucket, principal = get_bucket_name(request), get_principal(request)
    if not is_bucket_name(bucket):
        raise S3Error(ErrorCode.INVALID_BUCKET_NAME, details={"BucketName": bucket})
    ownership = request.headers.get(_OWNERSHIP_HEADER)
    if ownership is not None and ownership not in OWNERSHIPS:
        raise invalid_argument(
            _OWNERSHIP_HEADER, ownership, f"Invalid x-amz-object-ownership header: {ownership}"
        )
    requested_acl = parse_acl_headers(request.headers)
    if (
        ownership == BUCKET_OWNER_ENFORCED
        and requested_acl is not None
        and requested_acl.canned != PRIVATE_ACL
    ):
        raise S3Error(ErrorCode.INVALID_BUCKET_ACL_WITH_OWNERSHIP)
    configuration = parse_create_bucket(request.document)
    if configuration.unsupported:
        raise S3Error(
            ErrorCode.NOT_IMPLEMENTED, details={"Element": ",".join(configuration.unsupported)}
        )
    tags = check_tags(configuration.tags, count_max=BUCKET_TAGS_MAX)
    object_lock = request.headers.get(_OBJECT_LOCK_HEADER, "").lower() == "true"
    is_regional = request.headers.get(_NAMESPACE_HEADER) == "account-regional"

    require_bucketless_action(principal, _CREATE_BUCKET_ACTION)
    if not context.any_region:
        _check_location(configuration.location_constraint, context.region)
    for action in _additional_required_actions(tags, requested_acl, ownership, object_lock):
        require_bucketless_action(principal, action)
    owner = principal.account_id
    namespace = parse_regional_bucket_name(bucket)
    if namespace != (owner, context.region) and (is_regional or namespace is not None):
        raise S3Error(ErrorCode.INVALID_BUCKET_NAME, details={"BucketName": bucket})
    grants = None
    if requested_acl is not None:
        grants = await resolve_acl(
            context, requested_acl, owner=owner, bucket_owner=owner, of_bucket=True
        )
    try:
        await context.metadata.create_bucket(
            bucket,
            principal,
            context.region,
            object_lock=object_lock,
            ownership=ownership or "",
            acl=grants,
            tags=tags,
        )
    except BucketAlreadyOwned:
        if context.region != LEGACY_REGION or tags or request.dialect.rejects_existing_buckets:
            raise
        existing = await context.metadata.bucket(bucket, principal)
        if existing.record.acl != grants:
            # AWS would reset the ACL here, but CreateBucket must not change who can access an
            # existing bucket.
            raise S3Error(ErrorCode.BUCKET_ALREADY_EXISTS, details={"BucketName": bucket}) from None
    return S3Response(200, [("Location", f"/{bucket}"), (_BUCKET_ARN_HEADER, _arn(bucket))])


def _additional_required_actions(
    tags: Tags, acl: RequestedAcl | None, ownership: str | None, object_lock: bool
) -> Iterator[str]:
    """Yield the additional permissions that the new bucket's initial settings require.

    Source: S3 API Reference, CreateBucket, "Permissions".
    """
    if tags:
        yield "s3:TagResource"
    if acl is not None and acl.canned != PRIVATE_ACL:
        yield "s3:PutBucketAcl"
    if ownership:
        yield "s3:PutBucketOwnershipControls"
    if object_lock:
        yield "s3:PutBucketObjectLockConfiguration"
        yield "s3:PutBucketVersioning"


def _check_location(location: str | None, region: str) -> None:
    """Reject a LocationConstraint that does not match this store's region.

    Source: S3 API Reference, CreateBucket, LocationConstraint.
    """
    # AWS takes no constraint for us-east-1. Accept both an explicit and an empty one.
    if location == region or (region == LEGACY_REGION and not location):
        return
    if region == LEGACY_REGION:  # in us-east-1, AWS treats this as an unknown region
        raise S3Error(
            ErrorCode.INVALID_LOCATION_CONSTRAINT, details={"LocationConstraint": str(location)}
        )
    raise S3Error(
        ErrorCode.ILLEGAL_LOCATION_CONSTRAINT,
        f"The {location or 'unspecified'} location constraint is incompatible for the region "
        "specific endpoint this request was sent to.",
    )


# HeadBucket, DeleteBucket, GetBucketLocation


async def head_bucket(
    context: Context,
    request: S3Request,
    find: Callable[[Context, S3Request], Awaitable[BucketEntry]] = find_bucket,
) -> S3Response:
    """Handle HeadBucket. AccessDenied includes the region, which clients probe for anonymously."""
    try:
        entry = await find(context, request)
    except S3Error as error:
        if error.code is ErrorCode.ACCESS_DENIED:
            error.headers.setdefault(BUCKET_REGION, context.region)
        raise
    headers = [
        (BUCKET_REGION, entry.record.region),
        (_BUCKET_ARN_HEADER, _arn(entry.name)),
        ("x-amz-access-point-alias", "false"),
        (REPLICA_HEADER, "known"),  # tells other Ostraka stores that replicas keep version IDs
        *XML_HEADERS,
    ]
    if DESTINATION_HEADER in request.headers:
        is_versioned = entry.record.versioning == ENABLED
        description = format_destination_header(entry.bucket_id, is_versioned=is_versioned)
        headers.append((DESTINATION_HEADER, description))
    # With `prefix` in the query, a policy that allows listing one folder could match the request.
    wants_usage = USAGE_HEADER in request.headers and not request.query
    if wants_usage and entry.name == request.bucket:  # not a history bucket
        history = entry.history_settings
        headers.append((HISTORY_HEADER, str(history.keep_seconds if history else 0)))
        if (usage := context.metadata.quotas.usage.get(entry.bucket_id)) is not None:
            headers.append((OBJECTS_HEADER, str(usage.objects)))
            headers.append((SIZE_HEADER, str(usage.amount.size_bytes)))
    return S3Response(200, headers)


async def _delete_bucket(context: Context, request: S3Request) -> S3Response:
    await context.metadata.delete_bucket(get_bucket_name(request), get_principal(request))
    return S3Response(204)


def render_location(entry: BucketEntry) -> S3Response:
    region = entry.record.region
    constraint = "" if region == LEGACY_REGION else region
    return xml_response("LocationConstraint", [constraint])


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="ListBuckets",
        match=RouteMatch("GET", ResourceKind.SERVICE),
        permission="s3:ListAllMyBuckets",
        handle=_list_buckets,
    ),
    Operation(
        name="CreateBucket",
        match=RouteMatch("PUT", ResourceKind.BUCKET),
        permission=_CREATE_BUCKET_ACTION,
        handle=_create_bucket,
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
        authorize_after_body=True,
    ),
    Operation(
        name="HeadBucket",
        match=RouteMatch("HEAD", ResourceKind.BUCKET),
        permission="s3:ListBucket",
        handle=head_bucket,
    ),
    Operation(
        name="DeleteBucket",
        match=RouteMatch("DELETE", ResourceKind.BUCKET),
        permission="s3:DeleteBucket",
        handle=_delete_bucket,
    ),
    BucketSetting("location").get("GetBucketLocation", "s3:GetBucketLocation", render_location),
)
