"""The admin port's data in `serve`: the keeper's duties, the node and the workers."""

import asyncio
import contextlib
import os
from collections.abc import Callable
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any, TypeVar

import msgspec

from gateway.domain.identity.iam import IamError
from gateway.iam.operator_actions import run_operator_action
from gateway.kms.interface import KeyExists, KeyIdInvalid, KeyNotFound, KeyServiceError
from gateway.kms.ring import KeyInfo
from gateway.metadata.errors import (
    AccountExists,
    AccountInUse,
    AccountInvalid,
    NoSuchAccount,
    TooMuchContention,
)
from gateway.metadata.records import AccountRecord
from gateway.metrics import DriveReads, RequestCounts
from ops.admin.api.app import Account, MasterKey
from ops.admin.destinations import DestinationsOfStore
from ops.admin.doctor import Facts
from ops.admin.doctor_inputs import gather_facts
from ops.admin.drives.serve import ServeDriveService
from ops.admin.drives.service import DriveService
from ops.admin.errors import AdminError
from ops.admin.history import History
from ops.admin.limits import Limits, largest_buckets
from ops.admin.lost_objects import LostObjects
from ops.admin.metadata_copy import MetadataCopy
from ops.admin.object_locate import ObjectShards
from ops.admin.observations import FailedReads, empty_directories_of, last_seen_of, lost_key_file
from ops.admin.remotes import RemotesOfStore
from ops.admin.request_trace import RequestSights
from ops.admin.status import Status, status_document
from ops.admin.storage_schemes import StorageSchemes
from ops.canary.result import CanaryResult
from ops.config.process_settings import NODE, ProcessSettings
from ops.health.assess import assess
from ops.health.inputs import HealthInputs, LocalMetadata
from ops.health.keeper_facts import keeper_facts_of
from ops.health.readiness import why_drives_are_unready
from ops.history.traffic_log import TrafficLog
from ops.monitoring.drive_counts import commit_counts, drive_counts, shard_commits
from ops.monitoring.metrics import CommitCounts, DriveCounts, StoreCounts
from ops.monitoring.process_counters import Growing, RequestTotals
from ops.runtime.process_metrics import (
    PROCESS_VERB,
    CommitStats,
    MetadataStats,
    ProcessCounts,
    ProcessWatch,
)
from ops.store.clients import Clients
from ops.store.empty_directories import EmptyDirectories
from placement.cluster_map import DriveState
from placement.errors import MetastoreUnavailable, PeerUnavailable
from placement.metastore.sqlite.damage import REPLACED_SUFFIX
from placement.rpc.client import RpcClient
from storage_node.interface import LOST, DriveReport

if TYPE_CHECKING:
    from ops.keeper.jobs import Duties

COUNTS_VERB = 96
PROCESS_TIMEOUT_SECONDS = 2.0
READY_TIMEOUT_SECONDS = 2.0
STORAGE_TIMEOUT_SECONDS = 5.0
Observed = tuple[HealthInputs, dict[str, dict[str, Any]], MetadataStats | None]
"""The inputs of the health function, the keeper's progress by duty, and the metadata store's space."""
_Told = TypeVar("_Told")


