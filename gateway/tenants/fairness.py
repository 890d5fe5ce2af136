"""Keeps a tenant with many connections from delaying the tenants with few.

A tenant floods while it has many requests at once in some worker. That has no effect while it is
alone. As soon as any worker also serves a light tenant, the flooding tenant's requests wait in a
queue of their own, and only a window of them runs. The queues that all tenants share stay short.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Final

from gateway.http.message import HttpRequest
from gateway.s3.errors import ErrorCode, S3Error
from gateway.tenants.usage import ANONYMOUS_TENANT, Tenant
from gateway.tenants.window import ConcurrencyWindow
from placement.runtime.clock import Clock

LIGHT_REQUESTS_MAX: Final = 12
"""A tenant with more requests at once in one worker is flooding.

This must be below `stages.BATCH_SIZE_MAX`, because a batch of reads ends before the next begins.
"""
UNDISTURBED_REQUESTS_MAX: Final = 64
"""With up to this many requests, a tenant cannot reach admission control's reserve on its own."""
MEMORY_TICKS: Final = 3
"""For how many seconds after its last request a tenant still counts as flooding or as active."""
SLOT_SECONDS_MAX: Final = 0.2
"""A request that takes longer leaves the window. It probably waits for its client or a limit."""
QUEUE_SECONDS_MAX: Final = 5.0
"""A request that has waited this long starts regardless of the window."""
_EXPIRY_INTERVAL_SECONDS: Final = 0.05
_FIRST_ERROR_STATUS: Final = 400


class TenantQueue:
    """The requests of one flooding tenant in one worker, which start as its window allows."""

    def __init__(self, clock: Clock) -> None:
        self._monotonic = clock.monotonic
        self._epoch_offset = clock.machine_ns() / 1e9 - clock.monotonic()
        self._window = ConcurrencyWindow(self._now())
        self._running: dict[HttpRequest, float] = {}
        """When each request in the window started, oldest first."""
        self._waiting: deque[tuple[HttpRequest, asyncio.Future[None], float]] = deque()
        self._timer: asyncio.TimerHandle | None = None

    def enter(self, request: HttpRequest) -> asyncio.Future[None] | None:
        """Return a future for the request's turn, or None if it may start now."""
        request.end_turn = self._leave
        if not self._waiting and len(self._running) < self._window.size:
            self._running[request] = self._now()
            return None
        loop = asyncio.get_running_loop()
        turn = loop.create_future()
        self._waiting.append((request, turn, self._now()))
        if self._timer is None:
            self._timer = loop.call_later(_EXPIRY_INTERVAL_SECONDS, self._expire_slots)
        return turn

    def close(self) -> None:
        """Start all waiting requests."""
        while self._waiting:
            self._start_next(self._now())

    def _now(self) -> float:
        return self._monotonic() + self._epoch_offset

    def _leave(self, request: HttpRequest) -> None:
        began = self._running.pop(request, None)
        if began is None:
            return
        now = self._now()
        self._window.observe(began, now, is_full=bool(self._waiting))
        while self._waiting and len(self._running) < self._window.size:
            self._start_next(now)

    def _start_next(self, now: float) -> None:
        request, turn, queued_at = self._waiting.popleft()
        if not turn.done():
            request.tenant.usage.queued_seconds += now - queued_at
            self._running[request] = now
            turn.set_result(None)

    def _expire_slots(self) -> None:
        now, self._timer = self._now(), None
        for request, began in tuple(self._running.items()):
            if now - began >= SLOT_SECONDS_MAX:
                self._leave(request)
        while self._waiting and now - self._waiting[0][2] >= QUEUE_SECONDS_MAX:
            self._start_next(now)
        if self._waiting:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(_EXPIRY_INTERVAL_SECONDS, self._expire_slots)


