"""Measures small requests while one of four machines has a link of 10 Mbit/s. Needs root.

Each machine runs `ostraka up` with two drives in its own network namespace. One client alternates
PUTs and GETs of 1 KiB. The two uploads beside it are paced, so that they could saturate the slow
link but do not saturate the CPUs. The rows without a slow link are the control.
"""

import argparse
import itertools
import json
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import urllib3

from tests.bench.__main__ import Row, table
from tests.functional.namespaces import Namespaces, are_possible
from tests.support.machines import START_SECONDS, Machine
from tests.support.store_process import CLEAN_ENVIRONMENT, PROGRAM
from tests.support.waiting import eventually

BUCKET = "bench"
UPLOAD_MIB = 8
SETTLE_SECONDS = 60.0
Latencies = dict[str, float]


def start_machines(stack: ExitStack, network: Namespaces, folder: Path) -> list[Machine]:
    machines = [Machine(folder / f"m{n}", f"m{n}", network.address(n)) for n in range(1, 5)]
    first = machines[0]
    for number, machine in enumerate(machines, 1):
        options = ("--machines", "4") if machine is first else ("--join", first.invite())
        command = network.command(
            number, [sys.executable, "-c", PROGRAM, *machine.command(*options)]
        )
        with machine.log.open("w") as log:
            machine.process = subprocess.Popen(
                command, stdout=log, stderr=log, env=CLEAN_ENVIRONMENT
            )
        stack.callback(machine.kill)
    for machine in machines:
        machine.await_output("ready http://")
    eventually(lambda: first.admin("status")["health"]["state"] == "ok", START_SECONDS)
    return machines


class Client:
    """Sends presigned requests, which cost the client little CPU time."""

    def __init__(self, s3: Any) -> None:
        self._s3 = s3
        self._pool = urllib3.PoolManager(maxsize=3, retries=False, timeout=60)
        self._keys = map(str, itertools.count())

    def time_request(self, method: str, key: str, body: bytes | None = None) -> float:
        url = self._s3.generate_presigned_url(
            f"{method.lower()}_object", {"Bucket": BUCKET, "Key": key}
        )
        began = time.monotonic()
        response = self._pool.request(method, url, body=body)
        assert response.status == 200, response.data
        return time.monotonic() - began

    def upload_until(self, stop: threading.Event, interval_seconds: float) -> int:
        body, count = os.urandom(UPLOAD_MIB << 20), 0
        while not stop.is_set():
            stop.wait(interval_seconds - self.time_request("PUT", next(self._keys), body))
            count += 1
        return count

    def measure(self, seconds: float, uploads: int, interval_seconds: float) -> Latencies:
        stop, body, began = threading.Event(), os.urandom(1024), time.monotonic()
        samples: dict[str, list[float]] = {"PUT": [], "GET": []}
        with ThreadPoolExecutor(2) as threads:
            running = [
                threads.submit(self.upload_until, stop, interval_seconds) for _ in range(uploads)
            ]
            try:
                while time.monotonic() < began + seconds:
                    key = next(self._keys)
                    samples["PUT"].append(self.time_request("PUT", key, body))
                    samples["GET"].append(self.time_request("GET", key))
            finally:
                stop.set()
        uploaded_mib = UPLOAD_MIB * sum(upload.result() for upload in running)
        return {
            f"{method} p{rank}": 1000
            * statistics.quantiles(times, n=100, method="inclusive")[rank - 1]
            for method, times in samples.items()
            for rank in (50, 99)
        } | {"PUTs": len(samples["PUT"]), "upload MiB/s": uploaded_mib / (time.monotonic() - began)}


def divide(latencies: Latencies, base: Latencies) -> Latencies:
    return {name: latencies[name] / base[name] for name in base if " p" in name}


def run(folder: Path, slow_number: int, seconds: float, interval_seconds: float) -> list[Row]:
    with closing(Namespaces(4)) as network, ExitStack() as stack:
        network.enter()
        machines = start_machines(stack, network, folder)
        gateway = machines[1 if slow_number == 1 else 0]
        s3 = gateway.client(machines[0].state / "credentials.json")
        s3.create_bucket(Bucket=BUCKET)
        client = Client(s3)
        client.measure(3, 2, interval_seconds)  # opens connections and allocates buffers
        calm, calm_busy = (client.measure(seconds, n, interval_seconds) for n in (0, 2))
        network.limit_link(slow_number, "10mbit")
        settling = client.measure(SETTLE_SECONDS, 2, interval_seconds)
        health = gateway.admin("status")["health"]
        print(f"after a minute: {health['state']}", file=sys.stderr)
        for problem in health["problems"]:
            print(problem["message"], file=sys.stderr)
        slow, slow_busy = (client.measure(seconds, n, interval_seconds) for n in (0, 2))
    cases = {
        "no slow link (ms)": calm,
        "no slow link, uploads (ms)": calm_busy,
        "slow link, first minute, uploads (ms)": settling,
        "slow link (ms)": slow,
        "slow link, uploads (ms)": slow_busy,
        "ratio: slow link to none": divide(slow, calm),
        "ratio: uploads to none, slow link": divide(slow_busy, slow),
        "control: uploads to none, no slow link": divide(calm_busy, calm),
    }
    return [
        {"case": case, **{name: round(value, 2) for name, value in values.items()}}
        for case, values in cases.items()
    ]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true", help="print JSON")
    parser.add_argument("--seconds", type=float, default=20.0, help="length of one case")
    parser.add_argument(
        "--slow",
        type=int,
        choices=range(1, 5),
        default=3,
        help="the slow machine; 1 usually leads etcd",
    )
    parser.add_argument(
        "--interval", type=float, default=2.0, help="seconds per upload of 8 MiB; 0 is unpaced"
    )
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep the logs and drives there")
    options = parser.parse_args()
    if not are_possible():
        parser.error("network namespaces need root and iproute2")
    with tempfile.TemporaryDirectory() as folder:
        rows = run(options.keep or Path(folder), options.slow, options.seconds, options.interval)
    print(json.dumps(rows) if options.json else table(rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
