"""The server side of PUT_AND_COMMIT, which stores shards and commits their metadata in one RPC."""

from collections.abc import Mapping
from typing import Any, Protocol

from placement.errors import PlacementError, ProtocolError
from placement.metastore.interface import Txn, TxnPromise, TxnResult
from placement.metastore.sqlite.commit_log import AttachedShards, AttachedShardsLost
from placement.metastore.wire import pack_txn_result, to_remote_error
from placement.rpc.frames import ErrorCode
from placement.rpc.server import Handler, Request
from storage_node.drive.committer import NodeBusy
from storage_node.interface import ShardOutcome
from storage_node.managed_node import ManagedNode
from storage_node.metadata_log.log import LogAttachedShards
from storage_node.rpc import wire
from storage_node.rpc.put_and_commit import PutAndCommitMessage, PutAndCommitResponse
from storage_node.rpc.wire import MessageDecoder, NodeVerb

_read_messages: MessageDecoder[list[PutAndCommitMessage]] = MessageDecoder(
    list[PutAndCommitMessage]
)
_STORED = ShardOutcome.STORED


class MetadataOwner(Protocol):
    """The part of `SqliteMetastore` that the put-and-commit handler uses."""

    @property
    def accepts_attached_shards(self) -> bool:
        """Return whether shards can be flushed in the same group as a transaction's log record."""
        ...

    def submit_to(
        self, txn: Txn, promise: TxnPromise, attached_shards: AttachedShards | None = None
    ) -> None:
        """Queue a transaction. The promise is resolved once the transaction is durable."""
        ...


class _BatchResponse:
    """Collects the responses to the writes in one RPC, and replies when all are known."""

    __slots__ = ("_left", "_responses", "request")

    def __init__(self, request: Request, count: int) -> None:
        self.request = request
        self._responses: list[PutAndCommitResponse | None] = [None] * count
        self._left = count

    def add(self, number: int, response: PutAndCommitResponse) -> None:
        self._responses[number] = response
        self._left -= 1
        if self._left == 0:
            self.request.reply(wire.encode(self._responses))


class _WritePromise:
    """Receives the transaction result of one write, and replies with it and the shard outcomes."""

    __slots__ = ("_batch", "_number", "outcomes")

    def __init__(self, batch: _BatchResponse, number: int, shards: int) -> None:
        self._batch = batch
        self._number = number
        self.outcomes = [ShardOutcome.DRIVE_FAILED] * shards

    def done(self) -> bool:
        return not self._batch.request.open

    def set_result(self, result: TxnResult, /) -> None:
        self._reply(pack_txn_result(result))

    def set_exception(self, error: Exception, /) -> None:
        if isinstance(error, AttachedShardsLost):
            self.reply_not_stored()
            return
        if isinstance(error, PlacementError | ValueError):
            failure = to_remote_error(error)
            details = failure.code, failure.message
        else:
            details = int(ErrorCode.INTERNAL), f"{type(error).__name__}: {error}"
        self._batch.add(self._number, PutAndCommitResponse(b"", None, details))

    def reply_not_stored(self) -> None:
        self._reply(None)

    def _reply(self, result: tuple[bool, int, list[Any]] | None) -> None:
        outcomes = wire.encode_outcomes(self.outcomes)
        self._batch.add(self._number, PutAndCommitResponse(outcomes, result))


def build_put_and_commit_handlers(node: ManagedNode, owner: MetadataOwner) -> Mapping[int, Handler]:
    """Return the PUT_AND_COMMIT handler, for the RpcServer of the node and the metastore."""

    def put_and_commit(request: Request) -> None:
        """Start each write in the request. Callbacks send the reply, which saves creating a
        task.
        """
        try:
            messages = wire.require_batch_size(_read_messages(request.header))
        except (ProtocolError, ValueError) as error:
            raise to_remote_error(error) from error
        batch = _BatchResponse(request, len(messages))
        start = 0
        for number, message in enumerate(messages):
            end = start + message.size_bytes
            if request.is_from_client:
                node.record_client_access([shard.drive for shard in message.shards])
            promise = _WritePromise(batch, number, len(message.shards))
            try:
                start_write(message, request.payload[start:end], promise)
            except ValueError as error:
                promise.set_exception(error)
            start = end

    def start_write(
        message: PutAndCommitMessage, payload: memoryview, promise: _WritePromise
    ) -> None:
        """Store a write's shards and submit its transaction. Raises ValueError if invalid."""
        shards = wire.require_batch_size(message.shards)
        txn = Txn(message.compares, message.success, message.failure)
        if shards and owner.accepts_attached_shards:
            attached_shards = LogAttachedShards(shards, payload)
            promise.outcomes = attached_shards.outcomes
            owner.submit_to(txn, promise, attached_shards)
            return

        def done(outcomes: list[ShardOutcome]) -> None:
            promise.outcomes = outcomes
            if outcomes.count(_STORED) == len(outcomes):
                owner.submit_to(txn, promise)
            else:
                promise.reply_not_stored()

        try:
            node.put(shards, payload, done)
        except NodeBusy:  # the client retries with a separate put, which reports the reason
            promise.reply_not_stored()

    return {NodeVerb.PUT_AND_COMMIT: put_and_commit}
