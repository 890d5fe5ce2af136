"""Stores small blobs and commits their transactions: each blob's shards go with its transaction, and what
several writers ask for at a time goes in one call.

A blob's shards are on stable storage, all of them, before its transaction counts: the order is that of two calls,
without the way back and forth between them. When a shard was not stored the transaction is dropped; the answer
says what became of each shard. `put_and_commit_server` is the other side.
"""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Any, NamedTuple

import msgspec

from placement.errors import ProtocolError
from placement.metastore.interface import Compare, Operation, Txn, TxnResult
from placement.metastore.remote import txn_failure
from placement.metastore.wire import unpack_txn_result
from placement.rpc.client import Reply, RpcClient
from placement.rpc.frames import NotSent, RemoteError, ResponseLost
from storage_node.interface import Buffer, Outcome, PutShard
from storage_node.rpc import wire
from storage_node.rpc.wire import MessageDecoder, NodeVerb

TIMEOUT_SECONDS = 30.0
BATCH_SIZE_BYTES = 1 << 20
"""So much is sent at once."""


class PutAndCommitMessage(msgspec.Struct, array_like=True, gc=False):
    """The shards as in a PUT, then the transaction, then how much of the payload is theirs. New fields are added
    at the end."""

    shards: wire.PutMessage
    compares: tuple[Compare, ...]
    success: tuple[Operation, ...]
    failure: tuple[Operation, ...]
    size_bytes: int


class PutAndCommitResponse(msgspec.Struct, array_like=True, gc=False):
    """What became of the shards and, if all were stored, of the transaction; or the code and the words of an
    error."""

    outcomes: bytes
    result: tuple[bool, int, list[Any]] | None = None
    error: tuple[int, str] | None = None


PutAndCommitResult = tuple[tuple[Outcome, ...], TxnResult | None]

_read_responses: MessageDecoder[list[PutAndCommitResponse]] = MessageDecoder(
    list[PutAndCommitResponse]
)


class _PendingWrite(NamedTuple):
    message: PutAndCommitMessage
    payload: Sequence[Buffer]
    future: "asyncio.Future[PutAndCommitResult]"


class PutAndCommitClient:
    """The calling side; all shards go to the node of that name, whose process owns the metadata.

    What is asked for in one turn of the loop goes in one call, which costs both ends the same however many
    writes it holds."""

    def __init__(self, rpc: RpcClient, node: str) -> None:
        self.node = node
        self._rpc = rpc
        self._loop = asyncio.get_running_loop()
        self._waiting: list[_PendingWrite] = []
        self._waiting_bytes = 0
        self._is_send_scheduled = False

    async def put_and_commit(
        self, shards: list[PutShard], payload: Sequence[Buffer], txn: Txn
    ) -> PutAndCommitResult:
        """What became of each shard and, if all were stored, of the transaction.

        Raises as `Metastore.txn` does. After OutcomeUnknown nothing is known of either; after
        another error the shards may be stored, the transaction was not applied.
        """
        size = sum(map(len, payload))
        message = PutAndCommitMessage(shards, txn.compares, txn.success, txn.failure, size)
        told: asyncio.Future[PutAndCommitResult] = self._loop.create_future()
        self._waiting.append(_PendingWrite(message, payload, told))
        # Envelopes bear the record, and so does the transaction.
        self._waiting_bytes += size + (len(shards) + 1) * len(shards[0].envelope)
        if self._waiting_bytes >= BATCH_SIZE_BYTES:
            self._send()
        elif not self._is_send_scheduled:
            self._is_send_scheduled = True
            self._loop.call_soon(self._send)
        return await told

    def _send(self) -> None:
        self._is_send_scheduled = False
        waiting, self._waiting, self._waiting_bytes = self._waiting, [], 0
        if not waiting:
            return
        call = self._rpc.call(
            NodeVerb.PUT_AND_COMMIT,
            wire.encode([one.message for one in waiting]),
            [part for one in waiting for part in one.payload],
            timeout_seconds=TIMEOUT_SECONDS,
        )
        call.add_done_callback(partial(_deliver_responses, waiting))


def _deliver_responses(waiting: list[_PendingWrite], call: "asyncio.Future[Reply]") -> None:
    """Tell each what is his."""
    try:
        answers = _read_responses(call.result().header)
        for one, answer in zip(waiting, answers, strict=True):
            if answer.error is not None:
                _fail(one, RemoteError(*answer.error))
            elif not one.future.done():
                outcomes = wire.decode_outcomes(answer.outcomes, len(one.message.shards))
                result = None if answer.result is None else unpack_txn_result(*answer.result)
                one.future.set_result((outcomes, result))
    except (ResponseLost, NotSent, RemoteError) as error:
        for one in waiting:
            _fail(one, error)
    except (ProtocolError, ValueError) as error:
        for one in waiting:
            _fail(one, ResponseLost(f"an answer that nobody here understands: {error}"))


def _fail(one: _PendingWrite, error: ResponseLost | NotSent | RemoteError) -> None:
    if not one.future.done():
        own = txn_failure(error)
        own.__cause__ = error
        one.future.set_exception(own)
