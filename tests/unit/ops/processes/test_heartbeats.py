"""Heartbeats reveal a hung process."""

import asyncio

import pytest

from ops.processes import heartbeats
from ops.processes.heartbeats import Heartbeat


def beat_once(heartbeat: Heartbeat) -> None:
    async def start() -> None:
        heartbeat.start()

    asyncio.run(start())


def test_silence_is_measured_from_the_last_beat() -> None:
    heartbeat = Heartbeat(check_seconds=2.0)
    beat_once(heartbeat)
    assert [heartbeat.check(now) for now in (10.0, 12.0, 14.0)] == [0.0, 2.0, 4.0]
    beat_once(heartbeat)
    assert heartbeat.check(16.0) == 0.0


def test_a_child_that_has_not_started_beating_is_not_silent() -> None:
    heartbeat = Heartbeat(check_seconds=2.0)
    assert [heartbeat.check(now) for now in (10.0, 12.0, 14.0)] == [0.0, 0.0, 0.0]


def test_time_in_which_the_supervisor_was_suspended_does_not_count() -> None:
    heartbeat = Heartbeat(check_seconds=2.0)
    beat_once(heartbeat)
    heartbeat.check(10.0)
    assert heartbeat.check(10_000.0) == 2.0


async def test_the_counter_wraps_around_without_becoming_zero(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(heartbeats, "HEARTBEAT_INTERVAL_SECONDS", 0.001)
    heartbeat = Heartbeat(check_seconds=2.0)
    heartbeat.start()
    values: set[int] = set()
    async with asyncio.timeout(20):
        while len(values) < 255:
            values.add(heartbeat._byte[0])
            await asyncio.sleep(0)
    assert 0 not in values
