"""A node whose drives are held by drive processes, as its main process sees it."""

import asyncio
import contextlib
import logging
import os
import socket
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from ops.processes.drives.callbacks import DriveCallbacks
from ops.processes.drives.channels import (
    ControlVerb,
    DescriptorKind,
    RemoteObject,
    build_method_handler,
    send_descriptor,
)
from ops.processes.drives.drive_process import DriveProcess, DriveProcessState
from ops.processes.drives.group_sender import GroupSender
from ops.processes.drives.pool import DriveProcessPool
from ops.processes.supervisor import DRIVE_OWNER_FACTOR, STALL_SECONDS, read_hung_seconds
from ops.runtime.process_metrics import ProcessResourceUsage
from placement.errors import ProtocolError
from placement.ids import DriveId, Slot
from placement.key_chain import KeyChain
from placement.recovery_speed import RecoverySpeed
from placement.rpc.client import RpcClient
from placement.rpc.server import Handler, RpcServer
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.supervised_tasks import cancel_and_wait, gather_all
from storage_node.drive.appends import LogDrive, SegmentAppend
from storage_node.drive.committer import NodeBusy
from storage_node.drive.identification import require_usable_drives
from storage_node.drive.lock import DriveLock
from storage_node.drive.supervisor import (
    NOT_RESPONDING,
    OPEN_TIMEOUT_SECONDS,
    DriveConfig,
    NodeConfig,
)
from storage_node.drive.trouble import DriveProblemSignal
from storage_node.formats.identity import IDENTITY_NAME, DriveRejected
from storage_node.interface import LOST, DriveReport, NodeStats, PutShardRequest, ShardOutcome
from storage_node.rpc import wire
from storage_node.rpc.forwarding import RequestForwarder
from storage_node.rpc.server import build_status_handlers
from storage_node.stats import combine_stats

log = logging.getLogger("ostraka.node")

_Process = RemoteObject[DriveProcess]


