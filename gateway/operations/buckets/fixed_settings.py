"""Bucket settings that are fixed at their default. Setting any other value is NotImplemented."""

from dataclasses import dataclass

from gateway.context import Context
from gateway.metadata.entries import BucketEntry
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import BucketTarget, decode_bucket_target, find_bucket
from gateway.s3.documents.fixed import BUCKET_OWNER, DISABLED, enables_abac, enables_requester_pays
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import element, xml_response


def _encode_request_payment(_: BucketEntry) -> S3Response:
    return xml_response("RequestPaymentConfiguration", [element("Payer", BUCKET_OWNER)])


def _encode_abac(_: BucketEntry) -> S3Response:
    return xml_response("AbacStatus", [element("Status", DISABLED)])


@dataclass(frozen=True, slots=True)
class PutFixedSettingInput:
    """Input of PutBucketRequestPayment and PutBucketAbac.

    `unsupported_feature` is the name of the unsupported feature that the request enables, or "".
    """

    target: BucketTarget
    unsupported_feature: str


def _decode_payer(request: S3Request) -> PutFixedSettingInput:
    enables = enables_requester_pays(request.document)
    return PutFixedSettingInput(decode_bucket_target(request), "Requester Pays" if enables else "")


def _decode_abac(request: S3Request) -> PutFixedSettingInput:
    enables = enables_abac(request.document)
    return PutFixedSettingInput(
        decode_bucket_target(request), "Attribute-based access control" if enables else ""
    )


async def _put(context: Context, params: PutFixedSettingInput) -> None:
    await find_bucket(context, params.target)
    if params.unsupported_feature:
        raise S3Error(
            ErrorCode.NOT_IMPLEMENTED,
            f"{params.unsupported_feature} is not implemented by this server.",
        )


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="GetBucketRequestPayment",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("requestPayment",)),
        permission="s3:GetBucketRequestPayment",
        decode=decode_bucket_target,
        handle=find_bucket,
        encode=_encode_request_payment,
    ),
    Operation(
        name="PutBucketRequestPayment",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("requestPayment",)),
        permission="s3:PutBucketRequestPayment",
        decode=_decode_payer,
        handle=_put,
        encode=lambda _: S3Response(200),
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
    ),
    Operation(
        name="GetBucketAbac",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("abac",)),
        permission="s3:GetBucketAbac",
        decode=decode_bucket_target,
        handle=find_bucket,
        encode=_encode_abac,
    ),
    Operation(
        name="PutBucketAbac",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("abac",)),
        permission="s3:PutBucketAbac",
        decode=_decode_abac,
        handle=_put,
        encode=lambda _: S3Response(200),
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
    ),
)
