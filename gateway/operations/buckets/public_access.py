"""Public access blocks of buckets: put, get and delete."""

from dataclasses import dataclass

from gateway.context import Context
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import (
    BucketNamed,
    bucket_named,
    find_bucket,
    set_in_bucket,
)
from gateway.s3.documents.access import parse_public_access_block, public_access_block_elements
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import xml_response

Block = tuple[bool, bool, bool, bool]


@dataclass(frozen=True, slots=True)
class SetBlock:
    """Input of PutPublicAccessBlock, and of DeletePublicAccessBlock (with None)."""

    named: BucketNamed
    block: Block | None


def _decode_put(request: S3Request) -> SetBlock:
    return SetBlock(bucket_named(request), parse_public_access_block(request.document))


async def _set(context: Context, asked: SetBlock) -> None:
    await set_in_bucket(context, asked.named, public_access_block=asked.block)


async def _get(context: Context, asked: BucketNamed) -> Block:
    entry = await find_bucket(context, asked)
    block = entry.record.public_access_block
    if block is None:
        raise S3Error(ErrorCode.NO_SUCH_PUBLIC_ACCESS_BLOCK, details={"BucketName": asked.bucket})
    return block


def _encode(block: Block) -> S3Response:
    return xml_response("PublicAccessBlockConfiguration", public_access_block_elements(block))


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutPublicAccessBlock",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("publicAccessBlock",)),
        permission="s3:PutBucketPublicAccessBlock",
        decode=_decode_put,
        handle=_set,
        encode=lambda _: S3Response(200),
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
    ),
    Operation(
        name="GetPublicAccessBlock",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("publicAccessBlock",)),
        permission="s3:GetBucketPublicAccessBlock",
        decode=bucket_named,
        handle=_get,
        encode=_encode,
    ),
    Operation(
        name="DeletePublicAccessBlock",
        match=RouteMatch("DELETE", ResourceKind.BUCKET, ("publicAccessBlock",)),
        permission="s3:PutBucketPublicAccessBlock",
        decode=lambda request: SetBlock(bucket_named(request), None),
        handle=_set,
        encode=lambda _: S3Response(204),
    ),
)
