"""Measures a standby site and an offsite copy behind a link with a round trip of 50 ms.

    python -m tests.bench.standby [--parts first-copy lag catch-up offsite] [--large 300000]

Both sites, the link and the clients share this machine. `first-copy` includes MinIO if it is in PATH,
and `offsite` needs it.
"""

import argparse
import json
import os
import shutil
import statistics
import tempfile
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from ops.cli.admin.client import call
from tests.bench._flood import encode_request, send_each
from tests.bench._load import Target
from tests.support.distant_link import DistantLink
from tests.support.local_cluster import descendants
from tests.support.minio_process import Mc, MinioProcess, minio_server, url_with_keys
from tests.support.offsite_copy import OffsiteCopy
from tests.support.site_pair import SitePair, linked
from tests.support.store_process import StoreProcess, served_until_killed

ROUND_TRIP_SECONDS = 0.05
FIRST_COPY_OBJECTS = 20_000
LAG_SECONDS = 45
Row = dict[str, object]


def put(store: StoreProcess | MinioProcess, numbers: Iterable[int]) -> None:
    target = Target(store.endpoint, *store.credentials)
    requests = (
        encode_request(target, "PUT", f"/data/{n:08}", "", os.urandom(1024)) for n in numbers
    )
    assert send_each(store.endpoint, requests, 32).keys() == {200}


@contextmanager
def unpaired_sites(directory: Path) -> Iterator[SitePair]:
    with (
        served_until_killed(directory / "first", ("--workers", "1")) as first,
        served_until_killed(directory / "second", ("--workers", "1")) as second,
        linked(first, second, ROUND_TRIP_SECONDS) as sites,
    ):
        first.client().create_bucket(Bucket="data")
        yield sites


def read_status(sites: SitePair) -> Any:
    return call(sites.second.admin_url, sites.second.directory, "GET", "/api/v1/site")


def await_field(sites: SitePair, name: str, above: float = 0) -> float:
    """Wait until a number in the standby's status exceeds `above`, and return it."""
    while (value := read_status(sites)[name] or 0) <= above:
        time.sleep(0.5)
    return float(value)


def measure_first_copy(directory: Path) -> Iterator[Row]:
    with unpaired_sites(directory) as sites:
        put(sites.first, range(FIRST_COPY_OBJECTS))
        began = time.monotonic()
        sites.connect()
        await_field(sites, "complete_ms")
        rate = FIRST_COPY_OBJECTS / (time.monotonic() - began)
    yield {"case": "first copy", "per_second": round(rate)}
    if shutil.which("minio") and shutil.which("mc"):
        theirs = FIRST_COPY_OBJECTS / time_minio_first_copy(directory)
        yield {"case": "MinIO", "per_second": round(theirs), "ratio": round(rate / theirs, 2)}


def time_minio_first_copy(directory: Path) -> float:
    """Start a resync at once, which is faster than waiting for MinIO's scanner."""
    with (
        minio_server(directory / "a") as first,
        minio_server(directory / "b") as second,
        closing(DistantLink(first.endpoint, ROUND_TRIP_SECONDS)) as to_first,
        closing(DistantLink(second.endpoint, ROUND_TRIP_SECONDS)) as to_second,
    ):
        first.client().create_bucket(Bucket="data")
        first.client().put_bucket_versioning(
            Bucket="data", VersioningConfiguration={"Status": "Enabled"}
        )
        put(first, range(FIRST_COPY_OBJECTS))
        a, b = (
            url_with_keys(to_first.url, first.credentials),
            url_with_keys(to_second.url, second.credentials),
        )
        mc, began = Mc(directory / "mc", a=a, b=b), time.monotonic()
        mc("admin", "replicate", "add", "a", "b")
        mc("admin", "replicate", "resync", "start", "a", "b")
        while sum(1 for _ in (directory / "b/drive/data").iterdir()) < FIRST_COPY_OBJECTS:
            assert time.monotonic() - began < 1800, "MinIO has not finished"
            time.sleep(1)
        return time.monotonic() - began


