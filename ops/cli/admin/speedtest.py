"""`ostraka admin speedtest`: measures PUT and GET on the S3 port at rising concurrency."""

import json
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import asdict, dataclass
from http.client import HTTPException
from typing import Annotated, Final
from urllib.parse import urlsplit

import typer

from gateway.http_client.client import USER_AGENT
from gateway.s3.signing import SigningCredentials, presign_target
from ops.cli.admin.client import AdminAddress, connect, find_admin_port, signature_timestamp
from ops.cli.admin.options import AdminOptions
from ops.cli.admin.output import print_table
from ops.config.errors import ConfigError
from ops.config.gateway import check_base_url
from ops.config.option_types import duration_option, size_option
from ops.errors import OperationFailed
from ops.text.units import size_text
from placement.runtime.clock import SystemRandomness

KEYS_PER_CLIENT: Final = 4
"""The number of keys that each client overwrites in turn, which bounds the space used."""
THROUGHPUT_GAIN_MIN: Final = 1.05
"""The test ends when doubling the clients raises the throughput by less than this factor."""
TIMEOUT_SECONDS: Final = 60.0
SIZE_BYTES_MAX: Final = 256 << 20


@dataclass(frozen=True, slots=True)
class SpeedtestStep:
    """The throughput and latency of one operation with a given number of clients."""

    operation: str
    clients: int
    requests_per_second: float
    bytes_per_second: float
    median_ms: float
    slowest_ms: float


class SpeedtestFailed(OperationFailed):
    """The store rejected a request of the speed test, or did not respond."""


class S3Client:
    """An S3 client with one connection. Bodies are unsigned, so that hashing is not measured."""

    def __init__(self, address: AdminAddress, endpoint: str, region: str) -> None:
        self._endpoint = endpoint.rstrip("/")
        parts = urlsplit(endpoint)
        self._connection = connect(parts.netloc, parts.scheme, address.tls_cert, TIMEOUT_SECONDS)
        self._host = parts.netloc
        keys = address.credentials
        self._credentials = SigningCredentials(keys.access_key, str(keys.secret_key), region)

    def request(self, method: str, path: str, body: bytes = b"") -> None:
        """Send one request and read its response. Raises SpeedtestFailed."""
        target = presign_target(
            self._credentials, method, path, self._host, signature_timestamp(), 3600
        )
        try:
            self._connection.request(
                method, target, body, {"Host": self._host, "User-Agent": USER_AGENT}
            )
            response = self._connection.getresponse()
            content = response.read()
        except (OSError, HTTPException) as error:
            raise SpeedtestFailed(f"{self._endpoint} cannot be reached: {error}") from error
        if response.status >= 300:
            text = content[:300].decode(errors="replace")
            message = text.partition("<Message>")[2].partition("</Message>")[0]
            raise SpeedtestFailed(
                f"{method} failed with status {response.status}: {message or text}"
            )

    def close(self) -> None:
        self._connection.close()


