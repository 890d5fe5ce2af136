"""CPU of a gateway worker per request: the real protocol class, gateway and clients, without a socket.

A real store on six drives runs beside it, or a cluster; this process joins it as a worker would and feeds request
bytes to `HttpProtocol` on a transport made of a list. Printed is this process's CPU alone (best of
several rounds); what the storage process and the kernel's sockets cost comes on top.
"""

import argparse
import asyncio
import gc
import hashlib
import json
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import quote

import uvloop

from gateway.app import Gateway
from gateway.context import Context, KeyServices
from gateway.http.access_log import AccessLog
from gateway.http.message import HttpRequest
from gateway.http.protocol import HttpProtocol
from gateway.http.settings import HttpSettings
from gateway.http.worker_state import WorkerState
from gateway.metrics import RequestCounts
from gateway.operations.registry import OPERATIONS
from ops.config.process_settings import ClusterSettings, ProcessSettings
from ops.processes.startup import GC_THRESHOLD
from ops.store.clients import connect
from ops.store.cluster_settings import cluster_settings
from placement.runtime.malloc import tune_allocator
from tests.bench import _load as load
from tests.bench.cluster import ClusterProcess
from tests.support.store_process import StoreProcess

KIB, MIB = 1 << 10, 1 << 20
BUCKET = "bench"
LIST_KEYS = 2500
DELETE_KEYS = 100
ROUNDS = 5
CONNECTIONS = 16
"""For writes: those that are under way together share messages and flushes."""

Row = dict[str, Any]


_TLS = SimpleNamespace(version=lambda: "TLSv1.3")


class ListTransport:
    """A transport that accepts all bytes at once and keeps the start of each response."""

    def __init__(self) -> None:
        self.response = b""
        self.sent_bytes = 0
        self.bodiless = False
        self.expected_bytes = 0
        self.completed: asyncio.Future[None] | None = None

    def write(self, data: bytes) -> None:
        """Count the bytes, and signal when the response is complete."""
        if not self.response:
            self.response = bytes(data[:4096])
            head, _, _ = self.response.partition(b"\r\n\r\n")
            self.expected_bytes = len(head) + 4
            if not self.bodiless:
                _, _, length = head.partition(b"Content-Length: ")
                self.expected_bytes += int(length.partition(b"\r\n")[0])
        self.sent_bytes += len(data)
        if self.sent_bytes == self.expected_bytes:
            assert self.completed is not None
            self.completed.set_result(None)

    def writelines(self, buffers: Iterable[bytes]) -> None:
        for buffer in buffers:
            self.write(buffer)

    def get_extra_info(self, name: str) -> Any:
        # Without TLS, the gateway would write streamed bodies straight to a socket.
        return {"peername": ("127.0.0.1", 1), "ssl_object": _TLS}.get(name)

    def get_write_buffer_size(self) -> int:
        return 0

    def is_closing(self) -> bool:
        return False

    def set_write_buffer_limits(self, **_limits: int) -> None: ...

    def pause_reading(self) -> None: ...

    def resume_reading(self) -> None: ...

    def close(self) -> None:
        if self.completed is not None and not self.completed.done():
            self.completed.set_exception(ConnectionError("the gateway closed the connection"))

    abort = write_eof = close


class ServerState:
    """The state that uvicorn shares between its protocols."""

    def __init__(self) -> None:
        self.connections: set[Any] = set()
        self.tasks: set[asyncio.Task[None]] = set()


