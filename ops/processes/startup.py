"""The start-up that every Ostraka process with an event loop goes through."""

import asyncio
import gc
import signal
import time
from collections.abc import Awaitable, Callable, Sequence

from ops.errors import OperationFailed
from ops.processes.event_loop import run_event_loop
from ops.processes.heartbeats import Heartbeat
from ops.processes.output import print_error
from ops.processes.systemd import READY, notify
from placement.runtime.clock import call_at_tick
from placement.runtime.descriptors import raise_descriptor_limit
from placement.runtime.malloc import HeapTrimmer, tune_allocator

GC_THRESHOLD = 100_000
"""Allocations between collections of the youngest generation. Requests create hardly any cycles,
and Python's default of 700 adds more than 10% to the cost of a request."""
COLLECTION_INTERVAL_SECONDS = 60.0
"""The time between full collections. Failed requests and closed connections do leave cycles, which
are few objects but hold large buffers, so `GC_THRESHOLD` alone would keep them for hours or longer."""
COLLECTION_CPU_FRACTION_MAX = 0.001
"""A process with many objects collects less often, to stay within this fraction of a core."""
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)

Main = Callable[[asyncio.Event, Callable[[], None]], Awaitable[None]]
"""A process's main function. It takes a stop event and a function to call when it is ready."""


def run_process(
    main: Main,
    stop_signals: Sequence[int],
    heartbeat: Heartbeat | None = None,
    on_ready: Callable[[asyncio.Event], None] = lambda _: None,
) -> None:
    """Tune the process, then run `main` on an event loop until it returns.

    The `stop_signals` set the stop event. A `main` that is not ready yet is cancelled instead: it
    may wait forever for other processes, and has no work to finish. Once `main` is ready, the
    heartbeat starts and `on_ready` is called with the stop event.
    """
    tune_allocator()
    raise_descriptor_limit()
    gc.set_threshold(GC_THRESHOLD, 50, 100)

    async def run() -> None:
        loop, task, stop = asyncio.get_running_loop(), asyncio.current_task(), asyncio.Event()
        loop.set_debug(False)
        is_ready = False

        def request_stop() -> None:
            if not is_ready and not stop.is_set() and task is not None:
                task.cancel()
            stop.set()

        def ready() -> None:
            nonlocal is_ready
            is_ready = True
            if heartbeat is not None:
                heartbeat.start()
            _trim_heap_and_freeze_gc()
            on_ready(stop)

        for number in stop_signals:
            loop.add_signal_handler(number, request_stop)
        try:
            await main(stop, ready)
        except asyncio.CancelledError:
            if not stop.is_set():
                raise

    run_event_loop(run())


def run_cluster_process(role: str, main: Main, heartbeat: Heartbeat | None = None) -> int:
    """Run a cluster's node, keeper or agent until SIGTERM or SIGINT, and return its exit status."""
    # Log rotation must not end the process. A role that has log files installs its own handler.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        run_process(main, STOP_SIGNALS, heartbeat, lambda _: notify(READY))
    except OperationFailed as error:
        print_error(f"{role}: {error}")
        return 1
    return 0


def _trim_heap_and_freeze_gc() -> None:
    """Start trimming the heap and collecting cycles, except among the objects created so far."""
    if (heap := HeapTrimmer.for_process()) is not None:
        heap.watch()
    gc.collect()
    gc.freeze()
    call_at_tick(COLLECTION_INTERVAL_SECONDS, _collect_cycles)


def _collect_cycles() -> None:
    began = time.thread_time()
    gc.collect()
    pause_seconds = (time.thread_time() - began) / COLLECTION_CPU_FRACTION_MAX
    call_at_tick(max(COLLECTION_INTERVAL_SECONDS, pause_seconds), _collect_cycles)
