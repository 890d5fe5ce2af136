"""Measures the CPU time that two processes spend on moving a cached file over loopback TCP.

The RPC layer is compared with a bare loop on blocking sockets, with and without TLS.
"""

import argparse
import asyncio
import json
import multiprocessing
import os
import resource
import socket
import ssl
import tempfile
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import NamedTuple

import uvloop

from placement.rpc.client import RpcClient
from placement.rpc.handshake import ClusterKey, TcpEndpoint
from placement.rpc.server import Request, RpcServer
from placement.runtime.malloc import tune_allocator
from placement.runtime.tls import TlsFiles, client_context, server_context
from tests.bench.__main__ import table
from tests.support.doubles.certificates import certificate_for_loopback

HOST = "127.0.0.1"
KEY = ClusterKey(os.urandom(32))
READ = 1
STEP_BYTES, FILE_BYTES, TOTAL_MIB = 1 << 20, 64 << 20, 256
OFFSETS = [offset % FILE_BYTES for offset in range(0, TOTAL_MIB << 20, STEP_BYTES)]
CALLERS = 4


class Side(NamedTuple):
    listener: socket.socket
    file: int
    tls: ssl.SSLContext | None


def send_bare(side: Side) -> None:
    connection, buffer = side.listener.accept()[0], bytearray(STEP_BYTES)
    if side.tls:
        connection = side.tls.wrap_socket(connection, server_side=True)
    for offset in OFFSETS:
        os.preadv(side.file, [buffer], offset)
        connection.sendall(buffer)


def receive_bare(side: Side) -> None:
    connection = socket.create_connection(side.listener.getsockname())
    if side.tls:
        connection = side.tls.wrap_socket(connection, server_hostname=HOST)
    stream, buffer = connection.makefile("rb"), bytearray(STEP_BYTES)
    for _ in OFFSETS:
        assert stream.readinto(buffer) == STEP_BYTES


def send_rpc(side: Side) -> None:
    def read(request: Request) -> None:
        request.reply(b"", [os.pread(side.file, STEP_BYTES, int.from_bytes(request.header))])

    async def serve() -> None:
        server = RpcServer({READ: read}, name="sender")
        await server.serve_socket(side.listener.accept()[0], KEY, side.tls)
        await asyncio.Event().wait()

    uvloop.run(serve())


def receive_rpc(side: Side) -> None:
    offsets = iter(OFFSETS)

    async def call(client: RpcClient) -> None:
        for offset in offsets:
            assert len((await client.call(READ, offset.to_bytes(4))).payload) == STEP_BYTES

    async def receive() -> None:
        endpoint = TcpEndpoint(HOST, side.listener.getsockname()[1], KEY, side.tls)
        client = await RpcClient.connect(endpoint, name="receiver")
        await asyncio.gather(*(call(client) for _ in range(CALLERS)))
        await client.close()

    uvloop.run(receive())


TRANSPORTS: dict[str, tuple[Callable[[Side], None], ...]] = {
    "bare loop": (send_bare, receive_bare),
    "RPC": (send_rpc, receive_rpc),
}


def measure_ms_per_mib(name: str, file: int, contexts: tuple[ssl.SSLContext | None, ...]) -> float:
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    with socket.create_server((HOST, 0)) as listener:
        sender, receiver = (
            multiprocessing.get_context("fork").Process(
                target=run, args=(Side(listener, file, tls),)
            )
            for run, tls in zip(TRANSPORTS[name], contexts, strict=True)
        )
        sender.start()
        receiver.start()
        receiver.join()
        sender.kill()
        sender.join()
    assert receiver.exitcode == 0
    return (sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before) * 1000 / TOTAL_MIB


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    tune_allocator()
    costs: dict[tuple[str, bool], list[float]] = {
        (name, has_tls): [] for has_tls in (True, False) for name in TRANSPORTS
    }
    with tempfile.TemporaryDirectory() as folder, tempfile.TemporaryFile(buffering=0) as file:
        file.write(os.urandom(FILE_BYTES))
        certificate, key = map(str, certificate_for_loopback(Path(folder)))
        tls = (server_context(certificate, key), client_context(TlsFiles(certificate)))
        for _ in range(options.rounds):
            for (name, has_tls), found in costs.items():
                contexts = tls if has_tls else (None, None)
                found.append(measure_ms_per_mib(name, file.fileno(), contexts))
    rows: list[dict[str, object]] = [
        {
            "transport": name,
            "tls": has_tls,
            "ms_per_mib": round(median(found), 2),
            "range": f"{min(found):.2f} to {max(found):.2f}",
        }
        for (name, has_tls), found in costs.items()
    ]
    print(json.dumps(rows) if options.json else table(rows))


if __name__ == "__main__":
    main()
