"""`ostraka node`: serves the drives of one host to the cluster over TCP."""

import asyncio
import contextlib
import logging
import os
import socket
import ssl
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from gateway.metadata.watched_cache import WatchedCache
from ops.admin.api.app import build_health_app
from ops.admin.api.server import AdminPortServer
from ops.config.errors import ConfigError
from ops.config.gateway import require_certificate_with_key
from ops.config.mistyped_paths import expand_ranges
from ops.config.process_settings import ClusterSettings
from ops.config.serve import DRIVES_MAX
from ops.errors import OperationFailed
from ops.monitoring.node_health import NodeHealth
from ops.processes.node.adoption import build_adopt_drive_handler
from ops.processes.node.drives import (
    DriveReplacer,
    configure_drives,
    read_cluster_id,
    read_previous_drives,
)
from ops.processes.node.stats import build_stats_handler
from ops.processes.output import print_status
from ops.processes.recovery_setting import follow_recovery_speed
from ops.runtime.process_metrics import ProcessWatch
from ops.store.cluster_settings import open_cluster
from ops.store.drive_probe import run_on_drives
from ops.store.metadata_age import RollbackDetector
from placement.errors import MetastoreUnavailable
from placement.ids import DriveId
from placement.membership.drive_paths import ServedDrive, record_drive_path
from placement.membership.records import ClusterRecord, DriveRecord, MembershipError, NodeRecord
from placement.membership.registrar import NodeRegistrar
from placement.metastore.interface import Metastore
from placement.rpc.handshake import ClusterKey, format_address
from placement.rpc.server import RpcServer
from placement.rpc.sockets import local_socket_name
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task
from placement.runtime.tls import server_context
from storage_node.drive.recovery import read_boot_id
from storage_node.drive.supervisor import DriveConfig, NodeConfig, OnAdopted
from storage_node.formats.identity import DriveRejected
from storage_node.interface import LOST, DriveCondition, DriveReport
from storage_node.io.files import OsFileLayer
from storage_node.node import Node
from storage_node.rpc.server import build_node_rpc_handlers
from storage_node.rpc.wire import NodeVerb

REPORT_SECONDS = 1.0
FREE_SPACE_CHANGE_MIN = 0.02
"""A drive's record is updated when its free space has changed by this fraction of its capacity."""
LEAVE_SECONDS = 0.5
"""The delay between unregistering the node and closing its port, so that gateways can notice."""

log = logging.getLogger("ostraka.node")


@dataclass(frozen=True, slots=True)
class NodeOptions:
    """The validated options of a storage node. Other processes connect to `advertise_host`."""

    cluster: ClusterSettings
    drives: tuple[str, ...]
    listen_host: str
    listen_port: int
    advertise_host: str
    host: str
    zone: str
    tls: ssl.SSLContext | None = None
    wire_only: bool = False
    admin_listener: socket.socket | None = None
    """The socket for health checks and metrics, or None for no admin port."""


async def run_node(options: NodeOptions, stop: asyncio.Event, ready: Callable[[], None]) -> None:
    """Run a storage node until `stop` is set or another process takes its name."""
    watch = ProcessWatch("node").start()
    health = NodeHealth(watch)
    port = await _open_health_port(options.admin_listener, health)
    try:
        await _serve_node(options, health, stop, ready)
    finally:
        watch.stop()
        if port is not None:
            await port.stop()


async def _open_health_port(
    listener: socket.socket | None, health: NodeHealth
) -> AdminPortServer | None:
    if listener is None:
        return None
    port = AdminPortServer(listener, build_health_app(health.why_unready, health.metrics))
    await port.start()
    return port


