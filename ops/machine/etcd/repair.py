"""Verifies this machine's etcd member after each start, and removes a damaged member so that it is
replaced.

Removing or stopping it is the only step taken here. The agent then finds that its machine has no
member, moves the old data aside, joins as a learner and is promoted (membership.py). So there is no
progress to record, and a machine that is killed during a replacement continues it at its next start.
"""

import math
import shutil
from collections.abc import Callable, Sequence
from typing import Final

from ops.errors import OperationFailed
from ops.machine.directory import MachineDirectory, MachineSettings
from ops.machine.etcd.comparison import MemberComparison, compare_members, voting_members
from ops.machine.etcd.crashes import CrashRecord, ExitCause, read_crashes
from ops.machine.etcd.gate import ClientGate
from ops.machine.etcd.program import require_compatible_program
from ops.processes.output import print_status
from ops.runtime.documentation import page_path
from placement.metastore.etcd import AlarmKind, EtcdMetastore, MemberStatus
from placement.runtime.clock import Clock

CRASHES_BEFORE_REPLACEMENT: Final = 3
_UNRESPONSIVE_SECONDS_MAX: Final = 300.0
"""How long a started member may fail to respond while the other members have a leader."""
_STUCK_AFTER_MISMATCH_SECONDS: Final = 20.0
"""How long a started etcd member may fail to respond if its last start found differing data."""
_MISMATCHES_BEFORE_REMOVAL: Final = 3
"""The number of consecutive comparisons that a member must fail before it is removed."""
_RETRY_SECONDS_MAX: Final = 30.0
_SPARE_DISK_BYTES: Final = 256 << 20
"""Disk space that a new member needs besides its database. etcd preallocates two 64 MB log files."""
_NO_MAJORITY_MESSAGE: Final = (
    "etcd's members hold different data and no majority agrees, so the damaged member cannot be identified. Start"
    ' all machines that are offline. If that is impossible, see "No majority" in'
    f" {page_path('etcd.md')}"
)


