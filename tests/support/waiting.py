"""Waits for conditions in tests."""

import asyncio
import time
from collections.abc import Callable


def eventually(
    condition: Callable[[], bool], seconds: float, otherwise: str = "it did not come to pass"
) -> None:
    """Poll until it holds; AssertionError when it does not in time. The longer it has waited, the more seldom it
    asks: that costs what is waited for a processor."""
    began = time.monotonic()
    while not condition():
        waited = time.monotonic() - began
        assert waited < seconds, otherwise
        time.sleep(min(max(0.05, waited / 10), 0.5))


async def eventually_async(condition: Callable[[], bool], seconds: float = 30) -> None:
    """The same inside a loop; TimeoutError when it does not hold in time."""
    async with asyncio.timeout(seconds):
        while not condition():  # noqa: ASYNC110 — a test may poll
            await asyncio.sleep(0.005)
