"""MinIO admin API handlers that report the usage of buckets.

The figures are the keeper's counts, which every gateway has in memory. No object is read.
"""

import json
from collections.abc import Iterable, Mapping
from typing import Any, Final

from gateway.access.authorization import RequestAuthorizer, has_minio_policy
from gateway.domain.identity.iam import USER
from gateway.domain.policy.minio.canned import CANNED_POLICIES
from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry
from gateway.metadata.limit_records import UsageRecord
from gateway.minio.admin.caller import MinioCaller
from gateway.minio.admin.policies import effective_policy_document
from gateway.minio.admin.request import MinioAdminRequest
from gateway.s3.headers import format_iso8601
from placement.metastore.interface import OPERATIONS_MAX

_ZERO_TIMESTAMP: Final = "0001-01-01T00:00:00Z"


def summarize_usage(records: Iterable[UsageRecord]) -> dict[str, Any]:
    """Return the usage of these buckets and its totals, in the format of `datausageinfo`."""
    # A bucket that was deleted and created again can briefly have two records.
    newest = {each.bucket: each for each in sorted(records, key=lambda each: each.revision)}
    buckets = {
        name: {
            "size": _size_bytes(usage),
            "objectsCount": usage.objects,
            "versionsCount": usage.amount.objects,
        }
        for name, usage in newest.items()
    }
    counted_ms = max((usage.counted_ms for usage in newest.values()), default=None)
    return {
        "lastUpdate": _ZERO_TIMESTAMP if counted_ms is None else format_iso8601(counted_ms),
        "objectsCount": sum(each["objectsCount"] for each in buckets.values()),
        "versionsCount": sum(each["versionsCount"] for each in buckets.values()),
        "objectsTotalSize": sum(each["size"] for each in buckets.values()),
        "bucketsCount": len(buckets),
        "bucketsUsageInfo": buckets,
        "bucketsSizes": {name: each["size"] for name, each in buckets.items()},
    }


def _size_bytes(usage: UsageRecord) -> int:
    """Return a bucket's size as MinIO counts it: all versions, but no incomplete uploads."""
    return usage.size_bytes + usage.noncurrent_bytes


async def data_usage_info(caller: MinioCaller, _request: MinioAdminRequest) -> Any:
    """Return the usage of the account's buckets, or of all buckets for the store's root."""
    caller.require_admin_action("admin:DataUsageInfo")
    return summarize_usage(
        each
        for each in caller.http_context.context.metadata.quotas.usage.values()
        if caller.principal.is_root or each.owner == caller.account_id
    )


async def account_info(caller: MinioCaller, _request: MinioAdminRequest) -> Any:
    """Return the caller's name and policy, and the buckets of its account that it may use."""
    context, principal = caller.http_context.context, caller.principal
    metadata = context.metadata
    authorizer = RequestAuthorizer(context, caller.http_context.request, principal, "s3:ListBucket")
    buckets, after, has_more = [], "", True
    while has_more:
        page = await metadata.buckets.list_owned(
            principal.account_id, prefix="", after=after, region=None, limit=OPERATIONS_MAX
        )
        if not page.buckets:
            break
        stored = await metadata.metastore.get_many(
            [keys.bucket(each.name) for each in page.buckets]
        )
        for bucket, found in zip(page.buckets, stored, strict=True):
            if found is not None:
                entry = metadata.buckets.cache_entry(bucket.name, found)
                if described := _describe_bucket(authorizer, entry, metadata.quotas.usage):
                    buckets.append(described)
        after, has_more = page.buckets[-1].name, page.more
    return {
        "AccountName": (principal.ldap and principal.ldap.dn)
        or principal.user
        or principal.role_arn
        or await caller.root_name(),
        "Policy": json.loads(await _describe_policy(caller)),
        "Buckets": buckets,
    }


def _describe_bucket(
    authorizer: RequestAuthorizer, entry: BucketEntry, usages: Mapping[bytes, UsageRecord]
) -> dict[str, Any] | None:
    """Describe a bucket, or return None if the caller may neither read nor write it.

    As with HeadBucket, the usage requires the permission to list the whole bucket.
    """
    if entry.record.owner != authorizer.principal.account_id:
        return None  # another account has taken the name since the page was read
    may_list = authorizer.is_allowed_on_bucket(entry, "s3:ListBucket")
    access = {
        "read": may_list or authorizer.is_allowed_on_bucket(entry, "s3:GetBucketLocation"),
        "write": authorizer.is_allowed(entry, "s3:PutObject", ""),
    }
    if not any(access.values()):
        return None
    created = format_iso8601(entry.record.created_ms)
    described: dict[str, Any] = {"name": entry.name, "created": created, "access": access}
    if may_list:
        usage = usages.get(entry.bucket_id)
        described["size"] = 0 if usage is None else _size_bytes(usage)
        described["objects"] = 0 if usage is None else usage.objects
    return described


async def _describe_policy(caller: MinioCaller) -> str:
    """Return the caller's policy. Only callers that follow MinIO's rules may read theirs here."""
    principal = caller.principal
    if caller.is_account_root:
        return CANNED_POLICIES["consoleAdmin"]
    if principal.ldap is not None and has_minio_policy(principal):
        return await effective_policy_document(
            caller, await caller.find_ldap_user(principal.user_id)
        )
    user = await caller.try_find(USER, principal.user) if has_minio_policy(principal) else None
    return await effective_policy_document(caller, user)
