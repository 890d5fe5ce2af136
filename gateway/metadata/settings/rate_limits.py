"""The stored rate limits, and the demand that gateway workers publish to share them.

A limit belongs to a subject, such as `user/ID` (see `keys.rate_limit_subject`). Every process holds
all limits in memory, so no request reads them (`ops/decisions/0090-rate-limits.md`).
"""

from collections.abc import Callable

import msgspec

from gateway.metadata import keys
from gateway.metadata.records import Record, decode


class RateLimitRecord(Record, frozen=True, kw_only=True):
    """A rate limit, where 0 means unlimited.

    `account_id` is the account that the subject belongs to. `bucket` is a bucket's name at the time
    when its limit was set, because the subject contains only its id.
    """

    account_id: str
    requests_per_second: int = 0
    bytes_per_second: int = 0
    bucket: str = ""


class DemandRecord(Record, frozen=True, kw_only=True):
    """One gateway worker's current demand. The record is leased, and absent while it is idle.

    A gateway with a relay publishes one record, with the sums of all its workers.

    The two dictionaries hold the rates that the worker would use, by subject. `flooding` lists the
    tenants that have many requests at once in this worker. `has_light_tenant` is set while a flood
    is known anywhere and this worker also serves another tenant.

    A bucket has further entries in `requests_per_second`, which `gateway.tenants.limiter` defines.
    """

    requests_per_second: dict[str, float] = msgspec.field(default_factory=dict)
    bytes_per_second: dict[str, float] = msgspec.field(default_factory=dict)
    flooding: tuple[str, ...] = ()
    has_light_tenant: bool = False


def _ignore_change(_: object) -> None:
    """Do nothing. Only gateway workers replace this callback."""


class RateLimitTable:
    """A process's copy of the rate limits and the workers' demand, which a watch keeps current."""

    def __init__(self) -> None:
        self.limits: dict[str, RateLimitRecord] = {}
        self.buckets: dict[bytes, tuple[str, RateLimitRecord]] = {}
        """The subject and the limit of each bucket that has one, by bucket id."""
        self.encoded_demands: dict[bytes, bytes] = {}
        """Each worker's `DemandRecord` by metadata key. Only workers need to decode them."""
        self.on_limit_change: Callable[[str], None] = _ignore_change
        self.on_demand_change: Callable[[bytes], None] = _ignore_change

    def apply_limit(self, key: bytes, value: bytes | None) -> None:
        """Record that a limit was set, or removed if `value` is None. Raises RecordError."""
        subject = key[len(keys.RATE_LIMITS) :].decode()
        kind, _, identifier = subject.partition("/")
        if value is None:
            self.limits.pop(subject, None)
        else:
            self.limits[subject] = decode(RateLimitRecord, value)
        if kind == "bucket" and value is None:
            self.buckets.pop(bytes.fromhex(identifier), None)
        elif kind == "bucket":
            self.buckets[bytes.fromhex(identifier)] = subject, self.limits[subject]
        self.on_limit_change(subject)

    def apply_demand(self, key: bytes, value: bytes | None) -> None:
        """Record that a worker published its demand, or withdrew it if `value` is None."""
        if value is None:
            self.encoded_demands.pop(key, None)
        else:
            self.encoded_demands[key] = value
        self.on_demand_change(key)
