"""The clock of gateways and keepers, which share the store's time through one record.

One keeper compares the time with the wall clock and writes the record. Every process polls it,
because two reads bound the age of a new record, and the event of a watch can be arbitrarily late.
A watch only lets a process skip polls while the time agrees with its wall clock.
"""

import asyncio
import logging
import math
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from gateway.metadata import keys
from gateway.metadata.records import RecordError, decode, encode
from gateway.metadata.transactions.space_reserve import USE_RESERVE
from ops.store.drive_rest import should_let_drives_idle
from ops.store.time import rules
from ops.store.time.rules import SECOND_NS, TOLERANCE_NS, StoreTime
from placement.errors import MetastoreUnavailable, PeerUnavailable, PlacementError
from placement.metastore.interface import Metastore, Put, Txn, key_unchanged_condition
from placement.metastore.key_watch import KeyWatch
from placement.runtime.attempts import Attempts
from placement.runtime.clock import Clock, SystemClock, SystemRandomness, pause_until_tick
from placement.runtime.paths import path_exists
from placement.runtime.supervised_tasks import cancel_and_wait, start_restarting_task
from placement.runtime.system_calls import open_uptime_clock
from storage_node.drive.recovery import read_boot_id
from storage_node.interface import NodeInterface

POLL_SECONDS = 2.0
SAVE_INTERVAL_NS: Final = 60 * SECOND_NS
NODE_TIMEOUT_SECONDS: Final = 1.0
COMPARED_CLOCKS_MAX: Final = 7
"""The number of machines whose clocks are compared."""

log = logging.getLogger("ostraka.time")


class MachineClocks:
    """This machine's wall clock and its uptime, which includes the time spent suspended.

    Processes with the same `boot_id` see the same uptime.
    """

    def __init__(self) -> None:
        self.wall_ns: Callable[[], int] = SystemClock.now_ns
        self.uptime_ns: Callable[[], int] = open_uptime_clock()
        self.boot_id = read_boot_id() or SystemRandomness().token(16).hex()
        if path_exists(offsets := Path("/proc/self/timens_offsets")):  # a container's own uptime
            self.boot_id = " ".join((self.boot_id, *offsets.read_text().split()))


