"""Decides whether a write fits the quota of a bucket or account.

Bytes are counted as clients see them, for current objects, noncurrent versions and the parts of
unfinished uploads. A copy counts in full although it shares its source's data. The object count
covers current objects and versions, but not delete markers or parts.
"""

from typing import NamedTuple

QUOTA_MAX = (1 << 63) - 1


class Quota(NamedTuple):
    """Limits on bytes and on objects. None means unlimited."""

    size_bytes_max: int | None = None
    objects_max: int | None = None


class UsageAmount(NamedTuple):
    """A number of bytes and objects: either a usage, or a change in usage that may be negative."""

    size_bytes: int = 0
    objects: int = 0

    def plus(self, other: UsageAmount) -> UsageAmount:
        return UsageAmount(self.size_bytes + other.size_bytes, self.objects + other.objects)

    def minus(self, other: UsageAmount) -> UsageAmount:
        return UsageAmount(self.size_bytes - other.size_bytes, self.objects - other.objects)

    @property
    def positive_part(self) -> UsageAmount:
        return UsageAmount(max(self.size_bytes, 0), max(self.objects, 0))


ZERO_USAGE = UsageAmount()


def describe_exceeded_limit(quota: Quota, used: UsageAmount, growth: UsageAmount) -> str | None:
    """Describe the limit that a write would exceed, such as "100 objects", or return None.

    A write that adds nothing always fits, even if the usage is already over the quota.
    """
    if (
        quota.size_bytes_max is not None
        and growth.size_bytes > 0
        and used.size_bytes + growth.size_bytes > quota.size_bytes_max
    ):
        return f"{quota.size_bytes_max} bytes"
    if (
        quota.objects_max is not None
        and growth.objects > 0
        and used.objects + growth.objects > quota.objects_max
    ):
        return f"{quota.objects_max} objects"
    return None
