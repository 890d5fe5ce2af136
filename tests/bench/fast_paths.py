"""Measures the CPU time that each fast path saves in a request for a 1 KiB object.

This process joins a store as a worker (see `gateway_requests`), and turns one path off in every
other round. The CPU time is its own plus that of the store's processes, including etcd.
"""

import argparse
import asyncio
import json
import os
import time
import uuid
from collections.abc import Sequence
from contextlib import ExitStack
from functools import cache, partial
from statistics import median, quantiles
from typing import Any, NamedTuple
from unittest.mock import patch

import grpc
import uvloop

from tests.bench import _watch as watch
from tests.bench.__main__ import table
from tests.bench.gateway_requests import (
    CONNECTIONS,
    Row,
    Worker,
    joined_as_worker,
    running_store,
    send_all,
)
from tests.support.store_process import StoreProcess

BODY = os.urandom(1024)
OBJECTS = 320
ENCRYPTION = (
    b"<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>"
    b"<SSEAlgorithm>AES256</SSEAlgorithm>"
    b"</ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"
)


def return_none(*_: object) -> None:
    return None


async def await_none(*_: object) -> None:
    return None


def start_task(_: object, coroutine: Any, on_task: Any) -> None:
    on_task(asyncio.create_task(coroutine))


@cache
def grpc_method(address: str, path: str) -> Any:
    return grpc_channel(address).unary_unary(path)


@cache
def grpc_channel(address: str) -> Any:
    return grpc.aio.insecure_channel(address, [("grpc.enable_http_proxy", 0)])


async def call_with_grpcio(client: Any, path: str, message: bytes, **options: Any) -> Any:
    return await grpc_method(client.address, path)(message, metadata=options["metadata"])


class FastPath(NamedTuple):
    """A path, the request that it serves, and the replacement that turns it off."""

    name: str
    request: str
    target: str
    replacement: object = return_none
    connections: int = CONNECTIONS


_STORE = "gateway.blobs.store"
_READ_SYNC = f"{_STORE}.ObjectStore.try_read_sync"
_HOT_BLOBS = "gateway.blobs.read.hot_blobs.HotBlobCache.get"
_NEW_KEY = "gateway.metadata.store.Metadata.cached_bucket_for_new_key"
_ETCD_CALL = "placement.metastore.etcd.calls.UnaryGrpcClient.call"
PATHS = {
    "serve": (
        FastPath(
            "cached identity",
            "GET",
            "gateway.metadata.identities.accounts.IDENTITY_AGE_SECONDS_MAX",
            -1,
        ),
        FastPath("bucket's owner", "GET", "gateway.app.can_use_owner_fast_path"),
        FastPath("batches", "GET", "placement.runtime.stages.StageRunner.start", start_task),
        FastPath("synchronous read", "GET", _READ_SYNC),
        FastPath("synchronous decryption", "encrypted GET", _READ_SYNC),
        FastPath("predicted new key", "PUT", _NEW_KEY),
        FastPath("staging in memory", "PUT", f"{_STORE}._fits_memory"),
        FastPath("shards with the commit", "PUT", f"{_STORE}.PutAndCommitClient.accepts"),
    ),
    "cluster": (
        FastPath("blob cache", "hot GET", _HOT_BLOBS),
        FastPath("one-round read", "GET", f"{_STORE}.ObjectStore.read_small", await_none),
        FastPath("predicted new key", "PUT", _NEW_KEY),
        *(
            FastPath("own etcd client", request, _ETCD_CALL, call_with_grpcio, connections)
            for connections in (CONNECTIONS, 1)
            for request in ("GET", "PUT")
        ),
    ),
}


def build_requests(worker: Worker, path: FastPath) -> list[bytes]:
    numbers = range(OBJECTS if path.connections > 1 else OBJECTS // 8)
    if path.request == "PUT":
        return [worker.request("PUT", f"/plain/{uuid.uuid4()}", BODY) for _ in numbers]
    bucket = "encrypted" if path.request == "encrypted GET" else "plain"
    return [worker.request("GET", f"/{bucket}/{number}") for number in numbers] * 2


async def compare(path: FastPath, workers: Sequence[Worker], root: int, rounds: int) -> Row:
    pids = watch.tree(root)

    def cpu_seconds() -> float:
        return time.process_time() + sum(map(watch.own_cpu_seconds, pids))

    used: dict[bool, list[float]] = {True: [], False: []}
    for number in range(rounds + 1):
        for is_on in (True, False)[:: 1 if number % 2 else -1]:
            requests = build_requests(workers[0], path)
            with ExitStack() as patches:
                if path.request != "hot GET":
                    patches.enter_context(patch(_HOT_BLOBS, return_none))
                if not is_on:
                    patches.enter_context(patch(path.target, path.replacement))
                before = cpu_seconds()
                await send_all(workers[: path.connections], requests)
                if number:  # round 0 warms up
                    used[is_on].append((cpu_seconds() - before) / len(requests))
    savings = [100 * (1 - on / off) for on, off in zip(used[True], used[False], strict=True)]
    low, middle, high = map(round, quantiles(savings))
    return {
        "path": path.name,
        "request": path.request,
        "connections": path.connections,
        "cpu_us": round(median(used[True]) * 1e6),
        "saving_percent": middle,
        "quartiles": f"{low} to {high}",
    }


async def measure(store: StoreProcess, paths: Sequence[FastPath], rounds: int) -> list[Row]:
    assert store.process is not None
    async with joined_as_worker(store) as workers:
        put = partial(workers[0].request, "PUT")
        await send_all(workers, [put("/plain"), put("/encrypted")])
        await workers[0].send(put("/encrypted", ENCRYPTION, "encryption="))
        for bucket in ("plain", "encrypted"):
            await send_all(workers, [put(f"/{bucket}/{n}", BODY) for n in range(OBJECTS)])
        return [await compare(path, workers, store.process.pid, rounds) for path in paths]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    rows: list[Row] = []
    for kind, paths in PATHS.items():
        with running_store(is_cluster=kind == "cluster") as store:
            rows += [
                {"store": kind, **row} for row in uvloop.run(measure(store, paths, options.rounds))
            ]
    print(json.dumps(rows) if options.json else table(rows))


if __name__ == "__main__":
    main()
