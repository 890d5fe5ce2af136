"""Bucket policies: put, get, delete and status."""

import msgspec

from gateway.access.authorization import access_denied
from gateway.context import Context
from gateway.domain import acl
from gateway.domain.access import BUCKET_OWNER_ENFORCED
from gateway.domain.policy.document import BUCKET_POLICY_SIZE_BYTES_MAX
from gateway.domain.policy.public_access import is_public
from gateway.domain.policy.validation import validate_bucket_policy
from gateway.metadata.entries import BucketEntry
from gateway.metadata.identities.policies import pack_policy, unpack_policy
from gateway.metadata.policy_principals import bind_principals, policy_with_current_arns
from gateway.metadata.records import BucketRecord
from gateway.operation import Operation, get_bucket_name, get_principal
from gateway.operations.bucket_settings import (
    BucketSetting,
    find_bucket,
    set_bucket_fields,
    update_bucket_record,
)
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response
from gateway.s3.xml import boolean_element, xml_response


def _require_owner_account(record: BucketRecord, request: S3Request) -> None:
    """Raise MethodNotAllowed unless the caller belongs to the account that owns the bucket.

    Other accounts cannot read or change a bucket policy, whatever it allows. Source: S3 API
    Reference, PutBucketPolicy, GetBucketPolicy and DeleteBucketPolicy.
    """
    if get_principal(request).account_id != record.owner:
        raise S3Error(ErrorCode.METHOD_NOT_ALLOWED)


async def _put_policy(context: Context, request: S3Request) -> None:
    stored_format = context.objects.topology.map.stored_format
    policy = validate_bucket_policy(request.document, get_bucket_name(request), stored_format)
    public = is_public(policy)
    packed = pack_policy(request.document)
    metadata = context.metadata
    entry = await find_bucket(context, request)
    _require_owner_account(entry.record, request)  # before revealing which principals exist
    principals = await bind_principals(metadata.identities, metadata.accounts, policy)

    def change(record: BucketRecord) -> BucketRecord:
        _require_owner_account(record, request)
        block = record.public_access_block
        if public and block is not None and block[2]:
            raise access_denied()
        return msgspec.structs.replace(record, policy=packed, policy_principals=principals)

    await update_bucket_record(context, request, change)


async def _get_policy(context: Context, request: S3Request) -> S3Response:
    entry = await find_bucket(context, request)
    _require_owner_account(entry.record, request)
    if not entry.record.policy:
        raise S3Error(ErrorCode.NO_SUCH_BUCKET_POLICY, details={"BucketName": entry.name})
    text = await policy_with_current_arns(
        context.metadata.identities,
        unpack_policy(entry.record.policy),
        entry.record.policy_principals,
    )
    return S3Response(200, [("Content-Type", "application/json")], text)


async def _delete_policy(context: Context, request: S3Request) -> S3Response:
    entry = await find_bucket(context, request)
    _require_owner_account(entry.record, request)
    if entry.record.policy:
        await set_bucket_fields(context, request, policy=b"", policy_principals=())
    return S3Response(204)


def is_public_bucket(entry: BucketEntry) -> bool:
    """Return whether the bucket is public through its policy or an ACL that is in effect."""
    record = entry.record
    if entry.policy is not None and is_public(entry.policy):
        return True
    ignored = record.public_access_block is not None and record.public_access_block[1]
    return record.ownership != BUCKET_OWNER_ENFORCED and not ignored and acl.is_public(record.acl)


def _render_status(entry: BucketEntry) -> S3Response:
    return xml_response("PolicyStatus", [boolean_element("IsPublic", is_public_bucket(entry))])


# The limit is larger than a policy's, so that an oversized policy gets AWS's error.
_POLICY = BucketSetting("policy", 4 * BUCKET_POLICY_SIZE_BYTES_MAX)
OPERATIONS: tuple[Operation, ...] = (
    _POLICY.put("PutBucketPolicy", "s3:PutBucketPolicy", _put_policy, status=204),
    _POLICY.operation("GET", "GetBucketPolicy", "s3:GetBucketPolicy", _get_policy),
    _POLICY.operation("DELETE", "DeleteBucketPolicy", "s3:DeleteBucketPolicy", _delete_policy),
    BucketSetting("policyStatus").get(
        "GetBucketPolicyStatus", "s3:GetBucketPolicyStatus", _render_status
    ),
)
