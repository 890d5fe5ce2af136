"""Webhooks and replication against simulated receivers, in virtual time."""

import asyncio
import functools
import json
import random
from collections import Counter

import msgspec
import pytest

from gateway.http_client.s3_client import RemoteResponse
from gateway.http_client.webhook import (
    TIMEOUT_SECONDS,
    DeliveryFailed,
    MessageRejected,
    ReceiverOverloaded,
)
from gateway.metadata import keys
from gateway.metadata.objects.event_queue import EventRecord
from gateway.metadata.records import encode
from ops.keeper.notifications.delivery import EventDelivery
from ops.keeper.windows.rule import Sample, Window, WindowLimits, adjust_window
from ops.keeper.windows.sending import STREAM_MEMORY_BYTES, SendWindow
from placement.metastore.interface import Put, Txn
from tests.sim.loop import VirtualLoop
from tests.support.doubles.metadata_doubles import Rig
from tests.support.doubles.replicated_bucket import RULE, ReplicatedBucket
from tests.support.doubles.tenant_workers import LoopClock


def in_virtual_time(test):
    @functools.wraps(test)
    def run(*args, **kwargs):
        with asyncio.Runner(loop_factory=VirtualLoop) as runner:
            runner.run(test(*args, **kwargs))

    return run


def now():
    return asyncio.get_running_loop().time()


def slow_down_metadata(rig):
    """Let every call take 5 ms, and return the counts of the calls."""
    calls = Counter[str]()
    rig.clock.monotonic = now

    def delay(name):
        real = getattr(rig.faulty, name)

        async def call(*args, **more):
            calls[name] += 1
            await asyncio.sleep(0.005)
            return await real(*args, **more)

        return call

    for name in ("txn", "read", "range", "get_many"):
        setattr(rig.faulty, name, delay(name))
    return calls


async def run_until(job, is_done, seconds=3600):
    """Run a job with the keeper's pauses, and return how long it took."""

    async def run():
        while True:
            begun = now()
            is_more = await job.work()
            await asyncio.sleep((now() - begun) / 2 + (0 if is_more else 1))

    begun, task = now(), asyncio.create_task(run())
    try:
        while not is_done():
            assert now() < begun + seconds
            assert not task.done(), task.exception()
            await asyncio.sleep(max(0.02, (now() - begun) / 200))
        return now() - begun
    finally:
        task.cancel()
        await asyncio.wait([task])
        await job.close()


class Receiver:
    """A webhook with `threads`. Requests wait for one, or get a 429 if it `refuses`."""

    def __init__(self, seconds=0.05, *, threads=1000, refuses=False, spread=0.0):
        self.seconds, self.refuses, self.spread = seconds, refuses, spread
        self.threads = asyncio.Semaphore(threads)
        self.random = random.Random(1)
        self.accepted, self.errors = [], Counter[str]()
        self.hanging, self.rejected = set(), set()
        self.rig = Rig()
        self.job = EventDelivery(self.rig.metadata, self.rig.clock, self.send)
        self.calls = slow_down_metadata(self.rig)
        self.queued = 0

    async def queue(self, names):
        if not self.queued:
            await self.rig.metadata.destinations.create("hook", "http://hook")
        for name in names:
            self.queued += 1
            at_ms = self.rig.clock.now_ms()
            event = EventRecord(
                event="ObjectCreated:Put", rule_id="r", bucket="b", owner="o", region="",
                at_ms=at_ms, principal="p", remote="", request_id="", key=str(name),
            )  # fmt: skip
            put = Put(keys.event("hook", at_ms, bytes(8)), encode(event))
            await self.rig.memory.txn(Txn((), (put,)))

    async def send(self, _target, name, message):
        if self.refuses and self.threads.locked():
            self.errors["overloaded"] += 1
            await asyncio.sleep(0.001)
            raise ReceiverOverloaded("429")
        # A server also finishes the requests that its client has given up.
        work = asyncio.create_task(self._handle(name))
        if not (await asyncio.wait([work], timeout=TIMEOUT_SECONDS))[0]:
            self.errors["timeout"] += 1
            raise DeliveryFailed("timeout")
        if name in self.rejected:
            self.errors["rejected"] += 1
            raise DeliveryFailed("400")
        self.accepted.append((name, json.loads(message)["Records"][0]["s3"]["object"]["sequencer"]))

    async def _handle(self, name):
        async with self.threads:
            factor = self.random.lognormvariate(0, self.spread)
            await asyncio.sleep(60 if name in self.hanging else self.seconds * factor)

    async def deliver(self, count=None):
        """Return the events per second until that many have arrived, each once and in order."""
        count = count or self.queued
        seconds = await run_until(self.job, lambda: len(self.accepted) >= count)
        latest = dict[str, str]()
        for name, sequencer in self.accepted:
            assert sequencer > latest.get(name, ""), name
            latest[name] = sequencer
        return count / seconds


