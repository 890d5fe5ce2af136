"""Checks a caller's access to a bucket or object that was just read."""

from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import NotBucketOwner
from gateway.s3.message import Principal


def admit_to_bucket(entry: BucketEntry, principal: Principal) -> None:
    """Raises what the principal's admission raises; NotBucketOwner when it has none and one is
    needed: the bucket is another account's, or has a policy."""
    if entry.plain_owner == principal.fast_path_account:
        return
    if principal.authorizer is None:
        raise NotBucketOwner(entry.name)
    principal.authorizer.check_bucket(entry)


def admit_to_object(entry: BucketEntry, current: ObjectEntry | None, principal: Principal) -> None:
    """The same for an object of the bucket, or for the place where there is none."""
    if entry.plain_owner == principal.fast_path_account and (
        current is None or current.record.owner == principal.account_id
    ):
        return
    if principal.authorizer is None:
        raise NotBucketOwner(entry.name)
    principal.authorizer.check_object(entry, current)
