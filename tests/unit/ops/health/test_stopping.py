"""When a machine may stop, when a restarted node counts as settled, and what status says of it."""

from dataclasses import replace

import pytest

from ops.health.assess import assess_health
from ops.health.inputs import EtcdMember, ObservedDatabase, ObservedEtcdState
from ops.health.keeper_findings import KeeperFindings
from ops.health.node_traffic import NodeTraffic
from ops.health.result import State
from ops.health.stopping.evidence import gather_stop_evidence
from ops.health.stopping.verdict import judge_stop, why_node_must_not_stop, why_rollout_must_wait
from ops.health.text import tolerance_text
from ops.keeper.repair.node_runs import NodeProcessIds
from ops.keeper.writer_reports import WriterReport
from placement.balance import balance_map
from placement.map_changes import close_earlier_epochs, mark_out, with_scheme
from placement.membership.records import DriveRecord
from placement.schemes import Scheme
from tests.support.doubles.health_inputs import cluster, drive_id

THREE, SIX = "uuuu uuuu uuuu", "uu uu uu uu uu uu"
QUIET = NodeTraffic(gateway_connections=4, uptime_seconds=60, oldest_upload_seconds=0)


def settled(machines, *, keeper=None, **more):
    """Return a cluster whose keeper has checked everything."""
    inputs = cluster(machines, **more)
    runs = {drive.node: b"\x01" for drive in inputs.map.drives}
    return replace(
        inputs,
        keeper=replace(KeeperFindings(scanned_runs=runs), **keeper or {}),
        node_runs=NodeProcessIds(runs),
        traffic=dict.fromkeys(runs, QUIET),
    )


def verdicts(inputs, node="m1:9100"):
    evidence = gather_stop_evidence(inputs)
    return why_rollout_must_wait(evidence, node), why_node_must_not_stop(evidence, node)


def may_stop(inputs, *names):
    return judge_stop(gather_stop_evidence(inputs), names)


def state_and_codes(inputs):
    health = assess_health(inputs)
    return health.state, {problem.code for problem in health.problems}


def with_last_node_restarted(inputs):
    return replace(inputs, node_runs=NodeProcessIds({**inputs.node_runs.by_node, "m3:9100": b""}))


def with_traffic(inputs, **changes):
    return replace(inputs, traffic={**inputs.traffic, "m3:9100": replace(QUIET, **changes)})


def with_drives_out(inputs, slots, *, by_operator=False):
    """Return the cluster after the shards of these drives have been rebuilt on the others."""
    lost = [drive_id(slot) for slot in slots]
    out = mark_out(inputs.map, lost, auto_out=() if by_operator else lost)
    return replace(inputs, map=close_earlier_epochs(out))


def with_pods_on(inputs, machines, members=()):
    """Put the nodes m1, m2, … and etcd's members on the physical machines that the letters name."""
    records = [
        DriveRecord(
            drive=one.drive_id,
            node=one.node,
            host=one.host,
            zone=one.zone,
            machine=machines[int(one.host[1:]) - 1],
            address="",
            path="",
            condition="up",
            capacity_bytes=1,
        )
        for one in inputs.map.drives
    ]
    voters = [EtcdMember(name=f"etcd-{n}", machine=one) for n, one in enumerate(members)]
    return replace(inputs, registered_drives=records, metadata=ObservedEtcdState(members=voters))


def with_etcd(inputs, *offline, count=3, **more):
    members = [EtcdMember(name=f"m{n}", is_online=n not in offline) for n in range(1, count + 1)]
    return replace(inputs, metadata=ObservedEtcdState(members=members, **more))


@pytest.mark.parametrize(
    ("inputs", "reason"),
    [
        (settled("uu uu uu uu uu nn"), "is offline"),
        (with_last_node_restarted(settled(THREE)), "not finished checking"),
        (settled(THREE, keeper={"is_running": False}), "no keeper"),
        (settled(THREE, has_skipped_drives=True), "not finished checking"),
        (settled(THREE, keeper={"is_scan_due": True}), "not finished checking"),
        (settled(THREE, keeper={"scanned_epoch": 0}), "not finished checking"),
        (settled(THREE, keeper={"verified_slots": frozenset([1])}), "not finished checking"),
        (settled(THREE, keeper={"misplaced_shards": 1}), "being moved"),
        (settled(THREE, keeper={"missing_shards": 1}), "being rebuilt"),
        (settled("uuuu uuuu uuur"), "rebuilding its index"),
        (with_traffic(settled(THREE), gateway_connections=3, uptime_seconds=9), "not all gateways"),
        (with_traffic(settled(THREE), oldest_upload_seconds=70), "an upload"),
        (settled("uuuu uuuu uxuu"), "unreadable"),
        (with_drives_out(settled(THREE), range(8, 12)), "have returned"),
        (with_drives_out(settled("uuuu uuuu nnnn"), range(8, 12)), "unreadable"),
        # Pods on one machine restart one at a time, and depend on each other as machines do.
        (with_pods_on(settled("uuuu uuuu uxuu"), "aaa"), "unreadable"),
    ],
)
def test_restart_waits(inputs, reason):
    assert all(reason in verdict for verdict in verdicts(inputs)), verdicts(inputs)
    assert reason in may_stop(inputs, "m1").reason_to_wait
    assert assess_health(inputs).state is not State.OK


