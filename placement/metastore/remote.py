"""Clients of a metastore that another process owns.

The embedded metastore's client reads the SQLite file directly and sends everything else by RPC.
"""

import logging
import time
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Sequence
from typing import Any

import msgspec

from placement.errors import MetastoreUnavailable, OutcomeUnknown, RequestTooLarge
from placement.metastore.interface import KeyValue, Range, RangeResult, Txn, TxnResult, WatchBatch
from placement.metastore.sqlite.reading import CommittedReader
from placement.metastore.verification import RowCheck
from placement.metastore.wire import (
    MetastoreVerb,
    decode_range_results,
    decode_txn_result,
    decode_values,
    decode_watch_batch,
    encode_ranges,
    encode_txn,
    encode_values,
    from_remote_error,
)
from placement.rpc.client import Reply, RpcClient
from placement.rpc.frames import (
    FRAME_SIZE_BYTES_MAX,
    ErrorCode,
    RemoteError,
    RequestNotSent,
    ResponseLost,
)
from placement.runtime.progress import note_progress

_log = logging.getLogger("ostraka.metadata")

_TIMEOUT_SECONDS = 30.0
_VERIFY_TIMEOUT_SECONDS = 300.0
_OUTCOME_UNKNOWN_CODES = (ErrorCode.INTERNAL, ErrorCode.CANCELLED, ErrorCode.REPLY_TOO_LARGE)
"""RPC errors that can occur after a transaction has been applied."""


