"""Keeps the copy in rounds: lists what may differ, copies it, and publishes how far it has come."""

import logging
import math
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from gateway.metadata import keys
from gateway.metadata.errors import SiteError
from gateway.metadata.records import encode
from gateway.metadata.sites.followed import OBJECT_FAMILIES
from gateway.metadata.sites.journal import Gap
from gateway.metadata.sites.offsite import OffsiteEntry, OffsiteProgress
from gateway.metadata.sites.records import Checkpoint, Comparison, ComparisonRequest, Position
from gateway.metadata.transactions.space_reserve import USE_RESERVE
from gateway.sites.exports import LocalClient
from ops.keeper.offsite.layout import CopyState, state_name
from ops.keeper.offsite.objects import ObjectMirror
from ops.keeper.offsite.provider import Provider
from ops.keeper.offsite.scan import SCAN_START, Scanner
from ops.keeper.offsite.settings import SettingsMirror
from ops.keeper.offsite.state_guard import CopyLost, StateGuard
from ops.keeper.sites.backlog import Backlog, DelayedTime, Work, work_key
from ops.keeper.sites.copy_tasks import ERROR_LENGTH_MAX, SCAN_TASKS_MAX, CopyTasks
from ops.keeper.sites.follower import BACKLOG_RECORDS_MAX
from ops.keeper.sites.local import LocalSite
from ops.keeper.sites.primary import Primary
from ops.keeper.tolerant_reads import try_decode
from ops.store.clients import Clients
from placement.metastore.interface import Put, Txn

PUBLISH_SECONDS = 5.0
"""How often a busy store checks and replaces the published state. Providers charge per request."""
IDLE_PUBLISH_SECONDS = 60.0
COMPARISON_INTERVAL_SECONDS = 7 * 86_400.0
RECHECK_SECONDS = 3600.0
"""The interval after faults, whose cause may have outlasted the comparison."""
_HAND_OVER_INTERVALS: Final = 3
COMPARISON_PAGE_SECONDS = 5.0

log = logging.getLogger("ostraka.offsite")