class FairScheduler:
    """Decides which of a worker's requests must wait for other tenants.

    `announce` is called when the other workers should learn of a change. From then on, `tick` must
    be called once per second until `is_idle`.
    """

    def __init__(self, clock: Clock, announce: Callable[[], None]) -> None:
        self.unscheduled_requests_max = LIGHT_REQUESTS_MAX
        """`enter` is needed only for a tenant with more open requests. It is 0 during a flood."""
        self.undisturbed_tenant: Tenant | None = None
        """A tenant that is known to flood and need not queue, so that it can mostly skip `enter`."""
        self._clock = clock
        self._announce = announce
        self._flood_ticks: dict[str, int] = {}
        self._light_ticks = 0
        self._other_workers: dict[bytes, tuple[tuple[str, ...], bool]] = {}
        self._flooding: frozenset[str] = frozenset()
        """The tenants that are flooding any worker."""
        self._queues: dict[str, TenantQueue] = {}

    @property
    def flooding_tenants(self) -> tuple[str, ...]:
        """The ids of the tenants that are flooding this worker."""
        return tuple(sorted(self._flood_ticks))

    @property
    def has_light_tenant(self) -> bool:
        """Whether this worker has recently served a tenant beside a flood."""
        return self._light_ticks > 0

    @property
    def is_idle(self) -> bool:
        return not self._flood_ticks and not self._light_ticks

    def enter(self, tenant: Tenant, request: HttpRequest) -> asyncio.Future[None] | None:
        """Return a future for the request's turn, or None if it may start now.

        Raises SlowDown if a flooding tenant would take the room that the worker keeps for others.
        """
        tenant_id = tenant.tenant_id
        if tenant.open_requests > LIGHT_REQUESTS_MAX:
            if request.admission is not None and request.admission.is_using_reserve():
                raise S3Error(ErrorCode.SLOW_DOWN, headers={"Retry-After": "1"})
            is_known = tenant_id in self._flood_ticks
            self._flood_ticks[tenant_id] = MEMORY_TICKS
            if not is_known:
                self._update_queues()
                self._announce()
            if not self._queues:
                self.undisturbed_tenant = tenant
        elif tenant_id not in self._flooding:
            if tenant_id == ANONYMOUS_TENANT:
                request.end_turn = self._record_anonymous_request
            else:
                self._record_light_tenant()
            return None
        queue = self._queues.get(tenant_id)
        return None if queue is None else queue.enter(request)

    def set_other_worker(
        self, worker: bytes, flooding: tuple[str, ...], *, has_light_tenant: bool
    ) -> None:
        """Replace what another worker has published."""
        state = (flooding, has_light_tenant)
        if self._other_workers.get(worker, ((), False)) == state:
            return
        self._other_workers.pop(worker, None)
        if flooding or has_light_tenant:
            self._other_workers[worker] = state
        self._update_queues()

    def tick(self) -> None:
        """Let a second pass, and forget the tenants that have stopped."""
        self._flood_ticks = {each: left - 1 for each, left in self._flood_ticks.items() if left > 1}
        self._light_ticks = max(self._light_ticks - 1, 0)
        self._update_queues()

    def _record_anonymous_request(self, request: HttpRequest) -> None:
        """Count an anonymous request as light only if it succeeded, because anyone can send one."""
        if 0 < request.status < _FIRST_ERROR_STATUS:
            self._record_light_tenant()

    def _record_light_tenant(self) -> None:
        is_known, self._light_ticks = self.has_light_tenant, MEMORY_TICKS
        if not is_known:
            self._update_queues()
            self._announce()

    def _update_queues(self) -> None:
        self.undisturbed_tenant, others = None, self._other_workers.values()
        self._flooding = frozenset(self._flood_ticks).union(*(flooding for flooding, _ in others))
        self.unscheduled_requests_max = 0 if self._flooding else LIGHT_REQUESTS_MAX
        is_contended = self.has_light_tenant or any(has_light for _, has_light in others)
        queued = self._flooding if is_contended else frozenset()
        for tenant_id in self._queues.keys() - queued:
            self._queues.pop(tenant_id).close()
        for tenant_id in queued - self._queues.keys():
            self._queues[tenant_id] = TenantQueue(self._clock)
