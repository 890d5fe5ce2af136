"""Hard disks, CPU cores and network links that take virtual time."""

import asyncio
import functools
import os
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, TypeVar

from placement.buffer import Buffer
from placement.rpc.client import Reply
from storage_node.formats.layout import FILES, TMP
from storage_node.interface import SEGMENT_SHARD_SIZE_BYTES_MAX
from storage_node.io.flush import FlushGroup
from tests.sim.disk import Inode, Status
from tests.sim.disks import Disk, MountedFiles
from tests.sim.loop import Process, VirtualLoop
from tests.sim.network import Link, Network
from tests.support.doubles.inline_io import InlineBlockingExecutor
from tests.support.hard_disk import HardDisk, holds_shards

T = TypeVar("T")
Access = Callable[[float], float]
"""Queues a request on a disk at the given time, and returns the time at which it ends."""

LINK_BYTES_PER_SECOND = 10e9 / 8
LATENCY_SECONDS = 0.0002
PACKET_SIZE_BYTES = 1500


@functools.lru_cache(maxsize=64)
def _shared_slice(body: bytes, start: int, end: int) -> bytes:
    """Return the same object for every read of a range, so that reads in flight take no memory."""
    return body[start:end]


class TimedDisk(Disk):
    """A simulated disk that appends its accesses to `accesses`, for the caller to wait for.

    All shard files begin with the same `body`, so only their envelopes and footers take memory.
    Writing any other body fails the run.
    """

    def __init__(self, directory: Path, name: str, body: bytes, accesses: list[Access]) -> None:
        self.model = HardDisk()
        self.on_shard_stored: Callable[[str], None] = lambda path: None
        self._body = body
        self._accesses = accesses
        self._body_lengths: dict[int, int] = {}
        """How much of the body each shard file has, by inode number."""
        self._direct_fds: set[int] = set()
        super().__init__(directory, 0, name)

    def add_shard_file(self, path: str, footer: bytes) -> None:
        """Create a complete shard file in an existing directory, without taking any time."""
        directory, name = self._parent(path)
        inode = Inode(next(self._numbers), is_directory=False, data=bytearray(footer))
        directory.names[name] = inode
        self._body_lengths[inode.number] = len(self._body)

    def open(self, path: str, flags: int) -> int:
        fd = super().open(path, flags)
        if flags & os.O_DIRECT:
            self._direct_fds.add(fd)
        if flags & os.O_CREAT and path.startswith(f"/{self.name}/{TMP}/"):
            self._body_lengths[self._fds[fd][0].number] = 0
        return fd

    def close(self, fd: int) -> None:
        self._direct_fds.discard(fd)
        super().close(fd)

    def pread(self, fd: int, length: int, offset: int) -> bytes:
        inode, path = self._fds[fd]
        body_length = self._body_lengths.get(inode.number, 0)
        data = _shared_slice(self._body, offset, min(offset + length, body_length))
        data += super().pread(fd, length - len(data), max(0, offset - body_length))
        if data and self._holds_shards(path):
            size = len(data)
            self._accesses.append(lambda now: self.model.read(now, path, offset, size))
        return data

    def pwritev(self, fd: int, buffers: Sequence[Buffer], offset: int) -> None:
        inode, path = self._fds[fd]
        data = b"".join(buffers)
        size = len(data)
        body_length = len(self._body) if inode.number in self._body_lengths else 0
        if offset < body_length:
            assert self._body.startswith(data, offset), f"wrong bytes were written to {path}"
            self._body_lengths[inode.number] = offset + size
        else:
            super().pwritev(fd, [data], offset - body_length)
        if fd in self._direct_fds:
            self._accesses.append(lambda now: self.model.write_direct(now, path, offset, size))
        elif self._holds_shards(path):
            self.model.write_buffered(path, size)

    def rename(self, source: str, target: str) -> None:
        super().rename(source, target)
        if target.startswith(f"/{self.name}/{FILES}/"):
            self.on_shard_stored(target)

    def fstat(self, fd: int) -> Status:
        return self._with_body(super().fstat(fd))

    def stat(self, path: str) -> Status:
        return self._with_body(super().stat(path))

    def _with_body(self, status: Status) -> Status:
        return replace(status, st_size=status.st_size + self._body_lengths.get(status.st_ino, 0))

    def _flush(self, operation: str, fd: int) -> None:
        inode, path = self._fds[fd]
        inode.writes.clear()  # the power is never cut
        self._accesses.append(lambda now: self.model.flush(now, path))

    def _holds_shards(self, path: str) -> bool:
        return holds_shards(path.removeprefix(f"/{self.name}/"))


