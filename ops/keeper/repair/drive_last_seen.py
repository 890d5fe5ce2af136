"""Remembers of every drive where it was, what it held and when it was last seen: for operators, once it is
away."""

import asyncio
import contextlib
from collections.abc import Callable, Mapping

import msgspec

from ops.store.drive_reports import REPORT_TIMEOUT_SECONDS, collect_drive_reports
from placement.errors import MetastoreUnavailable
from placement.membership.records import PROGRESS
from placement.metastore.interface import Metastore, Put, Txn
from placement.runtime.clock import Clock
from storage_node.interface import LOST, NodeInterface

NAME = "sightings"
KEY = PROGRESS + NAME.encode()
EVERY_SECONDS = 5.0
WRITE_SECONDS = 600.0
"""While no drive comes or goes, this is written down so often."""


class Sighting(msgspec.Struct, frozen=True):
    """A drive as it was when it was last seen in use."""

    path: str
    shards: int
    seen_ms: int
    device: int = 0
    capacity_bytes: int = 0
    """With `device`, this identifies the filesystem that the drive was on."""


Sightings = dict[str, Sighting]
"""By the drive's id in hexadecimal."""


async def read_sightings(metastore: Metastore) -> Sightings:
    """What was last written down. Raises MetastoreUnavailable."""
    (found,) = await metastore.get_many([KEY])
    try:
        return {} if found is None else msgspec.json.decode(found.value, type=Sightings)
    except msgspec.DecodeError:
        return {}


class DriveSightings:
    """The duty. `placed` tells the drives that are still expected; `named` how a drive of a node is
    called."""

    def __init__(
        self,
        metastore: Metastore,
        nodes: Mapping[str, NodeInterface],
        clock: Clock,
        *,
        placed: Callable[[], frozenset[str]],
        named: Callable[[str, str], str],
    ) -> None:
        self._metastore = metastore
        self._nodes = nodes
        self._clock = clock
        self._placed = placed
        self._named = named
        self._last: Sightings | None = None
        self._there: frozenset[str] = frozenset()
        self._written_at = -WRITE_SECONDS

    async def known(self) -> Sightings:
        """The newest, also what is not written down yet. Raises MetastoreUnavailable."""
        return await read_sightings(self._metastore) if self._last is None else self._last

    async def look(self) -> None:
        """Note which drives are online now, without recording it. Raises MetastoreUnavailable."""
        await self._look()

    async def _look(self) -> frozenset[str]:
        """Return the drives that are online."""
        known = await self.known()
        now_ms = self._clock.now_ms()
        seen = {
            report.drive.hex(): Sighting(
                self._named(name, report.path),
                report.shards,
                now_ms,
                report.device,
                report.capacity_bytes,
            )
            for name, report in await collect_drive_reports(self._nodes)
            if report.condition not in LOST and any(report.drive)
        }
        placed = self._placed()
        merged = (self._last or known) | seen
        self._last = {drive: one for drive, one in merged.items() if drive in placed}
        return frozenset(seen)

    async def work(self) -> None:
        """Look at the drives. Record the result when a drive came or went, and from time to time."""
        there = await self._look()
        now = self._clock.monotonic()
        if there == self._there and now - self._written_at < WRITE_SECONDS:
            return
        await self._metastore.txn(Txn((), (Put(KEY, msgspec.json.encode(self._last)),)))
        self._there, self._written_at = there, now

    async def finish(self) -> None:
        """A last look, of a process that stops in order: the next start may miss a drive."""
        self._there = frozenset()
        with contextlib.suppress(MetastoreUnavailable, TimeoutError):
            async with asyncio.timeout(REPORT_TIMEOUT_SECONDS):
                await self.work()
