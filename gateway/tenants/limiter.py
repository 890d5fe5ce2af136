"""Keeps a worker's allowances for the limits in use, and adjusts them to all workers' demand."""

import heapq
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from gateway.metadata.settings.rate_limits import RateLimitRecord, RateLimitTable
from gateway.tenants.allowances import Allowance, ByteAllowance, OutsiderAllowance
from gateway.tenants.demands import (
    OUTSIDERS,
    PUBLISHED_DEMANDS_MAX,
    USED,
    OtherDemands,
    Shares,
    subject_affected_by,
)
from gateway.tenants.shares import INITIAL_DEMAND_FRACTION, choose_published_demand
from gateway.tenants.usage import Usage
from placement.runtime.clock import Clock

PROMPT_PARTICIPANTS_MAX: Final = 32
"""With more other participants, shares are computed once per second instead of at every message."""


class SharedAllowances[A: Allowance]:
    """The allowances of one kind, requests or bytes, for the limits that a worker is using."""

    def __init__(
        self,
        table: RateLimitTable,
        clock: Clock,
        limit_of: Callable[[RateLimitRecord], int],
        create: Callable[[str, int, float], A],
    ) -> None:
        self.in_use: dict[str, A] = {}
        self._table = table
        self._clock = clock
        self._limit_of = limit_of
        self._create = create
        self._published: Mapping[str, float] = {}
        """This worker's demands as the other workers know them."""
        self._others = OtherDemands()
        self._granted: Shares | None = None

    def open(self, subject: str) -> A | None:
        """Return the allowance for a subject, or None if it has no limit of this kind."""
        allowance = self.in_use.get(subject)
        if allowance is None and (limit := self.limit(subject)):
            rate = self._share(subject, limit)
            allowance = self.in_use[subject] = self._create(subject, limit, rate)
        return allowance

    def limit(self, subject: str) -> int:
        """Return a subject's limit of this kind, or 0 if it has none."""
        record = self._table.limits.get(subject.removeprefix(OUTSIDERS))
        return 0 if record is None else self._limit_of(record)

    def apply_limit_change(self, subject: str) -> None:
        """Adjust or close the subject's allowance after its limit was changed or removed."""
        allowance = self.in_use.get(subject)
        if allowance is None:
            return
        if limit := self.limit(subject):
            allowance.limit = limit
            self._update_shares((subject,))
        else:
            self.in_use.pop(subject).close()

    def set_other_demands(self, worker: bytes, demands: Mapping[str, float]) -> None:
        """Replace the demands of another participant."""
        if self._others.update(worker, demands) <= PROMPT_PARTICIPANTS_MAX:
            self._update_shares(self._others.take_changed_names())

    def set_granted(self, shares: Shares | None) -> None:
        """Use the shares that a relay has computed, or with None, compute them here again."""
        self._granted = shares
        self._update_shares(self.in_use)

    def set_published_demands(self, demands: Mapping[str, float]) -> None:
        """Use this worker's own demands, now that the other workers can see them."""
        before, self._published = self._published, demands
        self._update_shares(before.keys() | demands.keys())

    def measure(self, usage_by_subject: dict[str, Usage]) -> None:
        """Measure the demand and the usage of every allowance, and drop those that are idle."""
        now = self._clock.monotonic()
        for subject, allowance in tuple(self.in_use.items()):
            usage = usage_by_subject.setdefault(subject.removeprefix(OUTSIDERS), Usage())
            if not allowance.measure(now, usage):
                del self.in_use[subject]
        self._update_shares(self._others.take_changed_names())

    def collect_demands(self) -> dict[str, float]:
        """Return the demands to publish, by subject, and the rates that bucket owners have used."""
        wanted = [
            (allowance.demand / allowance.limit, subject)
            for subject, allowance in self.in_use.items()
            if allowance.demand
        ]
        demands = {}
        for _, subject in heapq.nlargest(PUBLISHED_DEMANDS_MAX, wanted):
            allowance = self.in_use[subject]
            before = self._published.get(subject, 0.0)
            demands[subject] = choose_published_demand(allowance.limit, before, allowance.demand)
            if subject.startswith("bucket/") and not isinstance(allowance, ByteAllowance):
                demands[USED + subject] = allowance.used_rate
        return demands

    def _share(self, subject: str, limit: int) -> float:
        if (granted := self._granted) is not None:
            return min(granted.own.get(subject, granted.offered.get(subject, limit)), limit)
        own = self._published.get(subject) or INITIAL_DEMAND_FRACTION * limit
        return self._others.compute_share(subject, limit, own, self._published)

    def _update_shares(self, names: Iterable[str]) -> None:
        now = self._clock.monotonic()
        for subject in map(subject_affected_by, names):
            if (allowance := self.in_use.get(subject)) is not None:
                allowance.set_rate(now, self._share(subject, allowance.limit))


class RateLimiter:
    """A worker's allowances of requests and of bytes.

    `start_measuring` is called when an allowance is opened, after which `measure` must be called
    about once per second until `is_idle`. `announce` asks for the demands to be published soon.
    """

    def __init__(
        self,
        table: RateLimitTable,
        clock: Clock,
        *,
        start_measuring: Callable[[], None],
        announce: Callable[[], None],
    ) -> None:
        def create_for_requests(subject: str, limit: int, rate: float) -> Allowance:
            start_measuring()
            kind = OutsiderAllowance if subject.startswith(OUTSIDERS) else Allowance
            return kind(limit, rate, clock, announce)

        def create_for_bytes(_subject: str, limit: int, rate: float) -> ByteAllowance:
            start_measuring()
            return ByteAllowance(limit, rate, clock, announce)

        self.table = table
        self.monotonic = clock.monotonic
        self.requests = SharedAllowances(
            table, clock, lambda record: record.requests_per_second, create_for_requests
        )
        self.bytes = SharedAllowances(
            table, clock, lambda record: record.bytes_per_second, create_for_bytes
        )
        self.usage: dict[str, Usage] = {}
        """The usage under each limit, by subject, until `TenantControl.take_usage` collects it."""
        self.waiting_bodies = 0
        """The number of bodies that are waiting for any limit."""

    @property
    def is_idle(self) -> bool:
        return not self.requests.in_use and not self.bytes.in_use

    def apply_limit_change(self, subject: str) -> None:
        self.requests.apply_limit_change(subject)
        self.requests.apply_limit_change(OUTSIDERS + subject)
        self.bytes.apply_limit_change(subject)

    def measure(self) -> None:
        self.requests.measure(self.usage)
        self.bytes.measure(self.usage)

    def report_rejections(self) -> None:
        """Add the rejections since the last measurement to `usage`, as tenants count them at once."""
        for subject, allowance in (*self.requests.in_use.items(), *self.bytes.in_use.items()):
            if allowance.rejected:
                usage = self.usage.setdefault(subject.removeprefix(OUTSIDERS), Usage())
                allowance.report_rejections(usage)
