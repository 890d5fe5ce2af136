"""An event loop on virtual time, with processes that can be paused or killed between steps.

Every task and callback belongs to the process in whose context it was created. The steps of a dead
process never run. As after `kill -9`, nothing is canceled and no `finally` clause is entered.
"""

import asyncio
import collections
import contextvars
import hashlib
import heapq
import itertools
import random
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor, Future
from typing import Any, TypeVar

from placement.runtime.clock import Clock

T = TypeVar("T")

WALL_START_NS = 1_900_000_000 * 10**9
_numbers = itertools.count(1)


class Process(Clock):
    """A simulated process, which can be killed or paused and has its own clock.

    Each process has its own random stream, so that draws by other processes do not affect it.
    """

    def __init__(self, world_seed: int, name: str, loop: VirtualLoop) -> None:
        self.name = name
        self.loop = loop
        self.alive = True
        self.began = loop.time()
        digest = hashlib.sha256(f"{world_seed}/{name}/{loop.time()}".encode()).digest()
        self.random = random.Random(int.from_bytes(digest[:8], "big"))
        self.wall_offset_seconds = self.random.uniform(-2.0, 2.0)
        self.on_death: list[Callable[[], None]] = []
        self.paused_until = 0.0
        """The virtual time until which the process is paused."""
        self.held: list[asyncio.Handle] = []
        self.context = contextvars.copy_context()
        self.context.run(_process.set, self)

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Run `work` as a task of this process."""
        return self.loop.create_task(work, context=self.context)

    def kill(self) -> None:
        """Stop all tasks and callbacks of this process permanently, and call the `on_death`
        hooks.
        """
        if self.alive:
            self.alive = False
            self.loop.drop_dead()
            for callback in self.on_death:
                callback()

    def pause(self, seconds: float) -> None:
        """Suspend this process for `seconds`, as if its machine were paused. Its clocks keep
        running.
        """
        if self.alive and self.loop.time() >= self.paused_until:
            self.paused_until = self.loop.time() + seconds
            self.loop.hold(self)

    # The clock interface. Monotonic time starts at zero, and wall time has a small random offset.

    def now_ns(self) -> int:
        return WALL_START_NS + int((self.loop.time() + self.wall_offset_seconds) * 1e9)

    def monotonic(self) -> float:
        return self.loop.time() - self.began

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    # The randomness interface.

    def token(self, size_bytes: int) -> bytes:
        return self.random.randbytes(size_bytes)

    def uniform(self) -> float:
        return self.random.random()


_process: contextvars.ContextVar[Process | None] = contextvars.ContextVar("process", default=None)


class _Task(asyncio.Task[Any]):
    """A task that hashes by creation number, so that sets of tasks have a deterministic order."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._number = next(_numbers)
        self.process: Process | None = None
        super().__init__(*args, **kwargs)

    def __hash__(self) -> int:
        return self._number


class _NumberedFuture(asyncio.Future[Any]):
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._number = next(_numbers)
        super().__init__(*args, **kwargs)

    def __hash__(self) -> int:
        return self._number


