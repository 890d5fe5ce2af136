"""A watch that resumes on another etcd member, without missing changes, when its stream breaks.

The watch tracks the next revision to deliver and starts each new stream there. It raises
`RevisionCompacted` if etcd no longer has that revision. It raises `MetastoreUnavailable` if no member is
reachable for `watch_resume_seconds`, because callers must know when their data may be stale.
"""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any, NamedTuple

from placement.errors import MetastoreDenied, MetastoreUnavailable, RevisionCompacted
from placement.metastore.etcd.errors import (
    CallFailed,
    FailureKind,
    StatusCode,
    classify_failure,
    is_response_too_large,
    rejection_error,
)
from placement.metastore.etcd.members import (
    REQUIRE_LEADER,
    EtcdConnections,
    RevisionUnavailable,
    UnaryMethod,
)
from placement.metastore.etcd.messages import decode_event
from placement.metastore.etcd.options import EtcdOptions
from placement.metastore.etcd.stubs import rpc_pb2 as pb
from placement.metastore.etcd.watch_responses import read_responses
from placement.metastore.interface import Event, WatchBatch
from placement.runtime.clock import Clock

_log = logging.getLogger("ostraka.etcd")

_RETRY_DELAY_SECONDS = 0.05
_RETRY_DELAY_SECONDS_MAX = 1.0
_SOME_KEY = b"\x00"
_WATCH_PATH = "/etcdserverpb.Watch/Watch"


class WatchRange(NamedTuple):
    """The key range of a watch. With `previous`, events include each key's earlier state."""

    key: bytes
    range_end: bytes | None = None
    previous: bool = False


class _StreamLost(Exception):
    """A watch stream broke and can be resumed on a new stream."""


class _ResponseTooLarge(_StreamLost):
    """A response exceeds gRPC's limit of 2 GiB, so etcd must fragment it on the next stream."""


async def watch(
    members: EtcdConnections,
    options: EtcdOptions,
    clock: Clock,
    changes: WatchRange,
    start_revision: int,
) -> AsyncIterator[WatchBatch]:
    """Yield every change to a range, reconnecting as needed. Raise RevisionCompacted or
    MetastoreUnavailable if the watch cannot continue."""
    position = start_revision
    first = True
    lost_at: float | None = None
    pause = _RETRY_DELAY_SECONDS
    fragment = False
    while True:
        stream = _stream_watch_batches(members, options, changes, position, fragment=fragment)
        try:
            async for batch in stream:
                lost_at, pause = None, _RETRY_DELAY_SECONDS
                if batch.events or first or batch.revision >= position:
                    first = False
                    position = batch.revision + 1
                    yield batch
            fragment = False
        except _StreamLost as error:
            fragment = isinstance(error, _ResponseTooLarge)
            now = clock.monotonic()
            lost_at = now if lost_at is None else lost_at
            if members.closed or now + pause - lost_at >= options.watch_resume_seconds:
                raise MetastoreUnavailable(f"the watch was lost: {error}") from error
            _log.info("a watch lost its connection and is resuming: %s", error)
        finally:
            await stream.aclose()
        await clock.sleep(pause)
        pause = min(pause * 2, _RETRY_DELAY_SECONDS_MAX)


async def compacted_error(
    members: EtcdConnections, options: EtcdOptions, error: RevisionUnavailable
) -> RevisionCompacted:
    """Build a RevisionCompacted error that names a revision that etcd can still serve. Raise
    MetastoreUnavailable if etcd cannot be queried.
    """
    # The revision is from another incarnation of the store, so report the current one.
    if error.future:
        request = pb.RangeRequest(key=_SOME_KEY, count_only=True)
        response = await members.read(UnaryMethod.RANGE, request.SerializeToString())
        return RevisionCompacted(response.header.revision)
    stream = _stream_watch_batches(members, options, WatchRange(_SOME_KEY), 1)
    try:
        async with asyncio.timeout(options.timeout_seconds):
            async for _ in stream:
                pass  # etcd reveals its compaction revision only by rejecting a watch.
    except RevisionCompacted as compacted:
        return compacted
    except (_StreamLost, TimeoutError) as lost:
        raise MetastoreUnavailable(f"etcd did not report its compaction revision: {lost}") from lost
    finally:
        await stream.aclose()
    raise AssertionError("a watch stream ended without an error")


