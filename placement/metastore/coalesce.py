"""Batches concurrent metadata reads and independent transactions into shared requests.

etcd's cost is mostly per request. Reads are combined into one flat transaction of ranges, and
transactions become the children of one parent. The two are never mixed, because etcd treats any
nested transaction as a write. etcd evaluates the comparisons of all children before any write and
rejects a key that is put twice, so no member of a batch may touch a key that another member writes.
A conflicting transaction keeps its position in the queue and joins a later batch.

`pop_read_batch` and `pop_write_batch` plan the batches. `RequestCoalescer` sends them and is independent of etcd.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple, Protocol

from placement.errors import MetastoreUnavailable, OutcomeUnknown
from placement.metastore.interface import OPERATIONS_MAX, DeleteRange, Put, Range, Txn
from placement.metastore.transactions import EVERYTHING_AFTER
from placement.runtime.batch_delay import BatchSendTimer
from placement.runtime.cpu_pressure import CpuPressure, no_cpu_pressure

BATCH_SIZE_BYTES_MAX = 1 << 20
"""Limit on a batch's total size. It leaves room for framing within etcd's 1.5 MiB."""
BATCH_CANDIDATES_MAX = 256
"""Maximum number of queued transactions that are considered for one batch."""
WAITING_MAX = 65_536
"""The most queued requests. Further requests fail with MetastoreUnavailable."""

EAGER_BATCH_SIZE = 16
"""With this many queued requests, a batch is sent even while another is in flight. Smaller batches
wait, because measurements show that they cost more CPU than they save in latency."""
BATCH_OVERDUE_SECONDS = 0.02
"""A batch that has been in flight for this long no longer delays the next batch."""

Span = tuple[bytes, bytes]
"""A half-open key range [start, end). An empty end means that there is no upper bound."""


class TxnKeyFootprint(NamedTuple):
    """The keys and key ranges that a transaction touches, and the subset that it may write."""

    points: frozenset[bytes]
    spans: tuple[Span, ...]
    written_points: frozenset[bytes]
    written_spans: tuple[Span, ...]
    is_batchable: bool
    """Whether the transaction writes, is not nested and reads no old revision."""
    width: int
    """The length of the transaction's longest list of comparisons or operations."""


def footprint_of(txn: Txn) -> TxnKeyFootprint:
    """Return the keys that either branch of a transaction touches. Nested transactions are not
    inspected, because their parent is always sent alone."""
    points: set[bytes] = set()
    written: set[bytes] = set()
    spans: list[Span] = []
    written_spans: list[Span] = []
    is_batchable = True
    for compare in txn.compares:
        if compare.range_end is None:
            points.add(compare.key)
        else:
            spans.append(_span(compare.key, compare.range_end))
    for branch in (txn.success, txn.failure):
        for operation in branch:
            if isinstance(operation, Put):
                written.add(operation.key)
            elif isinstance(operation, Txn):
                is_batchable = False
            elif operation.range_end is not None:
                span = _span(operation.key, operation.range_end)
                (spans if isinstance(operation, Range) else written_spans).append(span)
            elif isinstance(operation, DeleteRange):
                written.add(operation.key)
            else:
                points.add(operation.key)
            if isinstance(operation, Range) and operation.revision:
                is_batchable = False
    return TxnKeyFootprint(
        frozenset(points | written),
        (*spans, *written_spans),
        frozenset(written),
        tuple(written_spans),
        is_batchable and bool(written or written_spans),
        max(len(txn.compares), len(txn.success), len(txn.failure)),
    )


class QueuedRead:
    """A queued read of one or more ranges, already encoded for the store."""

    __slots__ = ("future", "requests")

    def __init__(self, requests: Sequence[bytes]) -> None:
        self.requests = requests
        self.future: asyncio.Future[Any] | None = None


class QueuedWrite:
    """A queued transaction with its encoded message."""

    __slots__ = ("footprint", "future", "message", "txn")

    def __init__(self, txn: Txn, message: bytes) -> None:
        self.txn = txn
        self.message = message
        self.footprint = footprint_of(txn)
        self.future: asyncio.Future[Any] | None = None


