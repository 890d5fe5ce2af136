"""Observes a cluster through etcd, its nodes and the progress that its keepers publish."""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import msgspec

from gateway.metrics import RequestCounts
from ops.admin.backend.database import DatabaseObserver
from ops.admin.backend.deployment import DeploymentObservation
from ops.admin.backend.readiness import READY_TIMEOUT_SECONDS
from ops.admin.drives.service import DriveService
from ops.admin.drives.views import cluster_drive_reports
from ops.admin.observations import (
    NodeInfoCollector,
    count_intended_voters,
    describe_empty_drive_directories,
    etcd_database_sizes,
    have_writes_skipped_drives,
    last_known_drive_states,
    summarize_etcd,
)
from ops.health.inputs import HealthInputs
from ops.health.keeper_findings import KeeperFindings, keeper_findings_of
from ops.health.readiness import why_clock_is_unready, why_drives_are_unready
from ops.keeper.job_status import JobStatuses, read_job_statuses
from ops.keeper.repair.drive_last_seen import LastSeenDrives, read_last_seen
from ops.keeper.repair.node_runs import NodeProcessIds
from ops.monitoring.drive_counts import CommitTotals, drive_counts
from ops.monitoring.metrics import DriveCounts, StoreCounts
from ops.monitoring.process_counters import MonotonicCounters
from ops.runtime.process_metrics import MetadataStats, ProcessMonitor
from ops.store.clients import Clients
from ops.store.metadata_age import read_metadata_state
from placement.errors import MetastoreUnavailable, PeerUnavailable
from placement.membership.certificate_reports import read_certificate_reports
from placement.membership.conflicts import NameConflict, read_name_conflicts
from placement.membership.machines import read_member_machines
from placement.membership.movable_records import EtcdOrPostgresMetastore
from placement.membership.records import CLUSTER, MachineRecord, read_machines
from placement.membership.rotation import read_rotations
from placement.metastore.etcd.store import EtcdMetastore
from placement.metastore.interface import Range
from placement.runtime.certificates import LoadedFile
from storage_node.interface import DriveReport


class _PublishedStatus(NamedTuple):
    """The status of jobs, drives and machines that the cluster's processes have stored in etcd."""

    jobs: JobStatuses
    last_seen: LastSeenDrives
    machines: Collection[MachineRecord] = ()
    name_conflicts: Sequence[NameConflict] = ()
    member_machines: Mapping[str, str] | None = None
    certificates: Mapping[str, Sequence[LoadedFile]] = {}
    unfinished_rotation: str = ""


