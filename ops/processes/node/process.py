"""`ostraka node`: serves the drives of one host to the cluster over TCP."""

import asyncio
import contextlib
import logging
import os
import socket
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from ops.admin.api.app import build_health_app
from ops.admin.api.server import AdminPortServer
from ops.config.errors import ConfigError
from ops.config.gateway import require_certificate_with_key
from ops.config.ip_families import choose_rpc_host
from ops.config.mistyped_paths import expand_ranges
from ops.config.process_settings import ClusterSettings
from ops.config.serve import DRIVES_MAX
from ops.errors import OperationFailed, convert_errors
from ops.monitoring.node_health import NodeHealth
from ops.processes.drives.drive_process import PortSecurity
from ops.processes.drives.opening import OpenedNode, open_node
from ops.processes.drives.pool import DriveProcessPool, fork_drive_processes
from ops.processes.heartbeats import Heartbeat
from ops.processes.node.adoption import build_adopt_drive_handler
from ops.processes.node.drives import (
    DriveReplacer,
    configure_drives,
    read_cluster_id,
    read_previous_drives,
)
from ops.processes.node.restart_gate import RestartGate
from ops.processes.node.stats import build_stats_handler, count_gateway_connections
from ops.processes.output import print_status
from ops.processes.recovery_setting import follow_recovery_speed
from ops.processes.startup import run_cluster_process
from ops.runtime.process_metrics import ProcessMonitor
from ops.store.cluster_settings import open_cluster
from ops.store.drive_detection import detect_drive_class
from ops.store.drive_probe import run_on_drives
from ops.store.metadata_age import read_metadata_state
from ops.store.metadata_wait import wait_for_metadata
from ops.store.rollback_detector import RollbackDetector
from placement.errors import MetastoreUnavailable
from placement.ids import DriveId
from placement.membership.drive_paths import record_drive_path
from placement.membership.records import (
    ClusterRecord,
    DriveRecord,
    MembershipError,
    NodeRecord,
    ServedDrive,
    node_name,
)
from placement.membership.registrar import NodeRegistrar
from placement.metastore.interface import Metastore
from placement.rpc.handshake import ClusterKey, format_address, node_server_name
from placement.rpc.server import Handler, Request, RpcServer
from placement.rpc.sockets import local_socket_name
from placement.runtime.clock import SystemClock, SystemRandomness, call_at_tick, pause_until_tick
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task
from placement.runtime.tls import server_context
from storage_node.drive.lock import PrelockedFiles
from storage_node.drive.recovery import read_boot_id
from storage_node.drive.supervisor import DriveConfig, NodeConfig, OnAdopted
from storage_node.interface import HEARTBEAT_SECONDS, LOST, DriveCondition, DriveReport
from storage_node.managed_node import ManagedNode
from storage_node.rpc.wire import PLAIN_VERBS, NodeVerb

DRIVE_REPORT_INTERVAL_SECONDS = 1.0
FREE_SPACE_CHANGE_MIN = 0.02
"""A drive's record is updated when its free space has changed by this fraction of its capacity."""
PORT_CLOSE_DELAY_SECONDS = 0.5
"""The delay between unregistering the node and closing its port, so that gateways can notice."""
UPLOAD_DRAIN_SECONDS = 25.0
"""How long a stopping node waits at least for running uploads, which might fail without it."""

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
    machine: str = ""
    """The physical machine, if it is not `host`."""
    tls: ssl.SSLContext | None = None
    plain_shard_transfers: bool = False
    wire_only: bool = False
    advertise_ip: str = ""
    """The IP address of `advertise_host`, if others should not resolve that name."""
    stop_wait_seconds: float = 0.0
    """How long the node keeps serving after a stop signal while stopping would fail requests."""
    admin_listener: socket.socket | None = None
    """The socket for health checks and metrics, or None for no admin port."""
    machine_addresses: tuple[str, ...] = ()
    """Under `ostraka up`, the machine's address and those that it is moving from."""


def run_node(options: NodeOptions, heartbeat: Heartbeat | None = None) -> int:
    """Run a storage node until it is stopped or another takes its name. Return the exit status."""
    admin = [] if options.admin_listener is None else [options.admin_listener.fileno()]
    with fork_drive_processes(len(options.drives), _port_security(options), admin) as pool:
        return run_cluster_process("node", partial(_run_main_process, options, pool), heartbeat)


def _port_security(options: NodeOptions) -> PortSecurity:
    return PortSecurity(options.tls, PLAIN_VERBS if options.plain_shard_transfers else ())