def measure_operation_speed(
    operation: str, clients: Sequence[S3Client], bucket: str, body: bytes, seconds: float
) -> SpeedtestStep:
    """Run all clients for `seconds`. All have stopped on return, even after Ctrl-C.

    Raises SpeedtestFailed.
    """
    taken: list[float] = []
    failures: list[SpeedtestFailed] = []
    stopped = threading.Event()
    began = time.monotonic()

    def work(number: int, client: S3Client) -> None:
        turn = 0
        while (now := time.monotonic()) < began + seconds and not stopped.is_set():
            key = f"/{bucket}/{number}-{turn % KEYS_PER_CLIENT}"
            try:
                client.request(operation, key, body if operation == "PUT" else b"")
            except SpeedtestFailed as error:
                failures.append(error)
                stopped.set()
                return
            taken.append(time.monotonic() - now)
            turn += 1

    with ThreadPoolExecutor(len(clients)) as pool:
        try:
            wait([pool.submit(work, *one) for one in enumerate(clients)])
        finally:
            stopped.set()
    if failures:
        raise failures[0]
    rate = len(taken) / (time.monotonic() - began)
    taken.sort()
    median, slowest = taken[len(taken) // 2], taken[-1]
    return SpeedtestStep(
        operation,
        len(clients),
        round(rate, 1),
        round(rate * len(body)),
        round(1000 * median, 2),
        round(1000 * slowest, 2),
    )


def speedtest(
    make: Callable[[], S3Client], *, size_bytes: int, seconds: float, clients_max: int
) -> list[SpeedtestStep]:
    """Measure PUT and then GET, doubling the clients until the throughput stops rising.

    The test's bucket is deleted afterwards. Raises SpeedtestFailed.
    """
    randomness = SystemRandomness()
    bucket, body = f"speedtest-{randomness.token(6).hex()}", randomness.token(size_bytes)
    clients = [make()]
    levels: list[SpeedtestStep] = []
    clients[0].request("PUT", f"/{bucket}")
    try:
        for operation in ("PUT", "GET"):
            best, count, stored = 0.0, 1, 0
            limit = clients_max if operation == "PUT" else len(clients)
            while count <= limit:
                clients += [make() for _ in range(count - len(clients))]
                if operation == "GET":
                    _write_test_objects(clients, bucket, body, range(stored, count))
                    stored = count
                level = measure_operation_speed(operation, clients[:count], bucket, body, seconds)
                levels.append(level)
                if level.requests_per_second < best * THROUGHPUT_GAIN_MIN:
                    break
                best, count = level.requests_per_second, count * 2
    finally:
        cleaner = make()
        for number in range(len(clients)):
            for turn in range(KEYS_PER_CLIENT):
                cleaner.request("DELETE", f"/{bucket}/{number}-{turn}")
        cleaner.request("DELETE", f"/{bucket}")
        for client in (*clients, cleaner):
            client.close()
    return levels


def _write_test_objects(
    clients: Sequence[S3Client], bucket: str, body: bytes, numbers: Iterable[int]
) -> None:
    """Write every object that these clients will read, which a short PUT test may not have done."""
    for number in numbers:
        for turn in range(KEYS_PER_CLIENT):
            clients[number].request("PUT", f"/{bucket}/{number}-{turn}", body)


def run_speedtest(
    options: AdminOptions,
    size: Annotated[int, size_option("Size of each object.")] = 4 << 20,
    seconds: Annotated[float, duration_option("Duration of each step.")] = 3.0,
    clients: Annotated[int, typer.Option(help="Maximum number of concurrent clients.")] = 64,
    endpoint: Annotated[
        str,
        typer.Option(metavar="URL", help="URL of the S3 port. Default: the store on this machine."),
    ] = "",
    region: Annotated[
        str, typer.Option(help="Region to sign requests for. Default: the store's.")
    ] = "",
) -> None:
    """Measure PUT and GET with more and more clients, in a temporary bucket.

    The clients run in this command, so on the store's machine they compete with it for CPU time.
    """
    if not 1 <= size <= SIZE_BYTES_MAX or not 1 <= clients <= 256 or not 0 < seconds <= 60:
        raise ConfigError(
            f"--size must be 1 to {SIZE_BYTES_MAX}, --clients 1 to 256, and --seconds above 0 "
            "and at most 60"
        )
    check_base_url("--endpoint", endpoint)
    address = find_admin_port(options.url, options.directory)
    where = endpoint or address.s3_url or "http://127.0.0.1:9000"
    signed_for = region or address.region
    levels = speedtest(
        lambda: S3Client(address, where, signed_for),
        size_bytes=size,
        seconds=seconds,
        clients_max=clients,
    )
    if options.as_json:
        typer.echo(json.dumps([asdict(level) for level in levels]))
        return
    print_table(
        ("operation", "clients", "requests/s", "throughput", "median", "slowest"),
        (
            (
                level.operation,
                level.clients,
                f"{level.requests_per_second:,.1f}",
                f"{size_text(level.bytes_per_second)}/s",
                f"{level.median_ms:,.1f} ms",
                f"{level.slowest_ms:,.1f} ms",
            )
            for level in levels
        ),
    )
