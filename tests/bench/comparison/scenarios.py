"""The workloads, and the measurement of a store's rate, CPU time and memory under them."""

import asyncio
import io
import itertools
import os
import threading
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path

import uvloop

from gateway.objects import hot_blobs
from ops.runtime.cpu_limit import usable_cpus
from tests.bench._watch import own_cpu_seconds, proportional_bytes, tree
from tests.bench.comparison.client import Connection
from tests.bench.comparison.stores import BUCKET, Ostraka, Store

KIB, MIB = 1 << 10, 1 << 20
WARM_UP_SECONDS = 0.5
WRITTEN_BYTES_MAX = 2 << 30
"""A PUT scenario ends early after this much, so that it fits on a memory filesystem."""
STAMP_EVERY_BYTES = 256 * KIB
"""Garage stores equal blocks only once, so every body is made unique at this interval."""
CACHED_BYTES = 4 * MIB
UNCACHED_BYTES_PER_CORE = 2 * hot_blobs.SIZE_BYTES_MAX
UNCACHED_OBJECTS_PER_CORE = hot_blobs.CANDIDATES_MAX * 5 // 4
"""A working set that exceeds either of these gains nothing from a gateway worker's cache."""


@dataclass(frozen=True)
class Scenario:
    name: str
    title: str
    method: str
    size: int
    connections: int = 16
    is_cached: bool = False
    """Whether it reads so few objects that they fit into Ostraka's cache."""
    is_multipart: bool = False

    @property
    def is_large(self) -> bool:
        return self.size >= MIB

    @property
    def is_transfer(self) -> bool:
        """Whether boto3 transfers one object at a time."""
        return self.connections == 1


SCENARIOS = (
    Scenario("put-1k", "PUT 1 KiB", "PUT", KIB),
    Scenario("get-1k", "GET 1 KiB", "GET", KIB),
    Scenario("get-1k-cached", "GET 1 KiB, cached", "GET", KIB, is_cached=True),
    Scenario("head", "HEAD", "HEAD", KIB, is_cached=True),
    Scenario("put-64k", "PUT 64 KiB", "PUT", 64 * KIB),
    Scenario("get-64k", "GET 64 KiB", "GET", 64 * KIB),
    Scenario("get-64k-cached", "GET 64 KiB, cached", "GET", 64 * KIB, is_cached=True),
    Scenario("put-8m", "PUT 8 MiB", "PUT", 8 * MIB, 4),
    Scenario("get-8m", "GET 8 MiB", "GET", 8 * MIB, 4),
    Scenario("put-256m", "PUT 256 MiB, one stream", "PUT", 256 * MIB, 1),
    Scenario("get-256m", "GET 256 MiB, one stream", "GET", 256 * MIB, 1),
    Scenario("upload", "boto3 upload of 256 MiB", "PUT", 256 * MIB, 1, is_multipart=True),
    Scenario("download", "boto3 download of 256 MiB", "GET", 256 * MIB, 1, is_multipart=True),
)


@dataclass
class Sample:
    """The result of one scenario on one store."""

    operations: int = 0
    seconds: float = 0.0
    cpu_seconds: dict[str, float] = field(default_factory=lambda: defaultdict(float))
    """The store's CPU time, by kind of process."""
    client_cpu_seconds: float = 0.0
    memory_bytes: int = 0

    @property
    def rate(self) -> float:
        return self.operations / self.seconds

    @property
    def cpu_ms(self) -> float:
        """The CPU time of all the store's processes per operation."""
        return 1000 * sum(self.cpu_seconds.values()) / self.operations


