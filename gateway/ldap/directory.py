"""Runs blocking lookups in a bounded number of threads, on the first server that works."""

import asyncio
import contextlib
import threading
import time
from collections.abc import Callable
from typing import Final, TypeVar

from gateway.domain.ldap.settings import LdapSettings, ServerAddress
from gateway.ldap.errors import DirectoryError, DirectoryUnreachable, InvalidUserEntry
from gateway.ldap.lookups import DirectoryLookups

THREADS_MAX: Final = 8
WAITING_REQUESTS_MAX: Final = 100
REQUEST_SECONDS_MAX = 20.0
"""The time limit of a request, including its wait for a thread and its attempts on all servers."""
_RETRY_DELAY_FACTOR: Final = 6
"""How long an unreachable server is tried last, as a multiple of the time lost on the attempt."""
LIBRARY_MISSING_MESSAGE: Final = (
    "the LDAP library is not installed: install Ostraka's extra `ldap` on every machine"
)

T = TypeVar("T")


class Directory:
    """A process's access to the directory. It holds no thread or connection between requests."""

    def __init__(self) -> None:
        self._free_threads = asyncio.Semaphore(THREADS_MAX)
        self._request_count = 0
        self._retry_at: dict[ServerAddress, float] = {}
        """When each unreachable server returns to its place in the configured order."""

    async def run(
        self,
        settings: LdapSettings,
        now_ms: int,
        look_up: Callable[[DirectoryLookups], T],
        before_start: Callable[[], None] = lambda: None,
    ) -> T:
        """Return the result of `look_up`. Raises DirectoryError.

        `before_start` is called when a thread is free, and may raise an error to cancel the lookup.
        """
        if self._request_count >= THREADS_MAX + WAITING_REQUESTS_MAX:
            raise DirectoryUnreachable("too many requests are waiting for the directory")
        deadline = time.monotonic() + REQUEST_SECONDS_MAX
        self._request_count += 1
        try:
            async with asyncio.timeout(REQUEST_SECONDS_MAX):
                await self._free_threads.acquire()
                try:
                    before_start()
                    result = self._start_thread(
                        lambda: self._try_servers(settings, now_ms, deadline, look_up)
                    )
                except BaseException:
                    self._free_threads.release()
                    raise
                return await result
        except TimeoutError:
            raise DirectoryUnreachable(
                f"the directory did not respond within {REQUEST_SECONDS_MAX:g} seconds"
            ) from None
        finally:
            self._request_count -= 1

    def _start_thread(self, work: Callable[[], T]) -> asyncio.Future[T]:
        """Run `work` in a daemon thread, so that a hung server cannot delay the process's exit.

        The thread counts toward the limit until it ends, even if its caller has stopped waiting.
        """
        loop = asyncio.get_running_loop()
        future: asyncio.Future[T] = loop.create_future()

        def finish(settle: Callable[..., None], outcome: object) -> None:
            if not future.done():
                settle(outcome)
            self._free_threads.release()

        def run() -> None:
            outcome: tuple[Callable[..., None], object]
            try:
                outcome = future.set_result, work()
            except Exception as error:
                outcome = future.set_exception, error
            with contextlib.suppress(RuntimeError):  # the event loop has been closed
                loop.call_soon_threadsafe(finish, *outcome)

        threading.Thread(target=run, name="ldap", daemon=True).start()
        return future

    def _try_servers(
        self,
        settings: LdapSettings,
        now_ms: int,
        deadline: float,
        look_up: Callable[[DirectoryLookups], T],
    ) -> T:
        try:
            from gateway.ldap.connection import LdapConnection
        except ImportError:
            raise DirectoryError(LIBRARY_MISSING_MESSAGE) from None
        now = time.monotonic()
        retry_at = {each: max(self._retry_at.get(each, now), now) for each in settings.servers}
        reasons = []
        for address in sorted(settings.servers, key=retry_at.__getitem__):
            begun = time.monotonic()
            try:
                with contextlib.closing(LdapConnection(settings, address, deadline)) as connection:
                    connection.open()
                    return look_up(DirectoryLookups(connection, settings, now_ms))
            except InvalidUserEntry:
                raise
            except DirectoryError as error:
                reasons.append(str(error))
                if isinstance(error, DirectoryUnreachable):
                    now = time.monotonic()
                    retry_at[address] = now + (now - begun) * _RETRY_DELAY_FACTOR
                    self._retry_at = dict(retry_at)
            if time.monotonic() > deadline:
                break
        raise DirectoryError("; ".join(dict.fromkeys(reasons)))
