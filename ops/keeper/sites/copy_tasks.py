"""Runs a backlog's work on objects as tasks, and records how each has ended."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from gateway.metadata import keys
from ops.keeper.sites.backlog import Backlog, Work
from ops.keeper.sites.local import LocalSite
from ops.keeper.sites.settings import COPY_ERRORS
from placement.runtime.progress import note_progress
from placement.runtime.supervised_tasks import cancel_all

ERROR_LENGTH_MAX: Final = 1500
SCAN_TASKS_MAX: Final = 1500
"""A resync or comparison reads its next page only while fewer objects are being copied."""
_WAIT_SECONDS: Final = 0.2

log = logging.getLogger("ostraka.site")


class Unsettled(Exception):
    """The work is done, but a late write could undo it until a monotonic time."""

    def __init__(self, until: float) -> None:
        self.until = until


def describe_failure(site: LocalSite, key: bytes, error: Exception) -> str:
    """Return the name of the object or setting with this record key, and the error."""
    name = key.decode(errors="backslashreplace")
    if key.startswith(keys.OBJECTS):
        bucket = site.bucket_names.get(key[2:10], key[2:10].hex())
        name = f"{bucket}/{keys.s3_key_of_record_key(key).decode(errors='replace')}"
    return f"{name}: {str(error) or type(error).__name__}"[:ERROR_LENGTH_MAX]


class CopyTasks:
    """The running copies. `copy` does one stage, and returns whether deletions are left."""

    def __init__(
        self, site: LocalSite, backlog: Backlog, copy: Callable[[Work], Awaitable[bool]]
    ) -> None:
        self._site = site
        self._backlog = backlog
        self._copy = copy
        self._tasks: set[asyncio.Task[None]] = set()
        self.has_news = False
        """Set when work has finished. The owner resets it."""

    def __len__(self) -> int:
        return len(self._tasks)

    async def close(self) -> None:
        await cancel_all(tuple(self._tasks))

    async def run(self, works: Iterable[Work]) -> None:
        """Start the works, and wait briefly for all tasks."""
        for work in works:
            task = asyncio.create_task(self._run_one(work))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=_WAIT_SECONDS)

    async def _run_one(self, work: Work) -> None:
        try:
            if await self._copy(work):
                self._backlog.postpone_deletions(work)
            else:
                self.end(work, None)
        except Unsettled as unsettled:
            self._backlog.repeat(work, unsettled.until)
        except Exception as error:
            self.end(work, error)

    def end(self, work: Work, error: Exception | None) -> None:
        if error is None:
            self._backlog.finish(work)
            self.has_news = True
            note_progress()
            return
        had_failed, text = work.has_failed, describe_failure(self._site, work.key, error)
        self._backlog.fail(work, text, self._site.context.clock.monotonic())
        if not isinstance(error, COPY_ERRORS) and not had_failed:
            log.error("cannot copy %r", text, exc_info=error)
        elif work.has_failed and not had_failed:
            log.warning("cannot copy %r", text)
