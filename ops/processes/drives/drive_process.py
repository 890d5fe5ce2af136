"""A drive process: a `Node` with some of a machine's drives, controlled by the main process."""

import asyncio
import logging
import socket
import ssl
import time
from collections.abc import Callable, Collection
from dataclasses import replace
from typing import NamedTuple

import msgspec

from ops.processes.drives.callbacks import DriveCallbacks, RemoteAdmission
from ops.processes.drives.channels import (
    ControlVerb,
    DescriptorKind,
    RemoteObject,
    build_method_handler,
    receive_descriptors,
)
from ops.runtime.process_metrics import ProcessMonitor, ProcessResourceUsage
from placement.ids import DriveId, Slot
from placement.key_chain import KeyUse
from placement.recovery_speed import RecoverySpeed
from placement.rpc.client import RpcClient
from placement.rpc.handshake import ClusterKey
from placement.rpc.server import Request, RpcServer
from placement.runtime.clock import SystemClock, SystemRandomness, pause_until_tick
from placement.runtime.supervised_tasks import wait_at_most
from storage_node.drive.appends import LogDrive, SegmentAppend
from storage_node.drive.lock import DriveLock, PrelockedFiles
from storage_node.drive.supervisor import DriveConfig, NodeConfig
from storage_node.formats.identity import DriveRejected
from storage_node.interface import DriveReport, NodeStats
from storage_node.io.files import OsFileLayer
from storage_node.node import Node
from storage_node.rpc import wire
from storage_node.rpc.server import build_node_rpc_handlers
from storage_node.rpc.splitting import DRIVE_VERBS

STATE_INTERVAL_SECONDS = 1.0
USAGE_INTERVAL_SECONDS = 5.0

_decode_appends = msgspec.msgpack.Decoder(tuple[bool, list[SegmentAppend]]).decode

log = logging.getLogger("ostraka.node")


class PortSecurity(NamedTuple):
    """The TLS settings of a node's port, which drive processes inherit through the fork."""

    tls: ssl.SSLContext | None = None
    plain_verbs: Collection[int] = ()


class DriveProcessState(msgspec.Struct):
    """The state that a drive process reports to the main process."""

    reports: tuple[DriveReport, ...]
    slots: dict[Slot, DriveId | None]
    log_drives: list[LogDrive]
    identity_files: dict[DriveId, tuple[str, tuple[int, int]]]
    """The path of each open drive, and the device and inode of its identity file."""
    stats: NodeStats
    is_healthy: bool
    usage: ProcessResourceUsage


