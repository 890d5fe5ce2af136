"""Handles `Verb.PUT_AND_COMMIT`. See `put_and_commit`."""

from collections.abc import Mapping
from typing import Any, Protocol

from placement.errors import PlacementError, ProtocolError
from placement.metastore.commit_log import Cargo, CargoLost
from placement.metastore.interface import Txn, TxnResult
from placement.metastore.sqlite.file import Promise
from placement.metastore.wire import failure_of, pack_txn_result
from placement.rpc.frames import ErrorCode
from placement.rpc.server import Handler, Request
from storage_node.drive.committer import NodeBusy
from storage_node.interface import Outcome
from storage_node.metadata_log.log import ShardCargo
from storage_node.node import Node
from storage_node.rpc import wire
from storage_node.rpc.put_and_commit import PutAndCommitAnswer, PutAndCommitMessage
from storage_node.rpc.wire import Reader, Verb

_read_messages: Reader[list[PutAndCommitMessage]] = Reader(list[PutAndCommitMessage])
_STORED = Outcome.STORED


class Owner(Protocol):
    """Whoever owns the metadata (`placement.metastore.sqlite.store.SqliteOwner`)."""

    @property
    def takes_cargo(self) -> bool:
        """Whether it has shards stored in one group with the transaction's record."""
        ...

    def submit_to(self, txn: Txn, promise: Promise, cargo: Cargo | None = None) -> None:
        """Apply it; the promise hears of it once it is durable."""
        ...


class _Answers:
    """To one call, sent when there is one for each of its members."""

    __slots__ = ("_answers", "_left", "request")

    def __init__(self, request: Request, count: int) -> None:
        self.request = request
        self._answers: list[PutAndCommitAnswer | None] = [None] * count
        self._left = count

    def add(self, number: int, answer: PutAndCommitAnswer) -> None:
        """That of one member."""
        self._answers[number] = answer
        self._left -= 1
        if self._left == 0:
            self.request.reply(wire.encode(self._answers))


class _Member:
    """One writer's part of a call: is told what became of the shards, then of the transaction."""

    __slots__ = ("_answers", "_number", "outcomes")

    def __init__(self, answers: _Answers, number: int, shards: int) -> None:
        self._answers = answers
        self._number = number
        self.outcomes = [Outcome.DRIVE_FAILED] * shards

    def done(self) -> bool:
        """See Promise."""
        return not self._answers.request.open

    def set_result(self, result: TxnResult, /) -> None:
        """See Promise."""
        self._tell(pack_txn_result(result))

    def set_exception(self, error: Exception, /) -> None:
        """See Promise."""
        if isinstance(error, CargoLost):
            self.left_behind()
            return
        if isinstance(error, PlacementError | ValueError):
            failure = failure_of(error)
            told = failure.code, failure.message
        else:
            told = int(ErrorCode.INTERNAL), f"{type(error).__name__}: {error}"
        self._answers.add(self._number, PutAndCommitAnswer(b"", None, told))

    def left_behind(self) -> None:
        """Not all shards were stored: the transaction was dropped."""
        self._tell(None)

    def _tell(self, result: tuple[bool, int, list[Any]] | None) -> None:
        outcomes = wire.encode_outcomes(self.outcomes)
        self._answers.add(self._number, PutAndCommitAnswer(outcomes, result))


def serve_put_and_commit(node: Node, owner: Owner) -> Mapping[int, Handler]:
    """To be given to an RpcServer, with the other verbs of both."""

    def put_and_commit(request: Request) -> None:
        """Answered by the committer or the owner, without a Task."""
        try:
            messages = wire.bounded(_read_messages(request.header))
        except (ProtocolError, ValueError) as error:
            raise failure_of(error) from error
        answers = _Answers(request, len(messages))
        start = 0
        for number, message in enumerate(messages):
            end = start + message.size_bytes
            member = _Member(answers, number, len(message.shards))
            try:
                carry_out(message, request.payload[start:end], member)
            except ValueError as error:
                member.set_exception(error)
            start = end

    def carry_out(message: PutAndCommitMessage, payload: memoryview, member: _Member) -> None:
        """Raises ValueError for what cannot be stored."""
        shards = wire.bounded(message.shards)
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
                member.left_behind()

        try:
            node.put(shards, payload, done)
        except NodeBusy:  # no drive took them: the caller tries them alone then, and hears why
            member.left_behind()

    return {Verb.PUT_AND_COMMIT: put_and_commit}
