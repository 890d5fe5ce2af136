"""Collects the health inputs from etcd, the storage nodes and the keeper's records."""

import asyncio
import socket
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from ops.build import EARLIER_RELEASE_BUILD_ID
from ops.health.inputs import (
    NODE_OFFLINE_REASON,
    EmptyDirectory,
    EtcdMember,
    LastKnownDriveState,
    ObservedEtcdState,
)
from ops.health.node_traffic import NodeTraffic
from ops.health.system_rules import CLOCK_SKEW_SECONDS_MAX
from ops.keeper.repair.catch_up.records import MARKS_TAKEN_KEY
from ops.keeper.repair.damage_marks import has_marks
from ops.keeper.repair.drive_last_seen import LastSeenDrives
from ops.runtime.process_metrics import MetadataStats
from ops.store.clients import Clients
from ops.store.drive_reports import REPORT_TIMEOUT_SECONDS
from ops.store.empty_directories import EmptyPath
from ops.store.key_file import read_cluster_key
from placement.cluster_map import ClusterMap, DriveState
from placement.errors import PeerUnavailable
from placement.ids import DriveId
from placement.key_chain import includes_key
from placement.membership.records import MachineRecord, target_member_count
from placement.metastore.etcd import AlarmKind, MemberStatus, headroom_bytes
from placement.metastore.interface import Metastore
from placement.runtime.certificates import LoadedFile
from placement.runtime.user_files import UserFileError
from storage_node.drive.recovery import read_boot_id
from storage_node.interface import WRITABLE, DriveReport, NodeInterface

_CLOCKS_MAX_AGE_SECONDS: Final = 15.0


def summarize_etcd(
    statuses: Sequence[MemberStatus],
    *,
    responds: bool,
    holds_records: bool = True,
    machines: Mapping[str, str] | None = None,
) -> ObservedEtcdState:
    """Summarize the members' statuses. `responds` says whether a linearizable read succeeded.

    Ostraka's write limit applies only while etcd holds the object metadata. `machines` has the
    members' published machines.
    """
    if not any(status.reachable for status in statuses):
        return ObservedEtcdState(responds=responds)
    alarms = {alarm for status in statuses for alarm in status.alarms}
    corrupt = {alarm.member_id for alarm in alarms if alarm.kind is AlarmKind.CORRUPT}
    # While there is no leader at all, lacking one does not show which members are at fault.
    is_led = any(status.has_leader for status in statuses)
    members = [
        EtcdMember(
            name=status.name,
            machine=(machines or {}).get(status.name, ""),
            is_online=status.reachable and (status.has_leader or bool(status.error) or not is_led),
            is_voter=not status.learner,
            is_corrupt=status.id in corrupt - {0},
            size_bytes=status.size_bytes,
            in_use_bytes=status.in_use_bytes,
            quota_bytes=status.quota_bytes,
        )
        for status in statuses
    ]
    return ObservedEtcdState(
        responds=responds,
        members=members,
        is_full=_is_etcd_full(statuses) if holds_records else _has_space_alarm(statuses),
        is_corrupt=bool(corrupt),
    )


def count_intended_voters(
    statuses: Sequence[MemberStatus], machines: Collection[MachineRecord], online: Collection[str]
) -> int:
    """Return how many etcd members should vote. `online` names the hosts of the registered nodes.

    Only machines of `ostraka up` record their intent. Any other etcd that lists more than one
    member is meant to survive a failure, which takes three.
    """
    presumed = 3 if sum(bool(status.peer_urls) for status in statuses) > 1 else 1
    if not machines:
        return presumed
    # A lost machine keeps its record after it has been replaced.
    staying = [one for one in machines if one.name in online and not one.leaving]
    members_max = min((one.etcd_members for one in staying if one.etcd_members), default=presumed)
    return target_member_count(len(staying), members_max)


async def have_writes_skipped_drives(
    metastore: Metastore, cluster: ClusterMap, reports: Sequence[DriveReport]
) -> bool:
    """Return whether a write may have skipped a working drive. Raises MetastoreUnavailable.

    While a node is offline, nearly every partition has such a mark, so they are not searched.
    """
    in_use = {d.drive_id: d.slot for d in cluster.drives if d.state is not DriveState.OUT}
    unusable = [one for one in reports if one.drive in in_use and one.condition not in WRITABLE]
    if any(one.reason == NODE_OFFLINE_REASON for one in unusable):
        return True
    if await has_marks(metastore, {in_use[one.drive].to_bytes(2, "big") for one in unusable}):
        return True
    # The keeper writes this key before it deletes marks, so it is read after them.
    return await metastore.get_many([MARKS_TAKEN_KEY]) != (None,)


def key_file_path_if_lost(directory: str, cluster_key: bytes) -> str:
    """Return the key file's path if it no longer contains `cluster_key`, or else ""."""
    path = Path(directory, "cluster.key")
    try:
        is_intact = includes_key(read_cluster_key(path), cluster_key)
    except UserFileError:
        is_intact = False
    return "" if is_intact else str(path)


def etcd_database_sizes(statuses: Sequence[MemberStatus]) -> MetadataStats | None:
    """Return the database sizes of the largest etcd member, or None if no member reported any."""
    reported = [status for status in statuses if not status.error]
    if not reported:
        return None
    largest = max(reported, key=lambda status: status.size_bytes)
    return MetadataStats(
        largest.size_bytes, largest.in_use_bytes, largest.quota_bytes, _is_etcd_full(statuses)
    )


def _is_etcd_full(statuses: Sequence[MemberStatus]) -> bool:
    headroom = headroom_bytes(statuses)
    return (headroom is not None and headroom <= 0) or _has_space_alarm(statuses)


