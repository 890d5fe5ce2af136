"""S3 Inventory configurations: which reports a bucket's owner wants, how often and where.

Source: S3 User Guide, "Cataloging and analyzing your data with S3 Inventory", "Locating your
inventory list".
"""

import time
from typing import Final

import msgspec

VERSION_COLUMNS: Final = ("VersionId", "IsLatest", "IsDeleteMarker")
"""The columns that follow Bucket and Key in a report that includes all versions."""
OPTIONAL_FIELDS: Final = (
    *("Size", "LastModifiedDate", "ETag", "StorageClass", "IsMultipartUploaded"),
    *("ReplicationStatus", "EncryptionStatus"),
    *("ObjectLockRetainUntilDate", "ObjectLockMode", "ObjectLockLegalHoldStatus"),
    *("IntelligentTieringAccessTier", "BucketKeyStatus", "ChecksumAlgorithm"),
    *("ObjectAccessControlList", "ObjectOwner", "LifecycleExpirationDate"),
)
"""The optional report fields, in column order."""
_DAYS_PER_WEEK: Final = 7
_FIRST_SUNDAY: Final = 3
"""The day number of the first Sunday after the Unix epoch, which was a Thursday."""


class InventoryRule(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """One S3 Inventory configuration.

    Reports go to `bucket` under `prefix`, encrypted with `encryption` (AES256, aws:kms, or "" for
    that bucket's default) and `key_id`. `filter` is the prefix of the keys to list, or None for
    all. This is a stored format: only append fields.
    """

    id: str
    bucket: str
    prefix: str = ""
    account: str = ""
    encryption: str = ""
    key_id: str = ""
    is_enabled: bool = True
    all_versions: bool = False
    weekly: bool = False
    filter: str | None = None
    fields: tuple[str, ...] = ()


InventoryRules = tuple[InventoryRule, ...]


def report_column_names(rule: InventoryRule) -> tuple[str, ...]:
    """Return the column names of an inventory report, as listed in its manifest."""
    versions = VERSION_COLUMNS if rule.all_versions else ()
    return ("Bucket", "Key", *versions, *(f for f in OPTIONAL_FIELDS if f in rule.fields))


def next_report_due_ms(rule: InventoryRule, last_ms: int, day_ms: int) -> int:
    """Return when the next report is due: the next UTC day, or the next Sunday if it is weekly."""
    day = last_ms // day_ms + 1
    if rule.weekly:
        day += (_FIRST_SUNDAY - day) % _DAYS_PER_WEEK
    return day * day_ms


def reports_prefix(rule: InventoryRule, source: str) -> str:
    """Return the key prefix of all reports of an inventory configuration for bucket `source`."""
    return "/".join((*((rule.prefix,) if rule.prefix else ()), source, rule.id))


def format_manifest_time(at_ms: int) -> str:
    """Format a report's start time as it appears in the key of the report's manifest."""
    return time.strftime("%Y-%m-%dT%H-%MZ", time.gmtime(at_ms // 1000))


def format_hive_time(at_ms: int) -> str:
    """Format a report's start time as the value of the Hive partition `dt`."""
    return time.strftime("%Y-%m-%d-%H-%M", time.gmtime(at_ms // 1000))
