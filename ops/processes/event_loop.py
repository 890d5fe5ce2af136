"""Runs a process's event loop on uvloop, and makes sure that the process exits afterwards."""

import asyncio
import faulthandler
import warnings
from collections.abc import Coroutine
from typing import Any

import uvloop

EXIT_TIMEOUT_SECONDS = 10.0
"""The time that leftover tasks, threads and the interpreter get to finish after `main` returns."""


def run_event_loop(
    main: Coroutine[Any, Any, None], end_seconds: float = EXIT_TIMEOUT_SECONDS
) -> None:
    """Run `main` on a new event loop. The process must exit soon after this function returns.

    If the process still exists `end_seconds` after `main` has finished, for example because a
    thread is blocked on a disk or on DNS, it dumps its stacks and exits with status 1.
    """
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        try:
            runner.run(main)
        finally:
            faulthandler.dump_traceback_later(end_seconds, exit=True)
            # uvloop warns about each connection that it closes. If warnings are errors
            # (PYTHONWARNINGS), it would leave the connection open and wait for it forever.
            warnings.simplefilter("ignore", ResourceWarning)
