"""The operations of S3 Control that read and change a bucket's tags.

They use the same tags as bucket tagging. All other requests of S3 Control are rejected.
"""

from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from gateway.access.authorization import EXPECTED_OWNER_HEADER, access_denied, attach_authorizer
from gateway.context import Context
from gateway.domain.identity.iam import access_denied_error
from gateway.domain.tags import BUCKET_TAGS_MAX, Tags, TooManyTags, check_tags
from gateway.failures import convert_failure_to_s3_error
from gateway.http.message import HttpRequest
from gateway.metadata.errors import NoSuchBucket
from gateway.metadata.records import BucketRecord
from gateway.operation import Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import find_bucket, update_bucket_record
from gateway.s3.control import (
    ACCOUNT_HEADER,
    parse_removed_tag_keys,
    parse_tagged_bucket,
    render_control_error,
    render_resource_tags,
)
from gateway.s3.documents.requests import TAGGING_DOCUMENT_LIMIT_BYTES, parse_tag_resource
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response


async def _tag_resource(context: Context, request: S3Request) -> S3Response:
    tags = check_tags(parse_tag_resource(request.document), count_max=BUCKET_TAGS_MAX)
    return await _change_tags(context, request, added=tags)


async def _untag_resource(context: Context, request: S3Request) -> S3Response:
    keys = parse_removed_tag_keys(request)
    check_tags([(key, "") for key in set(keys)], count_max=BUCKET_TAGS_MAX)
    return await _change_tags(context, request, removed_keys=keys)


async def _change_tags(
    context: Context, request: S3Request, *, added: Tags = (), removed_keys: tuple[str, ...] = ()
) -> S3Response:
    """Add and remove tags of the bucket. Tags with other keys are kept."""

    def change(record: BucketRecord) -> BucketRecord:
        kept = {key: value for key, value in record.tags if key not in removed_keys}
        tags = list((kept | dict(added)).items())
        return msgspec.structs.replace(record, tags=check_tags(tags, count_max=BUCKET_TAGS_MAX))

    await update_bucket_record(context, request, change)
    return S3Response(204)


async def _list_tags(context: Context, request: S3Request) -> S3Response:
    return render_resource_tags((await find_bucket(context, request)).record.tags)


_OPERATIONS: Final[tuple[Operation, ...]] = (
    Operation(
        name="ListTagsForResource",
        match=RouteMatch("GET", ResourceKind.BUCKET),
        permission="s3:ListTagsForResource",
        handle=_list_tags,
    ),
    Operation(
        name="TagResource",
        match=RouteMatch("POST", ResourceKind.BUCKET),
        permission="s3:TagResource",
        handle=_tag_resource,
        document_limit_bytes=TAGGING_DOCUMENT_LIMIT_BYTES,
        authorize_after_body=True,
    ),
    Operation(
        name="UntagResource",
        match=RouteMatch("DELETE", ResourceKind.BUCKET),
        permission="s3:UntagResource",
        handle=_untag_resource,
    ),
)


def route_control_request(request: S3Request) -> Operation:
    """Return the request's operation, and address the request to the bucket in its ARN.

    Raises NotImplemented or InvalidURI.
    """
    bucket = parse_tagged_bucket(request)
    operation = next((each for each in _OPERATIONS if each.match.method == request.method), None)
    if bucket is None or operation is None:
        raise S3Error(
            ErrorCode.NOT_IMPLEMENTED,
            "This server implements only S3 Control's operations on the tags of a bucket.",
        )
    request.bucket, request.key = bucket, None
    return operation


async def execute_control_request(
    context: Context,
    request: S3Request,
    operation: Operation,
    execute: Callable[[], Awaitable[S3Response]],
) -> S3Response:
    """Add S3 Control's access rules to `execute`, which authorizes and runs the operation."""
    principal, bucket = request.principal, request.bucket or ""
    if principal is None:
        raise access_denied()
    request.headers[EXPECTED_OWNER_HEADER] = request.get_header(ACCOUNT_HEADER) or ""
    # Policies that restrict only bucket tagging must also hold for this second way to the tags.
    tagging = "s3:GetBucketTagging" if request.method == "GET" else "s3:PutBucketTagging"
    try:
        await context.metadata.bucket(
            bucket, attach_authorizer(context, request, principal, tagging)
        )
        return await execute()
    except S3Error as error:
        if error.code is not ErrorCode.ACCESS_DENIED:
            raise
        # Terraform falls back to bucket tagging only if the message names the action as AWS does.
        denied = access_denied_error(principal.arn, operation.permission, f"arn:aws:s3:::{bucket}")
        message = f"{denied.message.rstrip('.')}. The request also needs {tagging}."
        raise S3Error(ErrorCode.ACCESS_DENIED, message) from error


def control_error_response(http: HttpRequest, error: Exception) -> S3Response:
    """Convert the exception of an S3 Control request to its error response."""
    if isinstance(error, NoSuchBucket):
        code, status, message = "NoSuchResource", 404, "The specified resource doesn't exist."
    elif isinstance(error, TooManyTags):
        code, status, message = "TooManyTags", 400, error.reason
    else:
        s3_error = convert_failure_to_s3_error(http, error)
        code, status, message = s3_error.code.code, s3_error.code.status, s3_error.message
    http.error_code = code
    return render_control_error(code, status, message, http.request_id, http.host_id)
