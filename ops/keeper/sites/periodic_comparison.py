"""Paces the comparison that checks a standby without the journal, and queues its repairs."""

import asyncio
import logging
from typing import Final

from msgspec.structs import replace

from gateway.context import Context
from gateway.metadata import keys
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.sites.followed import WRITTEN_AT_BOTH_SITES
from gateway.metadata.sites.records import Comparison, ComparisonRequest
from ops.keeper.sites.backlog import Backlog, work_key
from ops.keeper.sites.comparison import PageComparison, compare_page, find_unreadable
from ops.keeper.sites.primary import Primary
from ops.keeper.sites.settings import COPY_ERRORS, SettingsCopier
from ops.keeper.tolerant_reads import try_decode
from placement.runtime.supervised_tasks import cancel_and_wait

INTERVAL_SECONDS = 86_400.0
REST_FACTOR = 4.0
"""The pause after each page, as a multiple of its duration. A requested comparison has none."""
_RETRY_SECONDS: Final = 5.0
_WAIT_SECONDS: Final = 0.2

log = logging.getLogger("ostraka.site")


class PeriodicComparison:
    """Advances a comparison by one page per call. Data is checked beside the other work."""

    def __init__(
        self, context: Context, primary: Primary, settings: SettingsCopier, backlog: Backlog
    ) -> None:
        self._context = context
        self._primary = primary
        self._settings = settings
        self._backlog = backlog
        self._checking: tuple[PageComparison, asyncio.Task[list[ObjectEntry]]] | None = None
        self._began_at = self._due_at = 0.0
        self.error = ""
        """Why the data cannot be checked at present."""

    async def close(self) -> None:
        checking, self._checking = self._checking, None
        await cancel_and_wait(checking and checking[1])

    async def step(self, last: Comparison | None, revision: int) -> Comparison:
        """Return the comparison's next state. The backlog has all changes up to `revision`."""
        clock = self._context.clock
        state = await self._start_if_due(last)
        if state.ended_ms or clock.monotonic() < self._due_at:
            return state
        if self._checking is None:
            self._began_at, busy = clock.monotonic(), set(self._backlog.work)
            page = await compare_page(self._context, self._primary, self._settings, state.next_key)
            if self._primary.at.revision != revision:  # changes could explain a difference
                return state
            page.different[:] = [key for key in page.different if work_key(key) not in busy]
            for key in page.different:
                self._backlog.add(key).is_repair = not key.startswith(WRITTEN_AT_BOTH_SITES)
            check = find_unreadable(self._context, page.equal, reads_all_data=state.reads_all_data)
            self._checking = page, asyncio.create_task(check)
        page, task = self._checking
        if not (await asyncio.wait([task], timeout=_WAIT_SECONDS))[0]:
            return state
        self._checking, now = None, clock.monotonic()
        try:
            lost, self.error = task.result(), ""
        except COPY_ERRORS as error:
            self.error, self._due_at = str(error), now + _RETRY_SECONDS
            return state
        self._due_at = now + (0 if state.is_requested else REST_FACTOR * (now - self._began_at))
        return self._finish_page(state, page, lost)

    def _finish_page(
        self, state: Comparison, page: PageComparison, lost: list[ObjectEntry]
    ) -> Comparison:
        for version in lost:
            self._backlog.add(version.record_key).lost_groups.add(version.record.group)
            self._backlog.add(keys.version(work_key(version.record_key), version.record.order))
        different = [key for key in page.different if not key.startswith(WRITTEN_AT_BOTH_SITES)]
        if wrong := [*different, *(version.record_key for version in lost)]:
            log.warning(
                "copying %d different or unreadable records, such as %r", len(wrong), wrong[0]
            )
        return replace(
            state,
            next_key=page.next_key or b"",
            ended_ms=0 if page.next_key else self._context.clock.now_ms(),
            records=state.records + page.record_count,
            different=state.different + len(different),
            unreadable=state.unreadable + len(lost),
        )

    async def _start_if_due(self, last: Comparison | None) -> Comparison:
        now_ms = self._context.clock.now_ms()
        (found,) = await self._context.metadata.metastore.get_many([keys.COMPARISON_REQUEST])
        request = try_decode(ComparisonRequest, found)
        if request is not None and (last is None or last.request != request.token):
            await self.close()
            self._due_at = 0.0
            return Comparison(
                started_ms=now_ms,
                request=request.token,
                is_requested=True,
                reads_all_data=request.reads_all_data,
            )
        if last is None or (
            last.ended_ms and abs(now_ms - last.ended_ms) > 1000 * INTERVAL_SECONDS
        ):
            return Comparison(started_ms=now_ms, request=last.request if last else b"")
        return last