class ClusterDeployment:
    """The `Deployment` of a cluster: many nodes, and jobs that run in other processes."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._grown = MonotonicCounters()
        self._commits = CommitTotals()
        self._surveyor = NodeInfoCollector(clients)
        assert isinstance(clients.metastore, EtcdOrPostgresMetastore)
        self._database = DatabaseObserver(clients.membership, clients.metastore, clients.clock)
        self.drives = DriveService(clients)

    async def close(self) -> None:
        await self._surveyor.close()
        await self._database.close()

    async def why_unready(self) -> str:
        topology = self._clients.topology
        if self._clients.uses_single_metastore:
            try:
                async with asyncio.timeout(READY_TIMEOUT_SECONDS):
                    await self._clients.metastore.range(Range(CLUSTER, keys_only=True))
            except MetastoreUnavailable, TimeoutError:
                return "etcd does not respond: check that a majority of its members is running"
        elif reason := await self._database.why_unready():
            return reason
        drives = topology.map.drives
        reached = {drive.slot for drive in drives if drive.drive_id not in topology.offline}
        return why_drives_are_unready(
            len(reached | topology.health.writable), len(drives), topology.map.scheme.m
        ) or why_clock_is_unready(self._surveyor.recent_clock_offsets())

    async def observe(self) -> DeploymentObservation:
        store, member = self._clients.membership, self._clients.member
        assert isinstance(store, EtcdMetastore)
        assert member is not None
        records, statuses, database, reports, survey = await asyncio.gather(
            self._read_published_status(),
            store.maintenance.statuses(),
            self._database.observe(),
            self.reports(),
            self._surveyor.survey(),
        )
        published = records or _PublishedStatus(JobStatuses(), {})
        jobs, last_seen, machines, name_conflicts, member_machines, certificates, _ = published
        has_skipped_drives = True
        keeper, etcd_responds = keeper_findings_of(jobs), records is not None
        if etcd_responds and database.responds:
            try:
                keeper = await self._with_current_deletion_hold(keeper)
                has_skipped_drives = await have_writes_skipped_drives(
                    self._clients.metastore, self._clients.topology.map, reports
                )
            except MetastoreUnavailable:
                if database.holds_records:
                    database = replace(database, responds=False)
                else:
                    etcd_responds = False
        hosts = {node.host for node in member.view.nodes.values()}
        runs = NodeProcessIds.from_records(member.view.nodes, member.view.drives)
        placed = {drive.drive_id for drive in self._clients.topology.map.drives}
        etcd = summarize_etcd(
            statuses,
            responds=etcd_responds,
            holds_records=not database.holds_records,
            machines=member_machines,
        )
        serves_requests = database.responds if database.holds_records else etcd_responds
        inputs = HealthInputs(
            metadata=replace(
                etcd,
                has_checksums=store.writes_checksums,
                intended_voters=count_intended_voters(statuses, machines, hosts),
            ),
            database=replace(
                database, processes_without_url=sorted(survey.clients_without_database)
            ),
            reports=reports if serves_requests else (),
            keeper=keeper,
            last_seen=last_known_drive_states(last_seen, is_current=False),
            empty_directories=describe_empty_drive_directories(survey.empty_directories, last_seen),
            node_runs=replace(runs, by_node={**runs.by_node, **survey.runs}),
            registered_drives=list(member.view.drives.values()),
            name_conflicts=name_conflicts,
            unused_drives=len(member.view.drives.keys() - placed),
            clock_offsets=survey.clock_offsets,
            certificates={**certificates, **survey.certificates},
            unfinished_rotation=published.unfinished_rotation,
            versions=survey.versions,
            lacks_gateway=survey.lacks_gateway,
            traffic=survey.traffic,
            has_skipped_drives=has_skipped_drives,
        )
        if not database.holds_records:
            return DeploymentObservation(inputs, jobs, etcd_database_sizes(statuses))
        sizes = database.statistics
        space = MetadataStats(sizes.size_bytes, sizes.size_bytes, 0, full=False) if sizes else None
        return DeploymentObservation(inputs, jobs, space)

    async def reports(self) -> tuple[DriveReport, ...]:
        return await cluster_drive_reports(self._clients)

    async def drive_counts(self, requests: RequestCounts) -> tuple[DriveCounts, ...]:

        async def query(name: str, node: Any) -> list[DriveCounts]:
            try:
                async with asyncio.timeout(READY_TIMEOUT_SECONDS):
                    stats, reports = await asyncio.gather(node.stats(), node.reports())
            except PeerUnavailable, TimeoutError:
                return []
            named = [msgspec.structs.replace(one, path=f"{name}:{one.path}") for one in reports]
            return drive_counts(named, stats, self._grown)

        responses = await asyncio.gather(*(query(*one) for one in self._clients.live_nodes.items()))
        return tuple(drive for response in responses for drive in response)

    async def etcd_version(self) -> str:
        store = self._clients.membership
        assert isinstance(store, EtcdMetastore)
        try:
            async with asyncio.timeout(READY_TIMEOUT_SECONDS):
                return str((await store.status()).version)
        except MetastoreUnavailable, TimeoutError:
            return ""

    async def regions(self) -> dict[str, str]:
        machines = (await read_machines(self._clients.membership)).values()
        return {machine.name: machine.region for machine in machines if machine.region}

    async def add_metrics(self, counts: StoreCounts, watch: ProcessMonitor) -> None:
        counts.processes += (watch.counts(self._clients.commits()),)
        for process in counts.processes:
            self._commits.record(process.name, process.commits)
        counts.commits = {"metadata": self._commits.total("metadata")}
        counts.metadata_reads = self._commits.total("reads")

    async def _with_current_deletion_hold(self, keeper: KeeperFindings) -> KeeperFindings:
        """Update `keeper` with whether shard deletion is paused. Raises MetastoreUnavailable.

        Deletion pauses after a metadata rebuild, and the keeper's own report lags by seconds.
        """
        state = await read_metadata_state(self._clients.metastore)
        assert self._clients.member is not None
        if state is None or state.record.cluster_id != self._clients.member.record.cluster_id:
            return keeper  # the keeper then holds deletion without a record
        if state.rebuilt and state.rebuilt.running:
            return keeper
        is_held, is_behind = bool(state.rebuilt), bool(state.rebuilt and state.rebuilt.behind)
        return replace(keeper, is_deletion_held=is_held, is_metadata_behind=is_behind)

    async def _read_published_status(self) -> _PublishedStatus | None:
        """Read the status of jobs, drives and machines. Return None if etcd does not respond."""
        try:
            # Reading the cluster's record also tells the client whether checksums were turned on.
            membership = self._clients.membership
            await membership.get_many([CLUSTER])
            return _PublishedStatus(
                await read_job_statuses(membership),
                await read_last_seen(membership),
                (await read_machines(membership)).values(),
                await read_name_conflicts(membership),
                await read_member_machines(membership),
                await read_certificate_reports(membership),
                (await read_rotations(membership)).unfinished_command,
            )
        except MetastoreUnavailable:
            return None
