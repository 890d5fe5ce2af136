"""Runs a process of the store in the role that its settings name.

It reports on the status pipe with one line ("ready" or "refused SENTENCE"), and ends on `forks.STOP`.
"""

import asyncio
import gc
import os
from collections.abc import Awaitable, Callable

from ops.config.process_settings import ProcessSettings
from ops.errors import Refused
from ops.processes.event_loop import run_event_loop
from ops.processes.forks import STOP
from ops.processes.heartbeats import Pulse
from placement.runtime.descriptors import raise_descriptor_limit
from placement.runtime.malloc import HeapTrimmer, tune_allocator

GC_THRESHOLD = 100_000
"""Allocations between collections of the youngest generation: requests make no cycles to speak of,
and collecting every 700 allocations costs more than a tenth of a request."""


Main = Callable[[ProcessSettings, asyncio.Event, Callable[[], None]], Awaitable[None]]
"""A role: settings, the event that asks it to stop, and what to call when it is ready."""


def main_of(role: str) -> Main:
    """A role's main, with all that it needs loaded."""
    # Imported here: a process has in memory what its role needs.
    if role == "storage":
        from ops.processes.storage.process import run_storage

        return run_storage
    if role == "worker":
        from ops.processes.worker import run_worker

        return run_worker
    if role == "keeper":
        from ops.processes.keeper import run_keeper

        return run_keeper
    if role == "console":
        from ops.processes.console import run_console

        return run_console
    if role == "admin":
        from ops.processes.gateway import run_gateway_admin

        return run_gateway_admin
    raise ValueError(f"unknown role {role!r}")


def settle_memory() -> None:
    """For a process that has started: from now on its heap gives back what it does not use."""
    if (heap := HeapTrimmer.for_process()) is not None:
        heap.watch()
    gc.collect()
    gc.freeze()  # what start-up built lives as long as the process: never scan it again


async def _run(main: Main, settings: ProcessSettings) -> None:
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    pulse = Pulse(settings.heartbeat_fd, settings.heartbeat_slot)

    def ready() -> None:
        # Until now it ends at once: it may wait for others for ever, and has nothing to finish.
        loop.add_signal_handler(STOP, stop.set)
        pulse.begin()
        settle_memory()
        os.write(settings.status_fd, b"ready\n")

    await main(settings, stop, ready)


def run(settings: ProcessSettings) -> int:
    """Run the role until `forks.STOP`; the exit status."""
    tune_allocator()
    raise_descriptor_limit()
    gc.set_threshold(GC_THRESHOLD, 50, 100)
    try:
        run_event_loop(_run(main_of(settings.role), settings))
    except Refused as error:
        os.write(settings.status_fd, f"refused {error}\n".encode())
        return 1
    return 0