async def _run_main_process(
    options: NodeOptions, pool: DriveProcessPool, stop: asyncio.Event, ready: Callable[[], None]
) -> None:
    watch = ProcessMonitor("node").start()
    health = NodeHealth(watch)
    async with contextlib.AsyncExitStack() as stack:
        stack.callback(watch.stop)
        if options.admin_listener is not None:
            app = build_health_app(health.why_unready, health.metrics, health.why_rollout_must_wait)
            port = AdminPortServer(options.admin_listener, app)
            await port.start()
            stack.push_async_callback(port.stop)
        await _serve_node(options, pool, health, stop, ready)


async def _serve_node(
    options: NodeOptions,
    pool: DriveProcessPool,
    health: NodeHealth,
    stop: asyncio.Event,
    ready: Callable[[], None],
) -> None:
    clock, randomness = SystemClock(), SystemRandomness()
    cluster_id = await read_cluster_id(options.drives)
    stores = await open_cluster(options.cluster, clock, randomness, cluster_id=cluster_id)
    membership, metastore, cluster, follower = stores
    key = ClusterKey(follower.chain)
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(stores.close)
        name = node_name(options.host, options.listen_port)
        before = await wait_for_metadata(
            partial(read_previous_drives, membership, metastore, name, options.drives)
        )
        cluster = await wait_for_metadata(partial(_read_current_cluster_record, metastore, cluster))
        drives = await configure_drives(options.drives, before)
        replacer = DriveReplacer(metastore, name, options.host, options.zone)
        opened = await _open_node(pool, drives, cluster, key, replacer.replace_drive)
        node, health.watch.child_usage = opened.node, opened.child_usage
        stack.push_async_callback(node.close)
        stack.callback(setattr, health, "node", None)
        _reject_duplicate_drives(node.reports())
        stack.push_async_callback(follow_recovery_speed(metastore, node).close)
        run = randomness.token(8)
        verbs: dict[int, Handler] = {
            NodeVerb.ADOPT: build_adopt_drive_handler(node, membership, name, cluster.cluster_id),
            NodeVerb.WAIT_FOR_TROUBLE: partial(_send_heartbeats_while_healthy, node),
            NodeVerb.STATS: build_stats_handler(
                node, options.advertise_host, run, clock, key.chain
            ),
        }
        server = opened.build_server(verbs, node_server_name(name))
        stack.push_async_callback(server.close)
        stack.callback(node.trouble.close)
        record = _node_record(options, await _listen(server, options, key), run, clock)
        server.name = node_server_name(record.name)  # the port may have been chosen just now
        await _listen_on_local_socket(server, options.cluster, record.address, key)
        age = RollbackDetector(
            metastore, cluster.cluster_id, node.reports, node.is_in_place, clock, randomness
        )
        await wait_for_metadata(age.check)
        registrar = NodeRegistrar(
            membership,
            record,
            clock,
            cluster_id=cluster.cluster_id,
            machine_addresses=options.machine_addresses,
        )
        await wait_for_metadata(lambda: registrar.start(_drive_records(record, node.reports(), {})))
        health.node, health.name = node, record.name
        upload_seconds = UPLOAD_DRAIN_SECONDS
        stack.push_async_callback(
            lambda: _unregister_and_drain(registrar, node, clock, upload_seconds)
        )
        stack.push_async_callback(age.close)
        gate = RestartGate(
            record.name, node, registrar, membership, metastore, options.cluster, clock
        )
        health.settling = gate.why_rollout_must_wait
        stack.callback(setattr, health, "settling", None)
        ready()
        print_status(f"ready node {record.name}")
        record_paths = partial(_record_drive_paths, membership, name, node, drives)
        recording = start_restarting_task(record_paths, clock, "recording the drives' paths")
        stack.push_async_callback(cancel_and_wait, recording)
        age.start()
        stopping = asyncio.create_task(_wait_to_stop(stop, gate, server, options.stop_wait_seconds))
        stack.push_async_callback(cancel_and_wait, stopping)
        await _publish_drives_until(stopping, registrar, record, node)
        upload_seconds = max(stopping.result(), UPLOAD_DRAIN_SECONDS)


async def _send_heartbeats_while_healthy(node: ManagedNode, request: Request) -> None:
    """Stream heartbeats to a client until a drive is not up or has a shard to repair."""
    timer: asyncio.TimerHandle

    def beat() -> None:
        nonlocal timer
        request.push(b"")
        timer = call_at_tick(HEARTBEAT_SECONDS, beat)

    timer = call_at_tick(HEARTBEAT_SECONDS, beat)
    try:
        await node.trouble.wait()
    finally:
        timer.cancel()
    request.end()


async def _listen(server: RpcServer, options: NodeOptions, key: ClusterKey) -> int:
    """Open the node's port and return its number. Raises OperationFailed."""
    try:
        return await server.listen_tcp(
            choose_rpc_host(options.listen_host), options.listen_port, key, *_port_security(options)
        )
    except OSError as error:
        where = format_address(options.listen_host, options.listen_port)
        raise OperationFailed(
            f"cannot listen on {where}: {error.strerror}. Choose another address with "
            "--listen HOST:PORT"
        ) from error


