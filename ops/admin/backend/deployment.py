"""The interface through which the admin backend observes a `serve` store or a cluster."""

from typing import NamedTuple, Protocol

from gateway.metrics import RequestCounts
from ops.admin.drives.service import DriveService
from ops.health.inputs import HealthInputs
from ops.keeper.job_status import JobStatuses
from ops.monitoring.metrics import DriveCounts, StoreCounts
from ops.runtime.process_metrics import MetadataStats, ProcessMonitor
from storage_node.interface import DriveReport


class DeploymentObservation(NamedTuple):
    """The health inputs, job statuses and metadata space that a deployment reports."""

    inputs: HealthInputs
    jobs: JobStatuses
    metadata_space: MetadataStats | None


class Deployment(Protocol):
    """Provides status and metrics, hiding whether the store is a single machine or a cluster."""

    @property
    def drives(self) -> DriveService: ...

    async def why_unready(self) -> str:
        """Return why clients should not be sent to this process, or "" if they should.

        The metadata store must respond, and m + 1 drives must be online. Full drives count, because
        clients can still read from them and free space.
        """
        ...

    async def observe(self) -> DeploymentObservation: ...

    async def reports(self) -> tuple[DriveReport, ...]:
        """Return one report for every drive in the cluster map."""
        ...

    async def drive_counts(self, requests: RequestCounts) -> tuple[DriveCounts, ...]:
        """Return each drive's I/O counters. `requests` has the reads that bypassed the node."""
        ...

    async def add_metrics(self, counts: StoreCounts, watch: ProcessMonitor) -> None:
        """Add this process's counters and any deployment-specific metrics to `counts`."""
        ...

    async def etcd_version(self) -> str:
        """Return etcd's version, or "" if there is no etcd or it does not respond."""
        ...

    async def regions(self) -> dict[str, str]:
        """Return the S3 region of each machine that `ostraka up` runs."""
        ...

    async def close(self) -> None: ...
