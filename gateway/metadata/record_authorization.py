"""Authorizes a request against the bucket or object record that was just read for it."""

from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import NotBucketOwner
from gateway.s3.message import Principal


def check_bucket_access(entry: BucketEntry, principal: Principal) -> None:
    """Check that the principal may access the bucket.

    Raises whatever the principal's authorizer raises. Without an authorizer, raises NotBucketOwner
    if the bucket belongs to another account or has a policy.
    """
    if entry.fast_path_owner == principal.fast_path_account:
        return
    if principal.authorizer is None:
        raise NotBucketOwner(entry.name)
    principal.authorizer.check_bucket(entry)


def check_object_access(
    entry: BucketEntry, current: ObjectEntry | None, principal: Principal
) -> None:
    """Check that the principal may access an object, or its key if `current` is None.

    Raises the same errors as `check_bucket_access`.
    """
    if entry.fast_path_owner == principal.fast_path_account and (
        current is None or current.record.owner == principal.account_id
    ):
        return
    if principal.authorizer is None:
        raise NotBucketOwner(entry.name)
    principal.authorizer.check_object(entry, current)
