"""Which machines of `ostraka up` run an etcd member."""

import asyncio
import dataclasses
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ops.machine import leaving
from ops.machine.directory import MachineDirectory, MachineSettings
from ops.machine.etcd.maintenance import is_member_idle
from ops.machine.etcd.membership import (
    MemberAction,
    MembershipStep,
    client_endpoints,
    initial_cluster_option,
    next_member_to_remove,
    plan_membership_step,
)
from placement.errors import OutcomeUnknown
from placement.membership.records import (
    MachineRecord,
    encode,
    machine_key,
    read_machines,
    target_member_count,
)
from placement.metastore.etcd import EtcdMember
from placement.metastore.etcd.maintenance import MemberStatus
from placement.metastore.interface import Put, Txn
from placement.runtime.clock import SystemClock
from tests.support.doubles.memory_metastore import MemoryMetastore


def machine(number: int, *, leaving: bool = False) -> MachineRecord:
    return MachineRecord(
        name=f"m{number}",
        address=f"10.0.0.{number}",
        drives=2,
        etcd_peer_url=f"https://10.0.0.{number}:9105",
        leaving=leaving,
    )


def member(number: int, *, learner: bool = False, started: bool = True) -> EtcdMember:
    name = f"m{number}" if started else ""
    clients = (f"https://10.0.0.{number}:9104",) if started else ()
    return EtcdMember(number, name, (f"https://10.0.0.{number}:9105",), clients, learner)


@dataclass
class Cluster:
    machines: list[MachineRecord]
    members: list[EtcdMember]
    lost: set[str] = field(default_factory=set)

    def step(self, number: int, *, runs: bool = False, members_max: int = 3) -> MembershipStep:
        (own,) = [m for m in self.machines if m.name == f"m{number}"]
        return plan_membership_step(
            own,
            runs=runs,
            members=self.members,
            machines=self.machines,
            lost=self.lost,
            members_max=members_max,
        )

    def removal(self, number: int) -> int:
        (own,) = [m for m in self.machines if m.name == f"m{number}"]
        return next_member_to_remove(
            own, members=self.members, machines=self.machines, lost=self.lost, members_max=3
        )


NOTHING = MembershipStep(MemberAction.NOTHING)


def test_an_even_number_of_members_tolerates_no_more_than_the_odd_one_below() -> None:
    assert [target_member_count(count, 5) for count in range(1, 8)] == [1, 1, 3, 3, 5, 5, 5]
    assert target_member_count(9, 3) == 3


def test_machines_join_etcd_one_at_a_time_and_vote_after_catching_up() -> None:
    two = Cluster([machine(1), machine(2)], [member(1)])
    assert two.step(2) == NOTHING
    three = Cluster([machine(1), machine(2), machine(3)], [member(1)])
    assert three.step(2) == MembershipStep(MemberAction.ADD)
    three.members = [member(1), member(2, learner=True, started=False)]
    assert three.step(3) == NOTHING
    assert three.step(2) == MembershipStep(MemberAction.START)
    assert three.step(2, runs=True) == NOTHING
    three.members = [member(1), member(2, learner=True)]
    assert three.step(2, runs=True) == MembershipStep(MemberAction.PROMOTE)
    three.members = [member(1), member(2)]
    assert three.step(3) == MembershipStep(MemberAction.ADD)
    assert three.step(3, members_max=1) == NOTHING


def test_machine_without_a_member_replaces_a_lost_one() -> None:
    four = Cluster([machine(n) for n in (1, 2, 3, 4)], [member(n) for n in (1, 2, 3)])
    assert four.step(4) == NOTHING
    four.lost = {"m3"}
    assert four.step(4) == MembershipStep(MemberAction.ADD, remove=3)
    three = Cluster(four.machines[:3], four.members, {"m3"})
    assert three.step(1, runs=True) == three.step(2, runs=True) == NOTHING


def test_lost_member_of_four_is_removed_to_protect_the_quorum() -> None:
    machines = [machine(n) for n in (1, 2, 3, 4)]
    four = Cluster(machines, [member(n) for n in (1, 2, 3, 4)])
    assert four.step(1, runs=True, members_max=5) == NOTHING
    four.lost = {"m4"}
    assert four.step(1, runs=True, members_max=5) == MembershipStep(MemberAction.REMOVE, remove=4)
    four.members.append(member(5, learner=True))  # this machine will be the fifth member
    assert four.step(1, runs=True, members_max=5) == NOTHING


def test_lost_learner_does_not_block_other_machines_from_joining() -> None:
    machines = [machine(n) for n in (1, 2, 3, 4)]
    four = Cluster(machines, [member(1), member(2), member(3, learner=True)])
    assert four.step(4) == NOTHING
    four.lost = {"m3"}
    assert four.step(4) == MembershipStep(MemberAction.ADD, remove=3)
    four.lost, four.machines = set(), [*machines[:2], machine(3, leaving=True), machines[3]]
    assert four.step(4) == MembershipStep(MemberAction.ADD, remove=3)


