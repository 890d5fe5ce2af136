"""Tells a node when the cluster has recovered from its restart, and when it may safely stop.

The rules are in `ops.health.stopping`.
"""

import asyncio
import logging
import math
from collections.abc import Callable
from dataclasses import replace
from functools import partial

import msgspec

from ops.admin.maintenance.stopping import POLL_SECONDS, DebouncedSafetyCheck
from ops.admin.observations import have_writes_skipped_drives
from ops.build import COMMAND_ROLE
from ops.config.errors import ConfigError
from ops.config.process_settings import ClusterSettings
from ops.errors import OperationFailed
from ops.health.inputs import NODE_OFFLINE_REASON, HealthInputs, ObservedEtcdState
from ops.health.keeper_findings import keeper_findings_of
from ops.health.node_traffic import NodeTraffic
from ops.health.stopping.evidence import StopEvidence, gather_stop_evidence
from ops.health.stopping.verdict import why_node_must_not_stop, why_rollout_must_wait
from ops.keeper.job_status import read_job_statuses
from ops.keeper.repair.node_runs import NodeProcessIds
from ops.store.cluster_settings import load_key_chain, node_endpoint, node_tls_context
from ops.store.map_store import MapStore
from placement.cluster_map import DriveState, MapDrive
from placement.errors import MetastoreUnavailable, PeerUnavailable
from placement.membership.registrar import NodeRegistrar
from placement.membership.view import MembershipView
from placement.metastore.interface import Metastore
from placement.rpc.client import RpcClient
from placement.rpc.handshake import TcpEndpoint
from placement.runtime.clock import Clock
from storage_node.interface import LOST, READABLE, DriveCondition, DriveReport
from storage_node.managed_node import ManagedNode
from storage_node.rpc.client import RemoteNodeClient

PEER_CONNECT_TIMEOUT_SECONDS = 2.0

_RestartRule = Callable[[StopEvidence, str], str]
log = logging.getLogger("ostraka.node")


