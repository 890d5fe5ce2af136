"""Compares a store that has just started, and is scanning all shards, with one that has settled.

Run `python -m tests.bench.after_start --objects 30000`. Both stores hold the same objects and are
measured alternately, so changes in machine speed affect both. The output is JSON with the median
PUT, GET and DELETE times and their ratios.
"""

import argparse
import json
import statistics
import tempfile
import time
from contextlib import ExitStack
from http.client import HTTPConnection
from pathlib import Path

from tests.bench import _load as load
from tests.support.store_process import StoreProcess, served

BODY = bytes(1000)
CONNECTIONS = 16
SETTLE_SECONDS_MIN = 45.0
"""The first garbage is collected half a minute after a start."""
LOOK_ROUNDS = 50


class Client:
    """One connection, and how long its requests took."""

    def __init__(self, store: StoreProcess) -> None:
        target = load.Target(store.endpoint, *store.credentials)
        self._connection, self._signer = target.connect(), load.Signer(target)
        self.seconds: dict[str, list[float]] = {"PUT": [], "GET": [], "DELETE": []}

    def run_round(self, number: int, objects: int) -> None:
        """Store an object, read another one, and delete the first."""
        new, old = f"/bench/new/{number}", f"/bench/{number % CONNECTIONS}/{number % objects}"
        for method, path in (("PUT", new), ("GET", old), ("DELETE", new)):
            began = time.perf_counter()
            body = BODY if method == "PUT" else None
            load.request(self._connection, self._signer, method, path, body)
            self.seconds[method].append(time.perf_counter() - began)


def fill(store: StoreProcess, objects: int) -> None:
    """Store `objects` objects for each connection."""
    target = load.Target(store.endpoint, *store.credentials)
    load.request(target.connect(), load.Signer(target), "PUT", "/bench")

    def put(connection: HTTPConnection, signer: load.Signer, thread: int, turn: int) -> None:
        load.request(connection, signer, "PUT", f"/bench/{thread}/{turn}", BODY)

    load.run(target, CONNECTIONS, 3600, put, objects)


def is_settled(store: StoreProcess) -> bool:
    """Return whether the shard scan is complete."""
    return bool(store.admin("status")["repairs_pending"] == 0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--objects", type=int, default=30_000, help="in each of the two stores")
    parser.add_argument("--json", action="store_true", help="which it prints anyway")
    objects = parser.parse_args().objects // CONNECTIONS
    with ExitStack() as ends:
        folder = Path(ends.enter_context(tempfile.TemporaryDirectory()))
        earlier, fresh = [ends.enter_context(served(folder / name)) for name in ("a", "b")]
        for store in (earlier, fresh):
            fill(store, objects)
        earlier.stop()
        earlier.start()
        time.sleep(SETTLE_SECONDS_MIN)
        while not is_settled(earlier):
            time.sleep(1)
        fresh.stop()
        fresh.start()
        clients = [Client(earlier), Client(fresh)]
        number = 0
        while number % LOOK_ROUNDS or not is_settled(fresh):
            for client in clients[:: 1 if number % 2 else -1]:
                client.run_round(number, objects)
            number += 1
    row: dict[str, object] = {"scenario": "after a start", "objects": objects * CONNECTIONS}
    for method in clients[0].seconds:
        before, now = (statistics.median(client.seconds[method]) for client in clients)
        row[f"{method}_ms"], row[f"{method}_ratio"] = round(now * 1000, 2), round(now / before, 2)
    print(json.dumps(row | {"rounds": number}), flush=True)


if __name__ == "__main__":
    main()
