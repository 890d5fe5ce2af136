"""`ostraka keeper`: runs a cluster's background jobs and an admin port."""

import asyncio
import contextlib
import logging
import socket
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import msgspec

from ops.config.errors import ConfigError
from ops.config.port_options import S3Options
from ops.config.process_settings import (
    NO_ENCRYPTION,
    ClusterSettings,
    EncryptionSettings,
    ProcessSettings,
    process_settings,
)
from ops.keeper.framework.roster import REPAIR, ClusterRoster
from ops.keeper.framework.runner import Job, Keeper, Step
from ops.keeper.gc import revision_compaction
from ops.keeper.job_status import JobStatus
from ops.keeper.jobs import BackgroundJobs
from ops.keeper.metadata_snapshots import SHUTDOWN_TIMEOUT_SECONDS
from ops.keeper.repair.absent_drives import OfflineDriveMonitor
from ops.keeper.repair.drive_last_seen import EVERY_SECONDS as SIGHTING_SECONDS
from ops.keeper.repair.node_runs import NodeProcessIds
from ops.keeper.repair.repair import RepairCoordination
from ops.keeper.repair.term_fence import LeadershipFence
from ops.processes.admin_port import AdminApiPort
from ops.processes.keeper import UPLOAD_BUFFER_COUNT
from ops.processes.output import print_status, set_log_role
from ops.processes.sockets import open_port
from ops.store.clients import Clients, connect_cluster
from ops.store.map_store import MapStore
from placement.errors import MetastoreUnavailable
from placement.membership.leadership import NO_TERM, Leadership
from placement.metastore.interface import Compare
from placement.runtime.cpu_pressure import CpuPressure, CpuPressureMeter, no_cpu_pressure
from placement.runtime.supervised_tasks import cancel_and_wait, gather_all, run_until_first_ends

CHECK_INTERVAL_SECONDS = 1.0
STATUS_PUBLISH_INTERVAL_SECONDS = 2.0
ESTIMATE_PUBLISH_INTERVAL_SECONDS = 10.0
"""How often a job's status is published if only its age, ETA and rate have changed."""
_ESTIMATE_FIELDS = ("age_seconds", "eta_seconds", "per_second")
log = logging.getLogger("ostraka.keeper")


@dataclass(frozen=True, slots=True)
class KeeperOptions:
    """The validated options of a cluster's keeper. Its admin port uses `listener`.

    `grace_seconds` is how long a drive may be offline before it is marked out.
    """

    settings: ProcessSettings
    listener: socket.socket
    grace_seconds: float
    host: str

    @property
    def name(self) -> str:
        """The keeper's name in elections and reports, which must be unique in the cluster."""
        return f"{self.host}:{self.listener.getsockname()[1]}"


def keeper_options(
    cluster: ClusterSettings,
    s3: S3Options,
    bind: str,
    admin_port: int,
    grace_seconds: float,
    host: str,
) -> KeeperOptions:
    """Validate a keeper's options and open its admin port. Raises ConfigError.

    Of `s3`, a keeper uses only the options for TLS, the audit log and encryption.
    """
    shared = S3Options(
        tls_cert=s3.tls_cert,
        tls_key=s3.tls_key,
        audit_log=s3.audit_log,
        audit_authorization_file=s3.audit_authorization_file,
        encrypt_at_rest=s3.encrypt_at_rest,
        vault=s3.vault,
    )
    settings = process_settings(shared.to_config(), "keeper", cluster.cluster_key)
    if grace_seconds < 0:
        raise ConfigError("--grace must not be negative")
    return KeeperOptions(
        msgspec.structs.replace(settings, cluster=cluster, workers=0, region=""),
        open_port(bind, admin_port, "--admin-port"),
        grace_seconds,
        host,
    )


