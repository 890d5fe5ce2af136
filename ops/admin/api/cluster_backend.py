"""The admin port's data in a cluster: the map, the nodes, and the keepers' published progress."""

import asyncio
import json
from dataclasses import replace
from typing import Any

import msgspec

from ops.admin.api.app import Account, Backend, MasterKey
from ops.admin.api.schemes import Schemes
from ops.admin.api.serve_backend import READY_TIMEOUT_SECONDS, AdminBackend, Observed
from ops.admin.destinations import DestinationsOfStore
from ops.admin.doctor import Facts
from ops.admin.drives.service import DriveService
from ops.admin.drives.views import cluster_reports
from ops.admin.errors import AdminError
from ops.admin.history import History
from ops.admin.limits import Limits, largest_buckets
from ops.admin.lost_objects import LostObjects
from ops.admin.metadata_copy import MetadataCopy
from ops.admin.object_locate import ObjectShards
from ops.admin.observations import (
    NodeSurveyor,
    empty_directories_of,
    etcd_of,
    etcd_space,
    last_seen_of,
)
from ops.admin.remotes import RemotesOfStore
from ops.admin.request_trace import RequestSights
from ops.admin.status import Status
from ops.config.process_settings import ProcessSettings
from ops.health.inputs import HealthInputs
from ops.health.keeper_facts import keeper_facts_of
from ops.health.readiness import why_clock_is_unready, why_drives_are_unready
from ops.keeper.repair.drive_last_seen import KEY as SIGHTINGS
from ops.keeper.repair.drive_last_seen import LastSeenDrives, read_last_seen
from ops.monitoring.drive_counts import CommitTotals, drive_counts
from ops.monitoring.metrics import DriveCounts, StoreCounts
from ops.runtime.process_metrics import ProcessWatch
from ops.store.clients import Clients
from placement.errors import MetastoreUnavailable, PeerUnavailable
from placement.membership.records import CLUSTER, MACHINES, PROGRESS, MachineRecord, decode
from placement.metastore.etcd.store import EtcdMetastore
from placement.metastore.interface import Range, prefix_end
from storage_node.interface import DriveReport