class Worker:
    """One connection to a gateway that lives in this process."""

    def __init__(self, service: WorkerState, target: load.Target) -> None:
        self._signer = load.Signer(target)
        self._host = target.endpoint.partition("//")[2]
        self._transport = ListTransport()
        self._protocol = HttpProtocol(service, server_state=ServerState())
        self._protocol.connection_made(self._transport)  # type: ignore[arg-type]

    def request(
        self, method: str, path: str, body: bytes = b"", query: str = "", headers: str = ""
    ) -> bytes:
        """The bytes of a signed request."""
        path = quote(path)
        return self._encoded(
            method, path, body, query, headers, self._signer.headers(method, path, query)
        )

    def chunked(self, path: str, body: bytes) -> bytes:
        """The bytes of a PUT whose body is one signed chunk, as minio-go sends small ones."""
        path = quote(path)
        signed, framed = self._signer.chunked("PUT", path, body)
        return self._encoded("PUT", path, framed, "", "", signed)

    def _encoded(
        self, method: str, path: str, body: bytes, query: str, headers: str, signed: dict[str, str]
    ) -> bytes:
        lines = "".join(f"{name}: {value}\r\n" for name, value in signed.items())
        if body:
            lines += f"Content-Length: {len(body)}\r\n"
        url = f"{path}?{query}" if query else path
        head = (
            f"{method} {url} HTTP/1.1\r\nHost: {self._host}\r\n"
            f"User-Agent: MinIO (linux; amd64) minio-go/v7.0.90 warp/1.1.3\r\n{headers}{lines}\r\n"
        )
        return head.encode() + body

    async def send(self, request: bytes) -> int:
        """Feed a request to the protocol, wait for the response, and return its size in bytes."""
        transport, protocol = self._transport, self._protocol
        transport.response = b""
        transport.bodiless = request.startswith(b"HEAD")
        transport.sent_bytes = 0
        transport.completed = answered = asyncio.get_running_loop().create_future()
        view = memoryview(request)
        while view:
            buffer = protocol.get_buffer(-1)
            count = min(len(buffer), len(view), 256 * KIB)
            buffer[:count] = view[:count]
            protocol.buffer_updated(count)
            view = view[count:]
            if view and len(request) > 256 * KIB:
                await asyncio.sleep(0)
        await answered
        # The protocol finishes the request before the event loop returns here.
        assert transport.response[9:12] in (b"200", b"204"), transport.response
        return transport.sent_bytes


async def send_all(workers: Sequence[Worker], requests: Sequence[bytes]) -> None:
    """Send each request once, over whichever connection is free."""
    left = iter(requests)

    async def send(worker: Worker) -> None:
        for request in left:
            await worker.send(request)

    await asyncio.gather(*map(send, workers))


class Bench:
    """The cases, against one worker."""

    def __init__(
        self, workers: Sequence[Worker], show: Callable[[Row], None], names: Sequence[str]
    ) -> None:
        self._workers = workers
        self._worker = workers[0]
        self._show = show
        self._names = names
        self.rows: list[Row] = []

    async def case(
        self, name: str, requests: Sequence[bytes], rounds: int = ROUNDS, connections: int = 1
    ) -> None:
        """Send all requests in each round, over some connections; report the cheapest round."""
        if self._names and name not in self._names:
            return
        best = wall = float("inf")
        for _ in range(rounds):
            begun, cpu = time.perf_counter(), time.process_time()
            await send_all(self._workers[:connections], requests)
            best = min(best, (time.process_time() - cpu) / len(requests))
            wall = min(wall, (time.perf_counter() - begun) / len(requests))
        row = {
            "case": name,
            "worker_cpu_us": round(best * 1e6, 1),
            "wall_us": round(wall * 1e6, 1),
        }
        self.rows.append(row)
        self._show(row)

    async def run(self) -> None:
        """All cases; later ones read what earlier ones wrote."""
        worker = self._worker
        make = worker.request
        await worker.send(make("PUT", f"/{BUCKET}"))
        for size, name in ((KIB, "1k"), (64 * KIB, "64k"), (8 * MIB, "8m")):
            await worker.send(make("PUT", f"/{BUCKET}/{name}", _body(size)))
        await self.case("head", [make("HEAD", f"/{BUCKET}/1k")] * 2000)
        await self.case("get 1k", [make("GET", f"/{BUCKET}/1k")] * 2000)
        await self.case("get 64k", [make("GET", f"/{BUCKET}/64k")] * 500)
        await self.case("get 8m", [make("GET", f"/{BUCKET}/8m")] * 8)
        puts = [make("PUT", f"/{BUCKET}/put/{n}", _body(KIB)) for n in range(1600)]
        await self.case("put 1k", puts, connections=CONNECTIONS)
        puts = [worker.chunked(f"/{BUCKET}/chunked/{n}", _body(KIB)) for n in range(1600)]
        await self.case("put 1k chunked", puts, connections=CONNECTIONS)
        await self.case("put 8m", [make("PUT", f"/{BUCKET}/8m", _body(8 * MIB))] * 3)
        await self._list()
        await self._delete()

    async def _list(self) -> None:
        if self._names and "list 1000" not in self._names:
            return
        make = self._worker.request
        for number in range(LIST_KEYS):
            await self._worker.send(make("PUT", f"/{BUCKET}/list/{number:05}", b"x"))
        query = "list-type=2&max-keys=1000&prefix=list%2F"
        await self.case("list 1000", [make("GET", f"/{BUCKET}", query=query)] * 5)

    async def _delete(self) -> None:
        make = self._worker.request
        entries = "".join(
            f"<Object><Key>put/{number}</Key></Object>" for number in range(DELETE_KEYS)
        )
        body = f"<Delete><Quiet>true</Quiet>{entries}</Delete>".encode()
        digest = _base64(hashlib.md5(body, usedforsecurity=False).digest())
        request = make("POST", f"/{BUCKET}", body, "delete=", f"Content-MD5: {digest}\r\n")
        await self.case("delete 100", [request], 1)


