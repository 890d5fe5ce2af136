"""The roster of keepers, from which each keeper works out which ranges it leads.

Every keeper of a cluster holds one key in the roster under its lease. The keepers share the ranges
in the order of their keys. A keeper that sees the roster change writes its key again, and the
revision of that write is its new term. Two keepers can briefly believe that they lead the same
range. That is safe, because `terms` lets only the later term delete shards.

A keeper from before release 0.3.0 is not in the roster. While one leads the job `repair`, it does
all the repair work alone, as it expects to, and the roster leads no ranges. A keeper of release
0.3.0 shares the repair, but no other job.
"""

import logging
from typing import NamedTuple, Protocol

import msgspec

from placement.errors import MetastoreUnavailable
from placement.membership.leadership import Leadership, leader_key
from placement.membership.records import LEADERS
from placement.metastore.interface import Metastore, Range, prefix_end

ROSTER_PREFIX = LEADERS + b"ranges/"
REPAIR = "repair"
"""The name of the job whose leader runs the shard scan."""
SOLE_KEEPER_TERM = 1
"""The fixed leadership term number under `ostraka serve`, which has only one keeper."""

log = logging.getLogger("ostraka.keeper.repair")


class KeeperReport(msgspec.Struct, frozen=True):
    """One keeper's part of the repair status. Other releases read it, so fields are only added.

    The first four fields count since the keeper started. `misplaced` counts shards that it failed
    to move or delete, and `quarantined` those that it failed to rebuild. `bytes_left` is None until
    there is an estimate.
    """

    rebuilt: int = 0
    rebuilt_bytes: int = 0
    moved: int = 0
    moved_bytes: int = 0
    partitions_left: int = 0
    bytes_left: int | None = 0
    misplaced: int = 0
    quarantined: int = 0
    unrepairable: int = 0


class Assignment(msgspec.Struct, frozen=True):
    """A keeper's share of repair, given by its index among the keepers of one leadership term."""

    term: int
    keeper_index: int = 0
    keeper_count: int = 1
    is_active: bool = True
    """False while a keeper of an earlier release does all the repair work alone."""


class Leaders(msgspec.Struct, frozen=True):
    """The keepers in the roster and the winners of all elections, each identified by its lease."""

    keepers: tuple[int, ...]
    holders: dict[str, int]
    do_all_share_jobs: bool
    """Whether the roster has keepers, and none of them is of an earlier release."""


class _Abilities(msgspec.Struct):
    """The fields that a roster entry has besides those of `KeeperReport`."""

    shares_jobs: bool = False


class _KeeperList(NamedTuple):
    keys: list[tuple[bytes, int]]
    """Each keeper's registration key, with the revision at which it was created."""
    is_active: bool


class KeeperRoster(Protocol):
    """The list of keepers that share the repair work. Methods raise MetastoreUnavailable."""

    @property
    def others(self) -> dict[bytes, KeeperReport]:
        """The other keepers' repair reports as last read, by a key unique to each process."""
        ...

    async def refresh(self) -> Assignment:
        """Return this keeper's share of repair, reassigned if a keeper has joined or left."""
        ...

    async def read_reports(self) -> None:
        """Read the other keepers' repair reports into `others`."""
        ...

    async def is_current(self, assignment: Assignment) -> bool:
        """Check linearizably that no keeper has joined or left since `assignment` was made."""
        ...

    def resign(self, assignment: Assignment) -> None:
        """Give up a share of repair that a newer leader has taken. `refresh` assigns a new one."""
        ...

    async def publish(self, report: KeeperReport) -> None: ...


class SingleKeeperRoster:
    """The `KeeperRoster` of `serve`, whose only keeper repairs all partitions."""

    @property
    def others(self) -> dict[bytes, KeeperReport]:
        return {}

    async def refresh(self) -> Assignment:
        return Assignment(SOLE_KEEPER_TERM)

    async def read_reports(self) -> None:
        """Do nothing, because there are no other keepers."""

    async def is_current(self, assignment: Assignment) -> bool:
        return True

    def resign(self, assignment: Assignment) -> None:
        """Do nothing, because no other keeper can become the leader."""

    async def publish(self, report: KeeperReport) -> None:
        """Do nothing, because the status is served by this process."""