def measure_offsite(directory: Path) -> Iterator[Row]:
    with (
        unpaired_sites(directory) as sites,
        minio_server(directory / "minio") as minio,
        closing(OffsiteCopy(directory, minio, ROUND_TRIP_SECONDS)) as copy,
    ):
        put(sites.first, range(FIRST_COPY_OBJECTS))
        began = time.monotonic()
        copy.start(sites.first)
        while not sites.first.admin("offsite", "status")["complete_ms"]:
            time.sleep(1)
        copied = time.monotonic()
        assert sites.second.admin(*copy.restore)["copied"] == FIRST_COPY_OBJECTS
        for case, seconds in (("copy", copied - began), ("restore", time.monotonic() - copied)):
            yield {"case": f"offsite {case}", "per_second": round(FIRST_COPY_OBJECTS / seconds)}


def measure_lag(directory: Path) -> Iterator[Row]:
    """Sample the age of the reported time, at half the PUT rate of the unpaired store."""

    def paced(rate: float) -> Iterator[int]:
        for number in range(round(rate * LAG_SECONDS)):
            time.sleep(max(began + number / rate - time.monotonic(), 0))
            yield 10_000 + number

    with unpaired_sites(directory) as sites, ThreadPoolExecutor(1) as pool:
        began = time.monotonic()
        put(sites.first, range(10_000))
        rate = 10_000 / (time.monotonic() - began) / 2
        sites.connect()
        sites.await_status(sites.second, lambda site: site["last_comparison"])
        put(sites.first, [0])
        sites.catch_up()
        began, lags = time.monotonic(), []
        writing = pool.submit(put, sites.first, paced(rate))
        while not writing.done():
            lags.append(read_status(sites)["lag_seconds"])
            time.sleep(0.2)
        writing.result()
        yield {
            "case": f"lag at {rate:.0f} PUTs per second",
            "per_second": round(rate * LAG_SECONDS / (time.monotonic() - began)),
            "p50_seconds": round(statistics.median(lags), 1),
            "p99_seconds": round(statistics.quantiles(lags, n=100, method="inclusive")[98], 1),
        }


def cpu_seconds(sites: SitePair) -> float:
    supervisors = [each.process.pid for each in (sites.first, sites.second) if each.process]
    stats = [Path(f"/proc/{pid}/stat").read_text() for s in supervisors for pid in descendants(s)]
    ticks = sum(int(n) for each in stats for n in each.rpartition(")")[2].split()[11:13])
    return ticks / os.sysconf("SC_CLK_TCK")


def measure_catch_up(directory: Path, count: int) -> Row:
    """Measure both sites from the end of a partition, in which 100 objects have changed."""
    with unpaired_sites(directory / str(count)) as sites:
        put(sites.first, range(count))
        sites.connect()
        await_field(sites, "complete_ms")
        sites.second.admin("site", "compare")
        costs = []
        for _ in range(7):
            with sites.partitioned():
                put(sites.first, range(0, count, count // 100))
                cpu, sent = cpu_seconds(sites), sites.to_first.forwarded_bytes
                now_ms = time.time() * 1000
            await_field(sites, "complete_ms", now_ms)
            costs.append((cpu_seconds(sites) - cpu, sites.to_first.forwarded_bytes - sent))
        cpu, sent = map(statistics.median, zip(*costs, strict=True))
    return {"case": f"100 changes among {count}", "cpu_seconds": round(cpu, 2), "bytes": sent}


def main() -> None:
    parser, parts = (
        argparse.ArgumentParser(description=__doc__),
        ("first-copy", "lag", "catch-up", "offsite"),
    )
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--parts", nargs="+", choices=parts, default=parts)
    parser.add_argument("--large", type=int, default=300_000)
    options, rows = parser.parse_args(), list[Row]()
    for part in options.parts:
        with tempfile.TemporaryDirectory() as name:
            if part == "catch-up":
                rows += [measure_catch_up(Path(name), count) for count in (3000, options.large)]
            elif part == "offsite":
                rows += measure_offsite(Path(name)) if shutil.which("minio") else ()
            else:
                rows += (measure_lag if part == "lag" else measure_first_copy)(Path(name))
    print(json.dumps(rows, indent=None if options.json else 1))


if __name__ == "__main__":
    main()
