"""Process metrics: CPU time, memory and event loop lag."""

import asyncio
import os
from collections.abc import Callable
from pathlib import Path

import msgspec

from placement.rpc.server import Request
from placement.runtime.clock import pause_until_tick

LAG_SAMPLE_SECONDS = 1.0
LAG_WINDOW_SAMPLES = 60
"""The number of samples of the event loop's lag in one period. The reported lag covers the current
and the previous period.
"""


class CommitStats(msgspec.Struct, array_like=True, frozen=True):
    """The total number of group commits, of the writes in them, and of seconds spent on them."""

    commits: int
    members: int
    seconds: float


class MetadataStats(msgspec.Struct, array_like=True, frozen=True):
    """The space usage of the metadata store.

    `quota_bytes` is its maximum size, or 0 if that is unknown. `full` means that it rejects writes
    that need space.
    """

    size_bytes: int
    in_use_bytes: int
    quota_bytes: int
    full: bool


class ProcessResourceUsage(msgspec.Struct, array_like=True, frozen=True):
    """The resource usage of one process at one moment."""

    name: str
    cpu_seconds: float
    resident_bytes: int
    proportional_bytes: int
    open_files: int
    loop_lag_seconds: float
    commits: dict[str, CommitStats] = {}
    metadata: MetadataStats | None = None
    children: tuple[ProcessResourceUsage, ...] = ()
    """The usage of a node's drive processes."""


class ProcessMonitor:
    """Measures the CPU time, memory and event loop lag of the current process."""

    def __init__(self, name: str) -> None:
        self.child_usage: Callable[[], tuple[ProcessResourceUsage, ...]] = tuple
        self._name = name
        self._worst = [0.0, 0.0]
        self._samples = 0
        self._expected = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> ProcessMonitor:
        """Start sampling the lag of the running event loop, and return self."""
        self._schedule(asyncio.get_running_loop())
        return self

    def stop(self) -> None:
        """Stop sampling the event loop's lag."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    @property
    def loop_lag_seconds(self) -> float:
        """The longest delay of a timer in the last one to two minutes."""
        return max(self._worst)

    def counts(
        self,
        commits: dict[str, CommitStats] | None = None,
        metadata: MetadataStats | None = None,
    ) -> ProcessResourceUsage:
        """Return the current resource usage. This takes about a millisecond."""
        resident, proportional = _read_memory_usage()
        return ProcessResourceUsage(
            self._name,
            sum(os.times()[:2]),
            resident,
            proportional,
            len(os.listdir("/proc/self/fd")),
            self.loop_lag_seconds,
            commits or {},
            metadata,
            self.child_usage(),
        )

    def handler(
        self,
        commits: Callable[[], dict[str, CommitStats]] = dict,
        metadata: Callable[[], MetadataStats | None] = lambda: None,
    ) -> Callable[[Request], None]:
        """Return the RPC handler that responds with this process's `ProcessResourceUsage`."""

        def handle(request: Request) -> None:
            counted = self.counts(commits(), metadata())
            request.reply(msgspec.msgpack.encode(counted))

        return handle

    def _schedule(self, loop: asyncio.AbstractEventLoop) -> None:
        now = loop.time()
        self._expected = now + pause_until_tick(now, LAG_SAMPLE_SECONDS)
        self._timer = loop.call_at(self._expected, self._sample, loop)

    def _sample(self, loop: asyncio.AbstractEventLoop) -> None:
        # The loop's timers have a resolution of one millisecond, so a shorter delay is not lag.
        late = max(0.0, loop.time() - self._expected - 0.001)
        self._worst[-1] = max(self._worst[-1], late)
        self._samples += 1
        if self._samples >= LAG_WINDOW_SAMPLES:
            self._samples = 0
            self._worst = [self._worst[-1], 0.0]
        self._schedule(loop)


def _read_memory_usage() -> tuple[int, int]:
    """Return the resident and the proportional set size (0 if unavailable), in bytes."""
    resident = proportional = 0
    try:
        lines = Path("/proc/self/smaps_rollup").read_text().splitlines()
    except OSError:
        pages = int(Path("/proc/self/statm").read_text().split()[1])
        return pages * os.sysconf("SC_PAGE_SIZE"), 0
    for line in lines:
        if line.startswith("Rss:"):
            resident = int(line.split()[1]) * 1024
        elif line.startswith("Pss:"):
            proportional = int(line.split()[1]) * 1024
    return resident, proportional