def pop_read_batch(waiting: deque[QueuedRead]) -> list[QueuedRead]:
    taken: list[QueuedRead] = []
    count = 0
    while waiting and (not taken or count + len(waiting[0].requests) <= OPERATIONS_MAX):
        taken.append(waiting.popleft())
        count += len(taken[-1].requests)
    return taken


def pop_write_batch(waiting: deque[QueuedWrite]) -> list[QueuedWrite]:
    """Remove and return the first queued transaction, plus later ones that fit into its batch
    without conflicts. The remaining transactions keep their order."""
    taken = [waiting.popleft()]
    first = taken[0].footprint
    if not first.is_batchable or not waiting:
        return taken
    claims = _BatchFootprint()
    claims.add(first)
    width, size = first.width, len(taken[0].message)
    left: list[QueuedWrite] = []
    for _ in range(min(len(waiting), BATCH_CANDIDATES_MAX)):
        candidate = waiting.popleft()
        footprint = candidate.footprint
        wider = max(width, footprint.width)
        if (
            footprint.is_batchable
            and len(taken) + 1 + wider <= OPERATIONS_MAX
            and size + len(candidate.message) <= BATCH_SIZE_BYTES_MAX
            and not claims.conflicts_with(footprint)
        ):
            taken.append(candidate)
            claims.add(footprint)
            width, size = wider, size + len(candidate.message)
        else:
            left.append(candidate)
    waiting.extendleft(reversed(left))
    return taken


class _BatchFootprint:
    """The keys and key ranges that the transactions in a batch read and write."""

    __slots__ = ("points", "spans", "written_points", "written_spans")

    def __init__(self) -> None:
        self.points: set[bytes] = set()
        self.spans: list[Span] = []
        self.written_points: set[bytes] = set()
        self.written_spans: list[Span] = []

    def add(self, footprint: TxnKeyFootprint) -> None:
        self.points |= footprint.points
        self.written_points |= footprint.written_points
        if footprint.spans:
            self.spans += footprint.spans
            self.written_spans += footprint.written_spans

    def conflicts_with(self, footprint: TxnKeyFootprint) -> bool:
        """Return whether the transaction writes a key that the batch touches, or the reverse."""
        if not self.points.isdisjoint(footprint.written_points):
            return True
        if not self.written_points.isdisjoint(footprint.points):
            return True
        if footprint.spans and (
            _any_key_in_ranges(self.written_points, footprint.spans)
            or _any_key_in_ranges(self.points, footprint.written_spans)
            or _ranges_overlap(self.written_spans, footprint.spans)
            or _ranges_overlap(self.spans, footprint.written_spans)
        ):
            return True
        return bool(self.spans) and (
            _any_key_in_ranges(footprint.written_points, self.spans)
            or _any_key_in_ranges(footprint.points, self.written_spans)
        )


def _span(key: bytes, range_end: bytes) -> Span:
    return key, b"" if range_end == EVERYTHING_AFTER else range_end


def _any_key_in_ranges(points: set[bytes] | frozenset[bytes], spans: Sequence[Span]) -> bool:
    return any(
        start <= point and (not end or point < end) for start, end in spans for point in points
    )


def _ranges_overlap(some: Sequence[Span], others: Sequence[Span]) -> bool:
    return any(
        (not end or other < end) and (not other_end or start < other_end)
        for start, end in some
        for other, other_end in others
    )


class QueuedRequest(Protocol):
    """A queued request, with the future that receives its result."""

    future: asyncio.Future[Any] | None


