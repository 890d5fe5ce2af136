"""A cluster's gateways in one process and in virtual time.

The workers' clients, the relays and the metadata writer are the real ones. They speak the real
protocol over `SocketLoop`. etcd is a `MemoryMetastore`, and PostgreSQL is the simulator's.
"""

import asyncio
import random
import tempfile
import time
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest

from gateway.metadata import keys
from gateway.metadata.records import encode
from gateway.metadata.settings.rate_limits import RateLimitRecord
from gateway.tenants.control import TenantControl
from ops.config.process_settings import ClusterSettings, ProcessSettings
from ops.processes.relay import process as relay_process
from ops.store import clients as store_clients
from ops.store import cluster_settings
from ops.store.map_store import MapStore
from placement.map_changes import first_map
from placement.membership import records
from placement.membership.location import MetadataMoveRecord, MovePhase
from placement.metastore.interface import Put, Txn
from placement.metastore.postgres.address import DatabaseAddress
from placement.metastore.postgres.database import READ_CONNECTIONS
from placement.metastore.postgres.witness import LogPositionWitness
from placement.metastore.postgres.writer import MetadataWriter
from placement.metastore.relay.link import count_relays
from placement.metastore.rpc_handlers import serve_metastore
from placement.rpc.server import RpcServer
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.cpu_pressure import no_cpu_pressure
from placement.runtime.supervised_tasks import cancel_all
from tests.sim.loop import Process
from tests.sim.postgres.servers import Server, SimulatedDatabase, first_row
from tests.support.doubles.cluster_maps import record as drive_record
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.socket_loop import SocketLoop
from tests.support.doubles.tenant_workers import ACCOUNT, LoopClock, Workers

_KEY = b"k" * 32


class _Etcd(MemoryMetastore):
    """The one etcd, which every process has as its client."""

    async def get_by_majority(self, names):
        return tuple(kv and kv.value for kv in await self.get_many(names))

    async def close(self):
        """Do nothing, because the other processes still use it."""


class _Pool(SimulatedDatabase):
    """A process's connections. Like the real pool, it opens them when they are needed."""

    def __init__(self, server, size):
        super().__init__(lambda: server, random.Random(size))
        self.size, self.connections, self.statements = size, 0, 0
        self._slots, self._busy = asyncio.Semaphore(size), 0

    async def read(self, query):
        async with self._slots:
            self._busy += 1
            self.statements += 1
            self.connections = max(self.connections, self._busy)
            try:
                return await super().read(query)
            finally:
                self._busy -= 1

    def disconnect(self):
        self.connections = 0

    close = disconnect


