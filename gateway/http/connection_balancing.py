"""Balances connections across the workers of a port.

The kernel distributes connections randomly, so all of a client's few connections may reach one
worker while the others are idle. Each worker therefore publishes its connection count in shared
memory, and hands a new connection to a less loaded worker through that worker's Unix socket.

A worker that cannot be reached, because it is restarting or its queue is full, is marked offline
until it publishes its count again. The kernel still queues connections on its listening socket, and
the other workers accept those in the meantime.
"""

import array
import mmap
import os
import socket
import sys
from collections.abc import Callable, Mapping, Sequence

from placement.runtime.system_calls import create_memory_file

IMBALANCE_TOLERANCE_DIVISOR = 8
"""With divisor N, a worker passes on new connections only if it has over 1/N more than another.

A handover costs as much as a small request.
"""
OFFLINE_WORKER_SENTINEL = 0xFFFFFFFF
"""The connection count that marks a worker as offline."""


def create_shared_connection_counts(workers: int) -> int:
    """Create shared memory for the connection counts and return its inheritable descriptor."""
    descriptor = create_memory_file("ostraka-connections", is_secret=False)
    os.ftruncate(descriptor, 4 * workers)
    return descriptor


def mark_worker_offline(counts: int, number: int) -> None:
    """Mark an exited or hung worker as offline in the shared memory with descriptor `counts`."""
    os.pwrite(counts, OFFLINE_WORKER_SENTINEL.to_bytes(4, sys.byteorder), 4 * number)


def choose_worker(own_count: int, counts: Sequence[int]) -> int | None:
    """Return the worker that should take a new connection, or None to keep it here."""
    fewest = min(counts)
    return (
        counts.index(fewest) if own_count - fewest > fewest // IMBALANCE_TOLERANCE_DIVISOR else None
    )


class ConnectionBalancer:
    """Publishes a worker's connection count and hands connections to less loaded workers."""

    def __init__(
        self,
        counts: int,
        number: int,
        path_of: Callable[[int], str],
        listeners: Mapping[int, socket.socket] | None = None,
    ) -> None:
        """Join the port's workers as worker `number`. Raise OSError on failure.

        `counts` is the descriptor from `create_shared_connection_counts`. `path_of` returns a worker's Unix
        socket path. `listeners` maps the other workers' numbers to their listening sockets.
        """
        self._listeners = listeners or {}
        self._counts = memoryview(mmap.mmap(counts, 0)).cast("I")
        os.close(counts)
        self._number = number
        self._path_of = path_of
        path = path_of(number)
        if os.path.lexists(path):  # left by a previous worker
            os.unlink(path)
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        """The socket that becomes readable when another worker hands over a connection."""
        self.socket.setblocking(False)
        self.socket.bind(path)

    def publish_count(self, own_count: int) -> None:
        self._counts[self._number] = own_count

    @property
    def is_port_idle(self) -> bool:
        """Whether all workers are online and have no connections."""
        return not any(self._counts)

    def offline_listeners(self) -> set[socket.socket]:
        counts = self._counts.tolist()
        return {
            listener
            for number, listener in self._listeners.items()
            if counts[number] == OFFLINE_WORKER_SENTINEL
        }

    def hand_over(self, connection: socket.socket, own_count: int) -> bool:
        """Hand a connection to a less loaded worker. Return False if none can take it."""
        rights = (socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [connection.fileno()]))
        while (to := choose_worker(own_count, self._counts.tolist())) is not None:
            try:
                self.socket.sendmsg([b"c"], [rights], 0, self._path_of(to))
            except OSError:
                self._counts[to] = OFFLINE_WORKER_SENTINEL
                continue
            # Count it for the receiver, so that a hung worker does not appear idle forever.
            self._counts[to] = min(self._counts[to] + 1, OFFLINE_WORKER_SENTINEL)
            connection.close()
            return True
        return False

    def receive_handover(self) -> socket.socket | None:
        """Return the next connection that another worker has handed over, or None."""
        try:
            _, descriptors, _, _ = socket.recv_fds(self.socket, 1, 1, socket.MSG_CMSG_CLOEXEC)
        except OSError:
            return None
        return socket.socket(fileno=descriptors[0]) if descriptors else None

    def leave(self) -> None:
        """Stop further handovers to this worker. Connections already sent can still be received."""
        self._counts[self._number] = OFFLINE_WORKER_SENTINEL
        os.unlink(self._path_of(self._number))

    def close(self) -> None:
        """Close the sockets. Call `leave` first."""
        self.socket.close()
        for listener in self._listeners.values():
            listener.close()
