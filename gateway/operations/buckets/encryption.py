"""PutBucketEncryption, GetBucketEncryption and DeleteBucketEncryption."""

from dataclasses import dataclass

from gateway.context import Context
from gateway.domain.encryption import default_rule
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import BucketEncryption
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import (
    BucketNamed,
    bucket_named,
    find_bucket,
    set_in_bucket,
)
from gateway.operations.objects.encryption import rule_of
from gateway.s3.documents.encryption import EncryptionRuleDocument, parse_encryption
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import boolean_element, element, xml_response


@dataclass(frozen=True, slots=True)
class PutEncryption:
    """Input of PutBucketEncryption."""

    named: BucketNamed
    rule: EncryptionRuleDocument


def _decode_put(request: S3Request) -> PutEncryption:
    return PutEncryption(bucket_named(request), parse_encryption(request.document))


async def _put(context: Context, asked: PutEncryption) -> None:
    await find_bucket(context, asked.named)
    rule = default_rule(*asked.rule)
    stored = BucketEncryption(
        algorithm=rule.algorithm,
        key_id=rule.key_id,
        bucket_key=rule.bucket_key,
        blocked=rule.blocked,
    )
    await _change(context, asked.named, stored)


async def _delete(context: Context, asked: BucketNamed) -> None:
    await _change(context, asked, None)


async def _change(context: Context, named: BucketNamed, rule: BucketEncryption | None) -> None:
    await set_in_bucket(context, named, encryption=rule)


async def _get(context: Context, asked: BucketNamed) -> BucketEncryption:
    entry: BucketEntry = await find_bucket(context, asked)
    rule = rule_of(context, entry.record.encryption)
    if rule is None:
        raise S3Error(ErrorCode.NO_SUCH_ENCRYPTION, details={"BucketName": asked.bucket})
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


def _done(_: None) -> S3Response:
    return S3Response(200)


def _gone(_: None) -> S3Response:
    return S3Response(204)


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutBucketEncryption",
        match=RouteMatch("PUT", ResourceKind.BUCKET, query=("encryption",)),
        permission="s3:PutEncryptionConfiguration",
        decode=_decode_put,
        handle=_put,
        encode=_done,
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
    ),
    Operation(
        name="GetBucketEncryption",
        match=RouteMatch("GET", ResourceKind.BUCKET, query=("encryption",)),
        permission="s3:GetEncryptionConfiguration",
        decode=bucket_named,
        handle=_get,
        encode=_encode,
    ),
    Operation(
        name="DeleteBucketEncryption",
        match=RouteMatch("DELETE", ResourceKind.BUCKET, query=("encryption",)),
        permission="s3:PutEncryptionConfiguration",
        decode=bucket_named,
        handle=_delete,
        encode=_gone,
    ),
)
