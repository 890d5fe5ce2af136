"""Stores a small blob's shards and commits its metadata transaction in one RPC.

All shards are on stable storage before the transaction takes effect, as with two separate calls,
but without the round trip. If any shard is not stored, the transaction is dropped. The response
gives each shard's outcome. Concurrent writes share one RPC. `put_and_commit_server` is the server
side.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

import msgspec

from placement.buffer import Buffer
from placement.errors import ProtocolError
from placement.metastore.interface import Compare, Operation, Txn, TxnResult
from placement.metastore.remote import txn_failure
from placement.metastore.wire import unpack_txn_result
from placement.rpc.client import Reply, RpcClient
from placement.rpc.frames import RemoteError, RequestNotSent, ResponseLost
from storage_node.interface import PutShardRequest, ShardOutcome
from storage_node.rpc import wire
from storage_node.rpc.bulk_connection import BULK_SIZE_BYTES_MIN
from storage_node.rpc.wire import MessageDecoder, NodeVerb

TIMEOUT_SECONDS = 30.0
BATCH_SIZE_BYTES = 1 << 20
"""A batch of writes is sent immediately once it reaches this size."""


class PutAndCommitMessage(msgspec.Struct, array_like=True, gc=False):
    """One write in a PUT_AND_COMMIT request: its shards, its transaction and its share of the
    payload.

    Add new fields at the end.
    """

    shards: wire.PutMessage
    compares: tuple[Compare, ...]
    success: tuple[Operation, ...]
    failure: tuple[Operation, ...]
    size_bytes: int


class PutAndCommitResponse(msgspec.Struct, array_like=True, gc=False):
    """The response to one write: the shard outcomes, and the transaction result if all shards were
    stored.

    On failure, `error` holds a code and a message instead.
    """

    outcomes: bytes
    result: tuple[bool, int, list[Any]] | None = None
    error: tuple[int, str] | None = None


PutAndCommitResult = tuple[tuple[ShardOutcome, ...], TxnResult | None]

_read_responses: MessageDecoder[list[PutAndCommitResponse]] = MessageDecoder(
    list[PutAndCommitResponse]
)


class _PendingWrite(NamedTuple):
    message: PutAndCommitMessage
    payload: Sequence[Buffer]
    future: asyncio.Future[PutAndCommitResult]


class PutAndCommitClient:
    """Sends combined put-and-commit requests to the node whose process also owns the metadata.

    All writes made in one event loop iteration share one RPC, whose overhead does not depend on
    their number.
    """

    def __init__(
        self,
        rpc: RpcClient,
        node: str,
        *,
        is_probe: bool = False,
        has_drive_processes: Callable[[], bool] = lambda: False,
    ) -> None:
        self._has_drive_processes = has_drive_processes
        self.node = node
        self._is_probe = is_probe
        self._rpc = rpc
        self._loop = asyncio.get_running_loop()
        self._waiting: list[_PendingWrite] = []
        self._waiting_bytes = 0
        self._is_send_scheduled = False

    def accepts(self, size_bytes: int) -> bool:
        """Return whether a blob of this size should be sent with its transaction."""
        return size_bytes < BULK_SIZE_BYTES_MIN or not self._has_drive_processes()

    async def put_and_commit(
        self, shards: list[PutShardRequest], payload: Sequence[Buffer], txn: Txn
    ) -> PutAndCommitResult:
        """Store the shards and, if all are stored, apply the transaction. Return the outcomes and
        the result.

        Raises the same errors as `Metastore.txn`. After OutcomeUnknown, the state of both is
        unknown. After any other error, the shards may be stored but the transaction was not
        applied.
        """
        size = sum(map(len, payload))
        message = PutAndCommitMessage(shards, txn.compares, txn.success, txn.failure, size)
        future: asyncio.Future[PutAndCommitResult] = self._loop.create_future()
        self._waiting.append(_PendingWrite(message, payload, future))
        # Each envelope contains the object record, and so does the transaction.
        self._waiting_bytes += size + (len(shards) + 1) * len(shards[0].envelope)
        if self._waiting_bytes >= BATCH_SIZE_BYTES:
            self._send()
        elif not self._is_send_scheduled:
            self._is_send_scheduled = True
            self._loop.call_soon(self._send)
        return await future

    def _send(self) -> None:
        self._is_send_scheduled = False
        waiting, self._waiting, self._waiting_bytes = self._waiting, [], 0
        if not waiting:
            return
        call = self._rpc.call(
            NodeVerb.PUT_AND_COMMIT,
            wire.encode([write.message for write in waiting]),
            [part for write in waiting for part in write.payload],
            timeout_seconds=TIMEOUT_SECONDS,
            is_job=self._is_probe,
        )
        call.add_done_callback(partial(_deliver_responses, waiting))


def _deliver_responses(waiting: list[_PendingWrite], call: asyncio.Future[Reply]) -> None:
    try:
        responses = _read_responses(call.result().header)
        for write, response in zip(waiting, responses, strict=True):
            if response.error is not None:
                _fail_write(write, RemoteError(*response.error))
            elif not write.future.done():
                outcomes = wire.decode_outcomes(response.outcomes, len(write.message.shards))
                result = None if response.result is None else unpack_txn_result(*response.result)
                write.future.set_result((outcomes, result))
    except (ResponseLost, RequestNotSent, RemoteError) as error:
        for write in waiting:
            _fail_write(write, error)
    except (ProtocolError, ValueError) as error:
        for write in waiting:
            _fail_write(write, ResponseLost(f"invalid response from the node: {error}"))


def _fail_write(write: _PendingWrite, error: ResponseLost | RequestNotSent | RemoteError) -> None:
    if not write.future.done():
        failure = txn_failure(error)
        failure.__cause__ = error
        write.future.set_exception(failure)
