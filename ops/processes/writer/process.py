"""The main function of the process that, once elected, writes the metadata to PostgreSQL."""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from typing import Final

import msgspec

from ops.admin.records_move.etcd_marks import maintain_etcd_after_move
from ops.admin.records_move.takeover import take_over_records
from ops.config.ip_families import choose_rpc_host
from ops.config.process_settings import ClusterSettings
from ops.errors import OperationFailed
from ops.keeper.writer_reports import WriterReport, writer_report_key
from ops.processes.output import set_log_role
from ops.processes.writer.election import WriterElection, WriterTerm, release
from ops.processes.writer.options import WriterSettings
from ops.store.cluster_settings import follow_cluster_keys, join_etcd
from ops.store.metadata_age import build_deletion_hold
from placement.errors import MetastoreUnavailable, PlacementError
from placement.key_chain import KeyChain
from placement.membership.certificate_reports import publish_certificates
from placement.membership.leadership import Leadership
from placement.membership.location import read_location
from placement.membership.records import NodeRecord, encode
from placement.metastore.etcd import EtcdMetastore
from placement.metastore.postgres.database import Query
from placement.metastore.postgres.ownership import DatabaseInUse, require_no_other_writer
from placement.metastore.postgres.safety import require_safe_settings
from placement.metastore.postgres.server import PostgresDatabase
from placement.metastore.postgres.statistics import DatabaseStatistics
from placement.metastore.postgres.witness import LogPositionWitness
from placement.metastore.postgres.writer import MetadataWriter
from placement.metastore.rpc_handlers import serve_metastore
from placement.rpc.handshake import ClusterKey, format_address, node_server_name
from placement.rpc.server import RpcServer
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.supervised_tasks import run_until_first_ends

CHECK_INTERVAL_SECONDS: Final = 0.25
DATABASE_CHECK_SECONDS: Final = 15.0
"""How often a process that is not elected checks that it could use the database."""
RETRY_SECONDS: Final = 1.0
REPORT_INTERVAL_SECONDS: Final = 2.0
DATABASE_STATS_INTERVAL_SECONDS: Final = 5.0
FAILING_SECONDS_MAX: Final = 8.0
"""How long the active writer may fail before it resigns. It includes the wait for a new primary."""
FOREIGN_COMMITS_MAX: Final = 3
"""A writer that cannot reach etcd resigns once other writers have added this many log rows."""
HANDOVER_SECONDS: Final = 1.0
"""How long a former writer keeps rejecting requests while its clients find the next one."""
_log = logging.getLogger("ostraka.writer")


async def run_writer(
    cluster: ClusterSettings,
    settings: WriterSettings,
    name: str,
    stop: asyncio.Event,
    ready: Callable[[], None],
) -> None:
    """Run the writer of the keeper `name` until `stop` is set. Raises OperationFailed."""
    set_log_role("writer", default_level=logging.INFO)
    ready()  # at once, so that the keeper answers health checks while etcd is unavailable
    await run_until_first_ends(stop.wait(), _join_and_run(cluster, settings, name))


async def _join_and_run(cluster: ClusterSettings, settings: WriterSettings, name: str) -> None:
    etcd, _ = await join_etcd(cluster, SystemClock(), SystemRandomness())
    follower = await follow_cluster_keys(etcd, cluster)
    try:
        await WriterProcess(cluster, settings, name, etcd, follower.chain).run()
    finally:
        await follower.close()
        await etcd.close()


