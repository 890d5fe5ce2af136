"""Waits for conditions in tests."""

import asyncio
import time
from collections.abc import Callable


def eventually(
    condition: Callable[[], bool],
    seconds: float,
    otherwise: str = "the condition was not met in time",
) -> None:
    """Poll until the condition holds, or raise AssertionError.

    The interval grows, so that polling does not take the CPU from the process that is being waited
    for.
    """
    began = time.monotonic()
    while not condition():
        waited = time.monotonic() - began
        assert waited < seconds, otherwise
        time.sleep(min(max(0.05, waited / 10), 0.5))


async def eventually_async(condition: Callable[[], bool], seconds: float = 30) -> None:
    """Poll in an event loop until the condition holds, or raise TimeoutError."""
    async with asyncio.timeout(seconds):
        while not condition():  # noqa: ASYNC110 — a test may poll
            await asyncio.sleep(0.005)
