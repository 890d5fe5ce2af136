"""Locks per key are fair and bounded."""

import asyncio
from collections.abc import Coroutine
from typing import Any

import pytest

from gateway.metadata.transactions import key_locks
from gateway.metadata.transactions.key_locks import KeyLocks


def run(scenario: Coroutine[Any, Any, None]) -> None:
    asyncio.run(asyncio.wait_for(scenario, 10))


def test_lock_is_exclusive_and_granted_in_request_order() -> None:
    async def scenario() -> None:
        locks, events = KeyLocks(), list[str]()

        async def write(name: str, key: bytes) -> None:
            with locks.for_key(key) as turn:
                for _ in range(2):  # losing a second race does not queue the writer again
                    await turn.wait()
                    events.append(name)
                    await asyncio.sleep(0)

        await asyncio.gather(write("a", b"k"), write("b", b"k"), write("c", b"k"))
        assert events == ["a", "a", "b", "b", "c", "c"]
        events.clear()
        await asyncio.gather(write("a", b"k"), write("b", b"other"))
        assert events == ["a", "b", "a", "b"]

    run(scenario())


def test_cancelled_writer_does_not_block_others() -> None:
    async def scenario() -> None:
        locks = KeyLocks()

        async def write() -> None:
            with locks.for_key(b"k") as turn:
                await turn.wait()
                await asyncio.sleep(0.01)

        writes = [asyncio.create_task(write()) for _ in range(4)]
        await asyncio.sleep(0)
        writes[0].cancel()  # holds the lock
        writes[2].cancel()  # waits for the lock
        ends = await asyncio.gather(*writes, return_exceptions=True)
        assert [isinstance(end, asyncio.CancelledError) for end in ends] == [True, False] * 2

    run(scenario())


def test_wait_for_a_hung_holder_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_locks, "WAIT_SECONDS_MAX", 0.01)

    async def scenario() -> None:
        locks = KeyLocks()
        with locks.for_key(b"k") as hanging:
            await hanging.wait()
            with locks.for_key(b"k") as turn:
                await turn.wait()
        with locks.for_key(b"k") as turn:
            await turn.wait()

    run(scenario())