class AdminBackend:
    """Implements `ops.admin.api.app.Backend`."""

    def __init__(
        self,
        settings: ProcessSettings,
        clients: Clients,
        duties: "Duties | None",
        watch: ProcessWatch,
    ) -> None:
        self._settings = settings
        self._clients = clients
        self._own_duties = duties
        self._limits = Limits(clients.metadata, clients.clock)
        self._watch = watch
        self._workers: dict[int, RpcClient] = {}
        self._requests = RequestTotals()
        self._grown = Growing()
        self.schemes = StorageSchemes(clients)
        self.destinations = DestinationsOfStore(clients.metadata)
        self.remotes = RemotesOfStore(clients.metadata)
        self.lost_objects = LostObjects(clients, self._reports)
        self.object_shards = ObjectShards(clients, self._reports)
        self.metadata_copy = MetadataCopy(clients)
        self.request_sights = RequestSights(self._ask_workers, self._drive_counts)
        self._machine_drives = ServeDriveService(clients, settings.directory, self._duties_told)
        self.drive_map: DriveService = self._machine_drives
        self._empty_directories = EmptyDirectories()
        self.canary_result: Callable[[], CanaryResult] = CanaryResult
        """Set by a process that runs a canary."""
        self._failed_reads = FailedReads()
        self._assessing = asyncio.Lock()
        self.history = History(clients.metastore, clients.clock)
        self.traffic_log = TrafficLog(
            clients.metastore, clients.clock, clients.randomness, self._request_counts
        )
        """Of these workers' requests, once it is started."""

    @property
    def _duties(self) -> "Duties":
        assert self._own_duties is not None, "the duties run in another process"
        return self._own_duties

    async def close(self) -> None:
        """Write down what is counted, and release the connections to the workers."""
        await self.traffic_log.close()
        for worker in self._workers.values():
            await worker.close()

    async def why_unready(self) -> str:
        """The reason, or "" when the metadata answers, and m + 1 drives take writes or are full: from
        these clients can read, and make room."""
        try:
            async with asyncio.timeout(READY_TIMEOUT_SECONDS):
                reports = await self._clients.node.reports()
                await self._clients.metastore.compact(0)
        except (PeerUnavailable, MetastoreUnavailable, TimeoutError):
            return "the storage process does not answer: it is being replaced, its log says why"
        reached = sum(report.condition not in LOST for report in reports)
        return why_drives_are_unready(reached, len(reports), self._clients.topology.map.scheme.m)

    async def status(self) -> Status:
        """Observe the store and assess its health."""
        (inputs, duties, space), workers = await asyncio.gather(
            self._observe(), self._ask_workers(COUNTS_VERB, b"")
        )
        topology = self._clients.topology
        inputs = replace(
            inputs,
            now_seconds=self._clients.clock.now_ns() / 1e9,
            canary=self.canary_result(),
            workers_respond=bool(workers) or not self._settings.workers,
            failed_reads=self._failed_reads.recent(self._clients.clock.monotonic()),
            map=topology.map,
            earlier_maps=topology.earlier_maps,
        )
        # A new map costs CPU time once: neither block the event loop with that, nor do it twice.
        async with self._assessing:
            return Status(inputs, await asyncio.to_thread(assess, inputs), duties, space)

    async def _observe(self) -> Observed:
        """Collect the health inputs that differ between `serve` and a cluster."""
        directory = self._settings.directory
        try:
            reports = await self._reports()
            space = (await self._storage_counts()).metadata
            has_marks = await self._duties.repair.has_damage_marks()
            sightings = await self._duties.sightings.known()
            is_draining = any(
                drive.state is DriveState.DRAINING for drive in self._clients.topology.map.drives
            )
            is_copied = not is_draining or await self._machine_drives.is_metadata_copied()
        except (PeerUnavailable, MetastoreUnavailable):
            metadata = LocalMetadata(directory=directory, responds=False)
            return HealthInputs(metadata=metadata), self._duties_told(), None
        empty = await self._empty_directories.find(reports)
        duties = self._duties_told()
        keeper = keeper_facts_of(duties)
        inputs = HealthInputs(
            metadata=LocalMetadata(
                directory=directory,
                is_full=bool(space and space.full),
                size_bytes=space.size_bytes if space else 0,
                quota_bytes=space.quota_bytes if space else 0,
                is_copied_to_drives=is_copied,
                lost_key_file=await asyncio.to_thread(
                    lost_key_file, directory, self._settings.cluster_key
                ),
            ),
            reports=reports,
            keeper=replace(keeper, repairs_pending=max(keeper.repairs_pending, int(has_marks))),
            last_seen=last_seen_of(sightings, is_current=True),
            empty_directories=empty_directories_of(empty, sightings),
            self_created_paths=frozenset(d.path for d in self._settings.drives if d.may_adopt),
        )
        return inputs, duties, space

    async def _storage_counts(self) -> ProcessCounts:
        """Ask the storage process. Raises PeerUnavailable."""
        reply = await self._clients.rpc.call(
            PROCESS_VERB, b"", timeout_seconds=STORAGE_TIMEOUT_SECONDS
        )
        return msgspec.msgpack.decode(reply.header, type=ProcessCounts)

    async def _reports(self) -> tuple[DriveReport, ...]:
        """One of every drive in the map."""
        return await self._clients.node.reports()

    def _duties_told(self) -> dict[str, dict[str, Any]]:
        """What the keeper's duties tell, and how each gets on."""
        told = self._duties.headway()
        told["scrub"] |= self._duties.scrub.told()
        told["snapshot"] |= self._duties.snapshot_told()
        former = f"{self._settings.directory}/metadata/metadata.sqlite{REPLACED_SUFFIX}"
        with contextlib.suppress(OSError):
            # It was renamed then.
            told["repair"]["former_metadata"] = {
                "path": former,
                "since_seconds": os.stat(former).st_ctime,
            }
        return told

    async def counts(self) -> StoreCounts:
        """Everything that is counted anywhere in the store."""
        requests, processes = await self._process_counts()
        processes.append(self._watch.counts())
        status = await self.status()
        reports = tuple(status.inputs.reports)
        of_drives: tuple[DriveCounts, ...] = ()
        commits: tuple[CommitCounts, ...] = ()
        with contextlib.suppress(PeerUnavailable, MetastoreUnavailable):
            storage = await self._storage_counts()
            processes.append(storage)
            of_drives, shards = await self._node_counts(reports, requests)
            commits = (shards, commit_counts("metadata", *_facts(storage), self._grown))
        return StoreCounts(
            requests=requests,
            drives=reports,
            drive_counts=of_drives,
            commits=commits,
            metadata=status.metadata_space,
            node=NODE,
            processes=tuple(sorted(processes, key=lambda process: process.name)),
            repairs_pending=status.health.repairs_pending,
            repairs_done=self._duties.repair.progress.rebuilt + self._duties.reencode.progress.done,
            orphan_shards=self._duties.sweep.progress.orphans,
            garbage_pending=self._duties.garbage.pending,
            lifecycle=asdict(self._duties.lifecycle.progress),
            scrub=self._duties.scrub.told(),
            snapshot=self._duties.snapshot_told(),
            duties=self._duties.headway(),
            buckets=largest_buckets(self._clients.metadata.quotas),
            health=status.health,
            canary=status.inputs.canary,
            map_epoch=self._clients.topology.map.epoch,
            map_open_epochs=len(self._clients.topology.map.open_epochs),
            data_shards=self._clients.topology.map.scheme.k,
            parity_shards=self._clients.topology.map.scheme.m,
        )

    async def facts(self) -> Facts:
        """See Backend."""
        status, counts = await self.status(), await self.counts()
        responds = status.inputs.metadata.responds
        return await gather_facts(
            self._settings,
            status_document(status),
            nodes=self._clients.live_nodes,
            etcd_version=await self._etcd_version(),
            drives=await self._drive_counts() if responds else (),
            commits=counts.commits,
            regions=await self._regions() if responds else {},
        )

    async def _regions(self) -> dict[str, str]:
        """That the gateways of other machines answer for, and this one, where there are any."""
        return {}

    async def _etcd_version(self) -> str:
        """Empty where there is none, or while it does not answer."""
        return ""

    async def _process_counts(self) -> tuple[RequestCounts, list[ProcessCounts]]:
        """What the workers counted."""
        answers = await asyncio.gather(*map(self._worker_counts, range(self._settings.workers)))
        for number, (requests, _) in enumerate(answers):
            self._requests.take(number, requests)
        processes = [process for _, process in answers if process is not None]
        return self._requests.total(), processes

    async def _request_counts(self) -> RequestCounts:
        """Return the workers' request counters. The traffic log calls this every few seconds."""
        numbers = range(self._settings.workers)
        asked = [self._asked(number, COUNTS_VERB, RequestCounts) for number in numbers]
        for number, counts in enumerate(await asyncio.gather(*asked)):
            self._requests.take(number, counts)
        total, topology = self._requests.total(), self._clients.topology
        in_use = {d.drive_id for d in topology.map.drives if d.state is not DriveState.OUT}
        self._failed_reads.sample(
            total.unreadable_reads,
            self._clients.clock.monotonic(),
            are_drives_online=in_use.isdisjoint(topology.offline),
        )
        return total

    async def _asked(self, number: int, verb: int, kind: type[_Told]) -> _Told | None:
        """What a worker answers; None when it does not."""
        try:
            worker = await self._worker(number)
            reply = await worker.call(verb, b"", timeout_seconds=PROCESS_TIMEOUT_SECONDS)
        except PeerUnavailable:
            return None
        return msgspec.msgpack.decode(reply.header, type=kind)

    async def _node_counts(
        self, reports: tuple[DriveReport, ...], requests: RequestCounts
    ) -> tuple[tuple[DriveCounts, ...], CommitCounts]:
        stats = await self._clients.node.stats()
        drives = drive_counts(reports, stats, self._grown)
        for report, shown in zip(reports, drives, strict=True):
            direct = requests.drive_reads.get(report.drive.hex(), DriveReads())
            own = self._clients.node.direct_reads.get(report.drive, DriveReads())
            shown.operations["get"] += direct.reads + own.reads
            shown.seconds["get"] += direct.seconds + own.seconds
            shown.bytes["get"] += direct.read_bytes + own.read_bytes
        return tuple(drives), shard_commits(stats, self._grown)

    async def _drive_counts(self) -> tuple[DriveCounts, ...]:
        """What was done on each drive."""
        requests, _ = await self._process_counts()
        return (await self._node_counts(await self._reports(), requests))[0]

    async def _worker(self, number: int) -> RpcClient:
        """Raises PeerUnavailable."""
        if known := self._workers.get(number):
            return known
        worker = await RpcClient.connect(
            self._settings.worker_socket(number),
            name="keeper",
            timeout_seconds=PROCESS_TIMEOUT_SECONDS,
        )
        first = self._workers.setdefault(number, worker)
        if first is not worker:  # somebody else connected meanwhile
            await worker.close()
        return first

    async def _ask_workers(self, verb: int, question: bytes) -> list[memoryview]:
        """The answers of those that answer."""

        async def ask(number: int) -> memoryview | None:
            try:
                worker = await self._worker(number)
                reply = await worker.call(verb, question, timeout_seconds=PROCESS_TIMEOUT_SECONDS)
            except PeerUnavailable:
                return None
            return reply.header

        answers = await asyncio.gather(*map(ask, range(self._settings.workers)))
        return [answer for answer in answers if answer is not None]

    async def _worker_counts(
        self, number: int
    ) -> tuple[RequestCounts | None, ProcessCounts | None]:
        counted, told = await asyncio.gather(
            self._asked(number, COUNTS_VERB, RequestCounts),
            self._asked(number, PROCESS_VERB, ProcessCounts),
        )
        return (counted, told) if counted is not None and told is not None else (None, None)

    async def create_account(
        self, name: str, email: str, access_key: str | None, secret_key: str | None
    ) -> Account:
        """Raises AdminError."""
        try:
            made = await self._clients.metadata.accounts.create(
                name, email=email, access_key=access_key, secret_key=secret_key
            )
        except AccountExists as error:
            raise AdminError(
                409, "EntityAlreadyExists", str(error), "account_exists", name=name
            ) from error
        except AccountInvalid as error:
            raise AdminError(
                400, "InvalidInput", str(error), "invalid_account", name=name
            ) from error
        shown = _shown(made.record)
        return Account(
            shown.name,
            shown.email,
            shown.account_id,
            shown.canonical_id,
            made.access_key,
            made.secret_key,
        )

    async def list_accounts(self) -> list[Account]:
        """All accounts, without secrets."""
        return [_shown(record) for record in await self._clients.metadata.accounts.list()]

    async def delete_account(self, name: str) -> None:
        """Raises AdminError."""
        try:
            await self._clients.metadata.accounts.delete(name)
        except NoSuchAccount as error:
            raise AdminError(
                404, "NoSuchEntity", str(error), "no_such_account", name=name
            ) from error
        except AccountInUse as error:
            raise AdminError(
                409, "DeleteConflict", str(error), "account_in_use", name=name
            ) from error

    async def iam(self, account: str, action: str, parameters: dict[str, str]) -> dict[str, Any]:
        """An action of IAM as an account's root. Raises AdminError."""
        try:
            answer = await run_operator_action(self._clients.metadata, account, action, parameters)
        except IamError as refused:
            code, status = refused.code.value
            raise AdminError(
                status, code, refused.message, "iam_rejected", action=action
            ) from refused
        except NoSuchAccount as error:
            raise AdminError(
                404, "NoSuchEntity", str(error), "no_such_account", name=account
            ) from error
        except TooMuchContention as error:
            raise AdminError(409, "ConcurrentModification", str(error), "contended") from error
        return dict(answer or {})

    @property
    def limits(self) -> Limits:
        """Buckets, quotas and settings."""
        return self._limits

    async def create_kms_key(self, key_id: str) -> MasterKey:
        """Raises AdminError."""
        try:
            return _master_key(await self._clients.keys.create(key_id))
        except KeyServiceError as error:
            raise _key_refused(error) from error

    async def list_kms_keys(self) -> list[MasterKey]:
        """All master keys."""
        return [_master_key(info) for info in await self._clients.keys.list()]

    async def rotate_kms_key(self, key_id: str) -> MasterKey:
        """Raises AdminError."""
        try:
            return _master_key(await self._clients.keys.rotate(key_id))
        except KeyServiceError as error:
            raise _key_refused(error) from error


def _master_key(info: KeyInfo) -> MasterKey:
    return MasterKey(info.key_id, info.versions, info.created_ms, info.rotated_ms)


def _key_refused(error: KeyServiceError) -> AdminError:
    match error:
        case KeyExists():
            return AdminError(409, "EntityAlreadyExists", str(error), "key_exists")
        case KeyNotFound():
            return AdminError(404, "NoSuchEntity", str(error), "no_such_key")
        case KeyIdInvalid():
            return AdminError(400, "InvalidInput", str(error), "invalid_key_id")
        case _:
            return AdminError(503, "ServiceUnavailable", str(error), "key_service_unavailable")


def _facts(storage: ProcessCounts) -> tuple[int, int, float]:
    facts = storage.commits.get("metadata", CommitStats(0, 0, 0.0))
    return facts.commits, facts.members, facts.seconds


def _shown(record: AccountRecord) -> Account:
    return Account(
        record.name,
        record.email,
        record.account_id,
        record.canonical_id,
        record.access_keys[0] if record.access_keys else "",
    )