class ClusterBackend(AdminBackend):
    """As in `serve`, with many nodes and duties that run elsewhere."""

    def __init__(self, settings: ProcessSettings, clients: Clients, watch: ProcessWatch) -> None:
        super().__init__(settings, clients, None, watch)
        self.drive_map = DriveService(clients)
        self._sent = CommitTotals()
        self._surveyor = NodeSurveyor(clients)

    async def close(self) -> None:
        """Stop all background work."""
        await self._surveyor.close()
        await super().close()

    async def why_unready(self) -> str:
        """The reason, or "" when the metadata answers, and m + 1 drives take writes or are full: from
        these clients can read, and make room."""
        topology = self._clients.topology
        try:
            async with asyncio.timeout(READY_TIMEOUT_SECONDS):
                await self._clients.metastore.range(Range(PROGRESS, limit=1))
        except (MetastoreUnavailable, TimeoutError):
            return "etcd does not answer: is it running, with most of its members?"
        drives = topology.map.drives
        reached = {drive.slot for drive in drives if drive.drive_id not in topology.offline}
        return why_drives_are_unready(
            len(reached | topology.writable), len(drives), topology.map.scheme.m
        ) or why_clock_is_unready(self._surveyor.recent_clock_offsets())

    async def _observe(self) -> Observed:
        store, member = self._clients.metastore, self._clients.member
        assert isinstance(store, EtcdMetastore)
        assert member is not None
        records, statuses, reports, survey = await asyncio.gather(
            self._keeper_records(),
            store.maintenance.statuses(),
            self._reports(),
            self._surveyor.survey(),
        )
        duties, sightings = records or ({}, {})
        placed = {drive.drive_id for drive in self._clients.topology.map.drives}
        inputs = HealthInputs(
            metadata=replace(
                etcd_of(statuses, responds=records is not None),
                has_checksums=store.writes_checksums,
            ),
            reports=reports if records else (),
            keeper=keeper_facts_of(duties),
            last_seen=last_seen_of(sightings, is_current=False),
            empty_directories=empty_directories_of(survey.empty_directories, sightings),
            registered_nodes=frozenset(member.view.nodes),
            unused_drives=len(member.view.drives.keys() - placed),
            clock_offsets=survey.clock_offsets,
            versions=survey.versions,
        )
        return inputs, duties, etcd_space(statuses)

    async def _keeper_records(self) -> tuple[dict[str, dict[str, Any]], LastSeenDrives] | None:
        """Read what the keepers published. Return None if etcd does not answer."""
        try:
            # Reading the cluster's record also tells the client whether checksums were turned on.
            await self._clients.metastore.get_many([CLUSTER])
            return await self.progress(), await read_last_seen(self._clients.metastore)
        except MetastoreUnavailable:
            return None

    async def progress(self) -> dict[str, dict[str, Any]]:
        """What the leaders of the duties last said, by duty."""
        found = await self._clients.metastore.range(Range(PROGRESS, prefix_end(PROGRESS)))
        return {
            kv.key[len(PROGRESS) :].decode(): json.loads(kv.value)
            for kv in found.kvs
            if kv.key != SIGHTINGS
        }

    async def counts(self) -> StoreCounts:
        """This gateway's requests and processes, and the gauges of the whole cluster."""
        requests, processes = await self._process_counts()
        processes.append(self._watch.counts(self._clients.commits()))
        status = await self.status()
        counts = StoreCounts(
            requests=requests,
            processes=tuple(sorted(processes, key=lambda process: process.name)),
            health=status.health,
            canary=status.inputs.canary,
            repairs_pending=status.health.repairs_pending,
            metadata=status.metadata_space,
            map_epoch=self._clients.topology.map.epoch,
            map_open_epochs=len(self._clients.topology.map.open_epochs),
        )
        for process in processes:
            self._sent.take(process.name, process.commits)
        counts.commits = (self._sent.total("metadata"),)
        counts.metadata_reads = self._sent.total("reads")
        if not status.inputs.metadata.responds:
            return counts
        counts.buckets = largest_buckets(self._clients.metadata.quotas)
        scheme = self._clients.topology.map.scheme
        counts.data_shards, counts.parity_shards = scheme.k, scheme.m
        counts.drives = tuple(status.inputs.reports)
        counts.orphan_shards = int(status.duties.get("sweep", {}).get("orphans", 0))
        counts.repairs_done = int(status.duties.get("repair", {}).get("rebuilt", 0))
        counts.duties = status.duties
        counts.lifecycle = status.duties.get("lifecycle", {})
        counts.snapshot = status.duties.get("snapshot", {})
        counts.scrub = status.duties.get("scrub", {})
        counts.garbage_pending = int(status.duties.get("garbage", {}).get("pending", 0))
        return counts

    async def _drive_counts(self) -> tuple[DriveCounts, ...]:
        """Of all nodes that answer."""

        async def ask(name: str, node: Any) -> list[DriveCounts]:
            try:
                async with asyncio.timeout(READY_TIMEOUT_SECONDS):
                    stats, reports = await asyncio.gather(node.stats(), node.reports())
            except (PeerUnavailable, TimeoutError):
                return []
            named = [msgspec.structs.replace(one, path=f"{name}:{one.path}") for one in reports]
            return drive_counts(named, stats, self._grown)

        answers = await asyncio.gather(*(ask(*one) for one in self._clients.live_nodes.items()))
        return tuple(drive for answer in answers for drive in answer)

    async def _etcd_version(self) -> str:
        """Of the member that is asked."""
        store = self._clients.metastore
        assert isinstance(store, EtcdMetastore)
        try:
            async with asyncio.timeout(READY_TIMEOUT_SECONDS):
                return str((await store.status()).version)
        except (MetastoreUnavailable, TimeoutError):
            return ""

    async def _regions(self) -> dict[str, str]:
        """Of the machines that `ostraka up` runs."""
        found = await self._clients.metastore.range(Range(MACHINES, prefix_end(MACHINES)))
        machines = [decode(MachineRecord, kv.value) for kv in found.kvs]
        return {machine.name: machine.region for machine in machines if machine.region}

    async def _reports(self) -> tuple[DriveReport, ...]:
        """One of every drive in the map; those that nobody reports are missing."""
        return await cluster_reports(self._clients)


