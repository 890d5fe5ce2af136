"""Public access blocks of buckets: put, get and delete."""

from dataclasses import dataclass

from gateway.context import Context
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import (
    BucketTarget,
    decode_bucket_target,
    find_bucket,
    set_bucket_fields,
)
from gateway.s3.documents.access import parse_public_access_block, public_access_block_elements
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import xml_response

BlockSettings = tuple[bool, bool, bool, bool]


@dataclass(frozen=True, slots=True)
class SetPublicAccessBlockInput:
    """Input of PutPublicAccessBlock, or of DeletePublicAccessBlock if the settings are None."""

    target: BucketTarget
    block: BlockSettings | None


def _decode_put(request: S3Request) -> SetPublicAccessBlockInput:
    return SetPublicAccessBlockInput(
        decode_bucket_target(request), parse_public_access_block(request.document)
    )


async def _set_public_access_block(context: Context, params: SetPublicAccessBlockInput) -> None:
    await set_bucket_fields(context, params.target, public_access_block=params.block)


async def _get_public_access_block(context: Context, params: BucketTarget) -> BlockSettings:
    entry = await find_bucket(context, params)
    block = entry.record.public_access_block
    if block is None:
        raise S3Error(ErrorCode.NO_SUCH_PUBLIC_ACCESS_BLOCK, details={"BucketName": params.bucket})
    return block


def _encode(block: BlockSettings) -> S3Response:
    return xml_response("PublicAccessBlockConfiguration", public_access_block_elements(block))


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutPublicAccessBlock",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("publicAccessBlock",)),
        permission="s3:PutBucketPublicAccessBlock",
        decode=_decode_put,
        handle=_set_public_access_block,
        encode=lambda _: S3Response(200),
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
    ),
    Operation(
        name="GetPublicAccessBlock",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("publicAccessBlock",)),
        permission="s3:GetBucketPublicAccessBlock",
        decode=decode_bucket_target,
        handle=_get_public_access_block,
        encode=_encode,
    ),
    Operation(
        name="DeletePublicAccessBlock",
        match=RouteMatch("DELETE", ResourceKind.BUCKET, ("publicAccessBlock",)),
        permission="s3:PutBucketPublicAccessBlock",
        decode=lambda request: SetPublicAccessBlockInput(decode_bucket_target(request), None),
        handle=_set_public_access_block,
        encode=lambda _: S3Response(204),
    ),
)
