"""Records each drive's path, shard count and last-seen time, to show while it is offline."""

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
WRITE_INTERVAL_SECONDS = 600.0
"""How often the drives' last-seen times are saved while the set of online drives is unchanged."""


class LastSeenDrive(msgspec.Struct, frozen=True):
    """The state of a drive when it was last seen online."""

    path: str
    shards: int
    seen_ms: int
    device: int = 0
    capacity_bytes: int = 0
    """The drive's size. Together with `device`, it identifies the file system that it was on."""


LastSeenDrives = dict[str, LastSeenDrive]
"""Last-seen states by drive id in hexadecimal."""


async def read_last_seen(membership: Metastore) -> LastSeenDrives:
    """Read the stored last-seen state of all drives. Raises MetastoreUnavailable."""
    (found,) = await membership.get_many([KEY])
    try:
        return {} if found is None else msgspec.json.decode(found.value, type=LastSeenDrives)
    except msgspec.DecodeError, UnicodeDecodeError:
        return {}


class LastSeenRecorder:
    """The background job that records when each drive was last seen online.

    `placed` returns the ids of the drives in the cluster map. `named` returns the display name for
    a node and a drive path.
    """

    def __init__(
        self,
        membership: Metastore,
        nodes: Mapping[str, NodeInterface],
        clock: Clock,
        *,
        placed: Callable[[], frozenset[str]],
        named: Callable[[str, str], str],
    ) -> None:
        self._membership = membership
        self._nodes = nodes
        self._clock = clock
        self._mapped_drives = placed
        self._display_name = named
        self._last: LastSeenDrives | None = None
        self._online: frozenset[str] = frozenset()
        self._written_at = -WRITE_INTERVAL_SECONDS

    async def last_seen_states(self) -> LastSeenDrives:
        """Return the last-seen states, including unsaved ones. Raises MetastoreUnavailable."""
        return await read_last_seen(self._membership) if self._last is None else self._last

    async def poll(self) -> None:
        """Update the last-seen states in memory without saving. Raises MetastoreUnavailable."""
        await self._poll_drives()

    async def _poll_drives(self) -> frozenset[str]:
        """Update the last-seen states in memory, and return the ids of the online drives."""
        known = await self.last_seen_states()
        now_ms = self._clock.now_ms()
        seen = {
            report.drive.hex(): LastSeenDrive(
                self._display_name(name, report.path),
                report.shards,
                now_ms,
                report.device,
                report.capacity_bytes,
            )
            for name, report in await collect_drive_reports(self._nodes)
            if report.condition not in LOST and any(report.drive)
        }
        placed = self._mapped_drives()
        merged = (self._last or known) | seen
        self._last = {drive: one for drive, one in merged.items() if drive in placed}
        return frozenset(seen)

    async def work(self) -> None:
        """Poll the drives. Save the result periodically, and when the online drives change."""
        online = await self._poll_drives()
        now = self._clock.monotonic()
        if online == self._online and now - self._written_at < WRITE_INTERVAL_SECONDS:
            return
        await self._membership.txn(Txn((), (Put(KEY, msgspec.json.encode(self._last)),)))
        self._online, self._written_at = online, now

    async def finish(self) -> None:
        """Poll and save once more at shutdown, because a drive may be missing at the next start."""
        self._online = frozenset()
        with contextlib.suppress(MetastoreUnavailable, TimeoutError):
            async with asyncio.timeout(REPORT_TIMEOUT_SECONDS):
                await self.work()
