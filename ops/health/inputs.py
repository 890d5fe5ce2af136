"""The observations from which a store's health is computed."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from ops.canary.result import CanaryResult
from ops.health.keeper_findings import KeeperFindings
from placement.cluster_map import ClusterMap
from placement.ids import DriveId
from storage_node.interface import DriveReport

NODE_AWAY = "its node is offline"
"""The `reason` in the report of a drive whose node does not respond."""


@dataclass(frozen=True, slots=True)
class LastSeen:
    """A drive as it was last seen online. `at_seconds` is None until the keeper has recorded the outage."""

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
    """The metadata store of `serve`: a database in the store's directory, and a log on the drives."""

    directory: str = ""
    responds: bool = True
    is_full: bool = False
    size_bytes: int = 0
    quota_bytes: int = 0
    """The database's size plus the free space of its disk. 0 if unknown."""
    lost_key_file: str = ""
    """The path of the cluster key's file, if it no longer holds the key that is in use."""
    is_copied_to_drives: bool = True
    """False while a drained drive may hold the only copies of recent log records, and so cannot be removed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EtcdMember:
    """One member of etcd. Under `ostraka up` its name is the name of its machine."""

    name: str
    is_online: bool = True
    """Whether it responds and is in contact with the leader."""
    is_voter: bool = True
    is_corrupt: bool = False
    size_bytes: int = 0
    quota_bytes: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Etcd:
    """The metadata store of a cluster."""

    responds: bool = True
    """Whether a linearizable read succeeded, which requires a quorum."""
    members: Sequence[EtcdMember] = ()
    is_full: bool = False
    """Whether the NOSPACE alarm is active."""
    is_corrupt: bool = False
    """Whether the CORRUPT alarm is active."""
    has_checksums: bool = True
    """False in an upgraded cluster until an operator turns the checksums of records on."""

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
class HealthInputs:
    """Everything that health depends on. Only `metadata` is required when the metadata store does not respond."""

    metadata: LocalMetadata | Etcd
    now_seconds: float = 0.0
    map: ClusterMap | None = None
    earlier_maps: Sequence[ClusterMap] = ()
    """The maps of the open epochs: shards may still be where these placed them."""
    reports: Sequence[DriveReport] = ()
    """One report for each drive of the map. In a cluster the path is `NODE:PATH`."""
    keeper: KeeperFindings = field(default_factory=KeeperFindings)
    canary: CanaryResult = field(default_factory=CanaryResult)
    workers_respond: bool = True
    """False if none of this gateway's worker processes responds. The canary does not pass through them."""
    failed_reads: int = 0
    """Client reads at this gateway in the last minute that found too few intact shards with all drives online."""
    last_seen: Mapping[DriveId, LastSeen] = field(default_factory=dict)
    empty_directories: Mapping[DriveId, EmptyDirectory] = field(default_factory=dict)
    self_created_paths: frozenset[str] = frozenset()
    """Directories that `serve --drives N` created. The store adopts an empty one without a command."""
    registered_nodes: frozenset[str] = frozenset()
    """Nodes whose lease in etcd is alive."""
    unused_drives: int = 0
    """The number of registered drives that are not in the map."""
    clock_offsets: Mapping[str, float] = field(default_factory=dict)
    """By machine: how many seconds its clock is ahead of the observer's. The observer's machine is included."""
    versions: Mapping[str, str] = field(default_factory=dict)
    """By process: the build of Ostraka that it runs."""
