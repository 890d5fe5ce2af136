"""Runs the agent's etcd maintenance: integrity, space and the choice of a leader.

These loops are independent of the agent's main loop, which needs an etcd that already serves
clients.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from ops.config.errors import ConfigError
from ops.errors import OperationFailed
from ops.machine.directory import MachineDirectory, MachineSettings, StateFile
from ops.machine.etcd.repair import MemberRepair
from ops.machine.etcd.slow_leader import transfer_leadership_if_slow
from ops.machine.etcd.space import SpaceMaintenance, needs_defragmentation
from ops.store.cluster_settings import etcd_options
from placement.errors import PlacementError
from placement.metastore.etcd import EtcdMetastore, MemberStatus
from placement.runtime.clock import SystemClock, SystemRandomness, pause_until_tick

CHECK_INTERVAL_SECONDS = 2.0
LEADER_CHECK_INTERVAL_SECONDS = 10.0
_URGENT_CHECK_INTERVAL_SECONDS: Final = 0.3
REPORT_AFTER_SECONDS = 10.0
"""A problem is logged only if it occurs again after this long. Most are transient."""
_REPORT_AGAIN_SECONDS: Final = 600.0
_IDLE_REVISIONS_MAX: Final = 100
_TRACKED_PROBLEMS_MAX: Final = 100
_Check = Callable[[Sequence[MemberStatus]], Awaitable[None]]
_log = logging.getLogger("ostraka.machine")


async def maintain_etcd(
    directory: MachineDirectory, settings: MachineSettings, state: StateFile
) -> None:
    """Check the integrity and the free space of etcd's members until cancelled."""
    clock = SystemClock()
    options = replace(
        etcd_options(directory.cluster_settings()), maintenance_ignores_hostnames=True
    )
    etcd = EtcdMetastore(options, clock=clock, randomness=SystemRandomness())
    repair = MemberRepair(directory, settings, etcd, clock, partial(state.update, etcd=None))
    space = SpaceMaintenance(settings.name, etcd, clock)
    try:
        async with asyncio.TaskGroup() as tasks:
            checks = MemberChecks(
                settings.name,
                etcd,
                tasks,
                is_member=lambda: state.current.etcd is not None,
                is_verifying=lambda: repair.is_verifying,
            )
            checks.start(repair.check, is_urgent=lambda: repair.is_verifying)
            checks.start(space.check)
            hand_over = partial(transfer_leadership_if_slow, settings.name, etcd)
            checks.start(hand_over, seconds=LEADER_CHECK_INTERVAL_SECONDS)
    finally:
        await etcd.close()


class MemberChecks:
    """Repeats checks next to the etcd member `name`, and gives them the status of all members."""

    def __init__(
        self,
        name: str,
        etcd: EtcdMetastore,
        tasks: asyncio.TaskGroup,
        *,
        is_member: Callable[[], bool] = lambda: True,
        is_verifying: Callable[[], bool] = lambda: False,
    ) -> None:
        self._name = name
        self._etcd = etcd
        self._tasks = tasks
        self._is_member = is_member
        self._is_verifying = is_verifying
        self._clock = SystemClock()
        self._members: list[MemberStatus] = []
        self._query: asyncio.Task[list[MemberStatus]] | None = None

    def start(
        self, check: _Check, *, is_urgent: Callable[[], bool] = lambda: False, seconds: float = 0
    ) -> None:
        """Repeat a check at this interval, or at the default one, until the task group ends."""
        self._tasks.create_task(self._repeat(check, is_urgent, seconds or CHECK_INTERVAL_SECONDS))

    async def _repeat(self, check: _Check, is_urgent: Callable[[], bool], seconds: float) -> None:
        problems = _ProblemLog(self._clock)
        while True:
            try:
                if self._is_member():
                    await check(await (self._query_members() if is_urgent() else self._statuses()))
            except (OperationFailed, PlacementError, ConfigError, ValueError, OSError) as error:
                problems.record_problem(str(error))
            pause = pause_until_tick(self._clock.monotonic(), seconds)
            await asyncio.sleep(_URGENT_CHECK_INTERVAL_SECONDS if is_urgent() else pause)

    async def _statuses(self) -> list[MemberStatus]:
        """Return the members' statuses. Checks that are due at the same tick share one query."""
        if self._query is None or self._query.done():
            self._query = self._tasks.create_task(self._query_members())
        return await self._query

    async def _query_members(self) -> list[MemberStatus]:
        """Query all members, unless this machine's member shows that there is nothing to do."""
        maintenance = self._etcd.maintenance
        own = next((m for m in self._members if m.name == self._name and m.is_healthy), None)
        if (
            own is None
            or self._is_verifying()
            or (
                own.leader
                and round(self._clock.monotonic()) % LEADER_CHECK_INTERVAL_SECONDS
                < CHECK_INTERVAL_SECONDS
            )
            or not is_member_idle(own, await maintenance.probe(own.address), self._members)
        ):
            self._members = await maintenance.statuses()
        return self._members


def is_member_idle(before: MemberStatus, now: MemberStatus, members: list[MemberStatus]) -> bool:
    """Return whether an etcd member is still a follower, or leads a healthy, idle cluster."""
    if (now.id, now.leader) != (before.id, before.leader) or not now.is_healthy:
        return False
    return not now.leader or (
        now.revision - before.revision <= _IDLE_REVISIONS_MAX
        and all(m.is_healthy for m in members)
        and not any(needs_defragmentation(m, may_repack=True) for m in (now, *members))
    )


class _ProblemLog:
    """Logs recurring etcd maintenance problems, each at most once in ten minutes."""

    def __init__(self, clock: SystemClock) -> None:
        self._clock = clock
        self._report_at: dict[str, float] = {}

    def record_problem(self, problem: str) -> None:
        now = self._clock.monotonic()
        if len(self._report_at) > _TRACKED_PROBLEMS_MAX:
            self._report_at.clear()
        if now >= self._report_at.setdefault(problem, now + REPORT_AFTER_SECONDS):
            self._report_at[problem] = now + _REPORT_AGAIN_SECONDS
            _log.warning("%s", problem)
