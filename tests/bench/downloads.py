"""Measures a worker's memory with many slow downloads, and the CPU time of fast downloads.

The slow clients each read a megabyte and then stall. Memory is in MiB above the idle worker, and
CPU time is the worker's, in milliseconds per GiB.
"""

import argparse
import ctypes
import json
import random
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from botocore.config import Config

from placement.runtime.descriptors import raise_descriptor_limit
from tests.bench.__main__ import Row, table
from tests.support.aws_session import SESSION
from tests.support.doubles.certificates import certificate_for_loopback
from tests.support.local_cluster import LocalCluster, descendants
from tests.support.slow_downloads import MIB, memory_mib, open_downloads, upload_objects
from tests.support.store_process import served

SIZE_MIB = 32
FAST_DOWNLOADS = 32
SETTLE_SECONDS = 6


@contextmanager
def run_store(layout: str, folder: Path, tls: tuple[str, ...]) -> Iterator[tuple[Any, str, int]]:
    """Yield a store with one worker and the scheme 4+2, its endpoint and its gateway's pid."""
    if layout == "serve":
        drives = [f"--drive={tempfile.mkdtemp(dir=folder)}" for _ in range(6)]
        with served(folder / "store", ("--workers", "1", *drives, *tls)) as store:
            assert store.process is not None
            yield store, store.endpoint, store.process.pid
        return
    cluster = LocalCluster(
        folder, etcd_members=1, nodes=3, drives_per_node=2, gateways=1, scheme="4+2"
    )
    try:
        endpoint, gateway = cluster.start().endpoints[0], cluster.members["gateway1"]
        if tls:  # the cluster's start checks readiness without TLS
            gateway.stop()
            gateway.command += tls
            gateway.start()
            gateway.await_output("ready ")
            endpoint = endpoint.replace("http:", "https:")
        assert gateway.process is not None
        yield cluster, endpoint, gateway.process.pid
    finally:
        cluster.stop(is_graceful=False)


def measure_cpu(pid: int, url: str, certificate: Path, clients: int) -> int:
    def download(_: int) -> None:
        buffer = bytearray(MIB)
        with open_downloads(url, 1, certificate, is_slow=False) as (response,):
            assert sum(iter(lambda: response.readinto(buffer), 0)) == SIZE_MIB * MIB

    clock, count = ctypes.c_int(), max(FAST_DOWNLOADS, clients)
    ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock))
    download(0)
    began = time.clock_gettime(clock.value)
    with ThreadPoolExecutor(clients) as threads:
        list(threads.map(download, range(count)))
    return round((time.clock_gettime(clock.value) - began) * 1000 * 1024 / (count * SIZE_MIB))


def measure_crowd(pid: int, url: str, certificate: Path, clients: int, idle_mib: int) -> Row:
    Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the peak
    with open_downloads(url, clients, certificate) as responses:
        for response in responses:
            assert len(response.read(MIB)) == MIB
        cpu = measure_cpu(pid, url, certificate, 1)
    peak_mib = memory_mib(pid, "VmHWM") - idle_mib
    time.sleep(SETTLE_SECONDS)
    after_mib = memory_mib(pid, "VmRSS") - idle_mib
    return {"cpu_beside_slow": cpu, "peak_mib": peak_mib, "after_mib": after_mib}


def measure(layout: str, protocol: str, folder: Path, options: argparse.Namespace) -> Iterator[Row]:
    certificate, key = certificate_for_loopback(folder)
    tls = ("--tls-cert", str(certificate), "--tls-key", str(key)) if protocol == "https" else ()
    with run_store(layout, folder, tls) as (store, endpoint, parent):
        (pid,) = [
            p
            for p in descendants(parent)
            if "ostraka worker" in Path(f"/proc/{p}/cmdline").read_text()
        ]
        s3 = SESSION.client(
            "s3",
            endpoint_url=endpoint,
            aws_access_key_id=store.credentials[0],
            aws_secret_access_key=store.credentials[1],
            region_name="us-east-1",
            config=Config(signature_version="s3v4"),
            verify=str(certificate),
        )
        idle_mib = memory_mib(pid, "VmRSS")
        urls = upload_objects(s3, random.Random(0).randbytes(SIZE_MIB * MIB))
        if layout == "degraded":
            store.members["node1"].kill()
        for name, url in urls.items():
            row: Row = {"layout": layout, "protocol": protocol, "object": name}
            for clients in options.fast:
                row[f"cpu_{clients}_fast"] = measure_cpu(pid, url, certificate, clients)
            if options.slow:
                row |= measure_crowd(pid, url, certificate, options.slow, idle_mib)
            yield row


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    layouts, protocols = ["serve", "cluster", "degraded"], ["http", "https"]
    parser.add_argument("--layouts", nargs="+", choices=layouts, default=layouts)
    parser.add_argument("--protocols", nargs="+", choices=protocols, default=protocols)
    parser.add_argument("--slow", type=int, default=1000, help="number of slow clients")
    parser.add_argument("--fast", type=int, nargs="*", default=[1, 32], help="numbers of clients")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    raise_descriptor_limit()
    rows: list[Row] = []
    for layout in options.layouts:
        for protocol in options.protocols:
            with tempfile.TemporaryDirectory() as folder:
                rows += measure(layout, protocol, Path(folder), options)
    print(json.dumps(rows) if options.json else table(rows))


if __name__ == "__main__":
    main()