class WaitingBackend:
    """A backend that comes later: until then the process is alive and not ready."""

    def __init__(self) -> None:
        self.backend: Backend | None = None
        self._leaving = False

    def leave(self) -> None:
        """Not ready from now on, whatever comes."""
        self._leaving = True

    @property
    def schemes(self) -> Schemes:
        """See Backend."""
        return self._demanded().schemes

    def _demanded(self) -> Backend:
        if self.backend is None:
            raise AdminError(
                503, "ServiceUnavailable", "The cluster cannot be reached yet.", "not_connected"
            )
        return self.backend

    async def why_unready(self) -> str:
        """Not ready before the backend is there, and once this process leaves."""
        if self._leaving:
            return "this gateway is stopping"
        if self.backend is None:
            return (
                "the cluster was not reached yet: etcd does not answer, or there is no cluster map"
            )
        return await self.backend.why_unready()

    async def counts(self) -> StoreCounts:
        """See Backend."""
        return await self._demanded().counts()

    async def status(self) -> Status:
        """See Backend."""
        return await self._demanded().status()

    @property
    def destinations(self) -> DestinationsOfStore:
        """See Backend."""
        return self._demanded().destinations

    @property
    def remotes(self) -> RemotesOfStore:
        """See Backend."""
        return self._demanded().remotes

    @property
    def lost_objects(self) -> LostObjects:
        """See Backend."""
        return self._demanded().lost_objects

    @property
    def object_shards(self) -> ObjectShards:
        """See Backend."""
        return self._demanded().object_shards

    @property
    def request_sights(self) -> RequestSights:
        """See Backend."""
        return self._demanded().request_sights

    @property
    def drive_map(self) -> DriveService:
        """See Backend."""
        return self._demanded().drive_map

    @property
    def history(self) -> History:
        """See Backend."""
        return self._demanded().history

    @property
    def metadata_copy(self) -> MetadataCopy:
        """See Backend."""
        return self._demanded().metadata_copy

    async def facts(self) -> Facts:
        """See Backend."""
        return await self._demanded().facts()

    async def create_account(
        self, name: str, email: str, access_key: str | None, secret_key: str | None
    ) -> Account:
        """See Backend."""
        return await self._demanded().create_account(name, email, access_key, secret_key)

    async def list_accounts(self) -> list[Account]:
        """See Backend."""
        return await self._demanded().list_accounts()

    async def delete_account(self, name: str) -> None:
        """See Backend."""
        await self._demanded().delete_account(name)

    async def iam(self, account: str, action: str, parameters: dict[str, str]) -> dict[str, Any]:
        """See Backend."""
        return await self._demanded().iam(account, action, parameters)

    @property
    def limits(self) -> Limits:
        """See Backend."""
        return self._demanded().limits

    async def create_kms_key(self, key_id: str) -> MasterKey:
        """See Backend."""
        return await self._demanded().create_kms_key(key_id)

    async def list_kms_keys(self) -> list[MasterKey]:
        """See Backend."""
        return await self._demanded().list_kms_keys()

    async def rotate_kms_key(self, key_id: str) -> MasterKey:
        """See Backend."""
        return await self._demanded().rotate_kms_key(key_id)
