"""`ostraka admin speedtest` that somebody breaks off."""

import os
import signal
import time

import pytest

from ops.cli.admin.speedtest import S3Client, speedtest


class Client(S3Client):
    """All store in the same place. Ctrl-C comes with the second object."""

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


def test_nothing_is_left_of_a_test_that_is_broken_off() -> None:
    stored: set[str] = set()
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
    try:
        with pytest.raises(KeyboardInterrupt):
            speedtest(lambda: Client(stored), size_bytes=1, seconds=10, clients_max=1)
    finally:
        signal.signal(signal.SIGINT, before)
    time.sleep(0.1)
    assert stored == set()