def _has_space_alarm(statuses: Sequence[MemberStatus]) -> bool:
    return any(alarm.kind is AlarmKind.NOSPACE for status in statuses for alarm in status.alarms)


def last_known_drive_states(
    last_seen: LastSeenDrives, *, is_current: bool
) -> dict[DriveId, LastKnownDriveState]:
    """Return each drive's last known state from the keeper's record.

    Unless `is_current`, the record may be ten minutes old, so the time of a more recent outage is
    unknown.
    """
    written_ms = max((entry.seen_ms for entry in last_seen.values()), default=0)
    return {
        DriveId(bytes.fromhex(drive)): LastKnownDriveState(
            one.path,
            one.shards,
            one.seen_ms / 1000 if is_current or one.seen_ms < written_ms else None,
        )
        for drive, one in last_seen.items()
    }


def describe_empty_drive_directories(
    found: Mapping[str, EmptyPath], last_seen: LastSeenDrives
) -> dict[DriveId, EmptyDirectory]:
    """Describe each empty directory at a lost drive's path, and whether its disk changed."""
    return {
        DriveId(bytes.fromhex(drive)): EmptyDirectory(
            path.is_mount,
            (seen := last_seen.get(drive)) is not None
            and (seen.device, seen.capacity_bytes) == (path.device, path.capacity_bytes),
        )
        for drive, path in found.items()
    }


class _NodeStats(msgspec.Struct):
    """The fields of a node's `STATS` response that health needs. Earlier releases send fewer."""

    now_ms: int = 0
    build: str = EARLIER_RELEASE_BUILD_ID
    run: str = ""
    clients: list[tuple[str, str]] = []
    clients_without_database: list[str] = []
    traffic: NodeTraffic | None = None
    certificates: list[LoadedFile] = []
    empty_directories: dict[str, EmptyPath] = {}


class CollectedNodeInfo(msgspec.Struct):
    """The clocks, builds and empty drive directories that the responding nodes reported."""

    clock_offsets: dict[str, float] = {}
    versions: dict[str, str] = {}
    runs: dict[str, bytes] = {}
    """Each node's run id, which changes at each restart and may not be registered in etcd yet."""
    clients_without_database: set[str] = set()
    traffic: dict[str, NodeTraffic] = {}
    certificates: dict[str, list[LoadedFile]] = {}
    empty_directories: dict[str, EmptyPath] = {}

    @property
    def lacks_gateway(self) -> bool:
        """Whether the responding nodes all confirm that no gateway is connected to them."""
        builds = {build for name, build in self.versions.items() if name.startswith("node ")}
        has_gateway = any(name.startswith("gateway ") for name in self.versions)
        return bool(builds) and EARLIER_RELEASE_BUILD_ID not in builds and not has_gateway


class NodeInfoCollector:
    """Asks the nodes of a cluster for their clocks and builds."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients
        self._boot_id = read_boot_id()
        self._offsets: dict[str, float] = {}
        self._surveyed_at = -_CLOCKS_MAX_AGE_SECONDS
        self._refreshing: asyncio.Task[CollectedNodeInfo] | None = None

    def recent_clock_offsets(self) -> Mapping[str, float]:
        """Return the nodes' cached clock offsets, and start a background refresh if stale."""
        is_old = self._clients.clock.monotonic() - self._surveyed_at >= _CLOCKS_MAX_AGE_SECONDS
        if is_old and (self._refreshing is None or self._refreshing.done()):
            self._refreshing = asyncio.create_task(self.survey())
        return self._offsets

    async def survey(self) -> CollectedNodeInfo:
        """Query all registered nodes concurrently, leaving out those that do not respond."""
        assert self._clients.member is not None
        nodes, records = dict(self._clients.live_nodes), dict(self._clients.member.view.nodes)
        responses = await asyncio.gather(*map(self._query_stats_and_clock, nodes.values()))
        survey, is_own_clock_listed = CollectedNodeInfo(), False
        for name, response in zip(nodes, responses, strict=True):
            if response is None or name not in records:
                continue
            stats, offset = response
            survey.versions[f"node {name}"] = stats.build
            survey.certificates[f"node {name}"] = stats.certificates
            if stats.traffic:
                survey.traffic[name] = stats.traffic
            if stats.run:
                survey.runs[name] = bytes.fromhex(stats.run)
            for client, build in stats.clients:
                # Several gateways may run on one machine.
                is_taken = survey.versions.setdefault(client, build) != build
                survey.versions[f"another {client}" if is_taken else client] = build
            survey.clients_without_database.update(stats.clients_without_database)
            survey.empty_directories |= stats.empty_directories
            if stats.now_ms:
                survey.clock_offsets[records[name].host] = offset
                is_local = records[name].boot_id == self._boot_id
                is_own_clock_listed |= is_local and abs(offset) < CLOCK_SKEW_SECONDS_MAX
        if not is_own_clock_listed:
            survey.clock_offsets.setdefault(socket.gethostname(), 0.0)
        self._offsets, self._surveyed_at = survey.clock_offsets, self._clients.clock.monotonic()
        return survey

    async def close(self) -> None:
        if self._refreshing is not None:
            self._refreshing.cancel()
            await asyncio.wait([self._refreshing])

    async def _query_stats_and_clock(self, node: NodeInterface) -> tuple[_NodeStats, float] | None:
        """Return a node's statistics and how many seconds its clock is ahead of ours."""
        try:
            async with asyncio.timeout(REPORT_TIMEOUT_SECONDS):
                stats = msgspec.convert(await node.stats(), _NodeStats)  # type: ignore[attr-defined]
        except PeerUnavailable, TimeoutError:
            return None
        return stats, stats.now_ms / 1000 - self._clients.clock.machine_ns() / 1e9