@pytest.mark.parametrize("spread", [0.0, 0.5])
@in_virtual_time
async def test_webhook_at_50_ms_gets_over_800_events_per_second(spread):
    receiver = Receiver(spread=spread)
    await receiver.queue(number % 700 for number in range(4000))
    assert await receiver.deliver() > 800
    assert receiver.calls.total() < 4000 / 20


@pytest.mark.parametrize("seconds", [0.01, 0.3, 1.0, 2.4])
@in_virtual_time
async def test_webhook_without_concurrency_never_times_out(seconds):
    receiver = Receiver(seconds, threads=1)
    await receiver.queue(range(150))
    assert await receiver.deliver() > 0.9 / seconds
    assert not receiver.errors


@in_virtual_time
async def test_window_shrinks_for_a_webhook_that_is_too_slow_for_the_initial_size():
    receiver = Receiver(4.0, threads=1)
    await receiver.queue(range(200))
    assert await receiver.deliver() > 0.8 / 4.0
    assert receiver.errors["timeout"] < 20


@pytest.mark.parametrize("threads", [1, 10, 40])
@in_virtual_time
async def test_webhook_that_refuses_excess_requests_gets_few_and_in_order(threads):
    receiver = Receiver(threads=threads, refuses=True)
    await receiver.queue(number % 300 for number in range(2000))
    assert await receiver.deliver() > 0.4 * threads / 0.05
    assert receiver.errors["overloaded"] < 0.15 * 2000


@in_virtual_time
async def test_slow_and_rejected_objects_do_not_hold_up_the_others():
    receiver = Receiver()
    receiver.hanging = {"b/0", "b/500", "b/1500"}
    receiver.rejected = {f"b/{number}" for number in range(7, 3000, 50)}
    await receiver.queue(range(3000))
    assert await receiver.deliver(3000 - 63) > 800


@in_virtual_time
async def test_objects_that_have_failed_for_long_do_not_delay_a_new_event():
    receiver = Receiver()
    receiver.rejected = {f"b/{number}" for number in range(1, 20, 2)}
    await receiver.queue(range(21))
    arrived_at = []

    async def queue_later():
        for number in range(100, 105):
            await asyncio.sleep(137)
            await receiver.queue([number])
            await asyncio.sleep(3)
            arrived_at.append(receiver.accepted[-1][0] == f"b/{number}")

    task = asyncio.create_task(queue_later())
    await run_until(receiver.job, task.done)
    assert arrived_at == [True] * 5
    assert receiver.errors["rejected"] < 10 * (700 / 60 + 8)


@in_virtual_time
async def test_webhook_that_is_down_gets_few_requests():
    receiver = Receiver()
    receiver.rejected = {f"b/{number}" for number in range(500)}
    await receiver.queue(range(500))
    await run_until(receiver.job, lambda: now() > 600)
    assert receiver.errors["rejected"] < 150