def test_machine_that_lost_its_data_or_was_removed_rejoins_as_a_new_member() -> None:
    three = Cluster([machine(n) for n in (1, 2, 3)], [member(n) for n in (1, 2, 3)])
    assert three.step(3) == MembershipStep(MemberAction.ADD, remove=3)
    three.members = three.members[:2]
    assert three.step(3, runs=True) == MembershipStep(MemberAction.FORGET)
    three.members = [member(3), member(2, learner=True)]
    # etcd responds, so it keeps running: no other member has all the data
    assert three.step(3) == NOTHING


def test_a_machine_that_leaves_is_replaced_before_it_is_removed() -> None:
    machines = [machine(1), machine(2), machine(3, leaving=True), machine(4)]
    four = Cluster(machines, [member(n) for n in (1, 2, 3)])
    assert four.step(4) == MembershipStep(MemberAction.ADD, remove=0)
    assert four.step(3, runs=True) == NOTHING


def test_member_of_a_leaving_machine_is_removed_once_it_is_replaced() -> None:
    machines = [machine(1), machine(2), machine(3, leaving=True), machine(4)]
    four = Cluster(machines, [member(n) for n in (1, 2, 3)])
    assert four.removal(3) == 0
    four.members.append(member(4, learner=True))
    assert four.removal(3) == 0
    four.members[-1] = member(4)
    assert four.removal(3) == 3
    two = Cluster([machine(1), machine(2, leaving=True)], [member(1), member(2)])
    assert two.removal(2) == 2


def test_machine_can_leave_while_another_is_lost_and_removes_the_lost_member() -> None:
    machines = [machine(1), machine(2), machine(3), machine(4, leaving=True)]
    four = Cluster(machines, [member(n) for n in (1, 2, 4)])
    assert four.removal(4) == 0
    four.lost = {"m3"}  # it had no member, and no machine is left to take the place
    assert four.removal(4) == 4
    four.lost, four.members = {"m2"}, [member(n) for n in (1, 2, 3, 4)]
    assert four.removal(4) == 2
    four.members = [member(n) for n in (1, 3, 4)]
    assert four.removal(4) == 4


def test_a_machine_that_was_lost_while_it_left_is_replaced_like_any_other() -> None:
    machines = [machine(1), machine(2), machine(3, leaving=True), machine(4)]
    four = Cluster(machines, [member(n) for n in (1, 2, 3)], {"m3"})
    assert four.step(4) == MembershipStep(MemberAction.ADD, remove=3)


def test_new_member_gets_the_names_of_all_members() -> None:
    members = [member(1), member(2, started=False), member(3, started=False)]
    assert initial_cluster_option(machine(3), members) == (
        "m1=https://10.0.0.1:9105,member-2=https://10.0.0.2:9105,m3=https://10.0.0.3:9105"
    )


def test_leave_retries_until_its_member_is_removed_and_keeps_other_endpoints(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(leaving, "POLL_SECONDS", 0.0)
    members = [member(1), member(2)]
    refusals = [OutcomeUnknown("unhealthy cluster")] * 2

    class Api:
        async def all(self) -> list[EtcdMember]:
            return list(members)

        async def remove(self, number: int) -> None:
            if refusals:
                raise refusals.pop()
            members[:] = [one for one in members if one.id != number]

    class Store(MemoryMetastore):
        member_api = Api()

    async def scenario() -> None:
        store: Any = Store(SystemClock())
        own = machine(2, leaving=True)
        for one in (machine(1), machine(2)):  # its agent restarted, which cancels the leave
            await store.txn(Txn((), (Put(machine_key(one.name), encode(one)),)))
        view = SimpleNamespace(nodes={"m1:9100": SimpleNamespace(host="m1")})
        clients: Any = SimpleNamespace(clock=SystemClock(), member=SimpleNamespace(view=view))
        settings = MachineSettings(name="m2", address="10.0.0.2", drives=[])
        await leaving._hand_over_etcd(clients, store, own, directory, settings, print)
        assert (await read_machines(store))["m2"].leaving

    directory = MachineDirectory(tmp_path)
    directory.write_endpoints(["https://10.0.0.2:9104"])
    asyncio.run(scenario())
    assert members == [member(1)]
    assert directory.endpoints.read_text().split() == ["https://10.0.0.1:9104"]


def test_a_member_is_found_after_a_clone_has_published_another_address():
    overwritten = EtcdMember(2, "m2", member(2).peer_urls, member(9).client_urls, False)
    members = [member(1), overwritten, member(3, learner=True)]
    endpoints = client_endpoints(members, [machine(number) for number in (1, 2, 3, 4)])
    assert endpoints == [f"https://10.0.0.{number}:9104" for number in (1, 2, 9)]


@pytest.mark.parametrize(
    "change",
    [{}, {"leader": False}, {"has_leader": False}, {"revision": 500}, {"size_bytes": 1 << 30}],
)
def test_the_leader_asks_all_members_after_any_change(change) -> None:
    own = MemberStatus(
        id=1, name="a", address="a:1", leader=True, has_leader=True, quota_bytes=1 << 30
    )
    assert is_member_idle(own, dataclasses.replace(own, **change), [own]) is (not change)
