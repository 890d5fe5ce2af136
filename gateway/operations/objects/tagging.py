"""Tag sets of buckets and objects: put, get and delete."""

from dataclasses import dataclass

import msgspec

from gateway.context import Context
from gateway.domain.notifications import Cause
from gateway.domain.tags import BUCKET_TAGS_MAX, OBJECT_TAGS_MAX, Tags, check_tags
from gateway.metadata.records import ObjectRecord
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch, change_cause
from gateway.operations.bucket_settings import (
    BucketNamed,
    bucket_named,
    find_bucket,
    set_in_bucket,
)
from gateway.operations.objects.metadata_update import change_object
from gateway.operations.objects.versions import (
    VERSION_ID,
    ObjectNamed,
    find_version,
    object_named,
    told_version,
)
from gateway.s3.documents.requests import TAGGING_DOCUMENT_LIMIT_BYTES, parse_tagging
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import element, xml_response


@dataclass(frozen=True, slots=True)
class ObjectTags:
    """Input of the object tagging operations. `tags` is the new tag set of a put."""

    named: ObjectNamed
    cause: Cause
    tags: Tags = ()


@dataclass(frozen=True, slots=True)
class BucketTags:
    """Input of PutBucketTagging and DeleteBucketTagging."""

    named: BucketNamed
    tags: Tags


@dataclass(frozen=True, slots=True)
class Tagged:
    """Result of an object tagging operation: the tags and the version ID for the response."""

    tags: Tags
    shown_version: str


def _object(request: S3Request, tags: Tags = ()) -> ObjectTags:
    return ObjectTags(object_named(request), change_cause(request, "ObjectTagging"), tags)


def _put_object(request: S3Request) -> ObjectTags:
    return _object(request, check_tags(parse_tagging(request.document), count_max=OBJECT_TAGS_MAX))


async def _set_object(context: Context, asked: ObjectTags) -> Tagged:
    return await _change_object(context, asked, "PUT")


async def _delete_object(context: Context, asked: ObjectTags) -> Tagged:
    return await _change_object(context, asked, "DELETE")


async def _change_object(context: Context, asked: ObjectTags, method: str) -> Tagged:
    def change(record: ObjectRecord) -> ObjectRecord:
        return msgspec.structs.replace(record, tags=asked.tags)

    entry, record = await change_object(
        context,
        asked.named,
        change,
        method=method,
        cause=asked.cause._replace(event=f"{asked.cause.event}:{method.title()}"),
    )
    return Tagged(asked.tags, told_version(entry, record, asked.named.version))


async def _get_object(context: Context, asked: ObjectTags) -> Tagged:
    # Unlike other reads, S3 answers this one with 405 if the current version is a delete marker.
    named = asked.named
    entry, current = await find_version(
        context, named.bucket, named.key, named.principal, named.version, changing="GET"
    )
    return Tagged(current.record.tags, told_version(entry, current.record, named.version))


def _answer(response: S3Response, tagged: Tagged) -> S3Response:
    if tagged.shown_version:
        response.headers.append((VERSION_ID, tagged.shown_version))
    return response


def _encode_tags(tags: Tags) -> S3Response:
    lines = [f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>" for key, value in tags]
    return xml_response("Tagging", ["<TagSet>", *lines, "</TagSet>"])


def _put_bucket(request: S3Request) -> BucketTags:
    tags = check_tags(parse_tagging(request.document), count_max=BUCKET_TAGS_MAX)
    return BucketTags(bucket_named(request), tags)


async def _set_bucket(context: Context, asked: BucketTags) -> None:
    """Replace the bucket's tags. DeleteBucketTagging passes an empty set."""
    await set_in_bucket(context, asked.named, tags=asked.tags)


async def _get_bucket(context: Context, asked: BucketNamed) -> Tags:
    entry = await find_bucket(context, asked)
    if not entry.record.tags:
        raise S3Error(ErrorCode.NO_SUCH_TAG_SET, details={"BucketName": asked.bucket})
    return entry.record.tags


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutObjectTagging",
        match=RouteMatch("PUT", ResourceKind.OBJECT, ("tagging",)),
        permission="s3:PutObjectTagging",
        decode=_put_object,
        handle=_set_object,
        encode=lambda tagged: _answer(S3Response(200), tagged),
        document_limit_bytes=TAGGING_DOCUMENT_LIMIT_BYTES,
        authorize_after_body=True,
    ),
    Operation(
        name="GetObjectTagging",
        match=RouteMatch("GET", ResourceKind.OBJECT, ("tagging",)),
        permission="s3:GetObjectTagging",
        decode=_object,
        handle=_get_object,
        encode=lambda tagged: _answer(_encode_tags(tagged.tags), tagged),
    ),
    Operation(
        name="DeleteObjectTagging",
        match=RouteMatch("DELETE", ResourceKind.OBJECT, ("tagging",)),
        permission="s3:DeleteObjectTagging",
        decode=_object,
        handle=_delete_object,
        encode=lambda tagged: _answer(S3Response(204), tagged),
    ),
    Operation(
        name="PutBucketTagging",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("tagging",)),
        permission="s3:PutBucketTagging",
        decode=_put_bucket,
        handle=_set_bucket,
        encode=lambda _: S3Response(204),
        document_limit_bytes=TAGGING_DOCUMENT_LIMIT_BYTES,
    ),
    Operation(
        name="GetBucketTagging",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("tagging",)),
        permission="s3:GetBucketTagging",
        decode=bucket_named,
        handle=_get_bucket,
        encode=_encode_tags,
    ),
    Operation(
        name="DeleteBucketTagging",
        match=RouteMatch("DELETE", ResourceKind.BUCKET, ("tagging",)),
        permission="s3:PutBucketTagging",
        decode=lambda request: BucketTags(bucket_named(request), ()),
        handle=_set_bucket,
        encode=lambda _: S3Response(204),
    ),
)
