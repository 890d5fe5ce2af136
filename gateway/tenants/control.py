"""The request pipeline's entry to fair scheduling, rate limits and usage counts."""

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec

from gateway.http.message import HttpRequest
from gateway.metadata.settings.rate_limits import RateLimitTable
from gateway.s3.message import CallerCheck, Principal
from gateway.tenants.exchange import DemandExchange
from gateway.tenants.fairness import UNDISTURBED_REQUESTS_MAX
from gateway.tenants.pacing import PacedBody
from gateway.tenants.throttle import CallerLimits, RateLimited, RequestThrottle, find_caller_limits
from gateway.tenants.usage import Tenant, Usage, UsageReport, identify_tenant
from placement.metastore.interface import Metastore
from placement.rpc.client import RpcClient
from placement.runtime.clock import Clock, Randomness

CALLERS_CACHED_MAX: Final = 10_000
STREAM_ABOVE_WAITING_BODIES: Final = 8
"""With more bodies waiting for limits, new responses are streamed, which bounds their memory."""


class _Caller(msgspec.Struct, frozen=True):
    """The tenant and the limits of an access key, valid as long as it has the same `principal`."""

    principal: Principal | None
    tenant: Tenant
    limits: CallerLimits


class TenantControl:
    """Schedules, limits and counts the requests of one worker.

    Call `enter` for a request once its caller is known, and then `throttle` if `limits` is not
    empty. When the request has ended, `Gateway.record_metrics` counts it and calls its `end_turn`.
    """

    def __init__(
        self,
        table: RateLimitTable,
        metastore: Metastore,
        clock: Clock,
        randomness: Randomness,
        relay: RpcClient | None = None,
    ) -> None:
        self.limits = table.limits
        self.on_caller: Callable[[Principal], None] | None = None
        """Called for the first verified request after each lookup of a caller's identity."""
        self._limited_buckets = table.buckets
        self._exchange = DemandExchange(table, metastore, clock, randomness, relay)
        self._limiter = self._exchange.limiter
        self._scheduler = self._exchange.scheduler
        self._callers: dict[str, _Caller] = {}
        self._tenants: dict[str, Tenant] = {}
        table.on_limit_change = self._apply_limit_change

    async def close(self) -> None:
        await self._exchange.close()

    def enter(self, http: HttpRequest, principal: Principal | None) -> asyncio.Future[None] | None:
        """Assign a request to its tenant. Return a future for its turn, or None if it may start.

        `principal` is None for an anonymous request. Raises SlowDown.
        """
        caller = self._callers.get(http.access_key)
        if caller is None or caller.principal is not principal:
            caller = self._load_caller(http, principal)
        http.tenant = tenant = caller.tenant
        tenant.open_requests = count = tenant.open_requests + 1
        scheduler = self._scheduler
        if count <= scheduler.unscheduled_requests_max or (
            tenant is scheduler.undisturbed_tenant and count <= UNDISTURBED_REQUESTS_MAX
        ):
            return None
        return scheduler.enter(tenant, http)

    def throttle(
        self,
        http: HttpRequest,
        principal: Principal | None,
        *,
        is_form: bool = False,
        recheck: CallerCheck | None = None,
    ) -> RequestThrottle | None:
        """Apply the caller's limits, and return the request's throttle if any limit may apply.

        With `is_form`, the caller is not known yet. Root's ListBuckets is exempt, because root needs
        it to sign in to the console and lift a limit. Raises RateLimited, which
        `http.throttle.wait` takes.
        """
        caller = self._callers.get(http.access_key)
        if caller is None or caller.principal is not principal:
            caller = self._load_caller(http, principal)
        limits = caller.limits
        if not (
            self._limited_buckets or limits.request_subjects or limits.byte_subjects or is_form
        ):
            return None
        if not http.bucket and principal is not None and principal.is_root:
            return None
        http.throttle = throttle = RequestThrottle(self._limiter, http.tenant, http.connection)
        throttle.is_caller_unchanged = recheck
        if http.body.size_bytes != 0:
            http.body = PacedBody(http.body, throttle)
        if self._limiter.waiting_bodies > STREAM_ABOVE_WAITING_BODIES:
            http.prefers_stream = True
        throttle.admit_caller(limits)
        return throttle

    async def identify_form_caller(
        self, http: HttpRequest, principal: Principal, recheck: CallerCheck
    ) -> None:
        """Move a form upload from the anonymous tenant to its signer's, and apply those limits.

        Raises RateLimited.
        """
        http.access_key = principal.access_key
        caller = self._load_caller(http, principal)
        tenant = caller.tenant
        http.tenant.open_requests -= 1
        http.tenant = tenant
        tenant.open_requests += 1
        if http.throttle is not None:
            http.throttle.tenant = tenant
            http.throttle.is_caller_unchanged = recheck
            try:
                http.throttle.admit_caller(caller.limits)
            except RateLimited as limited:
                await http.throttle.wait(limited)

    def take_usage(self) -> UsageReport:
        """Return the usage since the previous call, and forget the tenants that are idle."""
        self._limiter.report_rejections()
        report = UsageReport(limits=self._limiter.usage)
        self._limiter.usage = {}
        for tenant in self._tenants.values():
            if (usage := tenant.take_usage()) != Usage():
                report.tenants.setdefault(tenant.name, Usage()).add(usage)
        self._forget_idle_tenants()
        return report

    def _forget_idle_tenants(self) -> None:
        self._callers.clear()
        self._tenants = {key: each for key, each in self._tenants.items() if each.open_requests}

    def _load_caller(self, http: HttpRequest, principal: Principal | None) -> _Caller:
        if len(self._tenants) >= CALLERS_CACHED_MAX:  # nobody has collected the usage for a while
            self._forget_idle_tenants()
        elif len(self._callers) >= CALLERS_CACHED_MAX:
            self._callers.clear()
        if principal is not None and self.on_caller is not None:
            self.on_caller(principal)
        tenant_id, name = identify_tenant(principal)
        tenant = self._tenants.setdefault(tenant_id, Tenant(tenant_id, name))
        tenant.name = name
        caller = _Caller(principal, tenant, find_caller_limits(self._limiter, principal))
        self._callers[http.access_key] = caller
        return caller

    def _apply_limit_change(self, subject: str) -> None:
        self._callers.clear()
        self._limiter.apply_limit_change(subject)
