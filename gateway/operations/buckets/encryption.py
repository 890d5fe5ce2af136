"""PutBucketEncryption, GetBucketEncryption and DeleteBucketEncryption."""

from dataclasses import dataclass

from gateway.context import Context
from gateway.domain.encryption import parse_default_encryption
from gateway.metadata.records import BucketEncryption
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import (
    BucketTarget,
    decode_bucket_target,
    find_bucket,
    set_bucket_fields,
)
from gateway.operations.objects.encryption import effective_encryption_rule
from gateway.s3.documents.encryption import EncryptionRuleDocument, parse_encryption
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import boolean_element, element, xml_response


@dataclass(frozen=True, slots=True)
class PutEncryptionInput:
    """Input of PutBucketEncryption."""

    target: BucketTarget
    rule: EncryptionRuleDocument


def _decode_put(request: S3Request) -> PutEncryptionInput:
    return PutEncryptionInput(decode_bucket_target(request), parse_encryption(request.document))


async def _put(context: Context, params: PutEncryptionInput) -> None:
    await find_bucket(context, params.target)
    rule = parse_default_encryption(*params.rule)
    stored = BucketEncryption(
        algorithm=rule.algorithm,
        key_id=rule.key_id,
        bucket_key=rule.bucket_key,
        blocked=rule.blocked,
    )
    await set_bucket_fields(context, params.target, encryption=stored)


async def _delete(context: Context, params: BucketTarget) -> None:
    await set_bucket_fields(context, params, encryption=None)


async def _get(context: Context, params: BucketTarget) -> BucketEncryption:
    entry = await find_bucket(context, params)
    rule = effective_encryption_rule(context, entry.record.encryption)
    if rule is None:
        raise S3Error(ErrorCode.NO_SUCH_ENCRYPTION, details={"BucketName": params.bucket})
    return rule


def _encode(rule: BucketEncryption) -> S3Response:
    children = []
    if rule.algorithm:
        key = element("KMSMasterKeyID", rule.key_id) if rule.key_id else ""
        children.append(
            "<ApplyServerSideEncryptionByDefault>"
            f"{element('SSEAlgorithm', rule.algorithm)}{key}"
            "</ApplyServerSideEncryptionByDefault>"
        )
    children.append(boolean_element("BucketKeyEnabled", rule.bucket_key))
    if rule.blocked:
        types = "".join(element("EncryptionType", name) for name in rule.blocked)
        children.append(f"<BlockedEncryptionTypes>{types}</BlockedEncryptionTypes>")
    return xml_response("ServerSideEncryptionConfiguration", [f"<Rule>{''.join(children)}</Rule>"])


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutBucketEncryption",
        match=RouteMatch("PUT", ResourceKind.BUCKET, query=("encryption",)),
        permission="s3:PutEncryptionConfiguration",
        decode=_decode_put,
        handle=_put,
        encode=lambda _: S3Response(200),
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
    ),
    Operation(
        name="GetBucketEncryption",
        match=RouteMatch("GET", ResourceKind.BUCKET, query=("encryption",)),
        permission="s3:GetEncryptionConfiguration",
        decode=decode_bucket_target,
        handle=_get,
        encode=_encode,
    ),
    Operation(
        name="DeleteBucketEncryption",
        match=RouteMatch("DELETE", ResourceKind.BUCKET, query=("encryption",)),
        permission="s3:PutEncryptionConfiguration",
        decode=decode_bucket_target,
        handle=_delete,
        encode=lambda _: S3Response(204),
    ),
)