class Mirror:
    """Writes the copy during one term. Once it `has_ended`, a new one must continue."""

    def __init__(self, clients: Clients, site: LocalSite, entry: OffsiteEntry) -> None:
        self.site = site
        self.has_ended = False
        self._clock, self._saved = clients.clock, entry.progress
        self._source = Primary(LocalClient(site.context))
        # The state and the settings must not wait behind the objects.
        self._control = Provider(clients, entry.record, retries=1)
        self._bulk = Provider(clients, entry.record)
        self._settings = SettingsMirror(site, self._control)
        self._objects = ObjectMirror(
            site, self._source, self._bulk, self._note_difference, self._require_turn
        )
        self._scanner = Scanner(site, self._source, self._bulk, self._objects.data)
        self._objects.copied, self._different = self._saved.copied, self._saved.different
        self._listed = self._saved.checkpoint
        self._backlog = Backlog(self._listed, held_records_max=BACKLOG_RECORDS_MAX // 2)
        self._tasks = CopyTasks(site, self._backlog, self._objects.run)
        self._listed_time = DelayedTime(self._listed.time_ms)
        self._complete_time = DelayedTime(self._saved.complete_ms)
        state = CopyState(
            cluster_id=entry.record.cluster_id,
            region=entry.record.store_region,
            sequence=self._saved.sequence,
            copy_keys=(),
        )
        self._guard = StateGuard(self._control, self._settings, self._clock, state, PUBLISH_SECONDS)
        self._published_at = self._scanned_at = self._failed_at = -math.inf
        self._must_load_settings = self._must_publish = True
        self._began_at = self._clock.monotonic()

    async def close(self) -> None:
        await self._tasks.close()
        for each in (self._source, self._control, self._bulk):
            each.close()

    async def step(self) -> bool:
        """Run a round, and return whether the next one is due at once."""
        if self._seconds_since(self._failed_at) < PUBLISH_SECONDS:
            return False
        try:
            return await self._run_round()
        except SiteError as error:
            if isinstance(error, CopyLost):
                await self._start_resync(Position(), complete_ms=0, faults=1)
            self._failed_at, self._must_publish = self._clock.monotonic(), True
            await self._save(replace(self._saved, error=str(error)[:ERROR_LENGTH_MAX]))
            return False

    async def _run_round(self) -> bool:
        if self._must_load_settings:
            await self._check_state()
            self._different += await self._settings.load(self._guard.state.settings)
            self._must_load_settings = False
        has_more = await self._list_work()
        if self.has_ended:
            return True
        is_busy = (
            self._backlog.work or self._tasks.has_news or self._is_scanning(self._saved.checkpoint)
        )
        interval = PUBLISH_SECONDS if is_busy else IDLE_PUBLISH_SECONDS
        # A bucket's settings must be there before the objects that depend on them.
        self._must_publish |= self._settings.has_changed
        if self._must_publish or self._seconds_since(self._published_at) >= interval:
            await self._publish()
        for _ in range(2):  # the second time for the deletions that the first has found
            await self._tasks.run(self._backlog.start_due(self._clock.monotonic()))
        return has_more or bool(self._tasks)

    def _seconds_since(self, moment: float) -> float:
        return self._clock.monotonic() - moment

    @staticmethod
    def _is_scanning(checkpoint: Checkpoint) -> bool:
        return checkpoint.comparison is None or not checkpoint.comparison.ended_ms

    async def _list_work(self) -> bool:
        """Add a round of work to the backlog, and return whether there is more to list."""
        if self._backlog.count_records() >= BACKLOG_RECORDS_MAX:
            await self._settings.refresh((), 0, self._source.at.revision)
            return False
        before, page = self._listed, await self._source.list_changes(self._listed.position)
        if (changes := page.changes).gap is not None:
            is_intact = changes.gap is Gap.OVERFLOWED and not self._different
            await self._start_resync(
                changes.end, complete_ms=self._saved.complete_ms * is_intact, faults=self._different
            )
            return True
        self._add_changes(changes.changed)
        await self._settings.refresh(
            changes.changed, changes.end.revision, self._source.at.revision
        )
        time_ms = self._listed_time.update(changes.end.revision, changes.present, page.time_ms)
        self._listed = replace(before, position=changes.end, time_ms=time_ms)
        if len(self._tasks) < SCAN_TASKS_MAX:
            self._listed = replace(self._listed, comparison=await self._scan(before.comparison))
        self._backlog.end_round(self._listed)
        return (
            self._listed.comparison != before.comparison or changes.end.revision < changes.present
        )

    def _add_changes(self, record_keys: Iterable[bytes]) -> None:
        for key in record_keys:
            if key.startswith(OBJECT_FAMILIES):
                work = self._backlog.add(key)
                work.is_repair = self._backlog.work[work.key].is_repair = False

    async def _scan(self, last: Comparison | None) -> Comparison:
        """Advance the resync or the comparison by a page, or start one that is due."""
        scan = await self._start_if_due(last)
        is_unfinished = not scan.ended_ms or self._is_scanning(self._saved.checkpoint)
        self._objects.reads_all_data = scan.reads_all_data and is_unfinished
        is_paced = not (scan.is_requested or self._saved.is_resync or self._different)
        if scan is not last:
            self._must_load_settings = self._must_publish = True
            return scan
        if scan.ended_ms or (
            is_paced and self._seconds_since(self._scanned_at) < COMPARISON_PAGE_SECONDS
        ):
            return scan
        # An earlier writer continues until its next check of the state.
        if self._seconds_since(self._began_at) < _HAND_OVER_INTERVALS * PUBLISH_SECONDS:
            return scan
        await self._check_state()
        page = await self._scanner.scan_page(scan.next_key)
        self._scanned_at = self._clock.monotonic()
        self._different += page.unreadable
        for key in page.record_keys:
            earlier = self._backlog.work.get(work_key(key))
            self._backlog.add(key).is_repair = earlier is None or earlier.is_repair
        return replace(
            scan,
            next_key=page.next_key or b"",
            ended_ms=0 if page.next_key else self._clock.now_ms(),
            records=scan.records + len(page.record_keys),
        )

    async def _start_if_due(self, last: Comparison | None) -> Comparison:
        now_ms, done = self._clock.now_ms(), self._saved.last_comparison
        if last is None:
            return Comparison(
                started_ms=now_ms, next_key=SCAN_START, request=done.request if done else b""
            )
        if self._saved.is_resync or (last.ended_ms and last != self._saved.checkpoint.comparison):
            return last
        new = Comparison(started_ms=now_ms, next_key=SCAN_START, request=last.request)
        (found,) = await self.site.metastore.get_many([keys.OFFSITE_COMPARISON_REQUEST])
        if (request := try_decode(ComparisonRequest, found)) and request.token != last.request:
            return replace(
                new, request=request.token, is_requested=True, reads_all_data=request.reads_all_data
            )
        interval = RECHECK_SECONDS if done and done.different else COMPARISON_INTERVAL_SECONDS
        is_old = abs(now_ms - last.ended_ms) > 1000 * interval
        return new if last.ended_ms and (is_old or self._different) else last

    def _note_difference(self, work: Work) -> None:
        """Count a fault of the copy, unless a change may explain it."""
        is_listed = self._source.read_ahead <= self._listed.position.revision
        if work.is_repair and is_listed and not self._saved.is_resync:
            work.is_repair = False
            self._different += 1

    async def _start_resync(self, start: Position, *, complete_ms: int, faults: int) -> None:
        if not self._saved.is_resync:
            log.warning("comparing all objects with the offsite copy, which may lack changes")
        resync = OffsiteProgress(
            checkpoint=Checkpoint(position=start),
            complete_ms=complete_ms,
            different=faults,
            copied=self._objects.copied,
            last_comparison=self._saved.last_comparison,
        )
        if resync != replace(self._saved, error=""):
            self.has_ended = True
            await self._save(resync)

    async def _require_turn(self) -> None:
        await self._check_state()
        if not await self.site.is_in_term():
            raise SiteError("this keeper no longer writes the copy")

    async def _check_state(self) -> None:
        await self._guard.check(self._saved.sequence)

    async def _publish(self) -> None:
        """Write the state to the provider, and only then report it here."""
        await self._check_state()
        reached, self._tasks.has_news = self._backlog.advance(), False
        self._settings.drop_deleted_buckets(reached.position.revision)
        settings = await self._settings.upload()
        counted = self._different
        progress, services = self._describe_progress(reached), self.site.context.encryption
        self._guard.state = state = replace(
            self._guard.state,
            sequence=progress.sequence,
            copy_keys=self._control.cipher.keys,
            complete_ms=progress.complete_ms,
            settings=settings,
            encrypts_at_rest=self._guard.state.encrypts_at_rest
            or bool(services and services.at_rest),
        )
        await self._control.write_record(state_name(state.sequence), state)
        await self._save(progress)
        self._different -= counted - progress.different
        self._must_publish, self._published_at = False, self._clock.monotonic()

    def _describe_progress(self, reached: Checkpoint) -> OffsiteProgress:
        saved = self._saved
        failed = [
            *self._settings.errors.values(),
            *(w.error for w in self._backlog if w.has_failed),
        ]
        progress = replace(
            saved,
            checkpoint=reached,
            sequence=self._guard.state.sequence + 1,
            different=self._different,
            copied=self._objects.copied,
            waiting=len(self._backlog.work),
            failed=len(failed),
            failure=failed[0] if failed else "",
            error="",
        )
        if (scan := reached.comparison) and scan.ended_ms and scan != saved.checkpoint.comparison:
            result = replace(scan, different=self._different)
            progress = replace(progress, is_resync=False, different=0, last_comparison=result)
        if progress.different:
            return replace(progress, complete_ms=0)
        if progress.is_resync or self._settings.errors:
            return progress
        position = reached.position.revision
        awaited = max(self._source.read_ahead, self._settings.awaited_revision)
        return replace(
            progress, complete_ms=self._complete_time.update(position, awaited, reached.time_ms)
        )

    async def _save(self, progress: OffsiteProgress) -> None:
        if progress != self._saved:
            write = Put(keys.OFFSITE_PROGRESS, encode(progress))
            await self.site.commit(Txn((), (write, USE_RESERVE)))
            self._saved = progress
