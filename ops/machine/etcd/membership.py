"""Pure rules that decide which machines run an etcd member, and what each machine does next."""

from collections.abc import Collection, Sequence
from enum import Enum
from typing import NamedTuple

from ops.config.cluster_ports import ETCD_PEER_PORT_OFFSET
from placement.membership.records import MachineRecord, target_member_count
from placement.metastore.etcd import EtcdMember


class MemberAction(Enum):
    """The next change that a machine makes to etcd's membership."""

    NOTHING = "nothing"
    ADD = "add"
    """Join as a learner, after removing the member in `MembershipStep.remove`, if there is one."""
    START = "start"
    """Start a member that was added but has never run."""
    PROMOTE = "promote"
    """Promote this machine's learner to a voting member."""
    REMOVE = "remove"
    """Remove the member of a lost machine."""
    FORGET = "forget"
    """Stop this machine's member, because it was removed while it was offline."""


class MembershipStep(NamedTuple):
    """One membership change. `remove` is the ID of the member to remove, or 0."""

    action: MemberAction
    remove: int = 0


_NO_CHANGE = MembershipStep(MemberAction.NOTHING)


def plan_membership_step(
    own: MachineRecord,
    *,
    runs: bool,
    members: Sequence[EtcdMember],
    machines: Collection[MachineRecord],
    lost: Collection[str],
    members_max: int,
) -> MembershipStep:
    """Return the next change to etcd's membership that the machine `own` should make.

    `runs` is whether the machine has a member that can run. `lost` names the machines that have
    been offline for longer than the grace period.
    """
    mine = next((member for member in members if own.etcd_peer_url in member.peer_urls), None)
    if runs:
        if mine is None:
            return MembershipStep(MemberAction.FORGET)
        if mine.learner:
            return MembershipStep(MemberAction.PROMOTE) if mine.name else _NO_CHANGE
        return _plan_lost_member_removal(members, machines, lost)
    if mine is not None:
        if not mine.name:
            return MembershipStep(MemberAction.START)
        if not any(member.name and not member.learner for member in members if member != mine):
            return _NO_CHANGE  # the member is still running, and has the only copy of the data
        # A member with a name has run before. It has lost its data, so it needs a new identity.
        return MembershipStep(MemberAction.ADD, mine.id)
    available_urls = {m.etcd_peer_url for m in machines if not m.leaving and m.name not in lost}
    staying = [member for member in members if available_urls.intersection(member.peer_urls)]
    if own.leaving or any(member.learner for member in staying):
        return _NO_CHANGE  # only one member joins at a time
    if len(staying) >= target_member_count(len(available_urls), members_max):
        return _NO_CHANGE
    # etcd allows only one learner, so a lost learner would block all additions. Remove it first.
    leaving = {m.etcd_peer_url for m in machines if m.leaving and m.name not in lost}
    removable = [m for m in members if m not in staying and m.learner]
    removable += [m for m in members if m not in staying and not leaving.intersection(m.peer_urls)]
    return MembershipStep(MemberAction.ADD, removable[0].id if removable else 0)


def _plan_lost_member_removal(
    members: Sequence[EtcdMember], machines: Collection[MachineRecord], lost: Collection[str]
) -> MembershipStep:
    """Return a step that removes a lost machine's etcd member if the member count is even.

    Such a member raises the quorum without contributing a vote.
    """
    lost_urls = {machine.etcd_peer_url for machine in machines if machine.name in lost}
    removable = [member for member in members if lost_urls.intersection(member.peer_urls)]
    voting = [member for member in members if not member.learner]
    if removable and len(members) == len(voting) and len(voting) % 2 == 0:
        return MembershipStep(MemberAction.REMOVE, removable[0].id)
    return _NO_CHANGE


def rank_among_spares(
    own: MachineRecord,
    members: Sequence[EtcdMember],
    machines: Collection[MachineRecord],
    lost: Collection[str],
) -> int:
    """Return how many available machines without a member come before `own`, by name."""
    taken = {url for member in members for url in member.peer_urls}
    spares = [m for m in machines if not (m.leaving or m.name in lost or m.etcd_peer_url in taken)]
    return sum(machine.name < own.name for machine in spares)


def next_member_to_remove(
    own: MachineRecord,
    *,
    members: Sequence[EtcdMember],
    machines: Collection[MachineRecord],
    lost: Collection[str],
    members_max: int,
) -> int:
    """Return the id of the etcd member that the leaving machine `own` should remove next.

    Returns 0 if it must wait for replacements. The members of lost machines are removed before its
    own, because each removal needs a quorum.
    """
    available_urls = {m.etcd_peer_url for m in machines if not m.leaving and m.name not in lost}
    voting = [m for m in members if not m.learner and available_urls.intersection(m.peer_urls)]
    if len(voting) < target_member_count(len(available_urls), members_max):
        return 0
    lost_urls = {m.etcd_peer_url for m in machines if m.name in lost}
    removed = [m for m in members if lost_urls.intersection(m.peer_urls)]
    removed += [m for m in members if own.etcd_peer_url in m.peer_urls]
    return removed[0].id if removed else 0


def voter_urls(members: Sequence[EtcdMember]) -> list[str]:
    return sorted(url for member in members if not member.learner for url in member.client_urls)


def client_endpoints(
    members: Sequence[EtcdMember], machines: Collection[MachineRecord]
) -> list[str]:
    """Return the URLs at which clients look for the voting members.

    A member publishes its client URL only when it starts, and a clone that ran for a moment may have
    overwritten it. So the address in the machine's record is included too.
    """
    urls = set(voter_urls(members))
    voting = {url for member in members if not member.learner for url in member.peer_urls}
    for machine in machines:
        if machine.etcd_peer_url in voting:
            origin, _, port = machine.etcd_peer_url.rpartition(":")
            urls.add(f"{origin}:{int(port) - ETCD_PEER_PORT_OFFSET}")
    return sorted(urls)


def initial_cluster_option(own: MachineRecord, members: Sequence[EtcdMember]) -> str:
    """Return the `--initial-cluster` value for a new member. etcd merges entries that have the same name."""

    def name_of(member: EtcdMember) -> str:
        if own.etcd_peer_url in member.peer_urls:
            return own.name
        # A member that never started has no name, and a lost one may have passed its name to this machine.
        return f"member-{member.id}" if member.name in ("", own.name) else member.name

    return ",".join(f"{name_of(member)}={url}" for member in members for url in member.peer_urls)