async def _require_revision(members: EtcdConnections, options: EtcdOptions, position: int) -> None:
    """Raise RevisionCompacted unless etcd still has all changes from revision `position` onward."""
    request = pb.RangeRequest(key=_SOME_KEY, count_only=True, revision=position - 1)
    try:
        await members.read(UnaryMethod.RANGE, request.SerializeToString())
    except RevisionUnavailable as error:
        raise await compacted_error(members, options, error) from error
    except MetastoreDenied:
        raise
    except MetastoreUnavailable as error:
        raise _StreamLost(str(error)) from error


async def _stream_watch_batches(
    members: EtcdConnections,
    options: EtcdOptions,
    changes: WatchRange,
    position: int,
    *,
    fragment: bool = False,
) -> Any:
    """Yield the batches of one watch stream, starting with an empty one. Raise _StreamLost if it
    breaks.

    A watch that starts exactly at the revision being compacted may miss that revision's deletes.
    Starting one revision earlier makes etcd reject the watch instead.

    With `fragment`, the stream ends after the first events that needed no fragments. The next
    stream repeats only their last revision, so it cannot meet the oversized response again.
    """
    member = members.preferred
    request = pb.WatchRequest(
        create_request=pb.WatchCreateRequest(
            key=changes.key,
            range_end=changes.range_end or b"",
            prev_kv=changes.previous,
            start_revision=max(position - 1, 1) if position else 0,
            progress_notify=True,
            fragment=fragment,
        )
    )
    stream = None
    try:
        async with asyncio.timeout(options.attempt_seconds):
            stream = await member.streams.open(
                _WATCH_PATH, request.SerializeToString(), metadata=REQUIRE_LEADER
            )
            response = pb.WatchResponse.FromString(await stream.read())
        revision = response.header.revision
        _check_canceled(response)
        if position > 1:  # etcd would report the compaction only later.
            await _require_revision(members, options, position)
        yield WatchBatch(position - 1 if position else revision, ())
        held: list[Event] = []
        follows_fragment = False
        async with aclosing(read_responses(stream)) as responses:
            async for response in responses:
                _check_canceled(response)
                batch = _make_batch(held, response, position)
                if batch is not None:
                    yield batch
                    if fragment and batch.events and not (follows_fragment or response.fragment):
                        return
                follows_fragment = response.fragment
    except CallFailed as error:
        if members.closed:
            raise MetastoreUnavailable("closed") from error
        if is_response_too_large(error) and not fragment:
            raise _ResponseTooLarge(f"{member.address}: {error}") from error
        members.avoid(member)
        if classify_failure(error) is FailureKind.REJECTED:
            raise rejection_error(error.details) from error
        raise _StreamLost(f"{member.address}: {error}") from error
    except TimeoutError as error:
        members.avoid(member)
        raise _StreamLost(f"{member.address} does not respond") from error
    finally:
        if stream is not None:
            stream.cancel()


def _check_canceled(response: Any) -> None:
    """Raise the appropriate error if etcd has canceled the watch."""
    if not response.canceled:
        return
    if response.compact_revision:
        raise RevisionCompacted(response.compact_revision)
    reason = response.cancel_reason
    if "permission denied" in reason:
        raise MetastoreDenied(f"etcd denied the watch: {reason}")
    raise CallFailed(StatusCode.UNAVAILABLE, reason)


def _make_batch(held: list[Event], response: Any, position: int) -> WatchBatch | None:
    """Convert a watch response to a batch of the events from revision `position` onward.

    If the response is a fragment, the events of its last revision stay in `held` until that
    revision is complete. Returns None if there is nothing to deliver.
    """
    events = [decode_event(one) for one in response.events if one.kv.mod_revision >= position]
    if response.events and not (held or events):
        return None
    events = held + events
    held.clear()
    if not events:  # A progress notification: the range has not changed up to this revision.
        return WatchBatch(response.header.revision, ())
    last = events[-1].kv.mod_revision
    if response.fragment:
        held += [event for event in events if event.kv.mod_revision == last]
        events = events[: len(events) - len(held)]
        if not events:
            return None
        last = events[-1].kv.mod_revision
    return WatchBatch(last, tuple(events))
