"""Bucket policies: put, get, delete and status."""

from dataclasses import dataclass

import msgspec

from gateway.authorization import access_denied
from gateway.context import Context
from gateway.domain import acl
from gateway.domain.access import ENFORCED
from gateway.domain.policy.actions import refuse_unknown_actions
from gateway.domain.policy.applicability import refuse_mismatches
from gateway.domain.policy.document import (
    BUCKET_POLICY_SIZE_BYTES_MAX,
    Policy,
    read_bucket_policy,
)
from gateway.domain.policy.public_access import is_public
from gateway.metadata.entries import BucketEntry
from gateway.metadata.identities.policies import pack_policy, unpack_policy
from gateway.metadata.policy_principals import bind_principals, policy_today
from gateway.metadata.records import BucketRecord
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch
from gateway.operations.bucket_settings import (
    BucketNamed,
    bucket_named,
    find_bucket,
    set_in_bucket,
)
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import boolean_element, xml_response


@dataclass(frozen=True, slots=True)
class PutPolicy:
    """Input of PutBucketPolicy. `text` is the policy document exactly as received."""

    named: BucketNamed
    text: bytes
    policy: Policy


def _decode_put(request: S3Request) -> PutPolicy:
    named = bucket_named(request)
    policy = read_bucket_policy(request.document, named.bucket)
    refuse_unknown_actions(policy)
    refuse_mismatches(policy)
    return PutPolicy(named, request.document, policy)


def _demand_own(record: BucketRecord, asked: BucketNamed) -> None:
    """Raise MethodNotAllowed unless the caller belongs to the account that owns the bucket.

    Other accounts cannot read or change a bucket policy, whatever it allows. Source: S3 API
    Reference, PutBucketPolicy, GetBucketPolicy and DeleteBucketPolicy.
    """
    if asked.principal.account_id != record.owner:
        raise S3Error(ErrorCode.METHOD_NOT_ALLOWED)


async def _put(context: Context, asked: PutPolicy) -> None:
    public = is_public(asked.policy)
    packed = pack_policy(asked.text)
    metadata = context.metadata
    entry = await metadata.bucket(asked.named.bucket, asked.named.principal)
    _demand_own(entry.record, asked.named)  # before revealing which principals exist
    principals = await bind_principals(metadata.identities, metadata.accounts, asked.policy)

    def change(record: BucketRecord) -> BucketRecord:
        _demand_own(record, asked.named)
        block = record.public_access_block
        if public and block is not None and block[2]:
            raise access_denied()
        return msgspec.structs.replace(record, policy=packed, policy_principals=principals)

    await metadata.change_bucket(asked.named.bucket, asked.named.principal, change)


async def _get(context: Context, asked: BucketNamed) -> bytes:
    entry = await find_bucket(context, asked)
    _demand_own(entry.record, asked)
    if not entry.record.policy:
        raise S3Error(ErrorCode.NO_SUCH_BUCKET_POLICY, details={"BucketName": asked.bucket})
    return await policy_today(
        context.metadata.identities,
        unpack_policy(entry.record.policy),
        entry.record.policy_principals,
    )


async def _delete(context: Context, asked: BucketNamed) -> None:
    entry = await find_bucket(context, asked)
    _demand_own(entry.record, asked)
    if not entry.record.policy:
        return

    await set_in_bucket(context, asked, policy=b"", policy_principals=())


async def _status(context: Context, asked: BucketNamed) -> bool:
    return is_public_bucket(await find_bucket(context, asked))


def is_public_bucket(entry: BucketEntry) -> bool:
    """Return whether the bucket is public through its policy or through an ACL that is in
    effect.
    """
    record = entry.record
    if entry.policy is not None and is_public(entry.policy):
        return True
    ignored = record.public_access_block is not None and record.public_access_block[1]
    return record.ownership != ENFORCED and not ignored and acl.is_public(record.acl)


def _encode_status(public: bool) -> S3Response:
    return xml_response("PolicyStatus", [boolean_element("IsPublic", public)])


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="PutBucketPolicy",
        match=RouteMatch("PUT", ResourceKind.BUCKET, ("policy",)),
        permission="s3:PutBucketPolicy",
        decode=_decode_put,
        handle=_put,
        encode=lambda _: S3Response(204),
        # Larger than the policy limit, so that an oversized policy gets AWS's error.
        document_limit_bytes=4 * BUCKET_POLICY_SIZE_BYTES_MAX,
    ),
    Operation(
        name="GetBucketPolicy",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("policy",)),
        permission="s3:GetBucketPolicy",
        decode=bucket_named,
        handle=_get,
        encode=lambda text: S3Response(200, [("Content-Type", "application/json")], text),
    ),
    Operation(
        name="DeleteBucketPolicy",
        match=RouteMatch("DELETE", ResourceKind.BUCKET, ("policy",)),
        permission="s3:DeleteBucketPolicy",
        decode=bucket_named,
        handle=_delete,
        encode=lambda _: S3Response(204),
    ),
    Operation(
        name="GetBucketPolicyStatus",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("policyStatus",)),
        permission="s3:GetBucketPolicyStatus",
        decode=bucket_named,
        handle=_status,
        encode=_encode_status,
    ),
)
