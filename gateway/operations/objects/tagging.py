"""Tag sets of buckets and objects: put, get and delete."""

from dataclasses import dataclass

import msgspec

from gateway.context import Context
from gateway.domain.notifications import EventCause
from gateway.domain.tags import BUCKET_TAGS_MAX, OBJECT_TAGS_MAX, Tags, check_tags
from gateway.metadata.records import ObjectRecord
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch, build_event_cause
from gateway.operations.bucket_settings import (
    BucketTarget,
    decode_bucket_target,
    find_bucket,
    set_bucket_fields,
)
from gateway.operations.objects.metadata_update import update_version_record
from gateway.operations.objects.versions import (
    VERSION_ID,
    ObjectTarget,
    decode_object_target,
    find_version,
    requested_version_id,
)
from gateway.s3.documents.requests import TAGGING_DOCUMENT_LIMIT_BYTES, parse_tagging
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import element, xml_response


@dataclass(frozen=True, slots=True)
class ObjectTaggingInput:
    """Input of the object tagging operations. `tags` is the new tag set of a put."""

    target: ObjectTarget
    cause: EventCause
    tags: Tags = ()


@dataclass(frozen=True, slots=True)
class BucketTaggingInput:
    """Input of PutBucketTagging and DeleteBucketTagging."""

    target: BucketTarget
    tags: Tags


@dataclass(frozen=True, slots=True)
class ObjectTaggingResult:
    """Result of an object tagging operation: the tags and the version ID for the response."""

    tags: Tags
    version_id: str


def _decode_object_tagging(request: S3Request, tags: Tags = ()) -> ObjectTaggingInput:
    return ObjectTaggingInput(
        decode_object_target(request), build_event_cause(request, "ObjectTagging"), tags
    )


def _decode_put_object(request: S3Request) -> ObjectTaggingInput:
    return _decode_object_tagging(
        request, check_tags(parse_tagging(request.document), count_max=OBJECT_TAGS_MAX)
    )


async def _set_object_tags(context: Context, params: ObjectTaggingInput) -> ObjectTaggingResult:
    return await _change_object_tags(context, params, "PUT")


async def _delete_object_tags(context: Context, params: ObjectTaggingInput) -> ObjectTaggingResult:
    return await _change_object_tags(context, params, "DELETE")


async def _change_object_tags(
    context: Context, params: ObjectTaggingInput, method: str
) -> ObjectTaggingResult:
    def change(record: ObjectRecord) -> ObjectRecord:
        return msgspec.structs.replace(record, tags=params.tags)

    entry, record = await update_version_record(
        context,
        params.target,
        change,
        method=method,
        cause=params.cause._replace(event=f"{params.cause.event}:{method.title()}"),
    )
    return ObjectTaggingResult(
        params.tags, requested_version_id(entry, record, params.target.version)
    )


async def _get_object_tags(context: Context, params: ObjectTaggingInput) -> ObjectTaggingResult:
    # Unlike other reads, S3 answers this one with 405 if the current version is a delete marker.
    target = params.target
    entry, current = await find_version(
        context, target.bucket, target.key, target.principal, target.version, changing="GET"
    )
    return ObjectTaggingResult(
        current.record.tags, requested_version_id(entry, current.record, target.version)
    )


def _with_version_header(response: S3Response, result: ObjectTaggingResult) -> S3Response:
    if result.version_id:
        response.headers.append((VERSION_ID, result.version_id))
    return response


def _encode_tags(tags: Tags) -> S3Response:
    lines = [f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>" for key, value in tags]
    return xml_response("Tagging", ["<TagSet>", *lines, "</TagSet>"])


def _decode_put_bucket(request: S3Request) -> BucketTaggingInput:
    tags = check_tags(parse_tagging(request.document), count_max=BUCKET_TAGS_MAX)
    return BucketTaggingInput(decode_bucket_target(request), tags)


async def _set_bucket_tags(context: Context, params: BucketTaggingInput) -> None:
    """Replace the bucket's tags. DeleteBucketTagging passes an empty set."""
    await set_bucket_fields(context, params.target, tags=params.tags)


async def _get_bucket_tags(context: Context, params: BucketTarget) -> Tags:
    entry = await find_bucket(context, params)
    if not entry.record.tags:
        raise S3Error(ErrorCode.NO_SUCH_TAG_SET, details={"BucketName": params.bucket})
    return entry.record.tags


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutObjectTagging",
        match=RouteMatch("PUT", ResourceKind.OBJECT, ("tagging",)),
        permission="s3:PutObjectTagging",
        decode=_decode_put_object,
        handle=_set_object_tags,
        encode=lambda result: _with_version_header(S3Response(200), result),
        document_limit_bytes=TAGGING_DOCUMENT_LIMIT_BYTES,
        authorize_after_body=True,
    ),
    Operation(
        name="GetObjectTagging",
        match=RouteMatch("GET", ResourceKind.OBJECT, ("tagging",)),
        permission="s3:GetObjectTagging",
        decode=_decode_object_tagging,
        handle=_get_object_tags,
        encode=lambda result: _with_version_header(_encode_tags(result.tags), result),
    ),
    Operation(
        name="DeleteObjectTagging",
        match=RouteMatch("DELETE", ResourceKind.OBJECT, ("tagging",)),
        permission="s3:DeleteObjectTagging",
        decode=_decode_object_tagging,
        handle=_delete_object_tags,
        encode=lambda result: _with_version_header(S3Response(204), result),
    ),
    Operation(
        name="PutBucketTagging",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("tagging",)),
        permission="s3:PutBucketTagging",
        decode=_decode_put_bucket,
        handle=_set_bucket_tags,
        encode=lambda _: S3Response(204),
        document_limit_bytes=TAGGING_DOCUMENT_LIMIT_BYTES,
    ),
    Operation(
        name="GetBucketTagging",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("tagging",)),
        permission="s3:GetBucketTagging",
        decode=decode_bucket_target,
        handle=_get_bucket_tags,
        encode=_encode_tags,
    ),
    Operation(
        name="DeleteBucketTagging",
        match=RouteMatch("DELETE", ResourceKind.BUCKET, ("tagging",)),
        permission="s3:PutBucketTagging",
        decode=lambda request: BucketTaggingInput(decode_bucket_target(request), ()),
        handle=_set_bucket_tags,
        encode=lambda _: S3Response(204),
    ),
)
