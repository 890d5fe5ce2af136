"""Decides whether machines may stop without failing a request. Pure.

Each requirement is tested twice: on the cluster as it is, and on the complete cluster, in which every
drive and etcd member that is expected back has returned. Waiting helps only if the complete cluster
meets the requirement.
"""

import dataclasses
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from ops.health.stopping.evidence import StopEvidence, Voter
from placement.cluster_map import ClusterMap, DriveState
from placement.drive_classes import DRIVE_CLASSES
from placement.failure_margins import is_readable_without, margins_of
from placement.hashing import drive_accepts_writes
from placement.ids import DriveId
from placement.zones import with_zones_after_change


@dataclass(frozen=True, slots=True)
class StopVerdict:
    """Whether something may stop. Both reasons can apply at once."""

    reason_to_wait: str = ""
    """An obstacle that ends when the cluster has recovered. Rolling restarts wait only for this."""
    lasting_reason: str = ""
    """An obstacle that waiting cannot remove."""

    @property
    def is_safe(self) -> bool:
        return not (self.reason_to_wait or self.lasting_reason)


class _ClusterState(NamedTuple):
    """The drives and etcd members that a requirement is tested on."""

    map: ClusterMap
    offline: frozenset[DriveId]
    voters: tuple[Voter, ...]


class _Requirement(NamedTuple):
    """Something that must hold after the stop, and what happens if it does not."""

    is_met: Callable[[_ClusterState], bool]
    consequence: str


_UNREADABLE = "objects would be unreadable"
_UNWRITABLE = "too few drives would be left for writes"
_NO_QUORUM = "etcd would lose its quorum"
_FULL_DRIVES = "drives are full, so too many shards of newer objects may be on the same machine"


def judge_stop(evidence: StopEvidence, names: Collection[str]) -> StopVerdict:
    """Decide whether these machines, hosts, nodes or etcd members may all stop at once."""
    drives = frozenset[DriveId]().union(*(evidence.drives_by_name.get(name, ()) for name in names))
    in_use = {one.drive_id for one in evidence.map.drives if one.state is not DriveState.OUT}
    members = {one.name for one in evidence.voters if one.name in names or one.machine in names}
    # Shards may still have to move off drives that were marked out while they were offline.
    serving = drives if evidence.doubt else drives & in_use
    serving -= evidence.offline - evidence.unreachable
    unavailable = evidence.offline | drives
    verdicts = []
    if serving:
        verdicts.append(_judge_drives(evidence, _requirements_without(drives)))
        if evidence.full and not _works_without(evidence.map, evidence.full | unavailable):
            verdicts.append(StopVerdict(lasting_reason=_FULL_DRIVES))
    if members:
        verdicts.append(_judge_quorum(evidence, lambda state: _has_quorum(state.voters, members)))
    if evidence.writer_machines and evidence.writer_machines.issubset(names):
        verdicts.append(StopVerdict(lasting_reason="no other keeper could write the metadata"))
    verdicts += (
        StopVerdict(lasting_reason=f"no {service} runs on another machine")
        for service, machines in evidence.machines_by_service.items()
        if machines.issubset(names)
    )
    return _combine(verdicts)


def judge_next_stop(evidence: StopEvidence) -> StopVerdict:
    """Decide whether any one machine may stop next, whichever that is."""
    verdicts = [_judge_drives(evidence, _requirements_without_any_machine(evidence))]
    if any(voter.machine for voter in evidence.voters):
        verdicts.append(_judge_quorum(evidence, lambda state: survives_any_machine(state.voters)))
    return _combine(verdicts)


def why_rollout_must_wait(evidence: StopEvidence, node: str) -> str:
    """Return why a rolling restart must still wait after this node's start, or else ""."""
    own = evidence.drives_by_name.get(node, frozenset())
    expected = complete_map(evidence.map).drives
    if not any(one.drive_id in own and one.state is not DriveState.OUT for one in expected):
        return ""
    # etcd's pods pace themselves. Waiting for a member that a drain has evicted would block the drain.
    return _judge_drives(evidence, _requirements_without_any_machine(evidence)).reason_to_wait


def why_node_must_not_stop(evidence: StopEvidence, node: str) -> str:
    """Return why the node should keep running for now, or else ""."""
    return judge_stop(evidence, [node]).reason_to_wait


def complete_map(cluster: ClusterMap) -> ClusterMap:
    """Return the map with the drives that were marked out automatically back in service."""
    if not any(drive.is_auto_out for drive in cluster.drives):
        return cluster
    drives = tuple(
        dataclasses.replace(one, state=DriveState.UP, is_auto_out=False) if one.is_auto_out else one
        for one in cluster.drives
    )
    return with_zones_after_change(cluster, dataclasses.replace(cluster, drives=drives))