class StoreClock(Clock):
    """The `Clock` that tells the store's time. It keeps running while the metadata is unavailable.

    In a cluster, `machine_nodes` returns one node of each machine. The median of their clocks then
    counts as the wall clock that the store follows.
    """

    monotonic = staticmethod(time.monotonic)

    def __init__(
        self,
        metastore: Metastore,
        machine: MachineClocks,
        machine_nodes: Callable[[], Sequence[NodeInterface]] | None = None,
    ) -> None:
        self._metastore = metastore
        self._machine_nodes = machine_nodes
        self._wall_ns, self._uptime_ns = machine.wall_ns, machine.uptime_ns
        uptime_ns, wall_ns = self._uptime_ns(), self._wall_ns()
        self._state = StoreTime(
            boot_id=machine.boot_id, uptime_ns=uptime_ns, time_ns=wall_ns, steady_since_ns=wall_ns
        )
        self._stored = b""
        self._read_at_ns: int | None = None
        """The uptime at the start of the last successful read."""
        self._save_at_ns = 0
        self._watch = KeyWatch(metastore, self, prefixes=[keys.STORE_TIME])
        self._lock = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None

    def now_ns(self) -> int:
        state, wall_ns = self._state, self._wall_ns()
        time_ns = self._uptime_ns() - state.uptime_ns + state.time_ns
        return wall_ns if abs(wall_ns - time_ns) <= TOLERANCE_NS else time_ns

    def machine_ns(self) -> int:
        return self._wall_ns()

    def confirmed_ns(self) -> int:
        return min(self.now_ns() - self._state.unconfirmed_ns, self._wall_ns())

    def latest_date_ms(self, date_ms: int) -> int:
        # Dates are rounded down, so take the end of the millisecond.
        return rules.latest_date_ns(self._state.steps, date_ms * 10**6 + 999_999) // 10**6

    def cutoff_us(self, age_seconds: int) -> int:
        time_ns = super().cutoff_us(age_seconds) * 1000
        return rules.earliest_date_ns(self._state.steps, time_ns) // 1000

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    @property
    def state(self) -> StoreTime:
        return rules.advance_to_uptime(self._state, self._uptime_ns())

    async def start(self) -> None:
        """Read the store's time, and keep following it. Raises MetastoreUnavailable."""
        await self.refresh()
        self._task = start_restarting_task(self._poll, self, "store time")

    async def close(self) -> None:
        await cancel_and_wait(self._task)
        await self._watch.close()

    async def refresh(self) -> None:
        async with self._lock:
            await self._read()

    async def work(self) -> None:
        """Compare the store's time with the wall clock, and save any change. A keeper runs this."""
        state = self.state
        # Under `serve`, every commit writes to the drives.
        is_resting = (
            self._machine_nodes is None and self._save_at_ns and should_let_drives_idle(self)
        )
        can_wait = is_resting or state.uptime_ns < self._save_at_ns
        if can_wait and rules.track_wall_clock(state, self._wall_ns()) == state:
            return
        async with self._lock:
            revision = await self._read()
            jump_ns, old = await self._measure_jump_ns(), self.state
            new = old if jump_ns is None else rules.track_wall_clock(old, old.time_ns + jump_ns)
            if new != old or old.uptime_ns >= self._save_at_ns:
                await self._save(old, new, revision)

    async def confirm(self) -> None:
        """Accept the wall clock as right. Raises MetastoreUnavailable or PeerUnavailable."""
        attempts = Attempts(MetastoreUnavailable("the store's time keeps changing: try again"))
        async with self._lock:
            while await attempts.next():
                revision = await self._read()
                jump_ns, old = await self.measure_wall_clock_lead_ns(), self.state
                if await self._save(
                    old, rules.confirm_wall_clock(old, old.time_ns + jump_ns), revision
                ):
                    return

    async def measure_wall_clock_lead_ns(self) -> int:
        """Return how far the wall clock is ahead of the store's time. Raises PeerUnavailable."""
        if (jump_ns := await self._measure_jump_ns()) is None:
            raise PeerUnavailable("the clocks of most machines cannot be read: start their nodes")
        return jump_ns

    async def _measure_jump_ns(self, expected_ns: int = 0) -> int | None:
        """Return how far the wall clock is ahead, or None unless most machines respond."""
        if self._machine_nodes is None:
            return self._wall_ns() - self.state.time_ns
        nodes = self._machine_nodes()[:COMPARED_CLOCKS_MAX]
        offsets = await asyncio.gather(*map(self._measure_node_ns, nodes))
        known = [each for each in offsets if each is not None]
        return rules.majority_offset_ns(known, len(nodes), expected_ns)

    async def _measure_node_ns(self, node: NodeInterface) -> int | None:
        try:
            async with asyncio.timeout(NODE_TIMEOUT_SECONDS):
                now_ms: int = (await node.stats()).get("now_ms", 0)  # type: ignore[attr-defined]
        except (PlacementError, TimeoutError) as error:
            log.debug("cannot read the clock of a node: %r", error)
            return None
        return now_ms * 10**6 - self.state.time_ns if now_ms else None

    async def _poll(self) -> None:
        polled_at = -math.inf
        while True:
            await self.sleep(pause_until_tick(self.monotonic(), POLL_SECONDS))
            state, began = self.state, self.monotonic()
            is_off = abs(self._wall_ns() - state.time_ns) > TOLERANCE_NS
            may_step = is_off or state.jump_ns or state.unconfirmed_ns
            try:
                if may_step or not self._watch.can_skip_poll(polled_at):
                    await self.refresh()
                    polled_at = began
            except PlacementError as error:
                log.debug("cannot read the store's time: %s", error)

    async def _read(self) -> int:
        """Read the stored time record, adopt it if it has changed, and return its revision."""
        began_ns = self._uptime_ns()
        (found,) = await self._metastore.get_many([keys.STORE_TIME])
        if found is not None and found.value != self._stored:
            try:
                self._state = await self._adopt_saved_time(decode(StoreTime, found.value))
            except RecordError as error:
                log.warning("the keeper will replace the record of the store's time: %s", error)
            self._stored = found.value
        self._read_at_ns = began_ns
        return 0 if found is None else found.mod_revision

    async def _adopt_saved_time(self, saved: StoreTime) -> StoreTime:
        own = self.state
        if saved.sequence <= own.sequence:  # restored from a backup
            return replace(own, sequence=saved.sequence)
        if saved.boot_id == own.boot_id and saved.uptime_ns <= own.uptime_ns:
            return saved
        if self._read_at_ns is None:
            jump_ns = await self._measure_jump_ns(expected_ns=saved.time_ns - own.time_ns)
            return rules.resume_after_reboot(saved, own, own.time_ns + (jump_ns or 0))
        return rules.adopt_peer_time(saved, own, self._wall_ns(), own.uptime_ns - self._read_at_ns)

    async def _save(self, old: StoreTime, new: StoreTime, revision: int) -> bool:
        new = replace(new, sequence=old.sequence + 1)
        stored = encode(new)
        writes = (Put(keys.STORE_TIME, stored), USE_RESERVE)
        unchanged = key_unchanged_condition(keys.STORE_TIME, revision)
        if not (await self._metastore.txn(Txn((unchanged,), writes))).succeeded:
            return False
        self._state, self._stored, self._save_at_ns = new, stored, new.uptime_ns + SAVE_INTERVAL_NS
        if step_ns := new.time_ns - old.time_ns:
            log.warning("the store's time follows the clock by %+.0f s", step_ns / SECOND_NS)
        elif new.jump_ns != old.jump_ns:
            log.warning("the clock is now %+.0f s from the store's time", new.jump_ns / SECOND_NS)
        return True
