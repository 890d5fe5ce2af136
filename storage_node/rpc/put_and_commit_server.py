"""Handles `NodeVerb.PUT_AND_COMMIT`. See `put_and_commit`."""

from collections.abc import Mapping
from typing import Any, Protocol

from placement.errors import PlacementError, ProtocolError
from placement.metastore.commit_log import AttachedShards, AttachedShardsLost
from placement.metastore.interface import Txn, TxnResult
from placement.metastore.sqlite.file import TxnPromise
from placement.metastore.wire import pack_txn_result, to_remote_error
from placement.rpc.frames import ErrorCode
from placement.rpc.server import Handler, Request
from storage_node.drive.committer import NodeBusy
from storage_node.interface import Outcome
from storage_node.metadata_log.log import ShardCargo
from storage_node.node import Node
from storage_node.rpc import wire
from storage_node.rpc.put_and_commit import PutAndCommitMessage, PutAndCommitResponse
from storage_node.rpc.wire import MessageDecoder, NodeVerb

_read_messages: MessageDecoder[list[PutAndCommitMessage]] = MessageDecoder(
    list[PutAndCommitMessage]
)
_STORED = Outcome.STORED


class MetadataOwner(Protocol):
    """Whoever owns the metadata (`placement.metastore.sqlite.store.SqliteOwner`)."""

    @property
    def takes_cargo(self) -> bool:
        """Whether it has shards stored in one group with the transaction's record."""
        ...

    def submit_to(self, txn: Txn, promise: TxnPromise, cargo: AttachedShards | None = None) -> None:
        """Apply it; the promise hears of it once it is durable."""
        ...


class _BatchResponse:
    """To one call, sent when there is one for each of its members."""

    __slots__ = ("_left", "_responses", "request")

    def __init__(self, request: Request, count: int) -> None:
        self.request = request
        self._responses: list[PutAndCommitResponse | None] = [None] * count
        self._left = count

    def add(self, number: int, answer: PutAndCommitResponse) -> None:
        """That of one member."""
        self._responses[number] = answer
        self._left -= 1
        if self._left == 0:
            self.request.reply(wire.encode(self._responses))


class _WritePromise:
    """One writer's part of a call: is told what became of the shards, then of the transaction."""

    __slots__ = ("_batch", "_number", "outcomes")

    def __init__(self, answers: _BatchResponse, number: int, shards: int) -> None:
        self._batch = answers
        self._number = number
        self.outcomes = [Outcome.DRIVE_FAILED] * shards

    def done(self) -> bool:
        """See Promise."""
        return not self._batch.request.open

    def set_result(self, result: TxnResult, /) -> None:
        """See Promise."""
        self._reply(pack_txn_result(result))

    def set_exception(self, error: Exception, /) -> None:
        """See Promise."""
        if isinstance(error, AttachedShardsLost):
            self.reply_not_stored()
            return
        if isinstance(error, PlacementError | ValueError):
            failure = to_remote_error(error)
            told = failure.code, failure.message
        else:
            told = int(ErrorCode.INTERNAL), f"{type(error).__name__}: {error}"
        self._batch.add(self._number, PutAndCommitResponse(b"", None, told))

    def reply_not_stored(self) -> None:
        """Not all shards were stored: the transaction was dropped."""
        self._reply(None)

    def _reply(self, result: tuple[bool, int, list[Any]] | None) -> None:
        outcomes = wire.encode_outcomes(self.outcomes)
        self._batch.add(self._number, PutAndCommitResponse(outcomes, result))


def serve_put_and_commit(node: Node, owner: MetadataOwner) -> Mapping[int, Handler]:
    """To be given to an RpcServer, with the other verbs of both."""

    def put_and_commit(request: Request) -> None:
        """Answered by the committer or the owner, without a Task."""
        try:
            messages = wire.require_batch_size(_read_messages(request.header))
        except (ProtocolError, ValueError) as error:
            raise to_remote_error(error) from error
        answers = _BatchResponse(request, len(messages))
        start = 0
        for number, message in enumerate(messages):
            end = start + message.size_bytes
            member = _WritePromise(answers, number, len(message.shards))
            try:
                carry_out(message, request.payload[start:end], member)
            except ValueError as error:
                member.set_exception(error)
            start = end

    def carry_out(message: PutAndCommitMessage, payload: memoryview, member: _WritePromise) -> None:
        """Raises ValueError for what cannot be stored."""
        shards = wire.require_batch_size(message.shards)
        txn = Txn(message.compares, message.success, message.failure)
        if shards and owner.takes_cargo:
            cargo = ShardCargo(node, shards, payload)
            member.outcomes = cargo.outcomes
            owner.submit_to(txn, member, cargo)
            return

        def done(outcomes: list[Outcome]) -> None:
            member.outcomes = outcomes
            if outcomes.count(_STORED) == len(outcomes):
                owner.submit_to(txn, member)
            else:
                member.reply_not_stored()

        try:
            node.put(shards, payload, done)
        except NodeBusy:  # no drive took them: the caller tries them alone then, and hears why
            member.reply_not_stored()

    return {NodeVerb.PUT_AND_COMMIT: put_and_commit}