async def _serve_node(
    options: NodeOptions, health: NodeHealth, stop: asyncio.Event, ready: Callable[[], None]
) -> None:
    clock, randomness = SystemClock(), SystemRandomness()
    try:
        metastore, cluster = await open_cluster(
            options.cluster, clock, randomness, cluster_id=await read_cluster_id(options.drives)
        )
    except (MembershipError, MetastoreUnavailable) as error:
        raise OperationFailed(str(error)) from error
    node: Node | None = None
    server: RpcServer | None = None
    registrar: NodeRegistrar | None = None
    recording_paths: asyncio.Task[None] | None = None
    age: RollbackDetector | None = None
    speed_watch: WatchedCache | None = None
    try:
        name = f"{options.host}:{options.listen_port}"
        before = await read_previous_drives(metastore, name, options.drives)
        drives = await configure_drives(options.drives, before)
        replacer = DriveReplacer(metastore, name, options.host, options.zone)
        node = await _open_node(drives, cluster, clock, randomness, replacer.replace_drive)
        _reject_duplicate_drives(node.reports())
        speed_watch = follow_recovery_speed(metastore, node)
        adopting = build_adopt_drive_handler(node, metastore, name, cluster.cluster_id)
        verbs = {
            **build_node_rpc_handlers(node),
            NodeVerb.ADOPT: adopting,
            NodeVerb.STATS: build_stats_handler(node, options.advertise_host),
        }
        server = RpcServer(verbs, name="node")
        try:
            port = await server.listen_tcp(
                options.listen_host,
                options.listen_port,
                ClusterKey(options.cluster.cluster_key),
                options.tls,
            )
        except OSError as error:
            where = format_address(options.listen_host, options.listen_port)
            raise OperationFailed(
                f"cannot listen on {where}: {error.strerror}. Choose another address with "
                "--listen HOST:PORT"
            ) from error
        record = NodeRecord(
            name=f"{options.host}:{port}",
            address=format_address(options.advertise_host, port),
            host=options.host,
            zone=options.zone,
            run=randomness.token(8),
            started_ms=clock.now_ms(),
            tls=options.tls is not None,
            boot_id="" if options.wire_only else read_boot_id(),
        )
        await _listen_locally(server, options.cluster, record.address)
        health.node, health.name = node, record.name
        age = RollbackDetector(metastore, cluster.cluster_id, node.reports, node.is_in_place, clock)
        await _retry_rollback_check(age.check)
        registrar = await _register_node(metastore, record, node, clock, cluster.cluster_id)
        health.registered = True
        ready()
        print_status(f"ready node {record.name}")
        recording_paths = start_restarting_task(
            partial(_record_drive_paths, metastore, name, node, drives),
            clock,
            "recording the drives' paths",
        )
        age.start()
        await _publish_drives_until(stop, registrar, record, node)
    finally:
        health.registered = False
        if recording_paths is not None:
            await cancel_and_wait(recording_paths)
        if speed_watch is not None:
            await speed_watch.close()
        if age is not None:
            await age.close()
        if registrar is not None:
            await registrar.close()
            await asyncio.sleep(LEAVE_SECONDS)
        if server is not None:
            await server.close()
        health.node = None
        if node is not None:
            await node.close()
        await metastore.close()


async def _listen_locally(server: RpcServer, cluster: ClusterSettings, address: str) -> None:
    """Under `ostraka up`, let the machine's own gateway and keeper connect without TLS."""
    if cluster.machine_directory:
        name = local_socket_name(cluster.machine_directory, address)
        try:
            await server.listen_local(name, ClusterKey(cluster.cluster_key))
        except OSError as error:
            log.warning("cannot open the local socket, so this machine uses TCP: %s", error)


async def _retry_rollback_check(work: Callable[[], Awaitable[None]]) -> None:
    while True:
        try:
            return await work()
        except MembershipError as error:
            raise OperationFailed(str(error)) from error
        except MetastoreUnavailable as error:
            log.warning(
                "cannot check whether the metadata is older than the drives, retrying: %s", error
            )
            await asyncio.sleep(REPORT_SECONDS)


async def _register_node(
    metastore: Metastore,
    record: NodeRecord,
    node: Node,
    clock: SystemClock,
    cluster_id: bytes = b"",
) -> NodeRegistrar:
    registrar = NodeRegistrar(metastore, record, clock, cluster_id=cluster_id)
    while True:
        try:
            await registrar.start(_drive_records(record, node.reports(), {}))
            return registrar
        except MembershipError as error:
            raise OperationFailed(str(error)) from error
        except MetastoreUnavailable as error:
            log.warning("cannot register this node in etcd, retrying: %s", error)
            await asyncio.sleep(REPORT_SECONDS)


