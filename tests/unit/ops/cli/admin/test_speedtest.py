"""Interrupting `ostraka admin speedtest`."""

import os
import signal
import time

import pytest

from ops.cli.admin.speedtest import S3Client, speedtest


class Client(S3Client):
    """A client that stores into a shared set and sends Ctrl-C at the second object."""

    def __init__(self, stored: set[str]) -> None:
        self.stored = stored

    def request(self, method: str, path: str, body: bytes = b"") -> None:
        if method == "DELETE":
            self.stored.discard(path)
            return
        time.sleep(0.02)
        is_new = path not in self.stored
        self.stored.add(path)
        if is_new and path.endswith("/0-1"):
            os.kill(os.getpid(), signal.SIGINT)

    def close(self) -> None:
        pass


def test_interrupted_speedtest_leaves_no_objects() -> None:
    stored: set[str] = set()
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
    try:
        with pytest.raises(KeyboardInterrupt):
            speedtest(lambda: Client(stored), size_bytes=1, seconds=10, clients_max=1)
    finally:
        signal.signal(signal.SIGINT, before)
    time.sleep(0.1)
    assert stored == set()
