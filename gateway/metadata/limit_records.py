"""Stored records of quotas, bucket usage and store-wide settings."""

from gateway.domain.quotas import Quota, UsageAmount
from gateway.metadata.records import Record


class QuotaRecord(Record, frozen=True, kw_only=True):
    """A stored quota, where -1 means unlimited. `name` is the bucket's, or "" for an account."""

    name: str = ""
    size_bytes_max: int = -1
    objects_max: int = -1

    @property
    def quota(self) -> Quota:
        """The record as a `Quota`, where None means unlimited."""
        return Quota(
            None if self.size_bytes_max < 0 else self.size_bytes_max,
            None if self.objects_max < 0 else self.objects_max,
        )


class UsageRecord(Record, frozen=True, kw_only=True):
    """A bucket's usage, including every change up to `revision`.

    It counts current objects, noncurrent versions (without delete markers) and the parts of
    unfinished uploads.
    """

    bucket: str
    owner: str
    revision: int
    counted_ms: int
    objects: int = 0
    size_bytes: int = 0
    noncurrent: int = 0
    noncurrent_bytes: int = 0
    parts: int = 0
    parts_bytes: int = 0
    incarnation: int | None = None
    """Identifies the metadata store that `revision` belongs to. A metadata rebuild changes it.
    None if the count is inexact or from an earlier release, so that no keeper continues from it.
    """
    saved_bytes: int = 0
    """The number of bytes by which compression has shrunk the objects and noncurrent versions."""

    @property
    def amount(self) -> UsageAmount:
        """The total bytes and objects that count against quotas."""
        return UsageAmount(
            self.size_bytes + self.noncurrent_bytes + self.parts_bytes,
            self.objects + self.noncurrent,
        )


class GarbageCountRecord(Record, frozen=True, kw_only=True):
    """The number of uncollected garbage entries, counted up to `revision`."""

    entries: int
    revision: int


class StoreSettings(Record, frozen=True, kw_only=True):
    """Store-wide settings.

    `default_encryption` is AES256, or "" for none. `bucket_metrics` is how many of the largest
    buckets get their own metrics.
    """

    default_encryption: str = ""
    bucket_metrics: int = 0
    orphan_retention_hours: float | None = None
    """How long unreferenced shards are kept before deletion, or None for the default."""
    recovery_speed: str = ""
    """The name of a `RecoverySpeed`, or "" for the default."""
    default_keep_seconds: int | None = None
    """How long new buckets keep history. Both 0 and None (never configured) mean no history."""
    default_keep_option_seconds: int | None = None
    """The value of `--default-keep` that a starting process last applied."""
    history_max_bytes: int = 0
    history_max_changes: int = 0
    """Per-account limit on bucket history that is on by default. 0 selects an automatic limit."""
    default_compression: str = ""
    """The `CompressionMode` of buckets without their own, or "" if nobody has chosen one."""
    minio_compatibility: bool = False


class HistoryLimitRecord(Record, frozen=True, kw_only=True):
    """The ids of the accounts whose on-by-default bucket history has reached its size limit."""

    accounts: tuple[str, ...]
    changes_max: int = 0
    """The default limit on changes that the keeper has derived, or 0 if it has not."""
    changes_min: int = 0
    """The least `changes_max`, in a store whose history began under an earlier release's limit."""
    allowances: tuple[tuple[str, int], ...] = ()
    """The higher limits of the accounts that a fall of `changes_max` would have stopped."""
