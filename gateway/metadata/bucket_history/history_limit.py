"""Decides which changes are allowed once an account's on-by-default bucket history is full."""

from gateway.metadata.bucket_history.derivation import DerivedChange
from gateway.metadata.errors import QuotaExceeded
from gateway.metadata.history_format.history_records import ChangeKind
from gateway.metadata.history_format.setting_changes import differing_settings
from gateway.metadata.records import BucketRecord


def is_allowed_when_full(change: DerivedChange) -> bool:
    """Return whether a change only removes data, which is allowed even when history is full."""
    new = change.described
    if new is None or change.kind is ChangeKind.DELETE_VERSION:
        return True
    if change.retained is None:
        return False
    old = change.retained.record
    is_older_version = new.order < old.order
    return is_older_version or (new.delete_marker and not old.delete_marker)


def are_settings_allowed_when_full(old: BucketRecord, new: BucketRecord) -> bool:
    """Return whether new settings only stop public access or expiry, which full history allows."""
    is_allowed = {
        "policy": not new.policy,
        "lifecycle": not new.lifecycle,
        "public-access-block": new.public_access_block == (True, True, True, True),
    }
    return all(map(is_allowed.get, differing_settings(old, new)))


def history_limit_error() -> QuotaExceeded:
    return QuotaExceeded(
        "The history of this account's buckets has reached its limit, so only deletes are accepted."
        " Wait for some of it to expire, or ask an administrator to raise the limit with"
        " `ostraka admin settings set`."
    )
