"""Transfer Acceleration settings of a bucket. Only the Suspended status is supported."""

import msgspec

from gateway.context import Context
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import BucketRecord
from gateway.operation import Operation
from gateway.operations.bucket_settings import BucketSetting, update_bucket_record
from gateway.s3.documents.fixed import SUSPENDED, enables_acceleration
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import element, xml_response


async def _put_acceleration(context: Context, request: S3Request) -> None:
    enables = enables_acceleration(request.document)

    def change(record: BucketRecord) -> BucketRecord:
        if enables:
            raise S3Error(
                ErrorCode.NOT_IMPLEMENTED,
                "Transfer acceleration is not implemented by this server.",
            )
        return msgspec.structs.replace(record, acceleration_suspended=True)

    await update_bucket_record(context, request, change)


def _render_status(entry: BucketEntry) -> S3Response:
    status = [element("Status", SUSPENDED)] if entry.record.acceleration_suspended else []
    return xml_response("AccelerateConfiguration", status)


_ACCELERATION = BucketSetting("accelerate")
OPERATIONS: tuple[Operation, ...] = (
    _ACCELERATION.put(
        "PutBucketAccelerateConfiguration", "s3:PutAccelerateConfiguration", _put_acceleration
    ),
    _ACCELERATION.get(
        "GetBucketAccelerateConfiguration", "s3:GetAccelerateConfiguration", _render_status
    ),
)
