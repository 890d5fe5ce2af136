"""Decides which changes of usage matter so much to a quota that they cannot wait. No I/O.

Every worker receives and decodes each published count, so thousands of busy buckets must not all
be published twice a second. The others follow with the counts of buckets without a quota.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

from gateway.domain.quotas import ZERO_USAGE, Quota, UsageAmount
from gateway.metadata.limit_records import QuotaRecord

ALWAYS_URGENT_BUCKETS_MAX: Final = 100
"""While no more buckets under a quota have changed, all are published at once."""
_FREE_SPACE_FRACTION: Final = 0.01
"""A change can wait while it is less than this part of what the quota has left."""


class UsageChange(NamedTuple):
    """A bucket's published usage, which is None before its first count, and its present usage."""

    bucket_id: bytes
    owner: str
    published: UsageAmount | None
    present: UsageAmount

    @property
    def amount(self) -> UsageAmount:
        """How far the published usage is off, in either direction."""
        difference = self.present.minus(self.published or ZERO_USAGE)
        return UsageAmount(abs(difference.size_bytes), abs(difference.objects))


def select_urgent_buckets(
    changes: Sequence[UsageChange],
    bucket_quotas: Mapping[bytes, QuotaRecord],
    account_quotas: Mapping[str, QuotaRecord],
    used_by_account: Callable[[str], UsageAmount],
) -> list[bytes]:
    """Return the ids of the changed buckets whose usage must be published now."""
    if len(changes) <= ALWAYS_URGENT_BUCKETS_MAX:
        return [each.bucket_id for each in changes]
    by_account: dict[str, UsageAmount] = {}
    for each in changes:
        by_account[each.owner] = by_account.get(each.owner, ZERO_USAGE).plus(each.amount)
    accounts = {
        owner
        for owner, amount in by_account.items()
        if owner in account_quotas
        and _matters(amount, used_by_account(owner), account_quotas[owner].quota)
    }
    return [
        each.bucket_id
        for each in changes
        if each.published is None
        or each.owner in accounts
        or (
            each.bucket_id in bucket_quotas
            and _matters(each.amount, each.published, bucket_quotas[each.bucket_id].quota)
        )
    ]


def _matters(change: UsageAmount, published: UsageAmount, quota: Quota) -> bool:
    return any(
        limit is not None and amount >= _FREE_SPACE_FRACTION * (limit - used)
        for amount, used, limit in zip(change, published, quota, strict=True)
    )