class DividedNode:
    """Implements `ManagedNode` and `ChildServers`. It keeps each process's last reported state."""

    def __init__(
        self, pool: DriveProcessPool, callbacks: DriveCallbacks, keys: KeyChain | None
    ) -> None:
        self._pool = pool
        self._keys = keys
        self._callbacks = RpcServer(
            {ControlVerb.CALL_METHOD: build_method_handler(callbacks)}, name="main"
        )
        self._numbers, run = range(len(pool.channels)), SystemRandomness().token(8).hex()
        self._layout = wire.ProcessLayout([f"drives {n + 1} of {run}" for n in self._numbers], {})
        self._connections: list[RpcClient] = []
        self._processes: list[_Process] = []
        self._opened: list[_Process] = []
        self._states: dict[int, DriveProcessState] = {}
        self._paths: list[str] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._refresh_lock = asyncio.Lock()
        self._refreshes_begun = self._last_refresh = 0
        self._log_floor = 0
        self._has_client_writes = False
        self.handlers: dict[int, Handler] = dict(build_status_handlers(self, lambda: self._layout))
        self.leaving: frozenset[DriveId] = frozenset()
        self.trouble = DriveProblemSignal(lambda: all(s.is_healthy for s in self._states.values()))

    # -- Opening and closing --

    async def open(
        self, config: NodeConfig, locks: Sequence[DriveLock], *, keeps_log: bool
    ) -> None:
        """Open the drives under the rules of `Node.open`. Call `close` even if this fails."""
        self._paths = [drive.path for drive in config.drives]
        config = replace(
            config, compaction_pipe=self._pool.compaction_pipe, machine_drives=tuple(config.drives)
        )
        shares = [config.drives[number :: len(self._numbers)] for number in self._numbers]
        for number, drives in enumerate(shares):
            paths = {drive.path for drive in drives}
            try:
                await self._connect(number, [lock for lock in locks if lock.root in paths])
            except (OSError, ProtocolError) as error:
                self._pool.end_node(number, f"cannot be reached ({error})")
        if self._keys is not None:
            self._keys.listeners.add(self._send_keys)
            self._send_keys()

        async def open_share(number: int) -> list[DriveRejected]:
            # Only this process can tell how many drives are missing in all.
            process, drives = self._processes[number], shares[number]
            optional = len(drives) if config.optional_drives else 0
            own = replace(config, drives=drives, optional_drives=optional, admission=None)
            name = self._layout.names[number]
            rejections = await process.call(DriveProcess.open, own, name, keeps_log=keeps_log)
            self._opened.append(process)
            return rejections

        rejections = await gather_all(map(open_share, self._numbers))
        require_usable_drives([error for some in rejections for error in some], len(self._paths))
        await self._wait_for_slow_drives(config.optional_drives)
        foreground = [await self._dial(n, DescriptorKind.FORWARDED) for n in self._numbers]
        background = [await self._dial(n, DescriptorKind.FORWARDED) for n in self._numbers]
        self.handlers |= RequestForwarder(self._process_of, foreground, background).handlers()
        self._groups = GroupSender([one.rpc for one in self._processes], self._pool.end_node)
        for number in self._numbers:
            self._start_task(number, self._follow_state(number))

    async def _connect(self, number: int, locks: Sequence[DriveLock]) -> None:
        for lock in locks:
            for path, descriptor in lock.descriptors.items():
                send_descriptor(self._pool.channels[number], DescriptorKind.LOCK, descriptor, path)
        await self._callbacks.serve_socket(self._send_socket(number, DescriptorKind.CALLBACKS))
        hung_seconds = DRIVE_OWNER_FACTOR * read_hung_seconds()
        rpc = await self._dial(number, DescriptorKind.CONTROL, hung_seconds)
        self._processes.append(RemoteObject(rpc))

    def _send_socket(self, number: int, kind: DescriptorKind) -> socket.socket:
        own, other = socket.socketpair()
        with own, other:
            send_descriptor(self._pool.channels[number], kind, other.fileno())
            return own.dup()

    async def _dial(
        self, number: int, kind: DescriptorKind, hung_seconds: float | None = None
    ) -> RpcClient:
        rpc = await RpcClient.over_socket(
            self._send_socket(number, kind), name="main", silence_seconds_max=hung_seconds
        )
        rpc.on_disconnect.append(partial(self._pool.end_node, number, "has ended or hangs"))
        self._connections.append(rpc)
        return rpc

    async def _wait_for_slow_drives(self, optional_drives: int) -> None:
        while True:
            await self.refresh()
            unusable = [report for report in self.reports() if report.condition in LOST]
            late = [report.path for report in unusable if report.reason == NOT_RESPONDING]
            if not late or len(unusable) <= optional_drives:
                return
            log.warning(
                "startup is waiting for drives that are not responding: %s", ", ".join(late)
            )
            await asyncio.sleep(OPEN_TIMEOUT_SECONDS)

    async def stop_serving(self) -> None:
        await gather_all(process.call(DriveProcess.stop_serving) for process in self._opened)

    async def close(self) -> None:
        """Close the drives. The processes remain, and can open drives again."""
        if self._keys is not None:
            self._keys.listeners.discard(self._send_keys)
        for task in list(self._tasks):
            await cancel_and_wait(task)
        for rpc in self._connections:
            rpc.on_disconnect.clear()
        try:
            await gather_all(process.call(DriveProcess.close) for process in self._opened)
        finally:
            for rpc in self._connections:
                await rpc.close()
            await self._callbacks.close(drain_seconds=0)

    # -- State --

    async def _follow_state(self, number: int) -> None:
        loop, process = asyncio.get_running_loop(), self._processes[number]

        def report_stall() -> None:
            self._states[number].is_healthy = False
            self.trouble.update()

        while True:
            timer = loop.call_later(STALL_SECONDS, report_stall)
            was_healthy = self._states[number].is_healthy
            await self._store_state(
                number, process.call(DriveProcess.wait_for_state, was_healthy=was_healthy)
            )
            timer.cancel()

    async def _store_state(self, number: int, state: Awaitable[DriveProcessState]) -> None:
        self._states[number] = await state
        self._layout.drives = {
            report.drive: process for process, one in self._states.items() for report in one.reports
        }
        self.trouble.update()

    async def refresh(self) -> None:
        """Fetch all states. Callers that arrive during one round share the next."""
        begun_before = self._refreshes_begun
        async with self._refresh_lock:
            if self._last_refresh <= begun_before:
                self._refreshes_begun += 1
                await asyncio.gather(*map(self._fetch_state, self._numbers))
                self._last_refresh = self._refreshes_begun

    async def _fetch_state(self, number: int) -> None:
        await self._store_state(number, self._processes[number].call(DriveProcess.read_state))

    def _process_of(self, drive: DriveId) -> int:
        """Any process answers for an unknown drive as the node would."""
        return self._layout.drives.get(drive, 0)

    @property
    def slots(self) -> dict[Slot, DriveId | None]:
        slots = {slot: one for state in self._states.values() for slot, one in state.slots.items()}
        return dict(sorted(slots.items()))

    def reports(self) -> tuple[DriveReport, ...]:
        reports = [report for state in self._states.values() for report in state.reports]
        return tuple(sorted(reports, key=lambda report: self._paths.index(report.path)))

    def stats(self) -> NodeStats:
        return combine_stats([one.stats for one in self._states.values()], SystemClock().now_ms())

    def process_usage(self) -> tuple[ProcessResourceUsage, ...]:
        return tuple(self._states[number].usage for number in self._numbers)

    def is_in_place(self, drive_id: DriveId) -> bool:
        known = self._states[self._process_of(drive_id)].identity_files.get(drive_id)
        if known is None:
            return False
        status = os.stat(f"{known[0]}/{IDENTITY_NAME}")
        return (status.st_dev, status.st_ino) == known[1]

    # -- Drives and settings --

    async def add_drive(self, config: DriveConfig) -> str:
        number = min(self._numbers, key=lambda number: len(self._states[number].reports))
        self._paths = [*(path for path in self._paths if path != config.path), config.path]
        reason = await self._processes[number].call(DriveProcess.add_drive, config)
        if not reason:
            await gather_all(
                one.call(DriveProcess.add_drive_to_probe, config) for one in self._processes
            )
        await self.refresh()
        return reason

    async def remove_drive(self, slot: Slot) -> None:
        await gather_all(one.call(DriveProcess.remove_drive, slot) for one in self._processes)
        await self.refresh()

    def set_recovery_speed(self, speed: RecoverySpeed) -> None:
        self._notify_all(lambda process: process.call(DriveProcess.set_recovery_speed, speed))

    def allow_log_truncation(self, revision: int) -> None:
        if revision > self._log_floor:
            self._log_floor = revision
            self._notify_all(lambda one: one.call(DriveProcess.allow_log_truncation, revision))

    def _send_keys(self) -> None:
        keys = self._keys
        assert keys is not None
        self._notify_all(lambda one: one.call(DriveProcess.use_keys, keys.cluster_key, keys.use))

    def _notify_all(self, call: Callable[[_Process], Coroutine[Any, Any, None]]) -> None:
        """Send each process a call, which takes effect before the next `refresh` returns."""
        for number, process in enumerate(self._processes):
            self._start_task(number, call(process))

    def _start_task(self, number: int, work: Coroutine[Any, Any, None]) -> None:
        def end(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            if not task.cancelled() and (error := task.exception()) is not None:
                self._pool.end_node(number, f"has failed ({error})")

        self._tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(end)

    # -- Requests --

    def hand_off(self, number: int, descriptor: int) -> None:
        if number in self._numbers:
            # If the process is too busy, the client uses the main process and dials again.
            with contextlib.suppress(OSError):
                send_descriptor(self._pool.channels[number], DescriptorKind.CLIENT, descriptor)

    def record_client_access(self, drives: Iterable[DriveId]) -> None:
        self._has_client_writes = True

    def put(
        self,
        shards: Sequence[PutShardRequest],
        payload: memoryview,
        done: Callable[[list[ShardOutcome]], None],
    ) -> None:
        raise NodeBusy("shards without a log record go straight to the drive processes")

    def drives_for_metadata_log(self) -> list[LogDrive]:
        states = self._states.values()
        return [one for state in states for one in state.log_drives if one.id not in self.leaving]

    def append_group(
        self, appends: Sequence[SegmentAppend], done: Callable[[list[ShardOutcome]], None]
    ) -> None:
        is_for_clients, self._has_client_writes = self._has_client_writes, False
        self._groups.send(appends, self._layout.drives, done, is_for_clients=is_for_clients)
