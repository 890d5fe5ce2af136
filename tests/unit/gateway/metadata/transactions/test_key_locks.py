"""Locks per key are fair and bounded."""

import asyncio
from collections.abc import Coroutine
from typing import Any

import pytest

from gateway.metadata.transactions import key_locks
from gateway.metadata.transactions.key_locks import KeyLocks


def run(scene: Coroutine[Any, Any, None]) -> None:
    asyncio.run(asyncio.wait_for(scene, 10))


def test_one_at_a_time_in_the_order_of_asking() -> None:
    async def scene() -> None:
        at_keys, told = KeyLocks(), list[str]()

        async def write(name: str, key: bytes) -> None:
            with at_keys.for_key(key) as turn:
                for _ in range(2):  # a second lost race costs no second wait
                    await turn.wait()
                    told.append(name)
                    await asyncio.sleep(0)

        await asyncio.gather(write("a", b"k"), write("b", b"k"), write("c", b"k"))
        assert told == ["a", "a", "b", "b", "c", "c"]
        told.clear()
        await asyncio.gather(write("a", b"k"), write("b", b"other"))
        assert told == ["a", "b", "a", "b"]

    run(scene())


def test_who_gives_up_holds_nobody_up() -> None:
    async def scene() -> None:
        at_keys = KeyLocks()

        async def write() -> None:
            with at_keys.for_key(b"k") as turn:
                await turn.wait()
                await asyncio.sleep(0.01)

        writes = [asyncio.create_task(write()) for _ in range(4)]
        await asyncio.sleep(0)
        writes[0].cancel()  # it has the turn
        writes[2].cancel()  # it waits
        ends = await asyncio.gather(*writes, return_exceptions=True)
        assert [isinstance(end, asyncio.CancelledError) for end in ends] == [True, False] * 2

    run(scene())


def test_who_hangs_is_waited_for_briefly(monkeypatch: pytest.MonkeyPatch) -> None:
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