class MemberRepair:
    """Verifies one machine's etcd member, and removes members whose data is damaged."""

    def __init__(
        self,
        directory: MachineDirectory,
        settings: MachineSettings,
        etcd: EtcdMetastore,
        clock: Clock,
        stop_member: Callable[[], None],
    ) -> None:
        self._stop_member = stop_member
        self._directory = directory
        self._settings = settings
        self._etcd = etcd
        self._clock = clock
        self._gate = ClientGate(directory)
        self._crashes_seen = read_crashes(directory).count
        self._differences: dict[int, int] = {}
        """The number of consecutive comparisons that each member has failed, by member id."""
        self._online: set[int] = set()
        self._announced_id = 0
        self._compare_at = 0.0
        self._retry_seconds = 0.0
        self._closure: bytes | None = None
        self._stuck_since = math.inf

    @property
    def is_verifying(self) -> bool:
        """Whether this machine's etcd member rejects clients until its data has been verified."""
        return self._closure is not None

    async def check(self, members: Sequence[MemberStatus]) -> None:
        """Verify or replace etcd members, one step at a time. Raises OperationFailed with
        advice.
        """
        peer_url, name = self._settings.etcd_url("etcd peers"), self._settings.name
        own = next((m for m in members if m.name == name), None) or next(
            (m for m in members if peer_url in m.peer_urls), None
        )
        if self._directory.has_etcd_data():
            self._gate.close_if_damaged(self._clock.now_ns())
        closure = self._gate.current_block_id()
        is_stale = closure != self._closure  # the status may describe the previous etcd process
        if is_stale:
            self._closure, self._compare_at, self._retry_seconds = closure, 0.0, 0.0
        crashes = read_crashes(self._directory)
        self._crashes_seen = min(self._crashes_seen, crashes.count)
        is_starting = own is not None and not own.reachable and closure is not None
        if not (is_starting and any(member.has_leader for member in members)):
            self._stuck_since = math.inf
        elif is_stale or self._stuck_since == math.inf:
            self._stuck_since = self._clock.monotonic()
        if own is not None and not own.reachable:
            await self._remove_member_if_failing(own, members, crashes)
            return
        if own is None or own.learner or is_stale:
            return
        has_alarm = own.leader and any(alarm.kind is AlarmKind.CORRUPT for alarm in own.alarms)
        if closure is not None or has_alarm:
            await self._verify_member(own, members, has_alarm=has_alarm)
        else:
            self._differences, self._retry_seconds = {}, 0.0

    async def _verify_member(
        self, own: MemberStatus, members: Sequence[MemberStatus], *, has_alarm: bool
    ) -> None:
        if not own.has_leader:
            return
        result = await self._compare_members_if_due(members, None if has_alarm else own.id)
        if result is None:
            return
        if (
            own.id in result.verified
            and self._closure
            and self._gate.current_block_id() == self._closure
        ):
            self._gate.open()
        for member in members:
            is_confirmed = self._differences.get(member.id, 0) >= _MISMATCHES_BEFORE_REMOVAL
            if is_confirmed and (member is own or has_alarm):
                await self._remove_member(
                    member, members, "its data differs from the other members' data"
                )
                return
        if result.disputed:
            raise OperationFailed(_NO_MAJORITY_MESSAGE)
        # A member that is offline is verified when it starts again.
        if has_alarm and all(
            m.id in result.verified for m in voting_members(members) if m.reachable
        ):
            for alarm in own.alarms:
                if alarm.kind is AlarmKind.CORRUPT:
                    await self._etcd.maintenance.disarm(alarm)
            print_status("etcd's members hold the same data: the CORRUPT alarm is cleared")

    def _describe_failure(self, crashes: CrashRecord) -> str:
        """Return how this machine's unreachable member fails, or "" if it may still start."""
        # Earlier crashes prove nothing: the operator may have repaired the data since.
        if crashes.count - self._crashes_seen >= CRASHES_BEFORE_REPLACEMENT:
            return f"keeps crashing ({crashes.reason})"
        # If the other members were restored, this member's committed log contradicts the leader's.
        # It then rejects all entries, and neither exits nor serves the requests for a comparison.
        differs = crashes.cause is ExitCause.MISMATCH
        limit_seconds = _STUCK_AFTER_MISMATCH_SECONDS if differs else _UNRESPONSIVE_SECONDS_MAX
        is_stuck = self._clock.monotonic() - self._stuck_since > limit_seconds
        return "does not catch up with the other members" if is_stuck else ""

    async def _remove_member_if_failing(
        self, own: MemberStatus, members: Sequence[MemberStatus], crashes: CrashRecord
    ) -> None:
        """Remove this machine's etcd member if it cannot start and fresh data would fix that."""
        failure = self._describe_failure(crashes)
        if not failure and not own.learner:
            return
        try:
            await require_compatible_program(self._settings.etcd_program, members)
        except OperationFailed:
            if own.learner:  # it can never start, and etcd allows only one learner
                await self._etcd.member_api.remove(own.id)
            raise
        if not failure:
            return
        problem = f"etcd {failure}"
        if obstacle := self._why_replacement_would_not_help(own, members):
            raise OperationFailed(f"{problem}. It is not replaced, because {obstacle}")
        result = await self._compare_members_if_due(members)
        if (
            result is not None
            and len(result.majority - {own.id}) > len(voting_members(members)) // 2
        ):
            await self._remove_member(own, members, f"it {failure}")
        elif result is not None:
            raise OperationFailed(
                f"{problem}. It is replaced as soon as a majority of the members is online and agrees:"
                " start all machines that are offline"
            )

    def _why_replacement_would_not_help(
        self, own: MemberStatus, members: Sequence[MemberStatus]
    ) -> str:
        """Return why replacing the etcd member's data would not help, or "" if it would."""
        if own.learner:
            return "it crashed with a new copy of the data. Check this machine's disk and memory"
        if self._settings.etcd_url("etcd peers") not in own.peer_urls:
            return "the other members know it by another address. Start it at that address first"
        needed_bytes = max(member.size_bytes for member in members) + _SPARE_DISK_BYTES
        if shutil.disk_usage(self._directory.etcd_data).free < needed_bytes:
            return (
                f"the disk of {self._directory.etcd_data} has no room for a second copy. Free"
                f" {math.ceil(needed_bytes / 2**30)} GiB there"
            )
        return ""

    async def _compare_members_if_due(
        self, members: Sequence[MemberStatus], restarted: int | None = None
    ) -> MemberComparison | None:
        """Compare the members' data, or return None if that was done recently. It delays writes."""
        online = {member.id for member in voting_members(members) if member.has_leader}
        if online != self._online:
            self._online, self._retry_seconds = online, 0.0
        elif self._clock.monotonic() < self._compare_at:
            return None
        result = await compare_members(self._etcd.maintenance, members, restarted)
        self._differences = {one: self._differences.get(one, 0) + 1 for one in result.outliers}
        self._compare_at = self._clock.monotonic() + self._retry_seconds
        self._retry_seconds = min(self._retry_seconds * 1.5 + 0.2, _RETRY_SECONDS_MAX)
        return result

    async def _remove_member(
        self, member: MemberStatus, compared: Sequence[MemberStatus], reason: str
    ) -> None:
        # If this machine's member is the leader and its log contradicts what the others have
        # committed, they follow it but accept no entries. It can then neither commit its removal
        # nor serve a linearizable read.
        is_leader = not any(one.leader for one in compared if one is not member)
        current = compared if is_leader else await self._etcd.member_api.all()
        if any(one.learner for one in current):
            raise OperationFailed(
                f"etcd member {member.name} must be replaced: {reason}. Waiting for another member to finish joining"
            )
        if {one.id for one in current} != {one.id for one in compared}:
            return
        if member.id != self._announced_id:  # etcd rejects removals for some seconds after a start
            self._announced_id = member.id
            print_status(
                f"replacing etcd member {member.name} from the other members: {reason}. Its old data is kept on its"
                " machine, in etcd/removed-*"
            )
        if is_leader:
            print_status("stopping that member first, so that the others elect a leader")
            self._stop_member()
        else:
            await self._etcd.member_api.remove(member.id)