@pytest.mark.parametrize(
    "inputs",
    [
        settled(THREE),
        with_traffic(settled(THREE), oldest_upload_seconds=20),
        settled("uu uu uu uu ux uu", keeper={"missing_shards": 7}),
        with_drives_out(settled("uuuu uuuu uuuu nnnn"), range(12, 16)),
        with_pods_on(settled(THREE), "abc", "cab"),
    ],
)
def test_restart_continues(inputs):
    assert verdicts(inputs) == ("", "")
    assert may_stop(inputs, "m1").is_safe


@pytest.mark.parametrize(
    ("inputs", "name", "reason", "problem", "state"),
    [
        (settled("uuuu uuuu"), "m1", "unreadable", None, State.OK),
        (settled("uuuuuu"), "m1", "unreadable", None, State.OK),
        (settled("u u", scheme=(1, 1)), "m1", "writes", None, State.OK),
        (with_etcd(settled(THREE), count=1), "m1", "quorum", None, State.OK),
        (settled(THREE, scheme=(8, 3)), "m1", "unreadable", "scheme_needs_more_machines", State.OK),
        (settled(THREE, zones=2), "m2", "unreadable", "zones_cost_machine", State.DEGRADED),
        (settled("uuuu uuuu uuuf"), "m1", "are full", "drives_full", State.DEGRADED),
        (with_pods_on(settled(THREE), "aaa", "aaa"), "a", "unreadable", "single_machine", State.OK),
        (
            with_pods_on(settled(THREE), "aab"),
            *("a", "unreadable", "drives_share_machine", State.DEGRADED),
        ),
        (
            with_pods_on(settled(THREE), "abc", "dda"),
            *("d", "quorum", "etcd_members_share_machine", State.DEGRADED),
        ),
        (
            with_drives_out(settled("uuuu uuuu nnnn"), range(8, 12), by_operator=True),
            *("m1", "unreadable", "drives_removable", State.OK),
        ),
    ],
)
def test_the_answer_is_no_but_rollouts_proceed_if_waiting_cannot_help(
    inputs, name, reason, problem, state
):
    assert reason in may_stop(inputs, name).lasting_reason
    assert verdicts(inputs) == verdicts(inputs, "m2:9100") == ("", "")
    assert state_and_codes(inputs) == (state, {problem} - {None})


def test_rollouts_proceed_although_unreadable_objects_keep_shards_missing():
    inputs = settled(THREE, keeper={"missing_shards": 3, "unreadable_blobs": 1})
    assert verdicts(inputs) == ("", "")
    assert "unreadable already" in may_stop(inputs, "m1").lasting_reason
    rescanning = may_stop(settled(THREE, keeper={"unreadable_blobs": 1, "is_scan_due": True}), "m1")
    assert (bool(rescanning.reason_to_wait), rescanning.lasting_reason) == (True, "")


def test_node_with_the_failed_drive_may_stop_but_holds_the_others_back():
    unsettled, must_not_stop = verdicts(settled("uxuu uuuu uuuu"))
    assert "unreadable" in unsettled
    assert must_not_stop == ""


def test_node_without_data_never_waits():
    inputs = settled("xxxx uuuu uuuu", keeper={"is_running": False})
    assert verdicts(inputs)[1] == ""
    assert verdicts(inputs, "new") == ("", "")


def test_a_node_that_returns_after_a_long_absence_is_not_ready_before_its_drives_are_in_use():
    returned = with_drives_out(settled(THREE), range(8, 12))
    assert "have returned" in verdicts(returned, "m3:9100")[0]
    assert state_and_codes(returned) == (State.DEGRADED, {"restart_must_wait"})


def test_a_needed_machine_that_stays_off_is_a_warning_even_after_the_rebuild():
    health = assess_health(with_drives_out(settled("uuuu uuuu nnnn"), range(8, 12)))
    assert (health.problems[0].code, health.problems[0].severity) == (
        "restart_must_wait",
        "warning",
    )


