"""A TCP relay in front of a storage node that flips bits in the data passing through it."""

import contextlib
import socket
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from enum import Enum, auto

from placement.rpc.frames import FRAME_HEADER, FRAME_HEADER_SIZE_BYTES

RELAY_IP = "127.0.0.2"
"""A node that listens on 127.0.0.1 and advertises this address is reached through the relay."""


class Direction(Enum):
    """The direction in which bytes pass through the relay."""

    TO_NODE = auto()
    FROM_NODE = auto()


class CorruptingRelay:
    """Forwards ports of `RELAY_IP` to the same ports of 127.0.0.1, one RPC frame at a time."""

    def __init__(self) -> None:
        self._listeners: list[socket.socket] = []
        self._lock = threading.Lock()
        self._direction = Direction.TO_NODE
        self._flips_left: Counter[bytes] = Counter()
        self._flipped: list[bytes] = []

    def forward(self, port: int) -> None:
        """Start to accept connections for the node that listens on `port`."""
        listener = socket.create_server((RELAY_IP, port))
        self._listeners.append(listener)
        threading.Thread(target=self._accept, args=(listener, port), daemon=True).start()

    def close(self) -> None:
        """Stop accepting connections. Open ones end when either side closes them."""
        for listener in self._listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    @contextlib.contextmanager
    def flipping(
        self, direction: Direction, patterns: Sequence[bytes], times: int = 1_000_000
    ) -> Iterator[list[bytes]]:
        """Flip a bit in the first `times` frames that contain each pattern, during the block.

        Yield a list to which the pattern is appended at each flip.
        """
        with self._lock:
            self._direction, self._flipped = direction, []
            self._flips_left = Counter(dict.fromkeys(patterns, times))
        try:
            yield self._flipped
        finally:
            with self._lock:
                self._flips_left = Counter()

    def _accept(self, listener: socket.socket, port: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = listener.accept()
                threading.Thread(target=self._relay, args=(client, port), daemon=True).start()

    def _relay(self, client: socket.socket, port: int) -> None:
        with (
            client,
            contextlib.suppress(OSError),
            socket.create_connection(("127.0.0.1", port)) as node,
        ):
            back = threading.Thread(
                target=self._copy, args=(node, client, Direction.FROM_NODE), daemon=True
            )
            back.start()
            self._copy(client, node, Direction.TO_NODE)
            back.join()

    def _copy(self, source: socket.socket, target: socket.socket, direction: Direction) -> None:
        with contextlib.suppress(OSError), source.makefile("rb") as stream:
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while len(header := stream.read(FRAME_HEADER_SIZE_BYTES)) == FRAME_HEADER_SIZE_BYTES:
                body = bytearray(stream.read(FRAME_HEADER.unpack(header)[0]))
                self._flip(body, direction)
                target.sendall(header + body)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def _flip(self, body: bytearray, direction: Direction) -> None:
        with self._lock:
            if direction is not self._direction:
                return
            for pattern in +self._flips_left:
                if (position := body.find(pattern)) >= 0:
                    body[position] ^= 1
                    self._flips_left[pattern] -= 1
                    self._flipped.append(pattern)
