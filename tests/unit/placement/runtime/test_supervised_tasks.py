"""Supervised tasks log unexpected errors and restart."""

import asyncio
import logging
from pathlib import Path

import pytest

from gateway.metadata.watch import PrefixWatcher
from gateway.metadata.watched_cache import WatchedCache
from placement.membership.records import node_key
from placement.membership.registrar import NodeRegistrar
from placement.membership.view import MembershipView
from placement.metastore.interface import Put, Txn
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.runtime.supervised_tasks import cancel_and_wait, gather_all, start_restarting_task
from tests.support.doubles.membership import drive, node
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.object_store import one_node, running
from tests.support.waiting import eventually_async


class Faulty:
    """A callback that raises an error the first time it does work."""

    def __init__(self) -> None:
        self.calls = 0

    def __call__(self, *_: object) -> None:
        self.calls += 1
        if self.calls == 1:
            raise KeyError("nobody expected this")


async def put(metastore: MemoryMetastore, key: bytes) -> None:
    await metastore.txn(Txn((), (Put(key, b""),)))


def test_failed_task_is_logged_and_restarted(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario() -> None:
        fault, hangs = Faulty(), asyncio.Event()

        async def work() -> None:
            fault()
            await hangs.wait()

        task = start_restarting_task(work, SystemClock(), "some work")
        await eventually_async(lambda: fault.calls == 2)
        await cancel_and_wait(task)
        assert task.cancelled()

    asyncio.run(scenario())
    ((_, level, words),) = caplog.record_tuples
    assert (level, words) == (logging.ERROR, "some work: internal error; restarting the task")


async def test_metadata_follower_survives_an_unexpected_error() -> None:
    clock, randomness = SystemClock(), SystemRandomness()
    metastore = MemoryMetastore(clock)
    on_change, lost, seen = Faulty(), Faulty(), Faulty()
    mirror = WatchedCache(metastore, b"a/", clock=clock, randomness=randomness, changed=on_change)
    watcher = PrefixWatcher(
        metastore, (b"a/",), clock=clock, randomness=randomness, changed=lost, lost=lost
    )
    view = MembershipView(metastore, clock)
    await view.start()
    view.changed.append(seen)
    mirror.start()
    watcher.start()
    await put(metastore, b"a/1")
    registrar = NodeRegistrar(metastore, node(), clock)
    await registrar.start([drive()])
    await eventually_async(lambda: on_change.calls == 1 and seen.calls > 1 and lost.calls > 1)
    await put(metastore, b"a/2")
    await eventually_async(lambda: on_change.calls > 1)
    for one in (registrar, view, mirror, watcher):
        await one.close()


async def test_drive_polling_resumes_after_an_unexpected_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gateway.blobs.drives.health.POLL_SECONDS", 0.01)
    async with running(one_node(tmp_path)) as f:
        fault, poll = Faulty(), f.topology.health.poll_due_nodes

        async def faulty() -> None:
            fault()
            await poll()

        monkeypatch.setattr(f.topology.health, "poll_due_nodes", faulty)
        await eventually_async(lambda: fault.calls > 2)


@pytest.mark.parametrize(
    ("raised", "reported"), [(KeyError, KeyError), (asyncio.CancelledError, RuntimeError)]
)
async def test_node_deregisters_even_if_its_registration_task_failed(raised, reported) -> None:
    class Breaks(MemoryMetastore):
        breaks = False

        async def lease_keep_alive(self, lease: int) -> int:
            if self.breaks:
                raise raised("nobody expected this")
            return await super().lease_keep_alive(lease)

    metastore = Breaks(SystemClock())
    registrar = NodeRegistrar(metastore, node(), SystemClock())
    await registrar.start([drive()])
    metastore.breaks = True
    registrar.update([])
    await eventually_async(registrar.failed.done)
    await registrar.close()
    assert await metastore.get_many([node_key("n1:9100")]) == (None,)
    with pytest.raises(reported):
        registrar.failed.result()


async def test_node_does_not_start_after_a_stray_cancellation_of_its_registration() -> None:
    class Cancels(MemoryMetastore):
        async def lease_grant(self, seconds: int) -> int:
            raise asyncio.CancelledError

    registrar = NodeRegistrar(Cancels(SystemClock()), node(), SystemClock())
    with pytest.raises(RuntimeError, match="cancelled"):
        await registrar.start([drive()])
    await registrar.close()


async def test_task_group_raises_only_after_all_tasks_finish() -> None:
    ended = []

    async def work(turns: int, error: Exception | None) -> int:
        for _ in range(turns):
            await asyncio.sleep(0)
        ended.append(turns)
        if error is not None:
            raise error
        return turns

    assert await gather_all([work(2, None), work(1, None)]) == [2, 1]
    ended.clear()
    with pytest.raises(KeyError):
        await gather_all([work(3, None), work(2, KeyError()), work(1, ValueError())])
    assert ended == [1, 2, 3]
