"""Takes drives out of the cluster map after a long absence, and back in when they return.

Nobody is put out while more than one failure domain is missing or shortly after, while the metadata
store is unwell, or where the rest could not hold the data. Absences are counted on this process's
monotonic clock, and only between two looks at a metadata store that answered. A drive that an operator
declared out, or was emptying, does not come back by itself.
"""

import logging
from collections.abc import Callable, Collection, Iterable
from typing import Any

from ops.store.map_store import MapStore
from placement.cluster_map import ClusterMap, DriveState
from placement.errors import MetastoreUnavailable
from placement.ids import DriveId
from placement.map_changes import MapChangeError, auto_out_blocker, mark_out, return_to_service
from placement.membership.records import DRIVES, DriveRecord, decode
from placement.membership.view import MembershipView
from placement.metastore.interface import Metastore, Range, prefix_end
from placement.runtime.clock import Clock
from storage_node.interface import LOST

GRACE_SECONDS = 600.0
SETTLED_SHARE = 0.1
"""Of the grace time: for so long a drive that was put out must be there again. And for so long after others
came back, the last ones are waited for: machines do not start equally fast."""
STEP_SECONDS_MAX = 5.0
"""What one look may add to an absence: a process that stood still saw nothing meanwhile."""
_GONE = frozenset(condition.value for condition in LOST)

log = logging.getLogger("ostraka.keeper.departures")


class Absences:
    """How long drives have been away (or back) without a break, as far as was seen."""

    def __init__(self) -> None:
        self._seconds: dict[DriveId, float] = {}
        self._seen_at: float | None = None

    def blind(self) -> None:
        """The metadata store did not answer: what was away before may be back, nobody knows."""
        self._seen_at = None

    def see(self, now: float, away: Iterable[DriveId]) -> None:
        """These drives, and no others, are away now."""
        step = 0.0 if self._seen_at is None else min(now - self._seen_at, STEP_SECONDS_MAX)
        self._seen_at = now
        self._seconds = {drive: self._seconds.get(drive, -step) + step for drive in away}

    def longer_than(self, seconds: float) -> frozenset[DriveId]:
        """Those away for at least so long."""
        return frozenset(drive for drive, away in self._seconds.items() if away >= seconds)

    @property
    def seconds(self) -> dict[DriveId, float]:
        """Of every drive that is away."""
        return dict(self._seconds)


class AbsentDrives:
    """The duty."""

    def __init__(
        self,
        metastore: Metastore,
        maps: MapStore,
        view: MembershipView,
        clock: Clock,
        grace_seconds: float = GRACE_SECONDS,
    ) -> None:
        self._metastore = metastore
        self._maps = maps
        self._view = view
        self._clock = clock
        self._grace_seconds = grace_seconds
        self._settled_seconds = grace_seconds * SETTLED_SHARE
        self._held_back_at = float("-inf")
        self._absences = Absences()
        self._returns = Absences()
        self._failed: frozenset[DriveId] = frozenset()
        self._said = ""
        self.put_out = 0
        self.taken_back = 0

    def waiting(self) -> frozenset[DriveId]:
        """Drives that are away and may still come back: their shards are not rebuilt elsewhere.
        One that its own node calls failed is not waited for."""
        return frozenset(self._absences.seconds) - self._failed

    def told(self) -> dict[str, Any]:
        """For operators."""
        return {
            "away": {d.hex(): round(s, 1) for d, s in self._absences.seconds.items()},
            "put_out": self.put_out,
            "taken_back": self.taken_back,
            "held_back": self._said,
        }

    async def work(self, *, decides: bool) -> None:
        """One look; a decision, if this keeper may decide."""
        try:
            now, _ = await self._maps.current()
            found = await self._metastore.range(Range(DRIVES, prefix_end(DRIVES)))
        except MetastoreUnavailable:
            self._absences.blind()
            self._returns.blind()
            raise
        if now is None:
            return
        there: set[DriveId] = set()
        failed: set[DriveId] = set()
        for kv in found.kvs:
            record = decode(DriveRecord, kv.value)
            (failed if record.condition in _GONE else there).add(DriveId(record.drive))
        self._failed = frozenset(failed)
        seen_at = self._clock.monotonic()
        self._absences.see(seen_at, _away(now, there))
        self._returns.see(seen_at, _back(now, there))
        if not decides:
            return
        if back := self._returns.longer_than(self._settled_seconds):
            await self._take_back(now, back)
        if lost := self._absences.longer_than(self._grace_seconds):
            await self._put_out(now, lost)

    async def _take_back(self, now: ClusterMap, back: frozenset[DriveId]) -> None:
        new = await self._change(now, lambda: return_to_service(now, back))
        if new is not None:
            self.taken_back += len(back)
            log.warning("epoch %d: back, and in use again: %s", new.epoch, _names(back))

    async def _put_out(self, now: ClusterMap, lost: frozenset[DriveId]) -> None:
        # Whoever is away counts, also within its grace time: two domains may be going.
        reason = auto_out_blocker(now, self._absences.seconds.keys())
        if reason is not None:
            if reason != self._said:
                log.warning("%d drives are away for long, but %s", len(lost), reason)
            self._said = reason
            self._held_back_at = self._clock.monotonic()
            return
        self._said = ""
        if self._clock.monotonic() - self._held_back_at < self._settled_seconds:
            return
        used = {drive.drive_id for drive in now.drives if drive.state is DriveState.UP}
        new = await self._change(now, lambda: mark_out(now, lost, auto_out=lost & used))
        if new is not None:
            self.put_out += len(lost)
            log.warning(
                "epoch %d: out after %.0f s: %s", new.epoch, self._grace_seconds, _names(lost)
            )

    async def _change(self, now: ClusterMap, made: Callable[[], ClusterMap]) -> ClusterMap | None:
        """The next map, if this one is still the newest; else it is decided anew with the next look."""

        def edit(current: ClusterMap) -> ClusterMap:
            if current != now:
                raise MapChangeError("the map changed meanwhile")
            return made()

        try:
            return await self._maps.change(edit)
        except MapChangeError:
            return None


def _away(now: ClusterMap, there: Collection[DriveId]) -> list[DriveId]:
    return [
        drive.drive_id
        for drive in now.drives
        if drive.state is not DriveState.OUT and drive.drive_id not in there
    ]


def _back(now: ClusterMap, there: Collection[DriveId]) -> list[DriveId]:
    return [drive.drive_id for drive in now.drives if drive.is_auto_out and drive.drive_id in there]


def _names(drives: Iterable[DriveId]) -> str:
    return ", ".join(sorted(drive.hex() for drive in drives))
