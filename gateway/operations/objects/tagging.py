"""Tag sets of buckets and objects: put, get and delete."""

from collections.abc import Iterable

import msgspec

from gateway.context import Context
from gateway.domain.notifications import EventCause
from gateway.domain.replication import Attribute
from gateway.domain.tags import BUCKET_TAGS_MAX, OBJECT_TAGS_MAX, Tags, check_tags
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import ObjectRecord
from gateway.operation import Operation, ResourceKind, RouteMatch, build_event_cause
from gateway.operations.bucket_settings import BucketSetting, set_bucket_fields
from gateway.operations.objects.headers import Headers
from gateway.operations.objects.metadata_update import (
    decode_attribute_change,
    update_version_record,
)
from gateway.operations.objects.versions import (
    ObjectTarget,
    decode_object_target,
    find_version,
    requested_version_headers,
)
from gateway.s3.documents.requests import TAGGING_DOCUMENT_LIMIT_BYTES, parse_tagging
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import element, xml_response


def decode_tagging_request(request: S3Request) -> tuple[ObjectTarget, EventCause]:
    event = f"ObjectTagging:{request.method.title()}"
    return decode_object_target(request), build_event_cause(request, event)


async def _set_object_tags(context: Context, request: S3Request) -> S3Response:
    tags = check_tags(parse_tagging(request.document), count_max=OBJECT_TAGS_MAX)
    return S3Response(200, await _change_object_tags(context, request, tags))


async def _delete_object_tags(context: Context, request: S3Request) -> S3Response:
    return S3Response(204, await _change_object_tags(context, request, ()))


async def _change_object_tags(context: Context, request: S3Request, tags: Tags) -> Headers:
    """Replace the tags of the request's object, and return the response headers."""
    target, cause = decode_tagging_request(request)

    def change(record: ObjectRecord) -> ObjectRecord:
        return msgspec.structs.replace(record, tags=tags)

    attribute = decode_attribute_change(request, Attribute.TAGS)
    entry, record = await update_version_record(
        context, target, change, method=request.method, cause=cause, attribute=attribute
    )
    return requested_version_headers(entry, record, target)


async def _get_object_tags(context: Context, request: S3Request) -> S3Response:
    target, _ = decode_tagging_request(request)
    # Unlike other reads, S3 answers this one with 405 if the current version is a delete marker.
    entry, current = await find_version(
        context, target.bucket, target.key, target.principal, target.version, changing="GET"
    )
    headers = requested_version_headers(entry, current.record, target)
    return encode_tags(current.record.tags, headers)


def encode_tags(tags: Tags, headers: Iterable[tuple[str, str]] = ()) -> S3Response:
    lines = [f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>" for key, value in tags]
    return xml_response("Tagging", ["<TagSet>", *lines, "</TagSet>"], headers)


async def _put_bucket_tags(context: Context, request: S3Request) -> S3Response:
    tags = check_tags(parse_tagging(request.document), count_max=BUCKET_TAGS_MAX)
    await set_bucket_fields(context, request, tags=tags)
    return S3Response(200 if request.dialect.returns_200_for_bucket_tags else 204)


def _render_bucket_tags(entry: BucketEntry) -> S3Response:
    if not entry.record.tags:
        raise S3Error(ErrorCode.NO_SUCH_TAG_SET, details={"BucketName": entry.name})
    return encode_tags(entry.record.tags)


_BUCKET_TAGS = BucketSetting("tagging", TAGGING_DOCUMENT_LIMIT_BYTES)
OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="PutObjectTagging",
        match=RouteMatch("PUT", ResourceKind.OBJECT, ("tagging",)),
        permission="s3:PutObjectTagging",
        handle=_set_object_tags,
        document_limit_bytes=TAGGING_DOCUMENT_LIMIT_BYTES,
        authorize_after_body=True,
    ),
    Operation(
        name="GetObjectTagging",
        match=RouteMatch("GET", ResourceKind.OBJECT, ("tagging",)),
        permission="s3:GetObjectTagging",
        handle=_get_object_tags,
    ),
    Operation(
        name="DeleteObjectTagging",
        match=RouteMatch("DELETE", ResourceKind.OBJECT, ("tagging",)),
        permission="s3:DeleteObjectTagging",
        handle=_delete_object_tags,
    ),
    _BUCKET_TAGS.operation("PUT", "PutBucketTagging", "s3:PutBucketTagging", _put_bucket_tags),
    _BUCKET_TAGS.get("GetBucketTagging", "s3:GetBucketTagging", _render_bucket_tags),
    _BUCKET_TAGS.delete("DeleteBucketTagging", "s3:PutBucketTagging", tags=()),
)
