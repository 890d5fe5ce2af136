"""Keeps a new etcd member from copying a damaged leader, with which it would form a majority."""

import math
from collections.abc import Sequence
from typing import Final

from ops.errors import OperationFailed
from ops.machine.directory import MachineDirectory, StateFile
from ops.machine.etcd.comparison import MemberComparison, compare_members, voting_members
from ops.runtime.documentation import page_path
from placement.metastore.etcd import Alarm, AlarmKind, EtcdMetastore, MemberStatus
from placement.runtime.clock import Clock

_RETRY_SECONDS_MAX: Final = 60.0
_TURN_SECONDS: Final = 30.0
_RETRY_MESSAGE: Final = "this machine's last attempt to join etcd failed, and it will try again"
_WAITING_MESSAGE: Final = (
    "this machine's etcd member joins when the other members are shown to hold the same data."
    f' See "Corruption" in {page_path("etcd.md")}'
)


def revoke_unused_admission(directory: MachineDirectory) -> None:
    """Make a learner that has never run wait for a new comparison. Call this before etcd starts."""
    state = StateFile(directory)
    start = state.current.etcd
    if start and start.state == "existing" and not (start.has_run or directory.has_etcd_data()):
        state.update(etcd=None)


class MemberAdmission:
    """Decides whether this machine may add and start a learner."""

    def __init__(self, etcd: EtcdMetastore, clock: Clock) -> None:
        self._etcd = etcd
        self._clock = clock
        self._retry_at = self._retry_seconds = 0.0
        self._removal_due_since = math.inf
        self._did_members_agree = False

    def require_ready(self, members: Sequence[MemberStatus]) -> None:
        """Raise OperationFailed during a CORRUPT alarm, or soon after a failed attempt to join."""
        has_alarm = any(alarm.kind is AlarmKind.CORRUPT for one in members for alarm in one.alarms)
        if has_alarm:
            raise OperationFailed(_WAITING_MESSAGE)
        if self._clock.monotonic() < self._retry_at:
            raise OperationFailed(_RETRY_MESSAGE if self._did_members_agree else _WAITING_MESSAGE)

    def record_no_removal_due(self) -> None:
        if self._removal_due_since != math.inf:  # the vacancy must not wait for earlier rejections
            self._retry_at = self._retry_seconds = 0.0
        self._removal_due_since = math.inf

    async def verify_before_removal(self, rank: int) -> None:
        """Raise OperationFailed if an offline member may be needed to settle a dispute.

        All spare machines want to replace it at once, and each comparison pauses the members. So
        they take turns: `rank` is the number of machines that go first.
        """
        now = self._clock.monotonic()
        self._removal_due_since = min(self._removal_due_since, now)
        if now < self._removal_due_since + rank * _TURN_SECONDS:
            raise OperationFailed("another machine is expected to replace an offline etcd member")
        if not await self._is_leader_intact():
            raise OperationFailed(_WAITING_MESSAGE)

    async def verify_leader(self, learner_id: int) -> None:
        """Remove the unstarted learner and raise OperationFailed, unless the leader is intact.

        The learner is added first because etcd allows only one, so only one machine pauses the
        members with a comparison. It cannot stay, because it would block their repair.
        """
        if not await self._is_leader_intact():
            await self._etcd.member_api.remove(learner_id)
            raise OperationFailed(_WAITING_MESSAGE)
        self._retry_at = self._retry_seconds = 0.0

    async def _is_leader_intact(self) -> bool:
        """Compare the members, and raise etcd's CORRUPT alarm if they differ."""
        maintenance = self._etcd.maintenance
        members = await maintenance.statuses()
        leaders = {member.id for member in members if member.leader}
        if leaders and len(voting_members(members)) == 1:
            return True
        result = await compare_members(maintenance, members) if leaders else MemberComparison()
        # Back off after a success too, because etcd may reject the change that follows it.
        self._retry_seconds = min(self._retry_seconds * 2 + 0.5, _RETRY_SECONDS_MAX)
        self._retry_at = self._clock.monotonic() + self._retry_seconds
        self._did_members_agree = bool(
            result.majority and leaders <= result.majority and not result.outliers
        )
        if self._did_members_agree:
            return True
        if result.disputed or result.outliers:
            # The leader's machine then replaces the damaged member, if it can be identified.
            await maintenance.raise_alarm(Alarm(AlarmKind.CORRUPT, 0))
        return False
