"""Forks a node's drive processes, and makes all its processes end together.

To everyone else, the death of one process is then a crash of the node. Fencing terms, staged shards
and the metadata log already survive that, and need no rules for half a node.
"""

import logging
import os
import signal
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import NoReturn

from ops.processes.drives.count import choose_process_count
from ops.processes.drives.drive_process import DriveProcess, PortSecurity
from ops.processes.forks import ForkedProcess, fork
from ops.processes.output import set_log_role
from ops.processes.startup import run_process
from storage_node.drive.compaction_turn import open_turn_pipe

EXIT_WAIT_SECONDS = 5.0
_NO_TLS = PortSecurity()

log = logging.getLogger("ostraka.node")


class DriveProcessPool:
    """The drive processes of a node, which hold no drive at first. A small node has none."""

    def __init__(self) -> None:
        self.channels: list[socket.socket] = []
        self.compaction_pipe = open_turn_pipe()
        """The processes inherit these descriptors, under the same numbers."""
        self._processes: list[ForkedProcess] = []

    def add(self, security: PortSecurity, closing: Sequence[int]) -> None:
        """Fork a drive process. Raises OSError."""
        number = len(self.channels) + 1
        own, other = socket.socketpair(type=socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
        self.channels.append(own)

        def run() -> int:
            set_log_role(f"drives-{number}")
            run_process(DriveProcess(f"drives-{number}", other, security).run, ())
            return 0

        unused = [*closing, *(channel.fileno() for channel in self.channels)]
        with other:
            self._processes.append(fork(run, f"ostraka drives {number}", unused))

    def kill(self) -> None:
        """Kill the processes, and wait until they have released their locks."""
        for process in self._processes:
            process.send_signal(signal.SIGKILL)
        deadline = time.monotonic() + EXIT_WAIT_SECONDS
        for process in self._processes:
            process.wait(deadline - time.monotonic())

    def end_node(self, number: int, reason: str) -> NoReturn:
        """End this process at once, so that it acknowledges and writes nothing more."""
        try:
            log.critical("drive process %d %s, so the node must start again", number + 1, reason)
            self.kill()
        finally:
            os._exit(1)


@contextmanager
def fork_drive_processes(
    drive_count: int, security: PortSecurity = _NO_TLS, closing: Sequence[int] = ()
) -> Iterator[DriveProcessPool]:
    """Fork the processes for this many drives. Call this before an event loop starts."""
    pool, count = DriveProcessPool(), choose_process_count(drive_count)
    try:
        for _ in range(count if count > 1 else 0):
            pool.add(security, closing)
    except OSError as error:
        log.warning("cannot start the drive processes, so one process holds all drives: %s", error)
        pool.kill()
        while pool.channels:
            pool.channels.pop().close()
    try:
        yield pool
    finally:
        pool.kill()