class UncachedFiles(MountedFiles):
    """A node's file layer without a page cache."""

    def pread_cached(self, fd: int, length: int, offset: int) -> None:
        return None


class TimedOffload(InlineBlockingExecutor):
    """Runs work at once, and delivers the result after its disk accesses have ended, one by one."""

    def __init__(self, accesses: list[Access]) -> None:
        self._accesses = accesses

    def __call__(self, work: Callable[[], T]) -> asyncio.Future[T]:
        loop = asyncio.get_running_loop()
        for access in self._take_accesses():  # made on the event loop, which cannot wait
            access(loop.time())
        done = super().__call__(work)
        left = self._take_accesses()
        ended: asyncio.Future[T] = loop.create_future()

        def proceed() -> None:
            if left:
                loop.call_at(left.popleft()(loop.time()), proceed)
            elif ended.done():
                return
            elif (error := done.exception()) is not None:
                ended.set_exception(error)
            else:
                ended.set_result(done.result())

        proceed()
        return ended

    def _take_accesses(self) -> deque[Access]:
        taken = deque(self._accesses)
        self._accesses.clear()
        return taken


class TimedFlusher:
    """A flusher whose flushes wait in the queues of their disks."""

    def __init__(self, files: MountedFiles, offload: TimedOffload) -> None:
        self._files = files
        self._offload = offload

    def flush(self, data: Sequence[int], whole: Sequence[int] = ()) -> FlushGroup:
        group = FlushGroup(len(data) + len(whole), asyncio.get_running_loop())

        def start(position: int, fd: int) -> None:
            flushing = self._offload(lambda: self._files.fsync(fd))
            flushing.add_done_callback(lambda done: group.end(position, done.result()))

        for position, fd in enumerate([*data, *whole]):
            start(position, fd)
        return group

    def close(self) -> None:
        """Do nothing: the flusher holds no resources."""


class Resource:
    """A CPU core or one direction of a link, which handles one message at a time."""

    def __init__(self, seconds_per_message: float, seconds_per_byte: float) -> None:
        self.busy_seconds = 0.0
        self._seconds_per_message = seconds_per_message
        self._seconds_per_byte = seconds_per_byte
        self._idle_at = 0.0

    def enqueue(self, size_bytes: int) -> float:
        """Queue a message, and return the seconds until it has been handled."""
        now = asyncio.get_running_loop().time()
        seconds = self._seconds_per_message + size_bytes * self._seconds_per_byte
        self.busy_seconds += seconds
        self._idle_at = max(now, self._idle_at) + seconds
        return self._idle_at - now


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The core of a process, and the link that it shares with the rest of its machine."""

    core: Resource
    sending: Resource
    receiving: Resource


class MeteredNetwork(Network):
    """A network with a fixed latency. `endpoints` is keyed by process name."""

    def __init__(self, loop: VirtualLoop) -> None:
        super().__init__(loop)
        self.endpoints: dict[str, Endpoint] = {}

    def delay(self, sender: Process) -> float:
        return LATENCY_SECONDS


_payloads_by_length: dict[int, bytes] = {}


def _shared_copy(payload: memoryview) -> memoryview:
    """Use one buffer for all equal payloads, because one process holds all keepers' memory."""
    if len(payload) not in _payloads_by_length:
        _payloads_by_length[len(payload)] = bytes(payload)
    shared = _payloads_by_length[len(payload)]
    return memoryview(shared) if shared.startswith(payload) else payload


class MeteredLink(Link):
    """A connection whose requests and responses occupy the cores and links at both ends."""

    _network: MeteredNetwork

    async def _exchange(
        self, verb: int, header: bytes = b"", payload: Sequence[Buffer] = (), **options: Any
    ) -> Reply:
        endpoints = self._network.endpoints
        client, server = endpoints[self._process.name], endpoints[self._address]
        await _transfer(client, server, len(header) + sum(map(len, payload)))
        reply = await super()._exchange(verb, header, payload, **options)
        if len(reply.payload) > SEGMENT_SHARD_SIZE_BYTES_MAX:
            reply = Reply(reply.header, _shared_copy(reply.payload))
        await _transfer(server, client, len(reply.header) + len(reply.payload))
        return reply


async def _transfer(sender: Endpoint, receiver: Endpoint, size_bytes: int) -> None:
    path = (sender.core, sender.sending, receiver.receiving, receiver.core)
    if size_bytes <= PACKET_SIZE_BYTES:  # one timer instead of four makes the run much faster
        await asyncio.sleep(max(resource.enqueue(size_bytes) for resource in path))
        return
    for resource in path:
        await asyncio.sleep(resource.enqueue(size_bytes))