class Workload:
    """Runs scenarios on one store, and remembers the objects that they wrote."""

    def __init__(self, store: Store, seconds: float) -> None:
        self._store, self._seconds = store, seconds
        self._paths: defaultdict[int, list[str]] = defaultdict(list)
        self._numbers = itertools.count()
        self._uploaded: dict[bool, bytes] = {}
        """The body of the latest transfer, by whether that was a multipart upload."""

    def run(self, scenario: Scenario) -> Sample:
        if scenario.is_transfer:
            return self._run_transfer(scenario)
        if scenario.method == "PUT":
            self._put(scenario, WARM_UP_SECONDS, 64 * MIB // scenario.size)
            count = WRITTEN_BYTES_MAX // scenario.size
            return self._measure(lambda: self._put(scenario, self._seconds, count))
        paths = itertools.cycle(self._working_set(scenario))

        async def read(connection: Connection, _: bytearray) -> None:
            assert await connection.request(scenario.method, next(paths)) == scenario.size

        self._repeat(scenario, read, WARM_UP_SECONDS * (3 if scenario.is_cached else 1))
        return self._measure(lambda: self._repeat(scenario, read, self._seconds))

    def _working_set(self, scenario: Scenario) -> list[str]:
        """Return the objects to read in turn, after writing more if there are too few.

        Only Ostraka caches objects. The other stores get whatever they could write in the time of
        one scenario, which is to their advantage.
        """
        paths, size = self._paths[scenario.size], scenario.size
        if not paths:
            self._put(scenario, min(self._seconds, 2.0), 256 * MIB // size)
        if scenario.is_cached:
            return paths[: CACHED_BYTES // size]
        if isinstance(self._store, Ostraka):
            per_core = min(UNCACHED_BYTES_PER_CORE // size, UNCACHED_OBJECTS_PER_CORE)
            self._put(scenario, 600, per_core * usable_cpus() - len(paths))
        return paths

    def _put(self, scenario: Scenario, seconds: float, count: int) -> int:
        async def put(connection: Connection, body: bytearray) -> None:
            number = next(self._numbers)
            _make_unique(body, number)
            path = f"/{BUCKET}/{number * 2654435761 % 2**32:08x}"  # spreads the keys
            await connection.request("PUT", path, body)
            self._paths[scenario.size].append(path)

        return self._repeat(scenario, put, seconds, count)

    def _repeat(
        self,
        scenario: Scenario,
        operation: Callable[[Connection, bytearray], Awaitable[None]],
        seconds: float,
        count: int = 1 << 60,
    ) -> int:
        """Repeat an operation on all connections, and return how often it ran."""
        started, end, content = 0, time.monotonic() + seconds, _random_bytes(scenario.size)

        async def loop() -> None:
            nonlocal started
            connection, body = await Connection.open(self._store.target), bytearray(content)
            try:
                while started < count and time.monotonic() < end:
                    started += 1
                    await operation(connection, body)
            finally:
                connection.close()

        async def all_loops() -> None:
            async with asyncio.timeout(seconds + 120):
                await asyncio.gather(*(loop() for _ in range(scenario.connections)))

        uvloop.run(all_loops())
        return started

    def _run_transfer(self, scenario: Scenario) -> Sample:
        """Measure one upload or download with boto3."""
        s3, is_multipart = self._store.client(), scenario.is_multipart
        key = "multipart" if is_multipart else "single"

        def new_body() -> None:
            body = bytearray(_random_bytes(scenario.size))
            _make_unique(body, next(self._numbers))
            self._uploaded[is_multipart] = bytes(body)

        def upload() -> int:
            if is_multipart:
                s3.upload_fileobj(io.BytesIO(self._uploaded[True]), BUCKET, key)
            else:
                s3.put_object(Bucket=BUCKET, Key=key, Body=self._uploaded[False])
            return 1

        def download() -> int:
            received.seek(0)
            if is_multipart:
                s3.download_fileobj(BUCKET, key, received)
            else:
                received.writelines(s3.get_object(Bucket=BUCKET, Key=key)["Body"].iter_chunks(MIB))
            return 1

        if scenario.method == "PUT":
            new_body()
            return self._measure(upload)
        if is_multipart not in self._uploaded:
            new_body()
            upload()
        received = io.BytesIO(b"\1" * scenario.size)  # so that no page is first used while timed
        sample = self._measure(download)
        assert received.getvalue() == self._uploaded.pop(is_multipart)
        return sample

    def _measure(self, work: Callable[[], int]) -> Sample:
        """Measure work that returns its number of operations.

        Reading the memory usage slows the store down, so it is read only twice: soon after the start
        and at the end.
        """
        sample, roots = Sample(), self._store.roots

        def sample_memory() -> None:
            sample.memory_bytes = max(sample.memory_bytes, sum(map(proportional_bytes, roots)))

        os.sync()
        timer = threading.Timer(1.0, sample_memory)
        before = {pid: own_cpu_seconds(pid) for root in roots for pid in tree(root)}
        began, client_began = time.monotonic(), time.process_time()
        timer.start()
        sample.operations = work()
        sample.seconds = time.monotonic() - began
        sample.client_cpu_seconds = time.process_time() - client_began
        for pid, seconds in before.items():
            sample.cpu_seconds[_process_name(pid)] += own_cpu_seconds(pid) - seconds
        timer.cancel()
        timer.join()
        sample_memory()
        return sample


def _random_bytes(size: int) -> bytes:
    return os.urandom(min(size, MIB)) * max(1, size // MIB)


def _make_unique(body: bytearray, number: int) -> None:
    for offset in range(0, len(body), STAMP_EVERY_BYTES):
        body[offset : offset + 16] = number.to_bytes(8) + offset.to_bytes(8)


def _process_name(pid: int) -> str:
    return Path(f"/proc/{pid}/comm").read_text().strip()
