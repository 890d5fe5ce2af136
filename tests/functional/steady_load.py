"""Writes and reads objects until it is stopped, then reads them all again.

Like a load balancer, the load retries a request on another gateway after a connection error. Any
other error counts as a failure. Use `under_load`, or from another network namespace run
`python -m tests.functional.steady_load STOP_FILE ACCESS_KEY_FILE URL…`. That program prints
"started", runs a heavier load, and prints a JSON summary.
"""

import contextlib
import hashlib
import json
import random
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from botocore.config import Config
from botocore.exceptions import (
    BotoCoreError,
    ClientError,
    IncompleteReadError,
    ReadTimeoutError,
    ResponseStreamingError,
)

from tests.support.aws_session import SESSION

BUCKET = "steady-load"
SIZES = (100, 100, 20_000, 20_000, 300_000, 1_200_000)
_UNFINISHED_RESPONSES = (IncompleteReadError, ReadTimeoutError, ResponseStreamingError)
Write = tuple[str, str]
"""The key of an acknowledged write, and the MD5 of its body."""


def _connect(credentials: Path, urls: Sequence[str]) -> list[Any]:
    """Create the bucket, and return a client for each gateway."""
    content = json.loads(credentials.read_text())
    config = Config(
        s3={"addressing_style": "path"},
        retries={"total_max_attempts": 1},
        connect_timeout=2,
        read_timeout=60,
    )
    clients = [
        SESSION.client(
            "s3",
            endpoint_url=url,
            aws_access_key_id=content["access_key"],
            aws_secret_access_key=content["secret_key"],
            region_name="us-east-1",
            config=config,
        )
        for url in urls
    ]
    clients[0].create_bucket(Bucket=BUCKET)
    return clients


def _run(
    clients: list[Any],
    should_stop: Callable[[], bool],
    writes: list[Write],
    *,
    keys: int,
    pause_seconds: float,
    sizes: Sequence[int] = SIZES,
) -> dict[str, Any]:
    digests: dict[str, str] = {}
    failures: list[str] = []
    unfinished: list[str] = []  # responses that timed out or broke off, which a client would notice
    requests = repeated = 0
    slowest = 0.0

    def send(operation: str, **parameters: Any) -> Any:
        nonlocal requests, repeated, slowest
        requests += 1
        began = time.monotonic()
        order = random.sample(clients, len(clients))
        for attempt, client in enumerate(order, 1):
            try:
                response = getattr(client, operation)(Bucket=BUCKET, **parameters)
                body = response["Body"].read() if "Body" in response else b""
            except BotoCoreError as error:
                repeated += 1
                if isinstance(error, _UNFINISHED_RESPONSES):
                    unfinished.append(f"{time.strftime('%T')} {operation}: {error}")
                if attempt == len(order):
                    failures.append(f"{time.strftime('%T')} {operation}: {error}")
            except ClientError as error:
                where = f"at {client.meta.endpoint_url} after {time.monotonic() - began:.1f} s"
                failures.append(f"{time.strftime('%T')} {operation} {where}: {error}")
                break
            else:
                slowest = max(slowest, time.monotonic() - began)
                return body
        return None

    def check(key: str) -> None:
        body = send("get_object", Key=key)
        if body is not None and hashlib.sha256(body).hexdigest() != digests[key]:
            failures.append(f"{time.strftime('%T')} {key} has other bytes")

    while not should_stop():
        key = str(random.randrange(keys))
        if key in digests and random.random() < 0.5:
            check(key)
        else:
            body = random.randbytes(random.choice(sizes))
            if send("put_object", Key=key, Body=body) is not None:
                digests[key] = hashlib.sha256(body).hexdigest()
                writes.append((key, hashlib.md5(body).hexdigest()))
        time.sleep(pause_seconds)
    for key in digests:
        check(key)
    return {
        "requests": requests,
        "repeated": repeated,
        "failures": failures,
        "unfinished": unfinished,
        "objects": len(digests),
        "slowest_seconds": round(slowest, 2),
    }


@contextlib.contextmanager
def under_load(
    credentials: Path, urls: Sequence[str], sizes: Sequence[int] = SIZES
) -> Iterator[list[Write]]:
    """Run a light load during the block, and assert that no request failed and no object was lost.

    A response that times out or breaks off counts as failed, even if its repetition succeeds.
    The load sends one request at a time, and appends each write to the list that this yields.
    """
    stop = threading.Event()
    writes: list[Write] = []
    clients = _connect(credentials, urls)
    with ThreadPoolExecutor(1) as pool:
        load = pool.submit(
            _run, clients, stop.is_set, writes, keys=30, pause_seconds=0.2, sizes=sizes
        )
        try:
            yield writes
        finally:
            stop.set()
    summary = load.result()
    assert not summary["failures"], summary
    assert not summary["unfinished"], summary
    assert summary["objects"]


if __name__ == "__main__":
    gateways = _connect(Path(sys.argv[2]), sys.argv[3:])
    print("started", flush=True)
    print(json.dumps(_run(gateways, Path(sys.argv[1]).exists, [], keys=400, pause_seconds=0.01)))