class ClusterRoster:
    """A cluster's list of keepers, stored in etcd. `name` must be unique to this keeper process."""

    def __init__(self, membership: Metastore, leadership: Leadership, name: str) -> None:
        self._membership = membership
        self._leadership = leadership
        self._key = ROSTER_PREFIX + name.encode()
        self._report = KeeperReport()
        self._assignment: Assignment | None = None
        self._members: _KeeperList | None = None
        """The list of keepers from which the current assignment was computed."""
        self.others: dict[bytes, KeeperReport] = {}

    async def refresh(self) -> Assignment:
        assignment = self._assignment
        if assignment is not None and await self.is_current(assignment):
            return assignment
        self._assignment = None
        term = await self._write(self._report)
        members = await self._read_members()
        names = [key for key, _ in members.keys]
        if self._key not in names:
            raise MetastoreUnavailable("this keeper's lease expired while it joined the roster")
        self._members, self._assignment = (
            members,
            Assignment(term, names.index(self._key), len(names), members.is_active),
        )
        return self._assignment

    async def read_reports(self) -> None:
        await self._read_members()

    async def is_current(self, assignment: Assignment) -> bool:
        return await self._read_members() == self._members and assignment == self._assignment

    def resign(self, assignment: Assignment) -> None:
        if assignment == self._assignment:
            self._assignment = None

    async def publish(self, report: KeeperReport) -> None:
        if report != self._report:
            await self._write(report)
            self._report = report

    async def _write(self, report: KeeperReport) -> int:
        entry = msgspec.to_builtins(report) | msgspec.to_builtins(_Abilities(shares_jobs=True))
        return await self._leadership.put_leased(self._key, msgspec.json.encode(entry))

    async def _read_members(self) -> _KeeperList:
        found, leader = await self._membership.read(
            [Range(ROSTER_PREFIX, prefix_end(ROSTER_PREFIX)), Range(leader_key(REPAIR))]
        )
        self.others = {kv.key: _decode_report(kv.value) for kv in found.kvs if kv.key != self._key}
        leases = {kv.lease for kv in found.kvs}
        return _KeeperList(
            [(kv.key, kv.create_revision) for kv in found.kvs],
            is_active=all(kv.lease in leases for kv in leader.kvs),
        )


async def read_leaders(membership: Metastore) -> Leaders:
    """Read the roster and all elections at one revision. Raises MetastoreUnavailable."""
    found = (await membership.range(Range(LEADERS, prefix_end(LEADERS)))).kvs
    roster = [kv for kv in found if kv.key.startswith(ROSTER_PREFIX)]
    # Release 0.1.0 could leave a key without a lease, which any keeper may replace.
    elections = [kv for kv in found if kv.lease and not kv.key.startswith(ROSTER_PREFIX)]
    return Leaders(
        tuple(kv.lease for kv in roster),
        {kv.key[len(LEADERS) :].decode(errors="replace"): kv.lease for kv in elections},
        do_all_share_jobs=bool(roster) and all(_shares_jobs(kv.value) for kv in roster),
    )


def _shares_jobs(entry: bytes) -> bool:
    try:
        return msgspec.json.decode(entry, type=_Abilities).shares_jobs
    except msgspec.DecodeError, UnicodeDecodeError:
        return False


def _decode_report(value: bytes) -> KeeperReport:
    try:
        return msgspec.json.decode(value, type=KeeperReport)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        log.warning("ignoring another keeper's repair report: %s", error)
        return KeeperReport()


class ReportTotals:
    """Adds up the keepers' reports. The counters do not drop when a keeper leaves."""

    def __init__(self) -> None:
        self._last: dict[bytes, KeeperReport] = {}
        self._departed = KeeperReport()

    def sum_reports(self, own: KeeperReport, others: dict[bytes, KeeperReport]) -> KeeperReport:
        gone = [
            KeeperReport(last.rebuilt, last.rebuilt_bytes, last.moved, last.moved_bytes)
            for key, last in self._last.items()
            if key not in others
        ]
        self._last, self._departed = others, _sum_reports([self._departed, *gone])
        return _sum_reports([own, self._departed, *others.values()])


def _sum_reports(reports: list[KeeperReport]) -> KeeperReport:
    columns = zip(*map(msgspec.structs.astuple, reports), strict=True)
    return KeeperReport(*[None if None in column else sum(column) for column in columns])  # type: ignore[arg-type]
