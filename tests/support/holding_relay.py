"""A TCP relay that holds back traffic, so that a test can act at an exact point of a transfer."""

import contextlib
import socket
import threading
from collections.abc import Callable, Iterator
from urllib.parse import urlsplit

CHUNK_SIZE_BYTES = 1 << 16


class HoldingRelay:
    """Forwards the connections that arrive at `url` to the server at `target_url`."""

    def __init__(self, target_url: str) -> None:
        target = urlsplit(target_url)
        self._target = (target.hostname, target.port or 80)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        self.is_holding = False
        self._forwarded_bytes = 0
        self._must_hold: Callable[[bytes], bool] | None = None
        self._changed = threading.Condition()
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        """Stop accepting connections. Open ones end when either side closes them."""
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    @contextlib.contextmanager
    def holding(self, *, after_bytes: int = 0, naming: bytes = b"") -> Iterator[None]:
        """Forward `after_bytes` more, and then hold all traffic until the block ends.

        With `naming`, hold only the connections whose first request contains these bytes.
        """
        with self._changed:
            limit = self._forwarded_bytes + after_bytes
            self._must_hold = lambda request: self._forwarded_bytes >= limit and naming in request
        try:
            yield
        finally:
            with self._changed:
                self._must_hold, self.is_holding = None, False
                self._changed.notify_all()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                threading.Thread(target=self._relay, args=(client,), daemon=True).start()

    def _relay(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError), socket.create_connection(self._target) as server:
            request = client.recv(CHUNK_SIZE_BYTES, socket.MSG_PEEK)
            back = threading.Thread(target=self._copy, args=(server, client, request), daemon=True)
            back.start()
            self._copy(client, server, request)
            back.join()

    def _copy(self, source: socket.socket, target: socket.socket, request: bytes) -> None:
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while chunk := source.recv(CHUNK_SIZE_BYTES):
                with self._changed:
                    while self._must_hold and self._must_hold(request):
                        self.is_holding = True
                        self._changed.wait()
                    self._forwarded_bytes += len(chunk)
                target.sendall(chunk)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