class RemoteMetastore(ABC):
    """The operations of a `Metastore` that another process, its owner, performs by RPC."""

    is_background_client = False
    """Set in processes that run only background jobs, whose transactions get lower priority."""

    def __init__(self, *, timeout_seconds: float = _TIMEOUT_SECONDS) -> None:
        self._timeout_seconds = timeout_seconds

    @abstractmethod
    def _connection(self) -> RpcClient:
        """Return the connection to the metadata's writer, or raise MetastoreUnavailable."""

    async def range(self, request: Range) -> RangeResult:
        return (await self.read((request,)))[0]

    async def read(self, requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        reply = await self._call(MetastoreVerb.READ, encode_ranges(requests))
        return decode_range_results(reply.header)

    async def txn(self, txn: Txn) -> TxnResult:
        message = encode_txn(txn)
        if len(message) > FRAME_SIZE_BYTES_MAX:  # The owner enforces the exact limits.
            raise RequestTooLarge(f"a transaction of {len(message)} bytes is too large")
        try:
            reply = await self._connection().call(
                MetastoreVerb.TXN,
                message,
                timeout_seconds=self._timeout_seconds,
                is_job=self.is_background_client,
            )
        except (ResponseLost, RequestNotSent, RemoteError) as error:
            raise txn_failure(error) from error
        return decode_txn_result(reply.header)

    async def watch(
        self,
        key: bytes,
        range_end: bytes | None = None,
        *,
        start_revision: int = 0,
        previous: bool = False,
    ) -> AsyncIterator[WatchBatch]:
        stream = self._connection().stream(
            MetastoreVerb.WATCH, encode_values(key, range_end, start_revision, previous)
        )
        try:
            async for reply in stream:
                yield decode_watch_batch(reply.header)
        except (ResponseLost, RequestNotSent) as error:
            raise MetastoreUnavailable(str(error)) from error
        except RemoteError as error:
            raise from_remote_error(error) from error
        finally:
            await stream.aclose()
        raise MetastoreUnavailable("the owner of the metadata ended the watch")

    async def lease_grant(self, ttl_seconds: int) -> int:
        return await self._call_for_int(MetastoreVerb.LEASE_GRANT, ttl_seconds)

    async def lease_keep_alive(self, lease: int) -> int:
        return await self._call_for_int(MetastoreVerb.LEASE_KEEP_ALIVE, lease)

    async def lease_revoke(self, lease: int) -> None:
        await self._call(MetastoreVerb.LEASE_REVOKE, encode_values(lease))

    async def compact(self, revision: int) -> None:
        await self._call(MetastoreVerb.COMPACT, encode_values(revision))

    async def verify(self, *, afresh: bool = False) -> None:
        await self._call(
            MetastoreVerb.VERIFY, encode_values(afresh), timeout_seconds=_VERIFY_TIMEOUT_SECONDS
        )

    async def _call(
        self, verb: MetastoreVerb, header: bytes, *, timeout_seconds: float | None = None
    ) -> Reply:
        timeout_seconds = timeout_seconds or self._timeout_seconds
        try:
            return await self._connection().call(verb, header, timeout_seconds=timeout_seconds)
        except (ResponseLost, RequestNotSent) as error:
            raise MetastoreUnavailable(str(error)) from error
        except RemoteError as error:
            raise from_remote_error(error) from error

    async def _call_for_int(self, verb: MetastoreVerb, argument: int) -> int:
        values: list[Any] = decode_values(
            (await self._call(verb, encode_values(argument))).header, 1
        )
        return int(values[0])


class EmbeddedMetastore(RemoteMetastore):
    """A `Metastore` backed by another process's SQLite file and RPC socket. The caller remains
    responsible for closing the RPC client."""

    def __init__(
        self, path: str, client: RpcClient, *, timeout_seconds: float = _TIMEOUT_SECONDS
    ) -> None:
        """Open the database file that the owner has created, or raise MetastoreUnavailable."""
        super().__init__(timeout_seconds=timeout_seconds)
        self._reads = CommittedReader(path)
        self._client = client
        self.get_with_guard_sync = self._reads.get_with_guard_revision
        self.scan_with_guard_sync = self._reads.scan_with_guard_revision
        client.on_connect.append(self._reopen_replaced_file)

    async def get_many(self, keys: Sequence[bytes]) -> tuple[KeyValue | None, ...]:
        return self._reads.get_many(keys)

    async def read(self, requests: Sequence[Range]) -> tuple[RangeResult, ...]:
        """Read ranges from one snapshot. Reads of older revisions go to the owning process."""
        if any(request.revision for request in requests):
            return await super().read(requests)
        return self._reads.read(requests)

    async def verify(self, *, afresh: bool = False) -> None:
        await self.verify_rows(RowCheck(afresh=afresh))

    async def verify_rows(self, wanted: RowCheck) -> None:
        """Have the owning process verify keys. Each call advances the check by about a second."""
        began, is_complete = time.monotonic(), False
        while not is_complete:
            request = msgspec.structs.replace(wanted, waited_seconds=time.monotonic() - began)
            reply = await self._call(
                MetastoreVerb.VERIFY_ROWS,
                encode_values(request),
                timeout_seconds=_VERIFY_TIMEOUT_SECONDS,
            )
            (is_complete,) = decode_values(reply.header, 1)
            if not is_complete:
                note_progress()

    async def close(self) -> None:
        if self._reopen_replaced_file in self._client.on_connect:
            self._client.on_connect.remove(self._reopen_replaced_file)
        self._reads.close()

    def _connection(self) -> RpcClient:
        return self._client

    def _reopen_replaced_file(self) -> None:
        try:
            self._reads.reopen_if_replaced()
        except MetastoreUnavailable as error:
            _log.warning("the metadata cannot be read yet: %s", error)


def txn_failure(error: ResponseLost | RequestNotSent | RemoteError) -> Exception:
    """Translate a transaction's RPC error, to OutcomeUnknown if it may have been applied."""
    if isinstance(error, ResponseLost):
        return OutcomeUnknown(str(error))
    if isinstance(error, RequestNotSent):
        return MetastoreUnavailable(str(error))
    return (
        OutcomeUnknown(str(error))
        if error.code in _OUTCOME_UNKNOWN_CODES
        else from_remote_error(error)
    )