async def _publish_drives_until(
    stop: asyncio.Event, registrar: NodeRegistrar, record: NodeRecord, node: Node
) -> None:
    """Keep the drives' records in etcd up to date until `stop` is set. Raises OperationFailed."""
    known: dict[bytes, DriveRecord] = {}
    while not stop.is_set():
        records = _drive_records(record, node.reports(), known)
        known = {drive.drive: drive for drive in records}
        registrar.update(records)
        if registrar.failed.done():
            try:
                registrar.failed.result()
            except MembershipError as error:
                raise OperationFailed(str(error)) from error
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(REPORT_SECONDS):
                await stop.wait()


async def _record_drive_paths(
    metastore: Metastore, name: str, node: Node, drives: Sequence[DriveConfig]
) -> None:
    """Record in etcd which drive is at each path, whenever that changes. Runs until cancelled."""
    slots = {drive.path: drive.slot for drive in drives}
    written: dict[str, DriveId] = {}
    while True:
        for report in node.reports():
            if report.condition not in LOST and written.get(report.path) != report.drive:
                served = ServedDrive(report.drive, slots[report.path])
                with contextlib.suppress(MetastoreUnavailable):  # retried in the next round
                    await record_drive_path(metastore, name, report.path, served)
                    written[report.path] = report.drive
        await asyncio.sleep(REPORT_SECONDS)


def _drive_records(
    node: NodeRecord, reports: Sequence[DriveReport], known: dict[bytes, DriveRecord]
) -> list[DriveRecord]:
    """Return a record for each identified drive, ignoring small changes in free space."""
    records = []
    for report in reports:
        if not any(report.drive):
            continue
        before = known.get(report.drive)
        free_bytes = report.free_bytes
        if before is not None:
            drift = abs(before.free_bytes - report.free_bytes)
            if drift < report.capacity_bytes * FREE_SPACE_CHANGE_MIN:
                free_bytes = before.free_bytes
        records.append(
            DriveRecord(
                drive=report.drive,
                node=node.name,
                address=node.address,
                host=node.host,
                zone=node.zone,
                path=report.path,
                condition=report.condition.value,
                capacity_bytes=report.capacity_bytes,
                free_bytes=free_bytes,
                # A drive that is rebuilding its index reports no shards yet, but it does hold some.
                holds_shards=report.shards > 0 or report.condition is DriveCondition.RECOVERING,
            )
        )
    return records


async def _open_node(
    drives: tuple[DriveConfig, ...],
    cluster: ClusterRecord,
    clock: SystemClock,
    randomness: SystemRandomness,
    on_adopted: OnAdopted,
) -> Node:
    config = NodeConfig(
        cluster.cluster_id, cluster.incarnation, drives, optional_drives=len(drives) - 1
    )
    try:
        return await Node.open(config, OsFileLayer(), clock, randomness, on_adopted=on_adopted)
    except DriveRejected as error:
        raise OperationFailed(str(error)) from error


def _reject_duplicate_drives(reports: Sequence[DriveReport]) -> None:
    paths_by_id: dict[bytes, str] = {}
    for report in reports:
        if any(report.drive) and report.drive in paths_by_id:
            raise OperationFailed(
                f"{paths_by_id[report.drive]} and {report.path} have the same drive ID, so one is a copy "
                "of the other. Unmount or move the copy"
            )
        paths_by_id[report.drive] = report.path


def build_server_tls_context(certificate: Path | None, key: Path | None) -> ssl.SSLContext | None:
    """Return the TLS context for a node's port, or None without a certificate."""
    require_certificate_with_key(certificate, key)
    if certificate is None or key is None:
        return None
    try:
        return server_context(str(certificate.absolute()), str(key.absolute()))
    except (OSError, ValueError) as error:
        raise ConfigError(f"{certificate} and {key} cannot be used for TLS: {error}") from error


def expand_drive_paths(paths: Sequence[str]) -> tuple[str, ...]:
    """Expand ranges like `/mnt/d{1...6}` to absolute paths. Duplicates raise ValueError."""
    named = [one for path in paths for one in expand_ranges(path, DRIVES_MAX)]
    absolute = [os.path.abspath(path) for path in named]
    resolved = run_on_drives(os.path.realpath, absolute)
    if len({resolved.get(path, path) for path in absolute}) != len(absolute):
        raise ValueError("two --drive options name the same directory")
    return tuple(absolute)
