"""The private channels between a node's main process and one of its drive processes.

The two share one socket pair from the fork, over which the main process sends descriptors: those
of clients' connections, of drive locks, and of further socket pairs. Only these further pairs carry
pickles, so nothing that a client sends is ever unpickled.
"""

import contextlib
import math
import os
import pickle
import socket
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from enum import IntEnum
from typing import Any, Concatenate, ParamSpec, TypeVar

from placement.errors import PlacementError
from placement.rpc.client import Reply, RpcClient
from placement.rpc.server import Handler, Request
from storage_node.formats.identity import DriveRejected

_Target = TypeVar("_Target")
_Result = TypeVar("_Result")
_Arguments = ParamSpec("_Arguments")

CALL_TIMEOUT_SECONDS = math.inf
"""Calls need no limit, because a process that stops responding ends its whole node."""
_MESSAGE_SIZE_BYTES_MAX = 8192


class DescriptorKind(IntEnum):
    """The purpose of a descriptor that the main process sends."""

    CLIENT = 0
    """A connection that is not authenticated yet."""
    FORWARDED = 1
    """A socket for requests of clients that the main process has authenticated."""
    CONTROL = 2
    """A socket for `ControlVerb` requests from the main process."""
    CALLBACKS = 3
    """A socket for `ControlVerb` requests to the main process."""
    LOCK = 4
    """The lock on a path."""


class ControlVerb(IntEnum):
    """The requests between the processes of one node."""

    CALL_METHOD = 1
    APPEND_GROUP = 2


def send_descriptor(
    channel: socket.socket, kind: DescriptorKind, descriptor: int, path: str = ""
) -> None:
    """Send a copy of a descriptor without blocking. Raises OSError."""
    socket.send_fds(channel, [bytes([kind]) + os.fsencode(path)], [descriptor])


def receive_descriptors(channel: socket.socket) -> Iterator[tuple[DescriptorKind, int, str]]:
    """Yield the descriptors that have arrived, with their kinds and paths."""
    with contextlib.suppress(BlockingIOError):
        while True:
            message, descriptors, _, _ = socket.recv_fds(channel, _MESSAGE_SIZE_BYTES_MAX, 1)
            if not message:
                return
            for descriptor in descriptors:  # there is none if this process has too many open
                yield DescriptorKind(message[0]), descriptor, os.fsdecode(message[1:])


class RemoteObject[Target]:
    """Calls the methods of an object in another process of the node, in order."""

    def __init__(self, rpc: RpcClient) -> None:
        self.rpc = rpc

    def call(
        self,
        method: Callable[Concatenate[_Target, _Arguments], Awaitable[_Result]],
        *arguments: _Arguments.args,
        **options: _Arguments.kwargs,
    ) -> Coroutine[Any, Any, _Result]:
        """Send the call at once. Awaiting it returns the method's result, or raises its error."""
        message = [pickle.dumps((method.__name__, arguments, options))]
        return _unpack_result(
            self.rpc.call(
                ControlVerb.CALL_METHOD, b"", message, timeout_seconds=CALL_TIMEOUT_SECONDS
            )
        )


async def _unpack_result(reply: Awaitable[Reply]) -> Any:
    result, error = pickle.loads((await reply).payload)  # noqa: S301 - from the node's own process
    if error is not None:
        raise error
    return result


def build_method_handler(target: object) -> Handler:
    """Return the handler for a `RemoteObject`'s calls."""

    async def handle(request: Request) -> None:
        name, arguments, options = pickle.loads(request.payload)  # noqa: S301 - as above
        result = None
        failure: Exception | None = None
        try:
            result = await getattr(target, name)(*arguments, **options)
        except (DriveRejected, OSError) as error:
            failure = error
        except PlacementError as error:  # not every subclass can be pickled
            failure = PlacementError(str(error))
        request.reply(b"", [pickle.dumps((result, failure))])

    return handle
