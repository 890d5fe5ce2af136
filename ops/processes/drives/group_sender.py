"""Sends the metadata log's records, and the small shards beside them, to the drive processes."""

import asyncio
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial

import msgspec

from ops.processes.drives.channels import CALL_TIMEOUT_SECONDS, ControlVerb
from placement.ids import DriveId
from placement.rpc.client import Reply, RpcClient
from storage_node.drive.appends import SegmentAppend
from storage_node.interface import ShardOutcome
from storage_node.rpc import wire

MESSAGE_SIZE_BYTES = 1 << 20
"""A message takes no further record once it has this size."""
UNANSWERED_SIZE_BYTES_MAX = 16 << 20
"""Further messages wait, because a connection rejects calls once its own queue is full."""
_RECORD_OVERHEAD_BYTES = 64


class _Group(msgspec.Struct):
    outcomes: list[ShardOutcome]
    unanswered: int
    done: Callable[[list[ShardOutcome]], None]


class _Message(msgspec.Struct):
    process: int
    group: _Group
    is_for_clients: bool
    appends: list[SegmentAppend] = []
    positions: list[int] = []
    size_bytes: int = 0


class GroupSender:
    """Sends each process its part of a group at the same time, so that all flush at once."""

    def __init__(self, processes: Sequence[RpcClient], fail: Callable[[int, str], None]) -> None:
        """`fail` receives a process whose writes have an unknown outcome, and must not return."""
        self._processes = processes
        self._fail = fail
        self._waiting: deque[_Message] = deque()
        self._unanswered_bytes = 0

    def send(
        self,
        appends: Sequence[SegmentAppend],
        process_by_drive: Mapping[DriveId, int],
        done: Callable[[list[ShardOutcome]], None],
        *,
        is_for_clients: bool,
    ) -> None:
        group = _Group([ShardOutcome.DRIVE_FAILED] * len(appends), 0, done)
        newest: dict[int, _Message] = {}
        for position, append in enumerate(appends):
            process = process_by_drive.get(append.drive, 0)
            message = newest.get(process)
            if message is None or message.size_bytes >= MESSAGE_SIZE_BYTES:
                message = newest[process] = _Message(process, group, is_for_clients)
                self._waiting.append(message)
                group.unanswered += 1
            message.appends.append(append)
            message.positions.append(position)
            message.size_bytes += len(append.data) + len(append.envelope) + _RECORD_OVERHEAD_BYTES
        self._send_waiting()
        if not appends:
            done([])

    def _send_waiting(self) -> None:
        while self._waiting and self._unanswered_bytes < UNANSWERED_SIZE_BYTES_MAX:
            message = self._waiting.popleft()
            self._unanswered_bytes += message.size_bytes
            payload = [msgspec.msgpack.encode((message.is_for_clients, message.appends))]
            call = self._processes[message.process].call(
                ControlVerb.APPEND_GROUP, b"", payload, timeout_seconds=CALL_TIMEOUT_SECONDS
            )
            call.add_done_callback(partial(self._receive, message))

    def _receive(self, message: _Message, call: asyncio.Future[Reply]) -> None:
        if (error := call.exception()) is not None:
            self._fail(message.process, f"did not confirm a write ({error})")
        group = message.group
        outcomes = wire.decode_outcomes(call.result().header, len(message.positions))
        for position, outcome in zip(message.positions, outcomes, strict=True):
            group.outcomes[position] = outcome
        self._unanswered_bytes -= message.size_bytes
        self._send_waiting()
        group.unanswered -= 1
        if not group.unanswered:
            group.done(group.outcomes)
