"""Transfer Acceleration settings of a bucket. Only the Suspended status is supported."""

from dataclasses import dataclass

import msgspec

from gateway.context import Context
from gateway.metadata.records import BucketRecord
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import (
    BucketTarget,
    decode_bucket_target,
    find_bucket,
    update_bucket_record,
)
from gateway.s3.documents.fixed import SUSPENDED, enables_acceleration
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import element, xml_response


@dataclass(frozen=True, slots=True)
class PutAccelerationInput:
    """Input of PutBucketAccelerateConfiguration."""

    target: BucketTarget
    enables: bool


def _decode_put(request: S3Request) -> PutAccelerationInput:
    return PutAccelerationInput(
        decode_bucket_target(request), enables_acceleration(request.document)
    )


async def _put(context: Context, params: PutAccelerationInput) -> None:
    def change(record: BucketRecord) -> BucketRecord:
        if params.enables:
            raise S3Error(
                ErrorCode.NOT_IMPLEMENTED,
                "Transfer acceleration is not implemented by this server.",
            )
        return msgspec.structs.replace(record, acceleration_suspended=True)

    await update_bucket_record(context, params.target, change)


async def _get(context: Context, params: BucketTarget) -> bool:
    entry = await find_bucket(context, params)
    return entry.record.acceleration_suspended


def _encode_acceleration_status(suspended: bool) -> S3Response:
    return xml_response(
        "AccelerateConfiguration", [element("Status", SUSPENDED)] if suspended else []
    )


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutBucketAccelerateConfiguration",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("accelerate",)),
        permission="s3:PutAccelerateConfiguration",
        decode=_decode_put,
        handle=_put,
        encode=lambda _: S3Response(200),
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
    ),
    Operation(
        name="GetBucketAccelerateConfiguration",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("accelerate",)),
        permission="s3:GetAccelerateConfiguration",
        decode=decode_bucket_target,
        handle=_get,
        encode=_encode_acceleration_status,
    ),
)
