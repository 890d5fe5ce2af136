"""Bucket ownership controls: put, get and delete. By default, writers own their objects."""

from dataclasses import dataclass

import msgspec

from gateway.context import Context
from gateway.domain import acl
from gateway.domain.access import ENFORCED, OWNERSHIPS
from gateway.metadata.records import BucketRecord
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import (
    BucketTarget,
    decode_bucket_target,
    find_bucket,
    update_bucket_record,
)
from gateway.s3.documents.access import parse_ownership
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import element, xml_response


@dataclass(frozen=True, slots=True)
class SetOwnershipInput:
    """Input of PutBucketOwnershipControls, or of DeleteBucketOwnershipControls if empty."""

    target: BucketTarget
    ownership: str


def _decode_put(request: S3Request) -> SetOwnershipInput:
    ownership = parse_ownership(request.document)
    if ownership not in OWNERSHIPS:
        raise S3Error(ErrorCode.MALFORMED_XML)
    return SetOwnershipInput(decode_bucket_target(request), ownership)


async def _set_ownership(context: Context, params: SetOwnershipInput) -> None:
    def change(record: BucketRecord) -> BucketRecord:
        if params.ownership == ENFORCED and not acl.is_private(record.acl, record.owner):
            raise S3Error(ErrorCode.INVALID_BUCKET_ACL_WITH_OWNERSHIP)
        return msgspec.structs.replace(record, ownership=params.ownership)

    await update_bucket_record(context, params.target, change)


async def _get_ownership(context: Context, params: BucketTarget) -> str:
    entry = await find_bucket(context, params)
    if not entry.record.ownership:
        raise S3Error(ErrorCode.NO_SUCH_OWNERSHIP_CONTROLS, details={"BucketName": params.bucket})
    return entry.record.ownership


def _encode(ownership: str) -> S3Response:
    rule = f"<Rule>{element('ObjectOwnership', ownership)}</Rule>"
    return xml_response("OwnershipControls", [rule])


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutBucketOwnershipControls",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("ownershipControls",)),
        permission="s3:PutBucketOwnershipControls",
        decode=_decode_put,
        handle=_set_ownership,
        encode=lambda _: S3Response(200),
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
    ),
    Operation(
        name="GetBucketOwnershipControls",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("ownershipControls",)),
        permission="s3:GetBucketOwnershipControls",
        decode=decode_bucket_target,
        handle=_get_ownership,
        encode=_encode,
    ),
    Operation(
        name="DeleteBucketOwnershipControls",
        match=RouteMatch("DELETE", ResourceKind.BUCKET, ("ownershipControls",)),
        permission="s3:PutBucketOwnershipControls",
        decode=lambda request: SetOwnershipInput(decode_bucket_target(request), ""),
        handle=_set_ownership,
        encode=lambda _: S3Response(204),
    ),
)