class RestartGate:
    """Holds a rolling restart at one node until it is safe to continue."""

    def __init__(
        self,
        name: str,
        node: ManagedNode,
        registrar: NodeRegistrar,
        membership: Metastore,
        metastore: Metastore,
        settings: ClusterSettings,
        clock: Clock,
    ) -> None:
        self._name = name
        self._node = node
        self._registrar = registrar
        self._membership = membership
        self._metastore = metastore
        self._settings = settings
        self._clock = clock
        self._maps = MapStore(metastore)
        self._settling = DebouncedSafetyCheck(
            lambda: self._evaluate(why_rollout_must_wait), clock, partial(_log_wait, "become ready")
        )
        self._settled_without: frozenset[str] | None = None
        """The paths of the drives that were lost when the node settled."""
        self._lock = asyncio.Lock()
        self._reason, self._evaluated_at = "", -math.inf

    async def why_rollout_must_wait(self) -> str:
        """Return why no other node should be stopped yet, or else "".

        Once "", the result stays so until one of this node's drives fails or returns.
        """
        async with self._lock:
            lost = frozenset(one.path for one in self._node.reports() if one.condition in LOST)
            if lost == self._settled_without:
                return ""
            # Anyone can ask, without a signature.
            if self._clock.monotonic() >= self._evaluated_at + POLL_SECONDS:
                self._reason = await self._settling.reason_to_wait()
                self._settled_without = None if self._reason else lost
                self._evaluated_at = self._clock.monotonic()
            return self._reason

    async def wait_until_safe_to_stop(self, has_gateways: Callable[[], bool]) -> None:
        """Return once this node can stop without failing requests.

        The node then holds the cluster-wide stop lock, which expires with its registration.
        """
        stopping = DebouncedSafetyCheck(
            self._take_stop_lock_if_safe, self._clock, partial(_log_wait, "stop")
        )
        while has_gateways() and await stopping.reason_to_wait():
            await self._clock.sleep(POLL_SECONDS)

    async def _take_stop_lock_if_safe(self) -> str:
        """Take or keep the lock that lets one node stop at a time, or release it if unsafe.

        Another node may have stopped between the check and the taking of the lock. The checks that
        confirm the result run under the lock, and notice that.
        """
        try:
            if reason := await self._evaluate(why_node_must_not_stop):
                await self._registrar.release_stop_lock()
                return reason
            return "" if await self._registrar.acquire_stop_lock() else "another node is stopping"
        except MetastoreUnavailable:
            return "etcd does not respond"

    async def _evaluate(self, rule: _RestartRule) -> str:
        try:
            members = MembershipView(self._membership, self._clock)
            inputs = await self._observe(members)
            if inputs is None:
                return ""
            # Ranking the drives of a large map takes seconds. The other nodes are asked last.
            if reason := await asyncio.to_thread(rule, gather_stop_evidence(inputs), self._name):
                return reason
            inputs = replace(inputs, traffic=await self._survey_traffic(inputs, members))
            return rule(gather_stop_evidence(inputs), self._name)
        except MetastoreUnavailable as error:
            return f"the metadata cannot be read: {error}"
        except (PeerUnavailable, OperationFailed, ConfigError) as error:
            return str(error)

    async def _observe(self, members: MembershipView) -> HealthInputs | None:
        """Load `members`, and read the cluster's state. Return None if there is no map yet."""
        cluster_map, _ = await self._maps.current()
        if cluster_map is None:
            return None
        await members.load()
        reports = [_registered_report(drive, members) for drive in cluster_map.drives]
        has_skipped_drives = await have_writes_skipped_drives(self._metastore, cluster_map, reports)
        return HealthInputs(
            metadata=ObservedEtcdState(),  # stopping a node stops no member
            map=cluster_map,
            reports=reports,
            keeper=keeper_findings_of(await read_job_statuses(self._membership)),
            has_skipped_drives=has_skipped_drives,
            node_runs=NodeProcessIds.from_records(members.nodes, members.drives),
            registered_drives=list(members.drives.values()),
        )

    async def _survey_traffic(
        self, inputs: HealthInputs, members: MembershipView
    ) -> dict[str, NodeTraffic]:
        """Query the nodes that hold data, if this node is one of them. Raises PeerUnavailable."""
        assert inputs.map is not None
        in_use = [
            record
            for drive in inputs.map.drives
            if drive.state is not DriveState.OUT and (record := members.drives.get(drive.drive_id))
        ]
        readable = {one.node for one in in_use if DriveCondition(one.condition) in READABLE}
        if self._name not in readable:
            return {}
        names = sorted({one.node for one in in_use} & members.nodes.keys())
        tls = node_tls_context(self._settings)
        keys = await load_key_chain(self._membership, self._settings)
        endpoints = (node_endpoint(members.nodes[name], keys, tls) for name in names)
        reports = await asyncio.gather(*map(self._query_traffic, endpoints))
        return {name: one for name, one in zip(names, reports, strict=True) if one is not None}

    async def _query_traffic(self, endpoint: TcpEndpoint) -> NodeTraffic | None:
        """Query a node's traffic. Return None if its release is too old to report that."""
        rpc = await RpcClient.connect(
            endpoint, name=COMMAND_ROLE, timeout_seconds=PEER_CONNECT_TIMEOUT_SECONDS
        )
        try:
            stats = await RemoteNodeClient(rpc).stats()
        finally:
            await rpc.close()
        return msgspec.convert(stats.get("traffic"), NodeTraffic | None)


def _registered_report(drive: MapDrive, members: MembershipView) -> DriveReport:
    """Return a report with the drive's condition as its node has registered it."""
    record = members.drives.get(drive.drive_id)
    condition = DriveCondition.MISSING if record is None else DriveCondition(record.condition)
    reason = "" if record is not None or drive.node in members.nodes else NODE_OFFLINE_REASON
    return DriveReport(drive.drive_id, "", condition, 0, 0, 0, 0, 0, reason)


def _log_wait(purpose: str, reason: str) -> None:
    log.warning("waiting to %s, because %s", purpose, reason)
