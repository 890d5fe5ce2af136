"""The one backend of the admin API, for `serve`, gateways and keepers."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace

from ops.admin.backend.deployment import Deployment
from ops.admin.backend.traffic import WorkerTraffic
from ops.admin.bucket_history.changes import ChangeFeedService
from ops.admin.bucket_history.deleted_buckets import DeletedBucketService
from ops.admin.bucket_history.rewinds import RewindService
from ops.admin.bucket_history.settings import BucketHistoryService
from ops.admin.limits import QuotaService, largest_buckets
from ops.admin.lost_objects import LostObjectFinder
from ops.admin.maintenance.stopping import StopAnswer, answer_ok_to_stop
from ops.admin.object_locate import ShardLocator
from ops.admin.rate_limits import RateLimitService
from ops.admin.status import Status
from ops.canary.result import CanaryResult
from ops.config.process_settings import ProcessSettings
from ops.health.assess import assess_health
from ops.health.inputs import HealthInputs
from ops.monitoring.metrics import DriveCounts, StoreCounts
from ops.runtime.process_metrics import ProcessMonitor
from ops.store.clients import Clients
from placement.recovery_speed import RecoverySpeed, parse_recovery_speed
from placement.runtime.certificates import LoadedFile
from placement.runtime.tls import check_loaded_certificates


class AdminBackend:
    """Computes a store's status and metrics, and holds the services of the routes."""

    def __init__(
        self,
        settings: ProcessSettings,
        clients: Clients,
        deployment: Deployment,
        watch: ProcessMonitor,
        canary_result: Callable[[], CanaryResult],
        traffic: WorkerTraffic | None = None,
        service: str = "local",
    ) -> None:
        self._service = service
        self.clients = clients
        self.deployment = deployment
        self.settings = settings
        self._watch = watch
        self._canary_result = canary_result
        self.traffic = traffic or WorkerTraffic(settings, clients)
        self._workers = self.traffic.workers
        self._assess_lock = asyncio.Lock()
        self.limits = QuotaService(clients.metadata, clients.clock)
        self.rate_limits = RateLimitService(clients.metadata)
        self.bucket_history = BucketHistoryService(clients)
        self.bucket_changes = ChangeFeedService(clients.metadata, clients.clock)
        self.rewinds = RewindService(clients.metadata, clients.clock)
        self.deleted_buckets = DeletedBucketService(clients.metadata, clients.clock)
        self.lost_objects = LostObjectFinder(clients, deployment.reports)
        self.object_shards = ShardLocator(clients, deployment.reports)

    async def close(self) -> None:
        """Save the traffic counts, stop background work and close the connections to the workers."""
        await self.deployment.close()
        await self.traffic.close()

    async def status(self) -> Status:
        (inputs, jobs, space), workers_respond, certificates = await asyncio.gather(
            self.deployment.observe(),
            self._workers.any_worker_responds(),
            self.check_certificates(),
        )
        topology, clock = self.clients.topology, self.clients.clock
        inputs = replace(
            inputs,
            now_seconds=clock.now_ns() / 1e9,
            store_time=self.clients.store_clock.state,
            canary=self._canary_result(),
            workers_respond=workers_respond,
            failed_reads=self.traffic.failed_reads.recent_failure_count(clock.monotonic()),
            certificates={**inputs.certificates, self._service: certificates},
            map=topology.map,
            earlier_maps=topology.earlier_maps,
            slow_hardware=topology.slow_hardware,
        )
        # A new map costs CPU time once: neither block the event loop with that, nor do it twice.
        async with self._assess_lock:
            health = await asyncio.to_thread(assess_health, inputs)
        return Status(inputs, health, jobs, space, self._recovery_speed())

    async def check_certificates(self) -> list[LoadedFile]:
        """Return what this process and its workers have loaded, after reloading changed files."""
        return sorted({*check_loaded_certificates(), *await self._workers.check_certificates()})

    async def check_ok_to_stop(self, machines: Sequence[str]) -> StopAnswer:
        """Return whether these machines may stop now. Raises AdminError for an unknown name."""

        async def observe() -> HealthInputs:
            return (await self.status()).inputs

        return await answer_ok_to_stop(observe, self.clients.clock, machines)

    def _recovery_speed(self) -> RecoverySpeed:
        return parse_recovery_speed(self.clients.metadata.quotas.settings.recovery_speed)

    async def counts(self, status: Status | None = None) -> StoreCounts:
        """Return all values for `/metrics`. Pass the `status` if it is already known."""
        status = status or await self.status()
        requests, processes = await asyncio.gather(
            self._workers.request_counts(), self._workers.resource_usage()
        )
        cluster = self.clients.topology.map
        repair, reencoding = status.jobs.repair, status.jobs.reencoding
        counts = StoreCounts(
            requests=requests,
            processes=tuple(processes),
            drives=tuple(status.inputs.reports),
            jobs=status.jobs,
            health=status.health,
            certificates=status.inputs.certificates,
            canary=status.inputs.canary,
            metadata=status.metadata_space,
            database=status.inputs.database,
            repairs_pending=status.health.repairs_pending,
            repairs_done=(repair.rebuilt if repair else 0) + (reencoding.done if reencoding else 0),
            buckets=largest_buckets(self.clients.metadata.quotas),
            tenants=self.traffic.tenants.series.totals,
            recovery_speed=self._recovery_speed(),
            map_epoch=cluster.epoch,
            map_open_epochs=len(cluster.open_epochs),
            data_shards=cluster.scheme.k,
            parity_shards=cluster.scheme.m,
        )
        await self.deployment.add_metrics(counts, self._watch)
        counts.processes = tuple(sorted(counts.processes, key=lambda process: process.name))
        return counts

    async def drive_counts(self) -> tuple[DriveCounts, ...]:
        return await self.deployment.drive_counts(await self._workers.request_counts())