def survives_any_machine(voters: Collection[Voter]) -> bool:
    """Return whether etcd keeps its quorum without any one of the machines that are known."""
    return all(
        _has_quorum(voters, {one.name for one in voters if one.machine == machine})
        for machine in {one.machine for one in voters if one.machine}
    )


def _requirements_without(drives: frozenset[DriveId]) -> Iterator[_Requirement]:
    # The first is part of the second. It keeps one weak scheme from ending the wait for the others.
    yield _Requirement(lambda s: margins_of(s.map, s.offline | drives).drives >= 0, _UNREADABLE)
    yield _Requirement(lambda s: is_readable_without(s.map, s.offline | drives), _UNREADABLE)
    yield _Requirement(lambda s: _accepts_writes(s.map, s.offline | drives), _UNWRITABLE)


def _requirements_without_any_machine(evidence: StopEvidence) -> Iterator[_Requirement]:
    def survives_a_host(state: _ClusterState) -> bool:
        current = dataclasses.replace(state.map, stored_schemes=frozenset())
        return margins_of(current, state.offline).machines > 0

    def survives_a_machine(state: _ClusterState) -> bool:
        return margins_of(state.map, state.offline, evidence.locations).machines > 0

    def accepts_writes(state: _ClusterState) -> bool:
        machine_of = {one.drive: one.host for one in evidence.locations}
        return _accepts_writes(state.map, state.offline, machine_of.__getitem__)

    # Pods that share a machine still restart one at a time, each as a host of its own.
    yield _Requirement(survives_a_host, _UNREADABLE)
    yield _Requirement(survives_a_machine, _UNREADABLE)
    yield _Requirement(accepts_writes, _UNWRITABLE)


def _judge_drives(evidence: StopEvidence, requirements: Iterable[_Requirement]) -> StopVerdict:
    verdicts = [StopVerdict(evidence.doubt)]
    verdicts += (_judge(evidence, one, "drives are offline") for one in requirements)
    # While shards are in doubt, the next scan may find that the objects are readable after all.
    if evidence.has_unreadable_objects and not evidence.doubt:
        verdicts.append(StopVerdict(lasting_reason="some objects are unreadable already"))
    if node := evidence.node_lacking_gateways:
        verdicts.append(StopVerdict(f"not all gateways are connected to node {node}"))
    return _combine(verdicts)


def _judge_quorum(evidence: StopEvidence, is_met: Callable[[_ClusterState], bool]) -> StopVerdict:
    if evidence.are_voters_missing:
        return StopVerdict("not all members of etcd vote yet")
    return _judge(evidence, _Requirement(is_met, _NO_QUORUM), "members of etcd are offline")


def _judge(evidence: StopEvidence, requirement: _Requirement, cause: str) -> StopVerdict:
    if requirement.is_met(_ClusterState(evidence.map, evidence.offline, evidence.voters)):
        return StopVerdict()
    voters = tuple(voter._replace(is_online=True) for voter in evidence.voters)
    if requirement.is_met(_ClusterState(complete_map(evidence.map), frozenset(), voters)):
        return StopVerdict(f"{cause}, so {requirement.consequence}")
    return StopVerdict(lasting_reason=f"{requirement.consequence}, even with everything online")


def _combine(verdicts: Collection[StopVerdict]) -> StopVerdict:
    """Return the first reason of each kind."""
    return StopVerdict(
        next((one.reason_to_wait for one in verdicts if one.reason_to_wait), ""),
        next((one.lasting_reason for one in verdicts if one.lasting_reason), ""),
    )


def _has_quorum(voters: Collection[Voter], stopped: Collection[str]) -> bool:
    return sum(one.is_online and one.name not in stopped for one in voters) > len(voters) // 2


def _works_without(cluster: ClusterMap, drives: frozenset[DriveId]) -> bool:
    return is_readable_without(cluster, drives) and _accepts_writes(cluster, drives)


def _accepts_writes(
    cluster: ClusterMap,
    unusable: frozenset[DriveId],
    machine_of: Callable[[DriveId], str] | None = None,
) -> bool:
    """Return whether every scheme has the m + 1 drives that a write needs.

    With `machine_of`, that must hold even without the machine that has the most of those drives.
    """
    for name in ("", *DRIVE_CLASSES):
        schemes = cluster.named_schemes(name) if name else cluster.stored_schemes_on("")
        drives = cluster.drives_in_class(name) if name else cluster.drives
        usable = {one.drive_id for one in drives if drive_accepts_writes(one)} - unusable
        lost = max(Counter(map(machine_of, usable)).values(), default=0) if machine_of else 0
        if any(len(usable) - lost <= scheme.m for scheme in schemes):
            return False
    return True
