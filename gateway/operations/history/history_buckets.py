"""The S3 operations on history buckets, which are read-only views of a bucket's past state."""

from functools import partial
from typing import Final

from gateway.context import Context
from gateway.metadata.entries import BucketEntry
from gateway.operation import Handler, Operation, get_bucket_name, get_principal
from gateway.operations.buckets.buckets import head_bucket, render_location
from gateway.operations.buckets.listing import list_objects_v1, list_objects_v2
from gateway.operations.history.past_listing import list_past_objects
from gateway.operations.history.past_objects import find_past_object, open_history_bucket
from gateway.operations.objects.attributes import get_object_attributes
from gateway.operations.objects.get_object import get_object, head_object
from gateway.operations.objects.tagging import decode_tagging_request, encode_tags
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response


async def _find_bucket(context: Context, request: S3Request) -> BucketEntry:
    entry, _ = await open_history_bucket(context, get_bucket_name(request), get_principal(request))
    return entry


async def _get_location(context: Context, request: S3Request) -> S3Response:
    return render_location(await _find_bucket(context, request))


async def _get_tags(context: Context, request: S3Request) -> S3Response:
    target, _ = decode_tagging_request(request)
    _, past = await find_past_object(
        context, target.bucket, target.key, target.principal, target.version
    )
    return encode_tags(past.record.tags)


_HANDLERS: Final[dict[str, Handler]] = {
    "GetObject": partial(get_object, find=find_past_object),
    "HeadObject": partial(head_object, find=find_past_object),
    "GetObjectAttributes": partial(get_object_attributes, find=find_past_object),
    "GetObjectTagging": _get_tags,
    "ListObjects": partial(list_objects_v1, read=list_past_objects),
    "ListObjectsV2": partial(list_objects_v2, read=list_past_objects),
    "HeadBucket": partial(head_bucket, find=_find_bucket),
    "GetBucketLocation": _get_location,
}


def get_history_handler(operation: Operation) -> Handler:
    """Return an operation's handler for a view of a bucket's past. Raises MethodNotAllowed."""
    handler = _HANDLERS.get(operation.name)
    if handler is None:
        raise read_only_error(operation)
    return handler


def read_only_error(operation: Operation) -> S3Error:
    """Return the error for an operation that read-only views of a bucket's past do not support."""
    return S3Error(
        ErrorCode.METHOD_NOT_ALLOWED,
        "This bucket is a read-only view of another bucket's history, and does not support"
        f" {operation.name}. You can list, read and copy its objects.",
        details={"Method": operation.match.method, "ResourceType": operation.match.resource.name},
    )
