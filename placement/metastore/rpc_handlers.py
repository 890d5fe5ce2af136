"""RPC handlers through which other processes use the metastore that this process owns."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import aclosing
from functools import partial
from typing import Any

import msgspec

from placement.errors import PlacementError, ProtocolError
from placement.metastore.interface import InProcessMetastore, TxnResult
from placement.metastore.verification import RowCheck, RowCheckOwner
from placement.metastore.wire import (
    MetastoreVerb,
    decode_ranges,
    decode_txn,
    decode_values,
    encode_range_results,
    encode_txn_result,
    encode_values,
    encode_watch_batch,
    to_remote_error,
)
from placement.rpc.server import Handler, Request

WATCH_BATCH_SECONDS = 0.1
"""How long changes are batched for watches that request previous values. Such watches do accounting
and are not urgent, and a message per commit would add over 10 % to the cost of a PUT.
"""
WATCH_BATCH_EVENTS = 256
"""After a batch with this many events, the next is sent without a pause, so the watch keeps up."""
ROW_CHECK_SECONDS = 1.0
"""How long one request works on a row check before it reports whether more remains."""


def serve_metastore(owner: InProcessMetastore) -> Mapping[int, Handler]:
    """Return the metastore's handlers for an `RpcServer`. The caller must still close `owner`."""
    verbs: dict[int, Callable[[Request], Awaitable[None]]] = {
        MetastoreVerb.READ: partial(_handle_read, owner),
        MetastoreVerb.WATCH: partial(_handle_watch, owner),
        MetastoreVerb.LEASE_GRANT: partial(_handle_call, owner.lease_grant),
        MetastoreVerb.LEASE_KEEP_ALIVE: partial(_handle_call, owner.lease_keep_alive),
        MetastoreVerb.LEASE_REVOKE: partial(_handle_call, owner.lease_revoke),
        MetastoreVerb.COMPACT: partial(_handle_call, owner.compact),
        MetastoreVerb.VERIFY: partial(_handle_call, lambda afresh: owner.verify(afresh=afresh)),
    }
    if isinstance(owner, RowCheckOwner):
        verbs[MetastoreVerb.VERIFY_ROWS] = partial(_handle_call, partial(_check_rows, owner))
    handlers: dict[int, Handler] = {
        verb: partial(_run_handler, work) for verb, work in verbs.items()
    }
    handlers[MetastoreVerb.TXN] = partial(_handle_txn, owner)
    return handlers


async def _check_rows(owner: RowCheckOwner, fields: object) -> bool:
    return await owner.continue_row_check(msgspec.convert(fields, RowCheck), ROW_CHECK_SECONDS)


def _handle_txn(owner: InProcessMetastore, request: Request) -> None:
    """Handle a transaction request. This is the hot path, so it creates no task or future."""
    try:
        txn = decode_txn(request.header)
    except ProtocolError as error:
        raise to_remote_error(error) from error
    owner.submit_to(txn, TxnResponder(request), is_background=request.is_job)


class TxnResponder:
    """A `TxnPromise` that sends a transaction's result as the response to an RPC request."""

    __slots__ = ("_request",)

    def __init__(self, request: Request) -> None:
        self._request = request

    def done(self) -> bool:
        return not self._request.open

    def set_result(self, result: TxnResult, /) -> None:
        self._request.reply(encode_txn_result(result))

    def set_exception(self, error: Exception, /) -> None:
        if isinstance(error, PlacementError | ValueError):
            self._request.fail_with_exception(to_remote_error(error))
        else:
            self._request.fail_with_exception(error)


async def _run_handler(work: Callable[[Request], Awaitable[None]], request: Request) -> None:
    try:
        await work(request)
    except (PlacementError, ValueError) as error:
        raise to_remote_error(error) from error


async def _handle_read(owner: InProcessMetastore, request: Request) -> None:
    request.reply(encode_range_results(await owner.read(decode_ranges(request.header))))


async def _handle_watch(owner: InProcessMetastore, request: Request) -> None:
    key, range_end, start_revision, previous = decode_values(request.header, 4)
    changes = owner.watch(key, range_end, start_revision=start_revision, previous=previous)
    async with aclosing(changes):  # type: ignore[type-var]
        async for batch in changes:
            if not request.connection.is_writable:  # a replay of PostgreSQL's log can be very long
                await request.connection.wait_until_writable()
            request.push(encode_watch_batch(batch))
            if previous and len(batch.events) < WATCH_BATCH_EVENTS:
                await asyncio.sleep(WATCH_BATCH_SECONDS)
    request.end()


async def _handle_call(method: Callable[[Any], Awaitable[int | None]], request: Request) -> None:
    """Call a method with the request's only value, and respond with its result if it has one."""
    result = await method(decode_values(request.header, 1)[0])
    request.reply(encode_values() if result is None else encode_values(result))