def _node_record(options: NodeOptions, port: int, run: bytes, clock: SystemClock) -> NodeRecord:
    # Earlier releases ignore `ip`. Without TLS, they need no name and can use the IP address too.
    host = options.advertise_host if options.tls else options.advertise_ip or options.advertise_host
    return NodeRecord(
        name=node_name(options.host, port),
        address=format_address(host, port),
        host=options.host,
        zone=options.zone,
        run=run,
        started_ms=clock.now_ms(),
        tls=options.tls is not None,
        boot_id="" if options.wire_only else read_boot_id(),
        ip=options.advertise_ip,
        plain_shard_transfers=options.plain_shard_transfers and options.tls is not None,
        machine=options.machine,
    )


async def _wait_to_stop(
    stop: asyncio.Event, gate: RestartGate, server: RpcServer, seconds: float
) -> float:
    """Wait for the stop signal, then up to `seconds` until stopping is safe. Return the time left."""
    await stop.wait()
    if not seconds:
        return 0.0
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    try:
        async with asyncio.timeout_at(deadline):
            await gate.wait_until_safe_to_stop(lambda: count_gateway_connections(server) > 0)
    except TimeoutError:
        log.warning("stopping after %g seconds of waiting, although requests may fail", seconds)
    return deadline - loop.time()


async def _unregister_and_drain(
    registrar: NodeRegistrar, node: ManagedNode, clock: SystemClock, upload_seconds: float
) -> None:
    """Unregister the node, so that no new writes come, and let the running uploads finish."""
    await registrar.close()
    await clock.sleep(PORT_CLOSE_DELAY_SECONDS)
    deadline = clock.monotonic() + upload_seconds
    await node.refresh()
    while node.stats()["staged"] and clock.monotonic() < deadline:
        await clock.sleep(PORT_CLOSE_DELAY_SECONDS)


async def _listen_on_local_socket(
    server: RpcServer, cluster: ClusterSettings, address: str, key: ClusterKey
) -> None:
    """Under `ostraka up`, let the machine's own gateway and keeper connect without TLS."""
    if cluster.machine_directory:
        name = local_socket_name(cluster.machine_directory, address)
        try:
            await server.listen_local(name, key)
        except OSError as error:
            log.warning("cannot open the local socket, so this machine uses TCP: %s", error)


async def _read_current_cluster_record(
    metastore: Metastore, joined: ClusterRecord
) -> ClusterRecord:
    """Read the cluster record from the metadata store, because etcd's copy may be outdated."""
    state = await read_metadata_state(metastore)
    return state.record if state and state.record.cluster_id == joined.cluster_id else joined


async def _publish_drives_until(
    stopping: asyncio.Task[object], registrar: NodeRegistrar, record: NodeRecord, node: ManagedNode
) -> None:
    """Keep the drives' records in etcd up to date until `stopping` is done. Raises OperationFailed."""
    known: dict[bytes, DriveRecord] = {}
    while not stopping.done():
        records = _drive_records(record, node.reports(), known)
        known = {drive.drive: drive for drive in records}
        registrar.update(records)
        if registrar.failed.done():
            with convert_errors(MembershipError, to=OperationFailed):
                registrar.failed.result()
        await asyncio.wait([stopping], timeout=_pause_until_report())


async def _record_drive_paths(
    membership: Metastore, name: str, node: ManagedNode, drives: Sequence[DriveConfig]
) -> None:
    """Record in etcd which drive is at each path, whenever that changes. Runs until cancelled."""
    slots = {drive.path: drive.slot for drive in drives}
    written: dict[str, DriveId] = {}
    while True:
        for report in node.reports():
            if report.condition not in LOST and written.get(report.path) != report.drive:
                served = ServedDrive(report.drive, slots[report.path])
                with contextlib.suppress(MetastoreUnavailable):  # retried in the next round
                    await record_drive_path(membership, name, report.path, served)
                    written[report.path] = report.drive
        await asyncio.sleep(_pause_until_report())


def _pause_until_report() -> float:
    return pause_until_tick(asyncio.get_running_loop().time(), DRIVE_REPORT_INTERVAL_SECONDS)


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
                drive_class=(before.drive_class if before else "")
                or detect_drive_class(report.path, report.device),
                machine=node.machine,
            )
        )
    return records


async def _open_node(
    pool: DriveProcessPool,
    drives: tuple[DriveConfig, ...],
    cluster: ClusterRecord,
    key: ClusterKey,
    on_adopted: OnAdopted,
) -> OpenedNode:
    config = NodeConfig(
        cluster.cluster_id, cluster.incarnation, drives, optional_drives=len(drives) - 1
    )
    return await open_node(pool, config, PrelockedFiles(()), on_adopted, keys=key.chain)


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
