"""Observes a single-machine store from its keeper process."""

import asyncio
import contextlib
import os
from dataclasses import replace

from gateway.metrics import DriveReads, RequestCounts
from ops.admin.backend.deployment import DeploymentObservation
from ops.admin.backend.readiness import why_store_is_unready
from ops.admin.drives.serve import ServeDriveService
from ops.admin.observations import (
    describe_empty_drive_directories,
    key_file_path_if_lost,
    last_known_drive_states,
)
from ops.config.process_settings import NODE, ProcessSettings
from ops.health.inputs import HealthInputs, LocalMetadata
from ops.health.keeper_findings import keeper_findings_of
from ops.keeper.job_status import JobStatuses, ReplacedMetadataFile
from ops.keeper.jobs import BackgroundJobs
from ops.monitoring.drive_counts import commit_counts, drive_counts, shard_commit_counts
from ops.monitoring.metrics import DriveCounts, StoreCounts
from ops.monitoring.process_counters import MonotonicCounters
from ops.runtime.process_metrics import CommitStats, ProcessMonitor
from ops.store.clients import Clients
from ops.store.empty_directories import EmptyDirectoryFinder
from ops.store.metadata_room import read_storage_process_usage
from placement.cluster_map import DriveState
from placement.errors import MetastoreUnavailable, PeerUnavailable
from placement.membership.rotation import read_rotations
from placement.metastore.sqlite.damage import REPLACED_SUFFIX
from storage_node.interface import DriveReport

FIRST_SCAN_WAIT_SECONDS = 3.0
"""For this long after the keeper starts, a status request waits for the first shard scan."""
FIRST_SCAN_POLL_SECONDS = 0.02


class ServeDeployment:
    """The `Deployment` of `ostraka serve`: one storage process, and jobs that run in this process."""

    def __init__(
        self, settings: ProcessSettings, clients: Clients, jobs: BackgroundJobs, started_at: float
    ) -> None:
        """`started_at` is the monotonic time at which the keeper's jobs started."""
        self._settings = settings
        self._clients = clients
        self._jobs = jobs
        self._first_scan_deadline = started_at + FIRST_SCAN_WAIT_SECONDS
        self._grown = MonotonicCounters()
        self._empty_directories = EmptyDirectoryFinder()
        self.drives = ServeDriveService(clients, settings.directory, self._job_statuses)

    async def why_unready(self) -> str:
        return await why_store_is_unready(self._clients)

    async def _wait_for_first_scan(self) -> None:
        """Wait briefly, so that a small store is not reported as unverified just after its start."""
        clock, progress = self._clients.clock, self._jobs.repair.scan.progress
        while not progress.epoch and clock.monotonic() < self._first_scan_deadline:
            await clock.sleep(FIRST_SCAN_POLL_SECONDS)

    async def observe(self) -> DeploymentObservation:
        await self._wait_for_first_scan()
        directory = self._settings.directory
        try:
            reports = await self.reports()
            space = (await read_storage_process_usage(self._clients)).metadata
            has_marks = await self._jobs.repair.scan.has_damage_marks()
            # A new drive may be lost before the keeper's next poll. With no record of its
            # filesystem, an empty directory in its place would look like a failed mount.
            await self._jobs.last_seen.poll()
            last_seen = await self._jobs.last_seen.last_seen_states()
            rotations = await read_rotations(self._clients.membership)
            is_draining = any(
                drive.state is DriveState.DRAINING for drive in self._clients.topology.map.drives
            )
            is_copied = not is_draining or await self.drives.snapshot_has_current_map()
        except PeerUnavailable, MetastoreUnavailable:
            metadata = LocalMetadata(directory=directory, responds=False)
            return DeploymentObservation(
                HealthInputs(metadata=metadata), self._job_statuses(), None
            )
        empty = await self._empty_directories.find(reports)
        jobs = self._job_statuses()
        keeper = keeper_findings_of(jobs)
        inputs = HealthInputs(
            metadata=LocalMetadata(
                directory=directory,
                is_full=bool(space and space.full),
                size_bytes=space.size_bytes if space else 0,
                quota_bytes=space.quota_bytes if space else 0,
                is_copied_to_drives=is_copied,
                lost_key_file=await asyncio.to_thread(
                    key_file_path_if_lost, directory, self._clients.key_chain.cluster_key
                ),
            ),
            reports=reports,
            unfinished_rotation=rotations.unfinished_command,
            keeper=replace(keeper, repairs_pending=max(keeper.repairs_pending, int(has_marks))),
            last_seen=last_known_drive_states(last_seen, is_current=True),
            empty_directories=describe_empty_drive_directories(empty, last_seen),
            self_created_paths=frozenset(d.path for d in self._settings.drives if d.may_adopt),
        )
        return DeploymentObservation(inputs, jobs, space)

    async def reports(self) -> tuple[DriveReport, ...]:
        return await self._clients.node.reports()

    def _job_statuses(self) -> JobStatuses:
        jobs = self._jobs.statuses()
        assert jobs.repair is not None
        former = f"{self._settings.directory}/metadata/metadata.sqlite{REPLACED_SUFFIX}"
        with contextlib.suppress(OSError):
            # The file's ctime is the time at which it was renamed.
            jobs.repair.former_metadata = ReplacedMetadataFile(former, os.stat(former).st_ctime)
        return jobs

    async def add_metrics(self, counts: StoreCounts, watch: ProcessMonitor) -> None:
        counts.node = NODE
        counts.processes += (watch.counts(),)
        with contextlib.suppress(PeerUnavailable, MetastoreUnavailable):
            storage = await read_storage_process_usage(self._clients)
            counts.processes += (storage, *storage.children)
            counts.drive_counts, shards = await self._node_counts(counts.drives, counts.requests)
            own = storage.commits.get("metadata", CommitStats(0, 0, 0.0))
            metadata = commit_counts("metadata", own, self._grown)
            counts.commits = {"shards": shards, "metadata": metadata}

    async def drive_counts(self, requests: RequestCounts) -> tuple[DriveCounts, ...]:
        return (await self._node_counts(await self.reports(), requests))[0]

    async def _node_counts(
        self, reports: tuple[DriveReport, ...], requests: RequestCounts
    ) -> tuple[tuple[DriveCounts, ...], CommitStats]:
        stats = await self._clients.node.stats()
        drives = drive_counts(reports, stats, self._grown)
        for report, counts in zip(reports, drives, strict=True):
            direct = requests.drive_reads.get(report.drive.hex(), DriveReads())
            own = self._clients.node.direct_reads.get(report.drive, DriveReads())
            counts.operations["get"] += direct.reads + own.reads
            counts.seconds["get"] += direct.seconds + own.seconds
            counts.bytes["get"] += direct.read_bytes + own.read_bytes
        return tuple(drives), shard_commit_counts(stats, self._grown)

    async def etcd_version(self) -> str:
        return ""

    async def regions(self) -> dict[str, str]:
        return {}

    async def close(self) -> None:
        """Do nothing, because a `serve` store is observed without background tasks."""
