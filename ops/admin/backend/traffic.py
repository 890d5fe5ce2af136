"""Samples the requests of this machine's workers, for the traffic history and for health."""

import math
from collections import deque
from typing import Final

from gateway.metrics import RequestCounts
from gateway.tenants.usage import UsageReport
from ops.admin.backend.workers import GatewayWorkers
from ops.admin.tenant_usage import TenantUsageLog
from ops.config.process_settings import ProcessSettings
from ops.store.clients import Clients
from ops.trends.traffic_log import TrafficLog

_FAILED_READS_WINDOW_SECONDS: Final = 60.0
_SAMPLES_MAX: Final = 256
_OUTAGE_MARGIN_SECONDS = 2.0
"""How long reads may still fail after a drive returns, until the workers' next poll sees it."""


class FailedReadTracker:
    """Tracks how many client reads recently found too few intact shards although all drives were online.

    The scrub may need weeks to reach such an object, so until then the failed read is the only evidence.
    """

    def __init__(self) -> None:
        self._total = 0
        self._sampled_at = -math.inf  # the first sample is only a baseline
        self._failures: deque[tuple[float, int]] = deque(maxlen=_SAMPLES_MAX)

    def sample(self, total: int, now: float, outage_seen_at: float) -> None:
        """Record the workers' running total of failed reads.

        Failures are ignored if a drive was offline since the previous sample, however briefly,
        because they end when the drive returns.
        """
        if total > self._total and outage_seen_at + _OUTAGE_MARGIN_SECONDS < self._sampled_at:
            self._failures.append((now, total - self._total))
        self._total, self._sampled_at = max(total, self._total), now

    def recent_failure_count(self, now: float) -> int:
        """Return the number of failures in the last minute."""
        return sum(count for at, count in self._failures if now - at < _FAILED_READS_WINDOW_SECONDS)


class WorkerTraffic:
    """Samples the gateway workers' counters, to record traffic history and track failed reads."""

    def __init__(self, settings: ProcessSettings, clients: Clients) -> None:
        self._clients = clients
        self.tenants = TenantUsageLog(clients.metastore, clients.clock, clients.randomness)
        self.workers = GatewayWorkers(settings, self.tenants.add)
        self.failed_reads = FailedReadTracker()
        self._log = TrafficLog(clients.metastore, clients.clock, clients.randomness, self._sample)

    def start(self) -> None:
        """Sample the workers every few seconds. A process without workers does not call this."""
        self._log.start()

    async def close(self) -> None:
        """Save the traffic counts, and close the connections to the workers."""
        await self._log.close()
        await self.workers.close()

    async def read_tenant_usage(self) -> UsageReport:
        """Return the last minute's usage on all gateways. This gateway's part is up to date."""
        await self.workers.request_counts()
        return await self.tenants.read_store_usage()

    async def _sample(self) -> RequestCounts:
        total, clients = await self.workers.request_counts(), self._clients
        self.failed_reads.sample(
            total.unreadable_reads,
            clients.clock.monotonic(),
            clients.topology.health.outage_seen_at,
        )
        if clients.member is not None:  # `serve` has no other gateway to tell
            await self.tenants.publish_if_due()
        return total