@pytest.mark.parametrize("names", [range(101), ["same"] * 101])
@in_virtual_time
async def test_a_run_of_rejected_events_does_not_hold_up_the_next_one(names):
    receiver, rejected = Receiver(), set[bytes]()

    async def send(target, name, message):
        if len(rejected) < 100 or message in rejected:
            rejected.add(message)
            raise MessageRejected("400")
        await receiver.send(target, name, message)

    receiver.job = EventDelivery(receiver.rig.metadata, receiver.rig.clock, send)
    await receiver.queue(names)
    await run_until(receiver.job, lambda: receiver.accepted, seconds=5)
    assert [name for name, _ in receiver.accepted] == [f"b/{names[-1]}"]


@in_virtual_time
async def test_replaced_destination_gets_the_rest_of_the_backlog():
    receiver, urls = Receiver(1.0, threads=4), Counter[str]()

    async def send(target, *args):
        urls[target.url] += 1
        if urls.total() == 10:
            await receiver.rig.metadata.destinations.create("hook", "http://new", replace=True)
        await receiver.send(target, *args)

    receiver.job = EventDelivery(receiver.rig.metadata, receiver.rig.clock, send)
    await receiver.queue(range(200))
    await receiver.deliver()
    assert urls["http://hook"] < 30


@pytest.mark.parametrize("is_backfill", [False, True])
@in_virtual_time
async def test_replication_at_50_ms_sends_over_800_versions_per_second(is_backfill):
    harness = await ReplicatedBucket().ready(None if is_backfill else RULE)
    for number in range(3000):
        await harness.put(f"{number}")
    if is_backfill:
        await harness.configure(msgspec.structs.replace(RULE, existing=True))
        await harness.start_backfill()
    real_request = harness.far.request

    async def request(*args, **more) -> RemoteResponse:
        await asyncio.sleep(0.05)
        return await real_request(*args, **more)

    harness.far.request = request  # type: ignore[method-assign]
    calls = slow_down_metadata(harness.rig)
    seconds = await run_until(harness.duty, lambda: harness.duty.sent >= 3000)
    assert 3000 / seconds > 800
    assert len(harness.far.taken) == 3000
    assert calls.total() < 2.2 * 3000  # a read and a commit each, which the clients combine


@in_virtual_time
async def test_large_transfers_share_bounded_memory_and_let_small_ones_pass():
    limits, held, most, finished = WindowLimits(60.0), Counter[int](), Counter[int](), {}

    async def send(item, attempt):
        number, size_bytes = item
        attempt.reserve(size_bytes)
        held[size_bytes] += 1
        most[size_bytes] = max(most[size_bytes], held[size_bytes])
        with attempt.timed():
            await asyncio.sleep(0.05 + size_bytes / 10**7)
        held[size_bytes] -= 1
        finished[number] = now()

    window = SendWindow[int, tuple[int, int]](send, LoopClock(), limits)
    for number in range(1040):
        window.add(number, [(number, 10**9 if number < 40 else 100)])
    await window.wait_until_idle(10_000)
    assert len(finished) == 1040
    assert most[10**9] == limits.bytes_max // STREAM_MEMORY_BYTES
    assert max(finished[number] for number in range(40, 1040)) < finished[0]


def test_window_follows_the_latency_of_the_receiver():
    limits = WindowLimits(10.0)

    def settle(window, latency_at):
        sizes = []
        for _ in range(100):
            window = adjust_window(window, Sample([latency_at(window.size)] * 8), limits)
            sizes.append(window.size)
        return window, sizes[50:]

    window, sizes = settle(Window(4), lambda _: 0.05)
    assert set(sizes) == {limits.size_max}
    window, sizes = settle(window, lambda size: 0.05 * max(size / 10, 1))
    assert 10 <= min(sizes) <= max(sizes) <= 25
    window, sizes = settle(window, lambda _: 0.5)  # slower for good, at any size
    assert set(sizes) == {limits.size_max}
    assert adjust_window(Window(4), Sample([0.05] * 8, was_full=False), limits).size == 4
    assert settle(Window(1, has_shrunk=True), lambda _: 6.0)[0].size == limits.initial_size
