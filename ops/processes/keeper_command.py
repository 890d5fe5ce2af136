"""`ostraka keeper`: runs a cluster's background jobs and an admin port."""

import asyncio
import contextlib
import logging
import socket
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property, partial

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
from ops.keeper.framework import elections, publisher
from ops.keeper.framework.job import Job
from ops.keeper.framework.roster import REPAIR, ClusterRoster
from ops.keeper.framework.runner import Keeper
from ops.keeper.gc import revision_compaction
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
from placement.membership.leadership import Leadership
from placement.metastore.interface import Compare
from placement.runtime.cpu_pressure import CpuPressure, CpuPressureMeter, no_cpu_pressure
from placement.runtime.supervised_tasks import run_until_first_ends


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
            history_seconds=revision_compaction.REVISION_RETENTION_SECONDS,
        )
        self.duties = BackgroundJobs(clients, roles, encryption, cpu_pressure)
        self.compaction = revision_compaction.RevisionCompaction(clients.membership, clients.clock)
        # A new leader of repair would have to verify the shards again.
        self.elections = elections.Elections(
            clients.membership,
            leadership,
            clients.topology,
            clients.clock,
            self._prepare_term,
            immovable=[REPAIR],
        )
        self._publisher = publisher.StatusPublisher(
            clients.membership, leadership, self.elections, clients.clock
        )

    @cached_property
    def keeper(self) -> Keeper:
        jobs = self.jobs()
        keeper = Keeper(jobs, self._clients.clock, self.duties.conditions, self.elections)
        self.elections.add_jobs(keeper.jobs.values())
        self._publisher.add_jobs(keeper.jobs)
        return keeper

    def jobs(self) -> list[Job]:
        everywhere = partial(Job, election=REPAIR, on_every_keeper=True)
        return [
            *(self._with_fence_check(j) if j.name == "moves" else j for j in self.duties.jobs()),
            everywhere(
                "elections",
                self.elections.work,
                elections.CHECK_INTERVAL_SECONDS,
                is_idle=self.elections.is_idle,
            ),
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
                status=self.departures.status,
            ),
            everywhere("progress", self._publisher.work, publisher.EVERY_SECONDS),
            # Every keeper records when drives were last seen, in case the leader fails together
            # with them.
            everywhere("drive watch", self.duties.last_seen.poll, SIGHTING_SECONDS),
        ]

    def _with_fence_check(self, job: Job) -> Job:
        async def work() -> bool | None:
            if await self._fence.is_intact():
                return await job.work()
            await self._leadership.resign(REPAIR)  # no epoch could be closed in this term
            return False

        return msgspec.structs.replace(job, work=work)

    async def _prepare_term(self, election: str, term: int) -> bool:
        """Prepare for a leadership term, and return False if the term has ended.

        A new term reloads the cluster map, because the watch may lag, and discards the shard scan's
        results from earlier terms. Raises MetastoreUnavailable.
        """
        await self._clients.topology.refresh()
        if election == REPAIR:
            if not await self._fence.begin(term):
                return False
            # Nothing is awaited after this, so the new term never vouches for an earlier scan.
            self.duties.repair.scan.restart()
        return True

    def _repair_leader_preconditions(self) -> tuple[Compare, ...]:
        return self._fence.conditions(uses_single_metastore=self._clients.uses_single_metastore)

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

    async def close(self) -> None:
        await self.duties.close()
        await self.keeper.close()


async def run_cluster_keeper(
    options: KeeperOptions, stop: asyncio.Event, ready: Callable[[], None]
) -> None:
    """Run a cluster's keeper until `stop` is set. Raises OperationFailed."""
    set_log_role("keeper", default_level=logging.INFO)
    settings = options.settings
    assert settings.cluster is not None
    port = AdminApiPort(settings, options.listener, f"keeper {options.name}")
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
        stack.push_async_callback(jobs.close)
        ready()
        print_status(f"ready keeper {options.name}")
        await run_until_first_ends(port.serve_until(stop), jobs.keeper.run())
        if stop.is_set():
            await jobs.finish()