class VirtualLoop(asyncio.BaseEventLoop):
    """An event loop whose clock jumps to the next timer instead of waiting.

    Executor jobs run inline, and the steps of dead processes are dropped.
    """

    # Attributes of asyncio's base loop. Timers with the same deadline run in creation order.
    _clock_resolution: float
    _ready: collections.deque[asyncio.Handle]
    _scheduled: list[tuple[float, int, asyncio.TimerHandle]]
    _stopping: bool

    def __init__(self) -> None:
        super().__init__()
        self.set_task_factory(_make_task)
        self.frozen: list[Any] = []
        self.steps = 0
        self._now = 0.0
        self._timers = 0
        self._cancelled_timers = 0

    def time(self) -> float:
        return self._now

    def create_future(self) -> asyncio.Future[Any]:
        return _NumberedFuture(loop=self)

    def call_soon(  # type: ignore[override]
        self,
        callback: Callable[..., object],
        *args: Any,
        context: contextvars.Context | None = None,
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        self.steps += 1
        process = _process_of(handle)
        if process is None or (process.alive and process.paused_until <= self._now):
            self._ready.append(handle)
        elif process.alive:
            process.held.append(handle)
        else:
            self._freeze(handle)
        return handle

    def call_later(  # type: ignore[override]
        self,
        delay: float,
        callback: Callable[..., object],
        *args: Any,
        context: contextvars.Context | None = None,
    ) -> asyncio.TimerHandle:
        return self.call_at(self._now + delay, callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self,
        when: float,
        callback: Callable[..., object],
        *args: Any,
        context: contextvars.Context | None = None,
    ) -> asyncio.TimerHandle:
        timer = asyncio.TimerHandle(when, callback, args, self, context)
        process = _process_of(timer)
        if process is None or process.alive:
            self._timers += 1
            due = when if process is None else max(when, process.paused_until)
            heapq.heappush(self._scheduled, (due, self._timers, timer))
        else:
            self._freeze(timer)
        return timer

    def _timer_handle_cancelled(self, _: asyncio.TimerHandle) -> None:
        """Purge canceled timers periodically. Most timers are timeouts that never fire."""
        self._cancelled_timers += 1
        if self._cancelled_timers > 100 + len(self._scheduled) // 2:
            self._scheduled = [entry for entry in self._scheduled if not entry[2].cancelled()]
            heapq.heapify(self._scheduled)
            self._cancelled_timers = 0

    def _run_once(self) -> None:
        """Run the ready callbacks. If there are none, first advance the clock to the next timer."""
        ready, scheduled = self._ready, self._scheduled
        while scheduled and scheduled[0][2].cancelled():
            heapq.heappop(scheduled)
        if not ready and not self._stopping:
            if not scheduled:
                raise RuntimeError("deadlock: every task is waiting and no timer is scheduled")
            self._now = max(self._now, scheduled[0][0])
        end = self._now + self._clock_resolution
        while scheduled and scheduled[0][0] < end:
            ready.append(heapq.heappop(scheduled)[2])
        for _ in range(len(ready)):
            handle = ready.popleft()
            if not handle.cancelled():
                handle._run()

    def drop_dead(self) -> None:
        """Unschedule the tasks and callbacks of dead processes."""
        # Keep references, because collecting a coroutine would run its `finally` clauses.
        for task in asyncio.all_tasks(self):
            if isinstance(task, _Task) and task.process is not None and not task.process.alive:
                self.frozen.append(task)
        for handle in [*self._ready, *(timer for _, _, timer in self._scheduled)]:
            if _is_dead(handle):
                self._freeze(handle)

    def hold(self, process: Process) -> None:
        """Defer the callbacks and timers of a paused process until it resumes."""
        ready = self._ready
        for position, handle in enumerate(ready):
            if _process_of(handle) is process:
                # The loop may be iterating over `ready`, so its length must not change.
                ready[position] = asyncio.Handle(_nothing, (), self)
                process.held.append(handle)
        self._scheduled = [
            (
                max(due, process.paused_until) if _process_of(timer) is process else due,
                number,
                timer,
            )
            for due, number, timer in self._scheduled
        ]
        heapq.heapify(self._scheduled)
        self.call_at(process.paused_until, self._resume, process, context=contextvars.Context())

    def _resume(self, process: Process) -> None:
        held, process.held = process.held, []
        if process.alive:
            self._ready.extend(held)
        else:
            for handle in held:
                self._freeze(handle)

    def _freeze(self, handle: asyncio.Handle) -> None:
        self.frozen.append((handle._callback, handle._args))  # type: ignore[attr-defined]
        handle.cancel()

    def run_in_executor(  # type: ignore[override]
        self, executor: Executor | None, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        future = self.create_future()
        try:
            future.set_result(func(*args))
        except Exception as error:  # passed to the caller
            future.set_exception(error)
        return future

    def _write_to_self(self) -> None:
        """Do nothing: there is no selector to wake up."""


def _make_task(
    loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, Any], **kwargs: Any
) -> asyncio.Task[Any]:
    task = _Task(coroutine, loop=loop, **kwargs)
    task._log_destroy_pending = False  # type: ignore[attr-defined]
    context = kwargs.get("context")
    task.process = _process.get() if context is None else context.get(_process)
    return task


def _nothing() -> None:
    """Do nothing. Replaces a deferred callback in the ready queue."""


def _process_of(handle: asyncio.Handle) -> Process | None:
    return handle._context.get(_process)  # type: ignore[attr-defined, no-any-return]


def _is_dead(handle: asyncio.Handle) -> bool:
    process = _process_of(handle)
    return process is not None and not process.alive


class InlineExecutor(Executor):
    """An executor that runs each job immediately in the calling thread."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        pass

    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        future: Future[T] = Future()
        try:
            future.set_result(fn(*args, **kwargs))
        except Exception as error:  # passed to the caller
            future.set_exception(error)
        return future