class DriveProcess:
    """Serves clients' connections. The main process calls its public coroutines, apart from `run`."""

    _node: Node
    _clients: RpcServer
    _forwarded: RpcServer
    _callback_socket: socket.socket

    def __init__(self, name: str, channel: socket.socket, security: PortSecurity) -> None:
        self._channel = channel
        self._security = security
        self._key: ClusterKey | None = None
        self._locks: list[DriveLock] = []
        self._monitor = ProcessMonitor(name)
        self._usage, self._usage_at = self._monitor.counts(), 0.0
        self._tasks: set[asyncio.Task[None]] = set()
        handlers = {
            ControlVerb.CALL_METHOD.value: build_method_handler(self),
            ControlVerb.APPEND_GROUP.value: self._append_group,
        }
        self._control = RpcServer(handlers, name=name)

    async def run(self, stop: asyncio.Event, ready: Callable[[], None]) -> None:
        """Run until the main process kills this one."""
        self._monitor.start()
        asyncio.get_running_loop().add_reader(self._channel, self._receive_descriptors)
        ready()
        await stop.wait()

    def _receive_descriptors(self) -> None:
        for kind, descriptor, path in receive_descriptors(self._channel):
            if kind is DescriptorKind.LOCK:
                self._locks.append(DriveLock(OsFileLayer(), path))
                self._locks[-1].descriptors[path] = descriptor
            elif kind is DescriptorKind.CALLBACKS:
                self._callback_socket = socket.socket(fileno=descriptor)
            else:
                task = asyncio.create_task(self._serve(kind, socket.socket(fileno=descriptor)))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)

    async def _serve(self, kind: DescriptorKind, connection: socket.socket) -> None:
        try:
            connection.setblocking(False)
            if kind is DescriptorKind.CONTROL:
                await self._control.serve_socket(connection)
            elif kind is DescriptorKind.FORWARDED:
                await self._forwarded.serve_socket(connection)
            elif connection.family == socket.AF_UNIX:
                await self._clients.serve_socket(connection, self._key)
            else:
                assert self._key is not None, "a node with a TCP port has a cluster key"
                await self._clients.serve_socket(connection, self._key, *self._security)
        except OSError as error:
            log.info("a new connection was lost: %s", error)

    async def use_keys(self, cluster_key: bytes, use: KeyUse) -> None:
        self._key = self._key or ClusterKey(cluster_key)
        self._key.chain.update(cluster_key, use)

    async def open(self, config: NodeConfig, name: str, *, keeps_log: bool) -> list[DriveRejected]:
        """Open the drives, and return the errors of those that stay offline."""
        rpc = await RpcClient.over_socket(self._callback_socket, name=name)
        callbacks = RemoteObject[DriveCallbacks](rpc)
        files, self._locks = PrelockedFiles(self._locks), []
        rejections: list[DriveRejected] = []
        try:
            self._node = await Node.open(
                replace(config, admission=RemoteAdmission(callbacks)),
                files,
                SystemClock(),
                SystemRandomness(),
                on_adopted=lambda slot, old, new: callbacks.call(
                    DriveCallbacks.record_adoption, slot, old, new
                ),
                keeps_log=keeps_log,
                check_rejections=lambda errors, _: rejections.extend(errors),
            )
        finally:
            files.release()
        all_handlers = build_node_rpc_handlers(self._node)
        handlers = {verb: all_handlers[verb] for verb in DRIVE_VERBS}
        self._clients = RpcServer(handlers, name=name)
        self._forwarded = RpcServer(handlers, name=name)
        return rejections

    async def read_state(self) -> DriveProcessState:
        node, now = self._node, time.monotonic()
        if now >= self._usage_at + USAGE_INTERVAL_SECONDS:
            self._usage, self._usage_at = self._monitor.counts(), now
        return DriveProcessState(
            node.reports(),
            node.slots,
            node.drives_for_metadata_log(),
            {one.id: (one.root, one.probe.identity_file_id) for one in node.drives.values()},
            node.stats(),
            node.trouble.is_healthy(),
            self._usage,
        )

    async def wait_for_state(self, *, was_healthy: bool) -> DriveProcessState:
        """Return the state after a second, or as soon as a healthy process has a problem."""
        pause = pause_until_tick(asyncio.get_running_loop().time(), STATE_INTERVAL_SECONDS)
        if was_healthy:
            await wait_at_most(pause, self._node.trouble.wait())
        else:
            await asyncio.sleep(pause)
        return await self.read_state()

    def _append_group(self, request: Request) -> None:
        is_for_clients, appends = _decode_appends(request.payload)
        if is_for_clients:
            self._node.record_client_access({append.drive for append in appends})
        self._node.append_group(appends, lambda done: request.reply(wire.encode_outcomes(done)))

    async def add_drive(self, config: DriveConfig) -> str:
        return await self._node.add_drive(config)

    async def add_drive_to_probe(self, config: DriveConfig) -> None:
        self._node.machine_probe.roots[config.slot] = config.path

    async def remove_drive(self, slot: Slot) -> None:
        await self._node.remove_drive(slot)

    async def set_recovery_speed(self, speed: RecoverySpeed) -> None:
        self._node.set_recovery_speed(speed)

    async def allow_log_truncation(self, revision: int) -> None:
        self._node.allow_log_truncation(revision)

    async def stop_serving(self) -> None:
        await self._clients.close()

    async def close(self) -> None:
        await self._clients.close()
        await self._forwarded.close(drain_seconds=0)
        await self._node.close()
