"""Sends S3 requests from a pod, without retries, and reports the results over HTTP.

This script runs in Ostraka's image. Each of its three clients keeps one connection alive: one writes,
one reads the newest objects, and one reads older objects. The script also writes the file from which
Prometheus, in the same pod, reads its targets.
"""

import hashlib
import itertools
import json
import os
import random
import socket
import threading
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import botocore.session
from botocore import exceptions
from botocore.config import Config
from botocore.exceptions import ClientError

BUCKET = "load"
SIZES = (900, 70_000, 200_000) * 5 + (3_500_000,)
NEWEST_OBJECTS = 50
"""About as many objects as are written while one node restarts."""
PAUSE_SECONDS = 0.6
TIMEOUT_SECONDS = 30
TARGETS = Path("/shared/targets.json")


def content(number: int) -> bytes:
    return hashlib.shake_128(b"%d" % number).digest(SIZES[number % len(SIZES)] + number)


def new_client() -> Any:
    return connect(os.environ["S3_ENDPOINT"], os.environ["ACCESS_KEY"], os.environ["SECRET_KEY"])


def connect(endpoint: str, access_key: str, secret_key: str) -> Any:
    return botocore.session.Session().create_client(
        "s3",
        endpoint_url=endpoint,
        region_name="us-east-1",
        aws_access_key_id=access_key,
        aws_secret_access_key=secret_key,
        config=Config(
            s3={"addressing_style": "path"},
            retries={"total_max_attempts": 1},
            connect_timeout=TIMEOUT_SECONDS,
            read_timeout=TIMEOUT_SECONDS,
        ),
    )


def list_keys(client: Any, bucket: str) -> list[str]:
    pages = client.get_paginator("list_objects_v2").paginate(Bucket=bucket)
    return [item["Key"] for page in pages for item in page.get("Contents", [])]


def round_trip(client: Any) -> bool:
    """Write the largest object into a new bucket, and return whether it reads back the same."""
    body = content(len(SIZES) - 1)
    client.create_bucket(Bucket=BUCKET)
    client.put_object(Bucket=BUCKET, Key="object", Body=body)
    return bool(client.get_object(Bucket=BUCKET, Key="object")["Body"].read() == body)


def is_reachable(client: Any) -> bool:
    try:
        client.head_bucket(Bucket=BUCKET)
    except exceptions.ConnectionError:
        return False
    return True


def classify(error: Exception) -> str:
    """Return the HTTP status of a failure, `connection` if there was no response, or `other`."""
    if isinstance(error, ClientError):
        return str(error.response["ResponseMetadata"]["HTTPStatusCode"])
    is_lost = isinstance(error, (exceptions.ConnectionError, exceptions.HTTPClientError))
    return "connection" if is_lost else "other"


class Load:
    def __init__(self) -> None:
        self.acknowledged: list[int] = []
        self.is_running = False
        self.expected: list[str] = []
        self._numbers = itertools.count()
        self._state = threading.Condition()
        self._in_flight = 0
        self._seconds: list[float] = []
        self._failures: list[str] = []
        self._rejected = 0
        self._unread: list[int] = []

    def put(self, client: Any, number: int) -> None:
        client.put_object(Bucket=BUCKET, Key=str(number), Body=content(number))
        self.acknowledged.append(number)

    def get(self, client: Any, number: int) -> None:
        if client.get_object(Bucket=BUCKET, Key=str(number))["Body"].read() != content(number):
            raise ValueError("the content differs from what was written")

    def start(self) -> None:
        for operation, choose in (
            (self.put, lambda: next(self._numbers)),
            (self.get, lambda: random.choice(self.acknowledged[-NEWEST_OBJECTS:])),
            (self.get, lambda: random.choice(self.acknowledged)),
        ):
            threading.Thread(target=self._work, args=(operation, choose), daemon=True).start()

    def _work(self, operation: Callable[[Any, int], None], choose: Callable[[], int]) -> None:
        client = new_client()
        request: tuple[Callable[[Any, int], None], int]
        while True:
            with self._state:
                if self._unread:
                    request = (self.get, self._unread.pop())
                elif self.is_running and (self.acknowledged or operation == self.put):
                    request = (operation, choose())
                else:
                    self._state.wait(PAUSE_SECONDS)
                    continue
                self._in_flight += 1
            self._send(client, *request)
            if not self._unread:
                time.sleep(PAUSE_SECONDS)

    def _send(self, client: Any, operation: Callable[[Any, int], None], number: int) -> None:
        began, failure, is_expected = time.time(), "", False
        expected_at_start = self.expected
        try:
            operation(client, number)
        except Exception as error:
            failure = (
                f"{time.strftime('%H:%M:%S', time.gmtime(began))} {operation.__name__.upper()} "
                f"{BUCKET}/{number} failed after {time.time() - began:.1f} s: {error!r} "
                f"{error.__context__ or ''}"
            ).strip()
            print(failure)
            is_expected = classify(error) in (*expected_at_start, *self.expected)
        with self._state:
            self._seconds.append(time.time() - began)
            if is_expected:
                self._rejected += 1
            elif failure:
                self._failures.append(failure)
            self._in_flight -= 1

    def read_back(self) -> None:
        with self._state:
            self._unread = list(self.acknowledged)

    def report(self, *, reset: bool) -> dict[str, Any]:
        with self._state:
            report = {
                "requests": len(self._seconds),
                "slowest_seconds": max(self._seconds, default=0),
                "failures": list(self._failures),
                "rejected": self._rejected,
                "objects": len(self.acknowledged),
                "unread": len(self._unread),
                "in_flight": self._in_flight,
            }
            if reset:
                self._seconds, self._failures, self._rejected = [], [], 0
            return report


def main() -> None:
    load = Load()

    class Control(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            command = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            load.is_running = command.get("is_running", load.is_running)
            load.expected = command.get("expected", load.expected)
            if command.get("read_back"):
                load.read_back()
            if "targets" in command:
                TARGETS.with_suffix(".new").write_text(json.dumps(command["targets"]))
                TARGETS.with_suffix(".new").replace(TARGETS)
            body = json.dumps(load.report(reset=command.get("reset", False))).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            """Log failed S3 requests only."""

    class Server(ThreadingHTTPServer):
        address_family = socket.AF_INET6 if ":" in os.environ["POD_IP"] else socket.AF_INET

    load.start()
    Server(("", 8080), Control).serve_forever()


if __name__ == "__main__":
    main()
