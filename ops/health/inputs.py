"""The observations from which a store's health is computed."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from gateway.metadata.slow_hardware import SlowHardwareRecord
from ops.canary.result import CanaryResult
from ops.health.keeper_findings import KeeperFindings
from ops.health.node_traffic import NodeTraffic
from ops.keeper.repair.node_runs import NodeProcessIds
from ops.keeper.writer_reports import WriterReport
from ops.store.time.rules import StoreTime
from placement.cluster_map import ClusterMap
from placement.ids import DriveId
from placement.membership.conflicts import NameConflict
from placement.membership.records import DriveRecord
from placement.metastore.postgres.statistics import DatabaseStatistics
from placement.runtime.certificates import LoadedFile
from storage_node.interface import DriveReport

NODE_OFFLINE_REASON = "its node is offline"
"""The `reason` in the report of a drive whose node does not respond."""
NOT_ON_NODE_REASON = "its node no longer has it"
"""The `reason` for a drive that no node has registered, although its last node responds."""
REASONS_WITHOUT_PATH = (NODE_OFFLINE_REASON, NOT_ON_NODE_REASON)


@dataclass(frozen=True, slots=True)
class LastKnownDriveState:
    """The last known state of a drive. `at_seconds` is None until the keeper records the outage."""

    path: str
    shards: int
    at_seconds: float | None


@dataclass(frozen=True, slots=True)
class EmptyDirectory:
    """An empty directory at the path of a lost drive."""

    is_mount: bool
    is_on_same_filesystem: bool
    """Whether the lost drive was on this same filesystem. That rules out a failed mount."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalMetadata:
    """The state of the metadata store of `serve`: a local database and a log on the drives."""

    directory: str = ""
    responds: bool = True
    is_full: bool = False
    size_bytes: int = 0
    quota_bytes: int = 0
    """The database's size plus the free space of its disk. 0 if unknown."""
    lost_key_file: str = ""
    """The path of the cluster key file if that file no longer holds the key in use, or else ""."""
    is_copied_to_drives: bool = True
    """Whether the metadata snapshot on the drives is recent enough to remove a drained drive.

    Until then, the drained drive may hold the only copies of recent log records.
    """


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdMember:
    """One member of etcd. Under `ostraka up` its name is the name of its machine."""

    name: str
    machine: str = ""
    """The physical machine, if the member has published one."""
    is_online: bool = True
    """Whether the member responds and is in contact with the leader."""
    is_voter: bool = True
    is_corrupt: bool = False
    size_bytes: int = 0
    in_use_bytes: int = 0
    quota_bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedEtcdState:
    """The observed state of etcd, which holds cluster membership and, by default, all metadata."""

    responds: bool = True
    """Whether a linearizable read succeeded, which requires a quorum."""
    members: Sequence[EtcdMember] = ()
    intended_voters: int = 0
    """The number of voting etcd members that are required for the store's health to be `ok`."""
    is_full: bool = False
    """Whether the NOSPACE alarm is active."""
    is_corrupt: bool = False
    """Whether the CORRUPT alarm is active."""
    has_checksums: bool = True
    """Whether records have checksums. After an upgrade, an operator must enable them."""

    @property
    def quorum_margin(self) -> int | None:
        """The number of further members that can fail. Negative without a quorum; None if no member is known."""
        voters = [member for member in self.members if member.is_voter]
        if not voters:
            return None
        margin = sum(member.is_online for member in voters) - (len(voters) // 2 + 1)
        # The read is the proof. Members that this process cannot reach may still be part of the quorum.
        return max(margin, 0) if self.responds else min(margin, -1)


@dataclass(frozen=True, slots=True, kw_only=True)
class ObservedDatabase:
    """The observed state of a cluster's PostgreSQL. The defaults mean that there is none."""

    holds_records: bool = False
    responds: bool = True
    """False if PostgreSQL holds the metadata and this process cannot read it."""
    writers: Sequence[WriterReport] = ()
    move_step: str = ""
    """The step of the metadata move from etcd to PostgreSQL, or "" if none is under way."""
    move_copied: int = 0
    move_obstacle: str = ""
    processes_without_url: Sequence[str] = ()
    """The gateways and keepers that were started without `--metadata`."""

    @property
    def is_or_will_be_used(self) -> bool:
        """Whether the metadata is in PostgreSQL, or is being moved there."""
        return self.holds_records or bool(self.move_step)

    @property
    def active_writer(self) -> WriterReport | None:
        return next((writer for writer in self.writers if writer.is_serving), None)

    @property
    def url(self) -> str:
        """The database's URL without the password, or "" if no writer runs."""
        return (
            self._most_complete_writer_report.database if self._most_complete_writer_report else ""
        )

    @property
    def statistics(self) -> DatabaseStatistics | None:
        return (
            self._most_complete_writer_report.statistics
            if self._most_complete_writer_report
            else None
        )

    @property
    def _most_complete_writer_report(self) -> WriterReport | None:
        return max(
            self.writers, key=lambda one: (one.statistics is not None, one.is_serving), default=None
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class HealthInputs:
    """Everything that health depends on. Only `metadata` is required when the metadata store does not respond."""

    metadata: LocalMetadata | ObservedEtcdState
    database: ObservedDatabase = ObservedDatabase()
    now_seconds: float = 0.0
    map: ClusterMap | None = None
    earlier_maps: Sequence[ClusterMap] = ()
    """The earlier cluster maps whose shards may not all have been moved yet."""
    reports: Sequence[DriveReport] = ()
    """One report for each drive of the map. In a cluster the path is `NODE:PATH`."""
    keeper: KeeperFindings = field(default_factory=KeeperFindings)
    canary: CanaryResult = field(default_factory=CanaryResult)
    workers_respond: bool = True
    """Whether any of this gateway's worker processes responds. The canary does not test them."""
    lacks_gateway: bool = False
    """Whether a cluster's nodes report that no gateway is connected to them."""
    traffic: Mapping[str, NodeTraffic] = field(default_factory=dict)
    has_skipped_drives: bool = False
    """Whether a write may have skipped a working drive since the last shard scan began."""
    failed_reads: int = 0
    """The number of client reads at this gateway in the last minute that found too few intact
    shards although all drives were online.
    """
    last_seen: Mapping[DriveId, LastKnownDriveState] = field(default_factory=dict)
    empty_directories: Mapping[DriveId, EmptyDirectory] = field(default_factory=dict)
    self_created_paths: frozenset[str] = frozenset()
    """The drive directories that `serve --drives N` created, which it refills if empty."""
    node_runs: NodeProcessIds = field(default_factory=NodeProcessIds)
    """The run id, which changes at each restart, of every node that is registered in etcd."""
    registered_drives: Sequence[DriveRecord] = ()
    name_conflicts: Sequence[NameConflict] = ()
    slow_hardware: SlowHardwareRecord = field(default_factory=SlowHardwareRecord)
    unused_drives: int = 0
    """The number of registered drives that are not in the map."""
    clock_offsets: Mapping[str, float] = field(default_factory=dict)
    """The seconds by which each machine's clock, including ours, is ahead of ours."""
    certificates: Mapping[str, Sequence[LoadedFile]] = field(default_factory=dict)
    """The certificate files that each service has loaded."""
    unfinished_rotation: str = ""
    """The command of `ostraka admin secrets` that is running or was interrupted."""
    store_time: StoreTime | None = None
    versions: Mapping[str, str] = field(default_factory=dict)
    """The Ostraka build that each process runs."""

    @property
    def is_metadata_readable(self) -> bool:
        """Whether both the cluster membership and the object metadata can be read."""
        return self.metadata.responds and self.database.responds
