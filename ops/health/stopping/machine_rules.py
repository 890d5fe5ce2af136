"""Health rules about stopping a machine: the temporary and the permanent reasons against it."""

import dataclasses
from collections import Counter
from collections.abc import Iterator
from typing import Final

from ops.health.problems import Code, problem
from ops.health.result import Problem, Severity
from ops.health.stopping.evidence import StopEvidence
from ops.health.stopping.verdict import complete_map, judge_next_stop, survives_any_machine
from ops.health.system_rules import join_names
from placement.failure_margins import margins_of
from placement.hashing import drive_accepts_writes
from placement.zones import do_zones_cost_a_machine

_MACHINES_MIN: Final = 3
"""The fewest machines, or members of etcd, that are expected to tolerate the loss of one."""


def machine_problems(evidence: StopEvidence, *, is_otherwise_ok: bool) -> Iterator[Problem]:
    """Yield the reasons why a cluster's next machine may not stop.

    A reason to wait is given only if no other problem keeps the state from being `ok`, and only
    if the wait ends in a yes.
    """
    yield from _drive_layout_problems(evidence)
    yield from _etcd_layout_problems(evidence)
    yield from _service_layout_problems(evidence)
    if is_otherwise_ok:
        # The problem `gateways_connecting` covers the gateways, with a time limit.
        verdict = judge_next_stop(dataclasses.replace(evidence, node_lacking_gateways=""))
        if verdict.reason_to_wait and not verdict.lasting_reason:
            # Without doubt about the shards, the wait is for hardware rather than for routine work.
            severity = None if evidence.doubt else Severity.WARNING
            yield problem(Code.RESTART_MUST_WAIT, severity=severity, reason=verdict.reason_to_wait)


def _drive_layout_problems(evidence: StopEvidence) -> Iterator[Problem]:
    cluster = complete_map(evidence.map)
    if margins_of(cluster, frozenset(), evidence.locations).machines > 0:
        return
    places = zip(cluster.drives, evidence.locations, strict=True)
    pairs = {(now.host, drive.host) for drive, now in places if drive_accepts_writes(drive)}
    host_counts = Counter(machine for machine, _ in pairs)
    if do_zones_cost_a_machine(cluster):
        yield problem(Code.ZONES_COST_MACHINE, command=("ostraka", "admin", "map", "balance"))
    elif margins_of(cluster, frozenset()).machines < 1:
        if len(host_counts) >= _MACHINES_MIN and cluster.tolerance:
            yield problem(Code.SCHEME_NEEDS_MORE_MACHINES)
    elif len(host_counts) == 1:
        yield problem(Code.SINGLE_MACHINE, machine_name=min(host_counts))
    elif shared := [machine for machine, hosts in host_counts.items() if hosts > 1]:
        yield problem(Code.DRIVES_SHARE_MACHINE, machines=join_names(shared))


def _service_layout_problems(evidence: StopEvidence) -> Iterator[Problem]:
    online = {one.host for one in evidence.locations if one.drive not in evidence.offline}
    for service, machines in evidence.machines_by_service.items():
        if len(machines) == 1 and len(online) >= _MACHINES_MIN:
            yield problem(Code.SERVICE_ON_ONE_MACHINE, service=service, machine_name=min(machines))
            return


def _etcd_layout_problems(evidence: StopEvidence) -> Iterator[Problem]:
    voters = [voter._replace(is_online=True) for voter in evidence.voters]
    members = Counter(voter.machine for voter in voters if voter.machine)
    if len(voters) < _MACHINES_MIN or survives_any_machine(voters):
        return
    online = {one.host for one in evidence.locations if one.drive not in evidence.offline}
    if len(online | members.keys()) > 1:
        shared = (machine for machine, count in members.items() if count > 1)
        yield problem(Code.ETCD_MEMBERS_SHARE_MACHINE, machines=join_names(shared))