class EmulatedGateways(Workers):
    """Gateways with the given numbers of workers. Workers are numbered across all gateways."""

    metastore: Any

    def __init__(self, directory, patch, *, has_database):
        self.clock = LoopClock()
        self.metastore = self.etcd = _Etcd(self.clock)
        self.clients, self.controls, self.pools = [], [], []
        self.gateways, self.relays = [], {}
        self._directory, self._patch, self._has_database = Path(directory), patch, has_database
        self._server = Server(1, [first_row([])], random.Random(1))
        self._closers = []
        database = DatabaseAddress((("database", 5432),), "user", "ostraka")
        self._cluster = ClusterSettings(
            etcd=[], cluster_key=_KEY, database=database if has_database else None
        )

    @property
    def connections(self):
        return sum(pool.connections for pool in self.pools)

    @property
    def watches(self):
        """The number of watches that etcd and the metadata writer serve."""
        count = self.etcd._watches._count
        return count + (self.metastore._watches._dispatcher._count if self._has_database else 0)

    async def start(self):
        cluster = await records.join_cluster(self.etcd, _KEY, SystemRandomness())

        async def join_etcd(*_, **__):
            return self.etcd, cluster

        def open_database(_, size=READ_CONNECTIONS):
            self.pools.append(_Pool(self._server, size))
            return self.pools[-1]

        patch, loop, epoch_ns = self._patch.setattr, asyncio.get_running_loop(), time.time_ns()
        patch(SystemClock, "monotonic", staticmethod(loop.time))
        patch(SystemClock, "now_ns", staticmethod(lambda: epoch_ns + int(loop.time() * 1e9)))
        patch(cluster_settings, "join_etcd", join_etcd)
        patch(cluster_settings, "node_tls_context", lambda _: None)
        patch(cluster_settings, "node_endpoint", lambda node, *_: node.address)
        patch(cluster_settings, "open_database", open_database)
        patch(relay_process, "open_database", open_database)
        patch(store_clients, "CpuPressureMeter", lambda: no_cpu_pressure)
        if self._has_database:
            await self._start_writer()
        await MapStore(self.metastore).replace(first_map([drive_record(1)], None, 4096), 0)

    async def _start_writer(self):
        async def hold_deletion(_):
            return Txn((), ())

        self.metastore = writer = MetadataWriter(
            SimulatedDatabase(lambda: self._server, random.Random(2)),
            *(LogPositionWitness(self.etcd), self.clock, SystemRandomness()),
            hold_deletion=hold_deletion,
        )
        writer.start()
        server, path = RpcServer(serve_metastore(writer), name="writer"), self._directory / "writer"
        await server.listen_unix(str(path))
        self._closers += [lambda: server.close(drain_seconds=0), writer.close]
        address = records.NodeRecord(
            name="writer", address=str(path), host="", zone="", run=b"", started_ms=0
        )
        location = MetadataMoveRecord(phase=MovePhase.MOVED, move_id=b"move")
        puts = (
            Put(records.WRITER_ADDRESS_KEY, records.encode(address)),
            Put(records.METADATA_LOCATION_KEY, records.encode(location)),
        )
        await self.etcd.txn(Txn((), puts))
        await asyncio.sleep(5)

    async def add_gateway(self, workers):
        number = len(self.gateways)
        (run := self._directory / str(number)).mkdir()
        settings = ProcessSettings(
            role="worker",
            run=str(run),
            cluster_key=_KEY,
            cluster=self._cluster,
            relays=count_relays(workers, has_database=self._has_database),
        )
        self.gateways.append(settings)
        for relay in range(settings.relays):
            self.start_relay(number, relay)
        each = (msgspec.structs.replace(settings, number=worker) for worker in range(workers))
        for clients in await asyncio.gather(*(store_clients.connect(s, buffers=1) for s in each)):
            self.clients.append(clients)
            self.controls.append(
                TenantControl(
                    *(clients.metadata.quotas.rate_limits, clients.metastore, self.clock),
                    *(clients.randomness, clients.relays and clients.relays.shared),
                )
            )

    def start_relay(self, gateway, number):
        settings = msgspec.structs.replace(self.gateways[gateway], role="relay", number=number)
        process = Process(0, "relay", cast("SocketLoop", asyncio.get_running_loop()))
        task = process.start(relay_process.run_relay(settings, asyncio.Event(), lambda: None))
        self.relays[gateway, number] = process, task

    async def stop_relay(self, gateway, number):
        await cancel_all([self.relays.pop((gateway, number))[1]])

    async def set_limit(self, kind, identifier, **rates):
        record = encode(RateLimitRecord(account_id=ACCOUNT, **rates))
        await self.metastore.txn(Txn((), (Put(keys.rate_limit_key(kind, identifier), record),)))
        await asyncio.sleep(0.5)

    async def close(self):
        await asyncio.gather(*(control.close() for control in self.controls))
        await asyncio.gather(*(clients.close() for clients in self.clients))
        await cancel_all([task for _, task in self.relays.values()])
        for close in self._closers:
            await close()


def run_gateways(sizes, scenario, *, has_database=True):
    """Run `scenario` with gateways of these numbers of workers, and return its result."""

    async def run(gateways):
        try:
            await gateways.start()
            for workers in sizes:
                await gateways.add_gateway(workers)
            await asyncio.sleep(1)
            return await scenario(gateways)
        finally:
            await gateways.close()

    with (
        tempfile.TemporaryDirectory() as directory,
        pytest.MonkeyPatch.context() as patch,
        asyncio.Runner(loop_factory=SocketLoop) as runner,
    ):
        return runner.run(run(EmulatedGateways(directory, patch, has_database=has_database)))