def _body(size: int) -> bytes:
    return bytes(range(256)) * (size // 256)


def _base64(data: bytes) -> str:
    from base64 import b64encode

    return b64encode(data).decode()


def _settings(store: StoreProcess) -> ProcessSettings:
    directory = store.directory.resolve()
    access_key, secret_key = store.credentials
    return ProcessSettings(
        role="bench",
        directory=str(directory),
        run=str(directory / "run"),
        cluster_key=(directory / "cluster.key").read_bytes(),
        region=load.REGION,
        root_access_key=access_key,
        root_secret_key=secret_key,
        workers=1,
        cluster=_membership(directory / "cluster.json"),
    )


def _membership(description: Path) -> ClusterSettings | None:
    """Return the settings of a gateway in the cluster that this cluster.json describes."""
    if not description.exists():
        return None
    cluster = json.loads(description.read_text())
    return cluster_settings(cluster["etcd"], None, None, None, Path(cluster["cluster_key_file"]))


@asynccontextmanager
async def joined_as_worker(store: StoreProcess) -> AsyncIterator[list[Worker]]:
    """Join the store as a worker, and yield connections to that worker."""
    clients = await connect(_settings(store), buffers=12)
    context = Context(
        metadata=clients.metadata,
        objects=clients.objects,
        clock=clients.clock,
        randomness=clients.randomness,
        region=load.REGION,
        encryption=KeyServices(clients.keys, clients.keys),
    )
    gateway = Gateway(context, OPERATIONS, domains=(), counts=RequestCounts())
    access_log = AccessLog(store.directory.parent / "access.log", clock=clients.clock)

    def finished(request: HttpRequest) -> None:
        gateway.record_metrics(request)
        access_log.write(request)

    service = WorkerState(
        gateway,
        settings=HttpSettings(),
        clock=clients.clock,
        randomness=clients.randomness,
        finished=finished,
    )
    service.start()
    target = load.Target(store.endpoint, *store.credentials)
    try:
        yield [Worker(service, target) for _ in range(CONNECTIONS)]
    finally:
        service.stop()
        await access_log.close()
        await clients.close()


@contextmanager
def running_store(*, is_cluster: bool) -> Iterator[StoreProcess]:
    """Run a store in memory, and give this process the settings of a worker."""
    tune_allocator()
    gc.set_threshold(GC_THRESHOLD, 50, 100)
    memory = Path("/dev/shm")
    with tempfile.TemporaryDirectory(dir=memory if memory.is_dir() else None) as folder:
        directory = Path(folder, "data")
        store = (
            ClusterProcess(directory) if is_cluster else StoreProcess(directory, ("--workers", "1"))
        )
        try:
            store.start()
            yield store
            store.stop()
        finally:
            store.kill()


async def measure(
    store: StoreProcess, show: Callable[[Row], None], names: Sequence[str]
) -> list[Row]:
    async with joined_as_worker(store) as workers:
        bench = Bench(workers, show, names)
        await bench.run()
    return bench.rows


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", metavar="CASE")
    parser.add_argument("--json", action="store_true", help="print JSON rows")
    parser.add_argument("--cluster", action="store_true", help="as a gateway of a cluster")
    parser.add_argument("--profile", metavar="FILE", help="write a cProfile of the cases there")
    options = parser.parse_args()

    def show(row: Row) -> None:
        if not options.json:
            print("  ".join(f"{name} {value}" for name, value in row.items()), flush=True)

    with running_store(is_cluster=options.cluster) as store:
        work = measure(store, show, options.cases)
        if options.profile:
            import cProfile

            profile = cProfile.Profile()
            rows = profile.runcall(uvloop.run, work)
            profile.dump_stats(options.profile)
        else:
            rows = uvloop.run(work)
    if options.json:
        print(json.dumps(rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
