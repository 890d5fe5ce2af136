"""Bucket settings that are fixed at their default. Setting any other value is NotImplemented."""

from gateway.context import Context
from gateway.metadata.entries import BucketEntry
from gateway.operation import Operation
from gateway.operations.bucket_settings import BucketSetting, find_bucket
from gateway.s3.documents.fixed import BUCKET_OWNER, DISABLED, enables_abac, enables_requester_pays
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import element, xml_response


def _render_request_payment(_: BucketEntry) -> S3Response:
    return xml_response("RequestPaymentConfiguration", [element("Payer", BUCKET_OWNER)])


def _render_abac(_: BucketEntry) -> S3Response:
    return xml_response("AbacStatus", [element("Status", DISABLED)])


async def _put_payer(context: Context, request: S3Request) -> None:
    await _reject_feature(
        context, request, "Requester Pays" if enables_requester_pays(request.document) else ""
    )


async def _put_abac(context: Context, request: S3Request) -> None:
    feature = "Attribute-based access control" if enables_abac(request.document) else ""
    await _reject_feature(context, request, feature)


async def _reject_feature(context: Context, request: S3Request, feature: str) -> None:
    """Check access to the bucket, then raise NotImplemented if `feature` is not empty."""
    await find_bucket(context, request)
    if feature:
        raise S3Error(ErrorCode.NOT_IMPLEMENTED, f"{feature} is not implemented by this server.")


_REQUEST_PAYMENT_SETTING = BucketSetting("requestPayment")
_ABAC_SETTING = BucketSetting("abac")
OPERATIONS: tuple[Operation, ...] = (
    _REQUEST_PAYMENT_SETTING.get(
        "GetBucketRequestPayment", "s3:GetBucketRequestPayment", _render_request_payment
    ),
    _REQUEST_PAYMENT_SETTING.put(
        "PutBucketRequestPayment", "s3:PutBucketRequestPayment", _put_payer
    ),
    _ABAC_SETTING.get("GetBucketAbac", "s3:GetBucketAbac", _render_abac),
    _ABAC_SETTING.put("PutBucketAbac", "s3:PutBucketAbac", _put_abac),
)