class ClusterJobs:
    """The background jobs of a cluster. Most of them run only while this keeper is their leader."""

    def __init__(
        self,
        clients: Clients,
        leadership: Leadership,
        grace_seconds: float,
        encryption: EncryptionSettings = NO_ENCRYPTION,
        cpu_pressure: CpuPressure = no_cpu_pressure,
    ) -> None:
        assert clients.member is not None
        self._clients = clients
        self._leadership = leadership
        self._terms: dict[str, int] = {}
        """For each job, the leadership term in which this keeper last started it."""
        self._has_worked: set[str] = set()
        """The jobs whose last step this keeper ran as their leader."""
        self._elections = {"last-seen": "sightings"}
        """The election whose winner publishes each job's status."""
        self._published: dict[str, object] = {}
        maps = MapStore(clients.metastore)
        self.departures = OfflineDriveMonitor(
            clients.membership, maps, clients.member.view, clients.clock, grace_seconds
        )
        membership = clients.member.view
        run = f"{leadership.name}/{clients.randomness.token(4).hex()}"
        self._fence = LeadershipFence(clients.membership, clients.metastore, REPAIR, run)
        roles = RepairCoordination(
            ClusterRoster(clients.membership, leadership, run),
            awaited_drives=self.departures.waiting,
            scan_leadership=self._repair_leader_preconditions,
            node_runs=lambda: NodeProcessIds.from_records(membership.nodes, membership.drives),
        )
        self.duties = BackgroundJobs(clients, roles, encryption, cpu_pressure)
        self.duties.departures_status = self.departures.status
        self.compaction = revision_compaction.RevisionCompaction(clients.membership, clients.clock)

    def keeper(self) -> Keeper:
        everywhere = partial(Job, election=REPAIR, on_every_keeper=True)
        jobs = [
            *self.duties.jobs(),
            # Every keeper compacts. A full etcd grants no leases, so a restarted keeper could not
            # become the leader just when compaction is needed.
            everywhere("history", self.compaction.work, revision_compaction.EVERY_SECONDS),
            # Every keeper tracks offline drives, so that a new leader does not restart the grace
            # period.
            Job(
                "departures",
                self._run_offline_drives_job,
                every_seconds=1.0,
                is_idle=lambda _: not self.departures.has_work(),
                on_every_keeper=True,
            ),
            everywhere("progress", self._publish_job_statuses, STATUS_PUBLISH_INTERVAL_SECONDS),
            # Every keeper records when drives were last seen, in case the leader fails together
            # with them.
            everywhere("drive watch", self.duties.last_seen.poll, SIGHTING_SECONDS),
        ]
        self._elections.update({job.name: job.election for job in jobs})
        jobs = [job if job.on_every_keeper else self._require_leadership(job) for job in jobs]
        return Keeper(jobs, self._clients.clock, self.duties.failures, self._can_job_stay_idle)

    def _can_job_stay_idle(self, job: Job, begun: float) -> bool:
        """Return whether a job has no work here, and neither drives nor leaders have changed.

        Drives are checked too, because the failure of a leader's machine may also stall the etcd
        watch that would report the change of leader.
        """
        if job.on_every_keeper:
            is_idle = job.is_idle(begun)
        elif self._leadership.term(job.election) == NO_TERM:
            is_idle = job.name not in self._has_worked  # else its work must be dropped first
        else:
            is_idle = job.name in self._has_worked and job.is_idle(begun)
        is_steady = self._clients.topology.is_stable_since(begun)
        return (
            is_idle and is_steady and self._leadership.has_stable_leader_since(job.election, begun)
        )

    def _require_leadership(self, job: Job) -> Job:
        work, name = job.work, job.election

        async def led() -> bool | None:
            self._has_worked.discard(job.name)
            if job.drop is not None and self._leadership.term(name) != self._terms.get(name):
                await job.drop()  # another keeper may have taken the work over
            if not await self._leadership.try_acquire(name) or not await self._prepare_job_for_term(
                name
            ):
                await asyncio.sleep(CHECK_INTERVAL_SECONDS)
                return False
            if job.name == "moves" and not await self._fence.is_intact():
                await self._leadership.resign(name)  # no epoch could be closed in this term
                return False
            has_more = await self._run_while_leader(name, work)
            self._has_worked.add(job.name)
            if job.step_aside_seconds and (seconds := job.step_aside_seconds()):
                await self._leadership.resign(name)
                await self._clients.clock.sleep(seconds)
            return has_more

        return msgspec.structs.replace(job, work=led)

    async def _prepare_job_for_term(self, name: str) -> bool:
        """Prepare a job for this keeper's leadership term, and return False if the term has ended.

        A new term reloads the cluster map, because the watch may lag, and discards the shard scan's
        results from earlier terms. Raises MetastoreUnavailable.
        """
        term = self._leadership.term(name)
        if self._terms.get(name) != term:
            await self._clients.topology.refresh()
            # Nothing is awaited after this, so the new term never vouches for an earlier scan.
            if name == REPAIR and not await self._fence.begin(term):
                return False
        # Another job with the same leader may have started the term during the refresh.
        if self._terms.get(name) != term and term != NO_TERM:
            if name == REPAIR:
                self.duties.repair.scan.restart()
            self._terms[name] = term
        return term != NO_TERM

    def _repair_leader_preconditions(self) -> tuple[Compare, ...]:
        return self._fence.conditions(uses_single_metastore=self._clients.uses_single_metastore)

    async def _run_while_leader(self, name: str, work: Step) -> bool | None:
        """Run `work`, and cancel it as soon as this keeper may have lost the leadership."""
        task, term = asyncio.ensure_future(work()), self._terms[name]
        try:
            while not task.done():
                await asyncio.wait({task}, timeout=CHECK_INTERVAL_SECONDS)
                if self._leadership.term(name) != term and not task.done():
                    log.warning("stopping the job %s: this keeper is no longer its leader", name)
                    break
            else:
                return task.result()
        finally:
            if not task.done():
                await cancel_and_wait(task)
        return False

    async def finish(self) -> None:
        """At shutdown, copy the last metadata changes to the drives if this keeper leads that
        job.
        """
        with contextlib.suppress(MetastoreUnavailable, TimeoutError):
            async with asyncio.timeout(SHUTDOWN_TIMEOUT_SECONDS):
                leads = await self._leadership.try_acquire("snapshot")
            if leads:
                await self.duties.snapshot.finish()

    async def _run_offline_drives_job(self) -> None:
        leads = await self._leadership.try_acquire("departures")
        await self.departures.work(decides=leads)

    async def _publish_job_statuses(self) -> None:
        # Concurrent writes share one transaction, so each process's watch of the map wakes once.
        await gather_all(
            self._publish_status(name, status)
            for name, status in self.duties.statuses().items()
            if self._elections.get(name, name) in self._leadership.led_jobs
        )

    async def _publish_status(self, name: str, status: JobStatus) -> None:
        fields = msgspec.to_builtins(status)
        version = (
            {
                field: value
                for field, value in fields.items()
                if not field.endswith(_ESTIMATE_FIELDS)
            },
            self._leadership.term(self._elections.get(name, name)),
            round(self._clients.clock.monotonic()) // ESTIMATE_PUBLISH_INTERVAL_SECONDS,
        )
        if version != self._published.get(name):
            self._published.pop(name, None)  # a write that fails may still be applied
            await self._leadership.publish(name, msgspec.json.encode(fields))
            self._published[name] = version


async def run_cluster_keeper(
    options: KeeperOptions, stop: asyncio.Event, ready: Callable[[], None]
) -> None:
    """Run a cluster's keeper until `stop` is set. Raises OperationFailed."""
    set_log_role("keeper", default_level=logging.INFO)
    settings = options.settings
    assert settings.cluster is not None
    port = AdminApiPort(settings, options.listener)
    await port.start()
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(port.stop)
        clients = await connect_cluster(settings.cluster, "keeper", buffers=UPLOAD_BUFFER_COUNT)
        clients.topology.on_format_too_new = stop.set
        port.admit(clients)
        leadership = Leadership(clients.membership, options.name, clients.clock)
        leadership.start()
        stack.push_async_callback(leadership.close)
        jobs = ClusterJobs(
            clients, leadership, options.grace_seconds, settings.encryption, CpuPressureMeter()
        )
        stack.push_async_callback(jobs.duties.close)
        ready()
        print_status(f"ready keeper {options.name}")
        await run_until_first_ends(port.serve_until(stop), jobs.keeper().run())
        if stop.is_set():
            await jobs.finish()
