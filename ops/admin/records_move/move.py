"""Moves the metadata to PostgreSQL: copy, compare, announce, switch, and apply the last changes."""

import logging
import math
from collections.abc import Awaitable, Callable

import msgspec

from gateway.metadata import keys
from ops.admin.records_move.copying import CopyMismatch, MetadataCopier
from ops.admin.records_move.etcd_marks import POINTER_TO_UNREADABLE_MAP, UNREADABLE_MAP
from ops.admin.records_move.progress import MoveProgress, Step, publish_progress
from placement.errors import RevisionCompacted
from placement.membership.location import (
    LOCATION_TTL_SECONDS,
    Location,
    MetadataMoveRecord,
    MovePhase,
    read_location,
)
from placement.membership.records import METADATA_LOCATION_KEY, encode
from placement.metastore.interface import (
    Compare,
    Metastore,
    Put,
    Range,
    Txn,
    key_unchanged_condition,
    key_unchanged_since_read_condition,
)
from placement.metastore.postgres.loading import DatabaseLoader
from placement.runtime.clock import Clock, Randomness

REPORT_INTERVAL_SECONDS = 1.0
BLOCKED_RETRY_SECONDS = 5.0
"""The interval between checks of whether all processes are able to switch to PostgreSQL."""
_IDLE_WAIT_SECONDS = 0.1
_LAG_SECONDS_MAX = 1.0
"""The copy's maximum lag at the switch to PostgreSQL. Writes pause until it has caught up."""
_CLOCK_DRIFT_MARGIN = 1.2
"""The factor that lengthens the wait before the switch to PostgreSQL, to allow for clock drift."""
log = logging.getLogger("ostraka.metadata")

FindBlocker = Callable[[], Awaitable[str]]
"""A function that returns why some process cannot switch to PostgreSQL, or "" if all can."""


class MoveSuperseded(Exception):
    """The metadata move was canceled, or another keeper has advanced it to a later phase."""


class MetadataMove:
    """One attempt to move the metadata from etcd to PostgreSQL, from the phase in `location`."""

    def __init__(
        self,
        etcd: Metastore,
        loader: DatabaseLoader,
        location: Location,
        find_blocker: FindBlocker,
        clock: Clock,
        randomness: Randomness,
    ) -> None:
        assert location.record is not None
        self._etcd = etcd
        self._record, self._revision = location.record, location.revision
        self._find_blocker = find_blocker
        self._clock = clock
        self._copy = MetadataCopier(etcd, loader, self._record.move_id, randomness.token(8))
        if self._record.phase is MovePhase.SWITCHED:
            self._copy.remember_map_pointer(self._record.map_pointer)
        self._blocker = ""
        self._reported_at = -math.inf
        self._published: MoveProgress | None = None

    async def run(self) -> int:
        """Move the metadata to PostgreSQL, and return the last etcd revision that was copied.

        Raises MoveSuperseded, CopyMismatch and MetastoreUnavailable.
        """
        copy = self._copy
        try:
            if self._record.phase is MovePhase.ANNOUNCED:  # spare the clients their extra reads
                await self._enter_phase(MovePhase.REQUESTED)
            # etcd may have been restored since the last attempt, with other changes at the same
            # revisions.
            await copy.resume(verify_again=self._record.phase is not MovePhase.SWITCHED)
            while not copy.state.is_complete:
                try:
                    await self._copy_and_switch()
                except RevisionCompacted:
                    log.warning("etcd no longer has the changes since the copy: copying again")
                    await copy.restart()
            return copy.state.revision
        except CopyMismatch:
            await copy.restart()
            raise
        finally:
            await copy.close()

    async def _copy_and_switch(self) -> None:
        while not self._copy.state.is_verified:
            await self._step()
        if self._record.phase is not MovePhase.SWITCHED:
            await self._wait_until_unblocked()
            await self._enter_phase(MovePhase.ANNOUNCED)
            await self._copy_changes_for(LOCATION_TTL_SECONDS * _CLOCK_DRIFT_MARGIN)
            await self._switch_to_database()
        await self._copy_changes_up_to(self._revision)
        await self._copy.complete()

    async def _wait_until_unblocked(self) -> None:
        while blocker := await self._find_blocker():
            if blocker != self._blocker:
                log.warning("the records are copied, but the switch has to wait. %s", blocker)
            self._blocker = blocker
            await self._copy_changes_for(BLOCKED_RETRY_SECONDS)
        self._blocker = ""

    async def _switch_to_database(self) -> None:
        while self._record.phase is not MovePhase.SWITCHED:
            began = self._clock.monotonic()
            found = await self._etcd.range(Range(keys.MAP_CURRENT))
            await self._copy_changes_up_to(found.revision)
            if self._clock.monotonic() - began <= _LAG_SECONDS_MAX:
                pointer = found.kvs[0] if found.kvs else None
                await self._save_location(
                    msgspec.structs.replace(
                        self._record, phase=MovePhase.SWITCHED, map_pointer=pointer
                    ),
                    (key_unchanged_since_read_condition(keys.MAP_CURRENT, pointer),),
                    (UNREADABLE_MAP, POINTER_TO_UNREADABLE_MAP),
                )
        self._copy.remember_map_pointer(self._record.map_pointer)

    async def _enter_phase(self, phase: MovePhase) -> None:
        await self._save_location(msgspec.structs.replace(self._record, phase=phase))

    async def _save_location(
        self,
        record: MetadataMoveRecord,
        compares: tuple[Compare, ...] = (),
        puts: tuple[Put, ...] = (),
    ) -> None:
        """Store the location of the metadata. Raises MoveSuperseded if a comparison fails."""
        unchanged = key_unchanged_condition(METADATA_LOCATION_KEY, self._revision)
        result = await self._etcd.txn(
            Txn((unchanged, *compares), (Put(METADATA_LOCATION_KEY, encode(record)), *puts))
        )
        if result.succeeded:
            self._record, self._revision = record, result.revision
        else:
            await self._require_same_location()

    async def _require_same_location(self) -> None:
        if (await read_location(self._etcd)).revision != self._revision:
            raise MoveSuperseded

    async def _copy_changes_for(self, seconds: float) -> None:
        end = self._clock.monotonic() + seconds
        while (left := end - self._clock.monotonic()) > 0:
            await self._step(min(left, _IDLE_WAIT_SECONDS))

    async def _copy_changes_up_to(self, revision: int) -> None:
        while self._copy.state.revision < revision:
            await self._step()

    async def _step(self, idle_seconds: float = _IDLE_WAIT_SECONDS) -> None:
        await self._copy.step(idle_seconds)
        if self._clock.monotonic() - self._reported_at >= REPORT_INTERVAL_SECONDS:
            self._reported_at = self._clock.monotonic()
            await self._require_same_location()
            await self._publish_progress()

    async def _publish_progress(self) -> None:
        state = self._copy.state
        step: Step = "waiting" if self._blocker else "switching"
        if not state.is_verified:
            step = "verifying" if state.position is None else "copying"
        progress = MoveProgress(
            step=step, copied=state.copied, verified=self._copy.verified, reason=self._blocker
        )
        if progress != self._published:
            await publish_progress(self._etcd, state.move_id, progress)
            self._published = progress