class RequestCoalescer[Item: QueuedRequest]:
    """Sends concurrent metadata requests in batches.

    A batch holds the requests of one event loop iteration, or those that arrived while other
    batches were in flight. `take` selects the next batch from the queue. `send` executes it and
    returns one result per request. An exception that `send` returns fails that request; one that it
    raises fails the whole batch. `batch_delay` says how long a batch may wait for more requests at a
    given CPU pressure (see `BatchSendTimer`).
    """

    def __init__(
        self,
        take: Callable[[deque[Item]], list[Item]],
        send: Callable[[list[Item]], Awaitable[Sequence[Any]]],
        *,
        in_flight_max: int,
        batch_delay: Callable[[float], float] | None = None,
        cpu_pressure: CpuPressure = no_cpu_pressure,
    ) -> None:
        self._take = take
        self._send = send
        self._in_flight_max = in_flight_max
        self._delay = (
            BatchSendTimer(self._schedule_batch, cpu_pressure, batch_delay) if batch_delay else None
        )
        self._waiting: deque[Item] = deque()
        self._tasks: set[asyncio.Task[None]] = set()
        self._scheduled = False
        self._overdue_timer: asyncio.TimerHandle | None = None
        self._launched_at = 0.0
        self._closed = False
        self.batches = 0
        self.members = 0
        self.seconds = 0.0
        """The total round-trip time of all batches."""

    def submit(self, item: Item) -> asyncio.Future[Any]:
        """Queue a request and return its future. Raise MetastoreUnavailable if full or closed."""
        if self._closed:
            raise MetastoreUnavailable("closed")
        if len(self._waiting) >= WAITING_MAX:
            raise MetastoreUnavailable("too many requests are waiting for the metadata store")
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Any] = loop.create_future()
        item.future = future
        self._waiting.append(item)
        if self._may_launch(loop):
            self._schedule_after_delay()
        else:
            self._start_overdue_timer(loop)
        return future

    def close(self) -> None:
        """Fail queued and future requests. Batches in flight are left to finish."""
        self._closed = True
        while self._waiting:
            _fail_request(self._waiting.popleft(), MetastoreUnavailable("closed"))

    def _schedule_after_delay(self) -> None:
        if self._delay is None:
            self._schedule_batch()
        else:
            self._delay.schedule(len(self._waiting))

    def _schedule_batch(self) -> None:
        """Launch a batch after this loop iteration, so that more requests can join it."""
        if not self._scheduled:
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self._launch_batch)

    def _start_overdue_timer(self, loop: asyncio.AbstractEventLoop) -> None:
        """Set a timer that launches the queued requests if the batch in flight takes too long."""
        if self._overdue_timer is None:
            self._overdue_timer = loop.call_later(BATCH_OVERDUE_SECONDS, self._on_overdue)

    def _on_overdue(self) -> None:
        self._overdue_timer = None
        self._launch_batch()

    def _may_launch(self, loop: asyncio.AbstractEventLoop) -> bool:
        if not self._tasks:
            return True
        if len(self._tasks) >= self._in_flight_max:
            return False
        return (
            len(self._waiting) >= EAGER_BATCH_SIZE
            or loop.time() - self._launched_at >= BATCH_OVERDUE_SECONDS / 2
        )

    def _launch_batch(self) -> None:
        self._scheduled = False
        loop = asyncio.get_running_loop()
        while self._waiting and self._may_launch(loop):
            batch = [item for item in self._take(self._waiting) if not _is_done(item)]
            if batch:
                if self._delay is not None:
                    self._delay.record_sent(len(batch))
                task = loop.create_task(self._run_batch(batch))
                self._launched_at = loop.time()
                self._tasks.add(task)
                task.add_done_callback(self._on_batch_done)
        if self._waiting:
            self._start_overdue_timer(loop)

    def _on_batch_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if self._waiting:
            self._schedule_after_delay()

    async def _run_batch(self, batch: list[Item]) -> None:
        self.batches += 1
        self.members += len(batch)
        loop = asyncio.get_running_loop()
        began = loop.time()
        try:
            try:
                results = await self._send(batch)
            finally:
                self.seconds += loop.time() - began
        except BaseException as error:
            for item in batch:
                _fail_request(item, error)
            if not isinstance(error, Exception):
                raise
            return
        for item, result in zip(batch, results, strict=True):
            if isinstance(result, Exception):
                _fail_request(item, result)
            elif item.future is not None and not item.future.done():
                item.future.set_result(result)


def _is_done(item: QueuedRequest) -> bool:
    return item.future is not None and item.future.done()


def _fail_request(item: QueuedRequest, error: BaseException) -> None:
    """Fail a request. Each caller gets its own copy of a MetastoreUnavailable, because a shared
    exception would accumulate all their tracebacks."""
    if item.future is None or item.future.done():
        return
    if isinstance(error, asyncio.CancelledError):
        item.future.set_exception(OutcomeUnknown("the batch was cancelled"))
    elif isinstance(error, MetastoreUnavailable):
        copy = type(error)(*error.args)
        copy.__cause__ = error.__cause__
        item.future.set_exception(copy)
    else:
        item.future.set_exception(error)
