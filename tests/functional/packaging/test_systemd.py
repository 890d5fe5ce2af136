"""A store with systemd socket activation: readiness, and restarts without refused connections."""

import http.client
import os
import socket
import sys
import threading
from functools import partial
from pathlib import Path

import pytest

from ops.config.errors import ConfigError
from ops.processes.systemd import take_systemd_sockets
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually

LAUNCHER = """
import os, sys
descriptor, names = int(sys.argv[1]), sys.argv[2]
if descriptor != 3:
    os.dup2(descriptor, 3)
os.environ |= {"LISTEN_PID": str(os.getpid()), "LISTEN_FDS": "1", "LISTEN_FDNAMES": names}
os.execv(sys.argv[3], sys.argv[3:])
"""


def socket_activated_store(
    directory: Path, listener: socket.socket, name: str, *options: str
) -> StoreProcess:
    """Return a store that receives a listening socket the way systemd passes it."""
    descriptor = listener.fileno()
    launcher = (sys.executable, "-c", LAUNCHER, str(descriptor), name)
    return StoreProcess(directory, options, launcher=launcher, descriptors=(descriptor,))


class Client:
    """A thread that sends requests without retries, each over a new connection."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._end = threading.Event()
        self._thread = threading.Thread(target=self._send_requests)
        self.responses = 0
        self.failures: list[Exception] = []

    def _send_requests(self) -> None:
        while not self._end.wait(0.01):
            connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=60)
            try:
                connection.request("GET", "/")
                assert connection.getresponse().status == 200
                self.responses += 1
            except Exception as error:
                self.failures.append(error)
            finally:
                connection.close()

    def __enter__(self) -> Client:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._end.set()
        self._thread.join()


def await_progress(*clients: Client) -> None:
    """Wait until each client has received ten more responses or has failed."""
    for client in clients:
        wanted = client.responses + 10
        eventually(partial(has_reached, client, wanted), 60)


def has_reached(client: Client, responses: int) -> bool:
    return bool(client.failures) or client.responses >= responses


def test_restart_refuses_no_connections(directory: Path, tmp_path: Path) -> None:
    notify_socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    notify_socket.bind(str(tmp_path / "notify"))
    notify_socket.settimeout(30)
    with socket.create_server(("127.0.0.1", 0)) as listener, notify_socket:
        port = listener.getsockname()[1]
        store = socket_activated_store(directory, listener, "s3")
        store.environment["NOTIFY_SOCKET"] = str(tmp_path / "notify")
        try:
            store.start()
            assert notify_socket.recv(99) == b"READY=1"
            assert store.endpoint == f"http://127.0.0.1:{port}"
            with Client(port) as one, Client(port) as other:
                await_progress(one, other)
                store.stop()
                assert notify_socket.recv(99) == b"STOPPING=1"
                store.start()
                assert notify_socket.recv(99) == b"READY=1"
                await_progress(one, other)
            assert one.failures == other.failures == []
        finally:
            store.kill()


def test_socket_for_a_disabled_port_is_rejected(directory: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        store = socket_activated_store(directory, listener, "websites")
        with pytest.raises(AssertionError, match="no option enables that port"):
            store.start()
        store.kill()


def test_socket_with_an_unknown_name_is_rejected() -> None:
    environment = {"LISTEN_PID": str(os.getpid()), "LISTEN_FDS": "1", "LISTEN_FDNAMES": "pots"}
    with pytest.raises(ConfigError, match="FileDescriptorName= must be one of s3, websites"):
        take_systemd_sockets(environment, ("s3", "websites"))