class WriterProcess:
    """Serves metadata writes whenever it can use PostgreSQL and no other process is elected."""

    def __init__(
        self,
        cluster: ClusterSettings,
        settings: WriterSettings,
        name: str,
        etcd: EtcdMetastore,
        key_chain: KeyChain,
    ) -> None:
        assert cluster.database is not None
        self._cluster = cluster
        self._settings = settings
        self._name = name
        self._etcd = etcd
        self._key_chain = key_chain
        self._clock, self._randomness = SystemClock(), SystemRandomness()
        self._database = PostgresDatabase(cluster.database)
        self._election = WriterElection(etcd, name, self._clock)
        self._is_elected = False
        self._writer: MetadataWriter | None = None
        self._problem = ""
        self._statistics: DatabaseStatistics | None = None
        self._client_hosts: tuple[str, ...] = ()

    async def run(self) -> None:
        """Run until cancelled."""
        try:
            await run_until_first_ends(
                self._run_election_loop(),
                self._read_statistics(),
                self._publish_reports(),
                publish_certificates(self._etcd, f"writer {self._name}", self._clock),
            )
        finally:
            self._database.close()

    async def _run_election_loop(self) -> None:
        with contextlib.suppress(MetastoreUnavailable):  # its lease then expires
            await self._election.revoke_crashed_writer_lease()
        while True:
            try:
                require_safe_settings(
                    await self._database.read_settings(),
                    allow_single_server=self._settings.allow_single_server,
                )
                # After a problem, do not wait, so that its end is reported promptly.
                wait_seconds = 0.0 if self._problem else DATABASE_CHECK_SECONDS
                if term := await self._election.try_become_writer(wait_seconds):
                    await self._run_while_elected(term)
                self._set_and_log_problem("")
            except DatabaseInUse as error:
                self._set_and_log_problem(str(error))
                # Never retry, because that would succeed during the other cluster's next outage.
                await asyncio.Future()
            except (PlacementError, OperationFailed) as error:
                self._set_and_log_problem(str(error))
                await self._clock.sleep(RETRY_SECONDS)  # lets the other writers go first

    async def _run_while_elected(self, term: WriterTerm) -> None:
        self._is_elected = True
        try:
            await run_until_first_ends(term.hold(), self._serve(term))
            _log.warning("this writer stops serving, because another one was elected")
        finally:
            self._is_elected = False
            await term.end()

    async def _serve(self, term: WriterTerm) -> None:
        """Serve metadata as the active writer. Raises an error if this process should resign."""
        await self._database.prepare()
        if await self._database.is_started():
            await require_no_other_writer(
                self._database,
                self._clock,
                etcd_already_uses_database=(await read_location(self._etcd)).switch_revision
                is not None,
                read_witness=LogPositionWitness(self._etcd).read,
            )
        # The takeover either fails at once, perhaps as it did before, or may wait for hours.
        waiting = asyncio.get_running_loop().call_later(
            REPORT_INTERVAL_SECONDS, self._set_and_log_problem, ""
        )
        try:
            await take_over_records(
                self._cluster, self._etcd, self._database, self._clock, self._randomness
            )
        finally:
            waiting.cancel()
        self._set_and_log_problem("")
        writer = MetadataWriter(
            self._database,
            LogPositionWitness(self._etcd),
            self._clock,
            self._randomness,
            hold_deletion=build_deletion_hold,
            is_elected=lambda: term.is_confirmed,
            allow_single_server=self._settings.allow_single_server,
        )
        server = RpcServer(serve_metastore(writer), name=node_server_name(self._server_name))
        address = await self._listen(server)
        writer.start()
        self._writer = writer
        try:
            term.announce(encode(address))
            _log.info("serving the records of %s at %s", self._database.address, address.address)
            await run_until_first_ends(
                self._resign_if_failing(writer, term),
                self._resign_if_replaced(writer, term),
                maintain_etcd_after_move(self._etcd, self._clock),
            )
        finally:
            await writer.close()
            self._writer = None
            await term.end()
            await self._close_when_idle(server)

    @property
    def _server_name(self) -> str:
        return f"writer of {self._name}"

    async def _listen(self, server: RpcServer) -> NodeRecord:
        """Open the writer's port and return the record of its address. Raises OperationFailed."""
        settings, key = self._settings, ClusterKey(self._key_chain)
        listen_host, host = await asyncio.to_thread(settings.find_hosts, self._cluster.etcd)
        try:
            port = await server.listen_tcp(
                choose_rpc_host(listen_host), settings.listen_port, key, settings.tls
            )
        except OSError as error:
            where = format_address(listen_host, settings.listen_port)
            raise OperationFailed(f"cannot listen on {where}: {error.strerror}") from error
        return NodeRecord(
            name=self._server_name,
            address=format_address(host, port),
            host=host,
            zone="",
            run=self._randomness.token(8),
            started_ms=self._clock.now_ms(),
            tls=settings.tls is not None,
            ip=settings.advertise_ip,
        )

    async def _resign_if_failing(self, writer: MetadataWriter, term: WriterTerm) -> None:
        """Raise MetastoreUnavailable when the writer keeps failing and another one could try."""
        worked_at = self._clock.monotonic()
        while True:
            await self._clock.sleep(CHECK_INTERVAL_SECONDS)
            problem, now = writer.status().problem, self._clock.monotonic()
            if not problem:
                worked_at = now
            elif now - worked_at > FAILING_SECONDS_MAX and term.is_confirmed:
                self._set_and_log_problem(problem)  # for the reports while it resigns
                raise MetastoreUnavailable(problem)

    async def _resign_if_replaced(self, writer: MetadataWriter, term: WriterTerm) -> None:
        """Raise MetastoreUnavailable when only the database shows that another writer is active.

        A writer that is cut off from etcd would otherwise keep interrupting its successor.
        """
        baseline: int | None = None
        while True:
            await self._clock.sleep(CHECK_INTERVAL_SECONDS)
            if term.is_confirmed or writer.status().problem:
                baseline = None  # a failing writer cannot count its own commits
                continue
            batches_before = writer.status().batches
            try:
                head = (await self._database.read(Query())).head
            except MetastoreUnavailable:
                continue  # the writer reports it
            # Rows of other writers are the difference. Commits during the read must not count.
            if baseline is None:
                baseline = head.position.number - batches_before
            elif head.position.number - writer.status().batches - baseline >= FOREIGN_COMMITS_MAX:
                raise MetastoreUnavailable("etcd does not respond, and another writer is active")

    async def _close_when_idle(self, server: RpcServer) -> None:
        """Close the server once its clients have left.

        Until then, the closed writer rejects their requests, which they can safely send again. A
        request that met a closed connection would have an unknown outcome.
        """
        deadline = self._clock.monotonic() + HANDOVER_SECONDS
        try:
            while server.connections and self._clock.monotonic() < deadline:
                await self._clock.sleep(CHECK_INTERVAL_SECONDS / 5)
        finally:
            await server.close(drain_seconds=HANDOVER_SECONDS)

    def _set_and_log_problem(self, problem: str) -> None:
        if problem and problem != self._problem:
            _log.error("this keeper cannot write the metadata: %s", problem)
        elif self._problem and not problem:
            _log.info("this keeper can use the database again")
        self._problem = problem

    def _build_report(self) -> WriterReport:
        status = None if self._writer is None else self._writer.status()
        return WriterReport(
            keeper=self._name,
            database=str(self._database.address),
            allows_single_server=self._settings.allow_single_server,
            is_elected=self._is_elected,
            problem=self._problem if status is None else status.problem,
            status=status,
            statistics=self._statistics,
            has_foreign_commits=self._has_foreign_commits(),
            client_hosts=self._client_hosts,
        )

    def _has_foreign_commits(self) -> bool:
        return self._writer is not None and self._writer.has_foreign_commits()

    async def _read_statistics(self) -> None:
        while True:
            try:
                self._statistics = await self._database.read_statistics()
                is_shared = self._has_foreign_commits()
                self._client_hosts = tuple(
                    await self._database.read_client_hosts() if is_shared else ()
                )
            except MetastoreUnavailable as error:
                _log.debug("the database's statistics cannot be read: %s", error)
                self._statistics = None
            await self._clock.sleep(DATABASE_STATS_INTERVAL_SECONDS)

    async def _publish_reports(self) -> None:
        key, lease = writer_report_key(self._name), Leadership(self._etcd, self._name, self._clock)
        lease.start()
        try:
            while True:
                with contextlib.suppress(MetastoreUnavailable):  # retried in the next round
                    (stored,) = await self._etcd.get_many([key])
                    report = msgspec.json.encode(self._build_report())
                    if stored is None or stored.value != report:
                        await lease.put_leased(key, report)
                await self._clock.sleep(REPORT_INTERVAL_SECONDS)
        finally:
            await release(lease)
