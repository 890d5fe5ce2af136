"""Locks per key are fair and bounded."""

import asyncio
from collections.abc import Coroutine
from typing import Any

import pytest

from gateway.metadata.transactions import key_locks
from gateway.metadata.transactions.key_locks import KeyLocks


def run(scene: Coroutine[Any, Any, None]) -> None:
    asyncio.run(asyncio.wait_for(scene, 10))


def test_lock_is_exclusive_and_granted_in_request_order() -> None:
    async def scene() -> None:
        at_keys, told = KeyLocks(), list[str]()

        async def write(name: str, key: bytes) -> None:
            with at_keys.for_key(key) as turn:
                for _ in range(2):  # losing a second race does not queue the writer again
                    await turn.wait()
                    told.append(name)
                    await asyncio.sleep(0)

        await asyncio.gather(write("a", b"k"), write("b", b"k"), write("c", b"k"))
        assert told == ["a", "a", "b", "b", "c", "c"]
        told.clear()
        await asyncio.gather(write("a", b"k"), write("b", b"other"))
        assert told == ["a", "b", "a", "b"]

    run(scene())


def test_cancelled_writer_does_not_block_others() -> None:
    async def scene() -> None:
        at_keys = KeyLocks()

        async def write() -> None:
            with at_keys.for_key(b"k") as turn:
                await turn.wait()
                await asyncio.sleep(0.01)

        writes = [asyncio.create_task(write()) for _ in range(4)]
        await asyncio.sleep(0)
        writes[0].cancel()  # holds the lock
        writes[2].cancel()  # waits for the lock
        ends = await asyncio.gather(*writes, return_exceptions=True)
        assert [isinstance(end, asyncio.CancelledError) for end in ends] == [True, False] * 2

    run(scene())


def test_wait_for_a_hung_holder_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_locks, "WAIT_SECONDS_MAX", 0.01)

    async def scene() -> None:
        at_keys = KeyLocks()
        with at_keys.for_key(b"k") as hanging:
            await hanging.wait()
            with at_keys.for_key(b"k") as turn:
                await turn.wait()
        with at_keys.for_key(b"k") as turn:
            await turn.wait()

    run(scene())
