"""Decides which machines have a member of etcd. Pure: each machine asks what it has to do next."""

from collections.abc import Collection, Sequence
from enum import Enum
from typing import NamedTuple

from placement.membership.records import MachineRecord
from placement.metastore.etcd import EtcdMember


class Action(Enum):
    """What a machine does about its member."""

    NOTHING = "nothing"
    ADD = "add"
    """Become a member that learns; `remove` is the member whose place it takes, if any."""
    START = "start"
    """It was added before, and has not started yet."""
    PROMOTE = "promote"
    """It has learned: let it vote."""
    REMOVE = "remove"
    """Remove another one, that of a lost machine."""
    FORGET = "forget"
    """It was removed while it was away: its data is of no use."""


class Step(NamedTuple):
    """One change at a time; after it the machine asks again."""

    action: Action
    remove: int = 0


_NOTHING = Step(Action.NOTHING)


def wanted_members(machines: int, members_max: int) -> int:
    """An odd number: with an even one more machines have to be there, and no more may be lost."""
    count = max(1, min(machines, members_max))
    return count if count % 2 else count - 1


def next_step(
    own: MachineRecord,
    *,
    runs: bool,
    members: Sequence[EtcdMember],
    machines: Collection[MachineRecord],
    lost: Collection[str],
    members_max: int,
) -> Step:
    """For the machine `own`; `runs`: it has a member's data. `lost`: names of machines that have been away for
    too long."""
    mine = next((member for member in members if own.etcd_peer_url in member.peer_urls), None)
    if runs:
        if mine is None:
            return Step(Action.FORGET)
        if mine.learner:
            return Step(Action.PROMOTE) if mine.name else _NOTHING
        return _remove_spare(members, machines, lost)
    if mine is not None:
        if not mine.name:
            return Step(Action.START)
        if not any(member.name and not member.learner for member in members if member != mine):
            return _NOTHING  # it still runs, and nobody else has what it knows
        # With a name it has run: its data is lost, and under the old identity it may not come back.
        return Step(Action.ADD, mine.id)
    here = {m.etcd_peer_url for m in machines if not m.leaving and m.name not in lost}
    staying = [member for member in members if here.intersection(member.peer_urls)]
    if own.leaving or any(member.learner for member in staying):
        return _NOTHING  # one after the other
    if len(staying) >= wanted_members(len(here), members_max):
        return _NOTHING
    # One that learns and is gone would keep others from it for ever: etcd takes one at a time.
    leaving = {m.etcd_peer_url for m in machines if m.leaving and m.name not in lost}
    gone = [m for m in members if m not in staying and m.learner]
    gone += [m for m in members if m not in staying and not leaving.intersection(m.peer_urls)]
    return Step(Action.ADD, gone[0].id if gone else 0)


def _remove_spare(
    members: Sequence[EtcdMember], machines: Collection[MachineRecord], lost: Collection[str]
) -> Step:
    """Of an even number of members a lost one is of no use, and may cost the majority when one more is lost. There
    are four after one of five has left."""
    away = {machine.etcd_peer_url for machine in machines if machine.name in lost}
    gone = [member for member in members if away.intersection(member.peer_urls)]
    voting = [member for member in members if not member.learner]
    if gone and len(members) == len(voting) and len(voting) % 2 == 0:
        return Step(Action.REMOVE, gone[0].id)
    return _NOTHING


def next_removal(
    own: MachineRecord,
    *,
    members: Sequence[EtcdMember],
    machines: Collection[MachineRecord],
    lost: Collection[str],
    members_max: int,
) -> int:
    """For the machine `own`, which leaves: the member to remove next, in the end its own; 0: others are to take
    its place first. It has to run until then, and lost ones go before it: a majority must agree each time."""
    here = {m.etcd_peer_url for m in machines if not m.leaving and m.name not in lost}
    voting = [m for m in members if not m.learner and here.intersection(m.peer_urls)]
    if len(voting) < wanted_members(len(here), members_max):
        return 0
    away = {m.etcd_peer_url for m in machines if m.name in lost}
    removed = [m for m in members if away.intersection(m.peer_urls)]
    removed += [m for m in members if own.etcd_peer_url in m.peer_urls]
    return removed[0].id if removed else 0


def initial_cluster(own: MachineRecord, members: Sequence[EtcdMember]) -> str:
    """Return the `--initial-cluster` value for a new member. etcd merges entries that have the same name."""

    def name_of(member: EtcdMember) -> str:
        if own.etcd_peer_url in member.peer_urls:
            return own.name
        # A member that never started has no name, and a lost one may have passed its name to this machine.
        return f"member-{member.id}" if member.name in ("", own.name) else member.name

    return ",".join(f"{name_of(member)}={url}" for member in members for url in member.peer_urls)
