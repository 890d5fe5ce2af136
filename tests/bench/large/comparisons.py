"""The steps that run on the small and on the large store, with the same work on both."""

import os
import random
import statistics
import time
from collections.abc import Callable, Generator, Iterator
from typing import NamedTuple

from ops.health.result import State
from tests.bench._flood import encode_request
from tests.bench.large import launcher, objects, usage
from tests.bench.large.objects import BUCKET
from tests.bench.large.preparation import (
    confirm_recovery,
    load_page_cache,
    running,
    wait_for_quiet_drives,
)
from tests.bench.large.store import BenchmarkFailed, Store
from tests.bench.large.usage import CpuSeconds

SIZE_RATIO = 100
RESTART_RATIO_MAX = HEADERS_RATIO_MAX = 2.0
REQUEST_RATIO_MAX = 1.3
IDLE_RATIO_MAX = 1.5
WRITES_DURING_RESTART = 20_000
WRITES_BEFORE_RESTART = 200
RESTART_ROUNDS = 3
REQUEST_ROUNDS = 5


class Workload(NamedTuple):
    """The settings that are the same for both stores. `size` is that of the large one."""

    size: int
    idle_seconds: float


class Reading(NamedTuple):
    """One store's half of a comparison."""

    name: str
    value: float
    target: float | None
    by_process: CpuSeconds | None = None


Turns = Generator[Reading | None]
"""A step's readings. None gives the other store a turn, because a machine's speed varies over time."""


def _cpu_readings(store: Store, name: str, used: CpuSeconds, target: float) -> Iterator[Reading]:
    yield Reading(name, usage.ostraka_total(used), target, used)
    if store.is_cluster:
        yield Reading("  with the databases", sum(used.values()), target)


def measure_restarts(store: Store, workload: Workload) -> Turns:
    """Time the start of `serve`, or of one node that has missed writes, until the state is `ok`."""
    writes = min(WRITES_DURING_RESTART, workload.size // 25)

    def restart(*, is_clean: bool) -> float:
        objects.put_extra(store, WRITES_BEFORE_RESTART)
        (store.drive_owner.stop if is_clean else store.drive_owner.kill)()
        if store.is_cluster:
            store.wait_for("the node to be missed", lambda status: status.state is not State.OK)
            objects.put_extra(store, writes)
        began = time.monotonic()
        store.start()
        store.wait_until_ok(poll_seconds=0.2)
        return time.monotonic() - began

    for name, is_clean in (("a clean stop", True), ("kill -9", False)):
        with running(store):
            rounds = 1 if store.is_cluster else RESTART_ROUNDS
            seconds = statistics.median(restart(is_clean=is_clean) for _ in range(rounds))
        missed = f" and {writes:,} writes" if store.is_cluster else ""
        yield Reading(f"seconds to ok after {name}{missed}", seconds, RESTART_RATIO_MAX)


def measure_requests(store: Store, workload: Workload) -> Turns:
    """Measure the CPU time per request with random keys, in the round with the median cost."""
    small_size = workload.size // SIZE_RATIO
    page_keys = min(1000, small_size // 2)
    last_start = int((1 - 1.5 * page_keys / small_size) * (1 << 32))  # leaves a full page

    def get(count: int) -> None:
        keys = (objects.key_of(random.randrange(store.size)) for _ in range(count))
        objects.send(store, (encode_request(store.s3, "GET", f"/{BUCKET}/{key}") for key in keys))

    def list_pages(count: int) -> None:
        query = f"list-type=2&max-keys={page_keys}&start-after={{:08x}}"
        queries = (query.format(random.randrange(last_start)) for _ in range(count))
        objects.send(store, (encode_request(store.s3, "GET", f"/{BUCKET}", q) for q in queries))

    def measure(work: Callable[[int], object], count: int) -> CpuSeconds:
        before = usage.read_cpu(store)
        work(count)
        return usage.scale(usage.subtract(usage.read_cpu(store), before), 1000 / count)

    # PUTs come last and are few, because they make the small store larger.
    cases: tuple[tuple[str, Callable[[int], object], int], ...] = (
        ("GET", get, 5000),
        (f"listing of {page_keys:,} keys", list_pages, 200),
        ("PUT", lambda count: objects.put_extra(store, count), 1000),
    )
    constants = {
        # The sweep's first pass would fall into one of the cases. The step `idle` counts it.
        "ops.keeper.gc.sweep.FIRST_PASS_DELAY_SECONDS": 3600.0,
        # Only the small store's objects are read often enough to be cached in the worker.
        "gateway.blobs.read.hot_blobs.ADMISSION_CANDIDATES_MAX": 0,
    }
    with running(store, constants):
        wait_for_quiet_drives(store)
        for name, work, count in cases:
            load_page_cache(store)  # some hosts evict unused files within a minute
            work(count)
            rounds = []
            for _ in range(REQUEST_ROUNDS):
                yield None
                rounds.append(measure(work, count))
            median = sorted(rounds, key=lambda used: sum(used.values()))[REQUEST_ROUNDS // 2]
            yield from _cpu_readings(store, f"CPU ms per {name}", median, REQUEST_RATIO_MAX)


def measure_idle(store: Store, workload: Workload) -> Turns:
    """Measure an idle period that contains one pass of the lifecycle rules and one of the sweep."""
    seconds = workload.idle_seconds
    constants = {
        "ops.keeper.buckets.lifecycle._PASS_INTERVAL_SECONDS_MAX": seconds,
        "ops.keeper.gc.sweep.EVERY_SECONDS": seconds,
    }
    with running(store, constants):
        store.wait_for("the first sweep", lambda s: s.jobs.sweep and s.jobs.sweep.passes)
        wait_for_quiet_drives(store)
        yield None
        time.sleep(seconds / 8)
        before, until = usage.read_cpu(store), time.monotonic() + seconds
        yield None
        time.sleep(max(until - time.monotonic(), 0))
        used = usage.subtract(usage.read_cpu(store), before)
        yield from _cpu_readings(store, f"CPU seconds in {seconds:g} idle s", used, IDLE_RATIO_MAX)


def measure_header_reads(store: Store, _: Workload) -> Turns:
    """Count the headers that the nodes read from the loss of the metadata until the first GET."""
    log = store.directory / "header-reads"
    log.write_bytes(b"")
    with running(store, environment={launcher.HEADER_LOG: str(log)}):
        store.lose_metadata()
        os.truncate(log, 0)
        began = time.monotonic()
        store.rebuild_metadata()
        store.start()
        objects.verify_bytes(store, [store.size - 1])
        reads, seconds = log.read_bytes(), time.monotonic() - began
        confirm_recovery(store)
    if launcher.SNAPSHOT_HEADER not in reads:
        raise BenchmarkFailed("no header read was logged, although a rebuild needs the snapshot's")
    others = reads.count(launcher.OTHER_HEADER)
    yield Reading("headers read after losing the metadata", others, HEADERS_RATIO_MAX)
    yield Reading("  headers of the snapshot", len(reads) - others, None)
    yield Reading("  seconds until it serves", seconds, None)