def test_several_machines_are_judged_together():
    inputs = with_etcd(settled(SIX))
    assert may_stop(inputs, "m3", "m4").is_safe
    assert "quorum" in may_stop(inputs, "m1", "m2").lasting_reason
    assert "unreadable" in may_stop(inputs, "m4", "m5", "m6").lasting_reason


def test_a_machine_with_an_etcd_member_waits_for_the_other_members():
    inputs = with_etcd(settled(SIX), 3)
    assert "quorum" in may_stop(inputs, "m1").reason_to_wait
    assert may_stop(inputs, "m3").is_safe
    assert may_stop(inputs, "m4").is_safe
    # A drain may evict a member first, and must then still be able to evict the storage pod.
    assert verdicts(inputs) == ("", "")
    joining = with_etcd(settled(SIX), count=1, intended_voters=3)
    assert "vote" in may_stop(joining, "m1").reason_to_wait


def test_a_machine_that_only_does_not_respond_is_not_taken_for_stopped():
    stopped = with_etcd(settled("uuuu uuuu nnnn"), 3)
    assert may_stop(stopped, "m3").is_safe
    registered = with_pods_on(stopped, ["m1", "m2", "m3"])
    assert "is offline" in may_stop(registered, "m3").reason_to_wait
    # etcd responds, so one of the two members that seem to be offline still votes.
    assert "quorum" in may_stop(with_etcd(settled(SIX), 2, 3), "m3").reason_to_wait


def test_the_last_metadata_writer_may_not_stop():
    writers = [WriterReport(keeper="m1", database=""), WriterReport(keeper="m2", database="")]
    inputs = settled(SIX, database=ObservedDatabase(holds_records=True, writers=writers[:1]))
    assert "keeper" in may_stop(inputs, "m1").lasting_reason
    inputs = replace(inputs, database=replace(inputs.database, writers=writers))
    assert may_stop(inputs, "m1").is_safe


def test_objects_of_an_earlier_scheme_count_until_the_keeper_finds_none():
    inputs = settled("uuuu uuuu", scheme=(4, 2))
    narrowed = replace(inputs, map=with_scheme(inputs.map, Scheme(2, 2)))
    assert "unreadable" in may_stop(narrowed, "m2").lasting_reason
    assert assess_health(narrowed).tolerance.machines == 0
    rewritten = replace(narrowed, map=replace(narrowed.map, stored_schemes=frozenset()))
    assert may_stop(rewritten, "m2").is_safe


def test_balancing_ends_the_problem_of_two_zones():
    inputs = settled(THREE, zones=2)
    (problem,) = assess_health(inputs).problems
    assert problem.command == ("ostraka", "admin", "map", "balance")
    health = assess_health(replace(inputs, map=balance_map(inputs.map)))
    assert (health.problems, health.tolerance.machines, health.tolerance.zones) == ((), 1, 0)


def test_a_large_cluster_is_judged_by_physical_machine_too():
    inputs = settled(" ".join(["uuuuuu"] * 12), partitions=1 << 14)
    for machines, tolerance in (("abcdefghijkl", 2), ("aabbccddeeff", 1), ("aaabbbcccddd", 0)):
        assert assess_health(with_pods_on(inputs, machines)).tolerance.machines == tolerance


def test_the_last_machines_of_a_service_that_requests_need_may_not_stop():
    def with_services(gateways, keepers=("m2",)):
        machines = {"gateway_machines": frozenset(gateways), "keeper_machines": frozenset(keepers)}
        return with_traffic(settled(THREE), **machines)

    together, separate = with_services(["m1"]), with_services(["m1", "diskless"])
    assert "no gateway" in may_stop(together, "m1").lasting_reason
    assert state_and_codes(together) == (State.OK, {"service_on_one_machine"})
    assert verdicts(together) == ("", "")
    assert may_stop(together, "m2").is_safe
    assert may_stop(separate, "m1").is_safe
    assert state_and_codes(separate) == (State.OK, set())
    assert "no gateway" in may_stop(separate, "m1", "diskless").lasting_reason
    assert state_and_codes(with_services([""])) == (State.OK, set())
    on_postgresql = replace(separate, database=ObservedDatabase(holds_records=True))
    assert "no keeper" in may_stop(on_postgresql, "m2").lasting_reason


def test_status_promises_no_tolerance_before_the_drives_are_checked():
    assert "2 more drives can fail" in tolerance_text(assess_health(settled(THREE)))
    assert not tolerance_text(assess_health(settled(THREE, keeper={"has_scanned": False})))
    rebuilding = settled(THREE, keeper={"has_scanned": False, "has_rebuilt_shards": True})
    assert assess_health(rebuilding).tolerance.drives == 0
