"""The health function: states, tolerance, problems and recommended commands."""

import asyncio
import itertools
import random
import time
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from gateway.metadata.slow_hardware import SlowHardwareRecord
from ops.admin.backend.traffic import FailedReadTracker
from ops.admin.doctor import CHECKS
from ops.admin.drives.views import cluster_drive_reports
from ops.admin.observations import (
    CollectedNodeInfo,
    count_intended_voters,
    last_known_drive_states,
    summarize_etcd,
)
from ops.admin.status import StatusResponse
from ops.build import EARLIER_RELEASE_BUILD_ID
from ops.canary.result import CanaryResult, StepResult
from ops.cli.admin.status import add_target_to_commands, print_status
from ops.console.views.overview import summarize_health
from ops.health.assess import assess_health
from ops.health.inputs import (
    EmptyDirectory,
    EtcdMember,
    LastKnownDriveState,
    LocalMetadata,
    ObservedEtcdState,
)
from ops.health.keeper_findings import KeeperFindings, keeper_findings_of
from ops.health.metrics import slow_drive_family
from ops.health.problems import KINDS, Code
from ops.health.readiness import why_clock_is_unready
from ops.health.result import Tolerance
from ops.health.text import health_headline
from ops.keeper.job_status import JobStatuses
from ops.keeper.repair.drive_last_seen import LastSeenDrive
from ops.keeper.repair.node_runs import NodeProcessIds
from ops.runtime.documentation import page_path
from ops.text.language import languages, set_language
from placement.failure_margins import margins_of, worst_case_margins
from placement.hashing import Placement
from placement.ids import Partition
from placement.membership.records import MachineRecord
from placement.metastore.etcd.maintenance import Alarm, AlarmKind, MemberStatus
from tests.support.doubles.health_inputs import cluster, document, drive_id, machine, response

THREE = "uu uu uu"


def etcd(*down, **more):
    return ObservedEtcdState(
        members=[EtcdMember(name=f"m{n}", is_online=n not in down) for n in (1, 2, 3)], **more
    )


def problem_of(inputs, code):
    (found,) = [problem for problem in assess_health(inputs).problems if problem.code == code]
    return found


def commands(inputs):
    return [
        " ".join(problem.command) for problem in assess_health(inputs).problems if problem.command
    ]


def test_healthy_store_reports_all_is_well():
    health = assess_health(cluster(THREE))
    assert (health.state, health.problems) == ("ok", ())
    assert health.tolerance == Tolerance(drives=2, machines=1, etcd_members=1)
    assert health_headline(health) == "All is well: 6 drives, scheme 4+2."


def test_each_fault_sets_the_state_and_changes_the_summary():
    nearly_full = LocalMetadata(size_bytes=1000, quota_bytes=2000)
    failed = StepResult(1.0, 0.1, "SlowDown")
    cases = [
        (cluster(THREE, metadata=etcd(is_full=True)), "read-only", "etcd_full"),
        (cluster(THREE, metadata=etcd(is_corrupt=True)), "unavailable", "etcd_corrupt"),
        (cluster(THREE, metadata=etcd(2)), "degraded", "etcd_member_down"),
        (cluster("uu nn nn", metadata=etcd(2, 3, responds=False)), "unavailable", "etcd_no_quorum"),
        (cluster(THREE, metadata=ObservedEtcdState(responds=False)), "unavailable", "etcd_unreachable"),
        (machine("uuuuuu", metadata=LocalMetadata(is_full=True)), "read-only", "metadata_disk_full"),
        (machine("uuuuuu", metadata=nearly_full), "degraded", "metadata_disk_almost_full"),
        (machine("", metadata=LocalMetadata(responds=False)), "unavailable", "storage_process_down"),
        (cluster("mmmuuuuuuuuu"), "unavailable", "too_many_drives_offline"),
        (machine("mmmuuuuuuuuu"), "unavailable", "too_many_drives_offline"),
        (machine("uuuuuu", keeper=KeeperFindings(unreadable_blobs=40)), "unavailable", "objects_unreadable"),
        (machine("uuuuuu", keeper=KeeperFindings(damaged_records=1)), "unavailable", "records_damaged"),
        (machine("uuuuuu", keeper=KeeperFindings(counted_tolerance=0)), "degraded", "no_redundancy_left"),
        (machine("uuuuuu", keeper=KeeperFindings(is_deletion_held=True)), "degraded", "deletion_held"),
        (machine("uuuuuu", keeper=KeeperFindings(is_metadata_behind=True)), "degraded", "metadata_behind"),
        (machine("uuuuuu", canary=CanaryResult(write=failed)), "read-only", "canary_write_failed"),
        (machine("uuuuuu", canary=CanaryResult(read=failed)), "unavailable", "canary_read_failed"),
        (cluster("ff fu uu"), "degraded", "drives_full"),
        (cluster("ff ff uu"), "read-only", "out_of_space"),
        (cluster("uu uu uu dd", moving=True), "degraded", "drives_draining"),
        (machine("uuuuuur"), "degraded", "redundancy_reduced"),
        (cluster(THREE, keeper=keeper_findings_of(JobStatuses())), "degraded", "no_keeper"),
        (cluster(THREE, keeper=KeeperFindings(verified_slots=frozenset({0}))), "degraded", "repairing"),
        (cluster(THREE, clock_offsets={"m1": 0, "m2": -7200, "m3": 1}), "degraded", "clock_wrong"),
        (cluster(THREE, versions={"a": "1", "b": "2"}), "ok", "mixed_versions"),
        (machine("uuuuuu", keeper=KeeperFindings(halted_orphans=31)), "degraded", "sweep_halted"),
        (machine("uuuuuu", keeper=KeeperFindings(reclaimed_early_blobs=2)), "ok", "orphans_deleted_early"),
        (machine("u", scheme=(1, 0)), "ok", "no_parity"),
    ]  # fmt: skip
    for inputs, state, code in cases:
        health = assess_health(inputs)
        assert (health.state, health.problems[0].code) == (state, code)
        assert "All is well" not in health_headline(health), code


def test_tolerance_equals_an_exhaustive_search():
    """For random layouts, try every further loss of drives, machines and zones on every partition."""
    chance = random.Random(64)
    for _ in range(40):
        sizes = [chance.randint(1, 4) for _ in range(chance.randint(2, 5))]
        layout = " ".join("".join(chance.choices("uuuuuum", k=size)) for size in sizes)
        k, m = chance.choice(
            [(k, m) for k, m in ((1, 1), (2, 1), (2, 2), (4, 2)) if k + m <= sum(sizes)]
        )
        inputs = cluster(
            layout,
            scheme=(k, m),
            zones=chance.randint(1, 3),
            partitions=16,
            metadata=ObservedEtcdState(),
        )
        placement = Placement(inputs.map)
        offline = {report.drive for report in inputs.reports if report.condition.value != "up"}
        online = [
            [d for d in placement.write_order_for_width(Partition(p))[: k + m] if d.drive_id not in offline]
            for p in range(16)
        ]  # fmt: skip
        claimed = assess_health(inputs).tolerance
        assert claimed.drives == min(map(len, online)) - k, layout
        for domain, margin in (("host", claimed.machines), ("zone", claimed.zones)):
            names = {getattr(drive, domain) for drive in inputs.map.drives}
            survived = [
                count
                for count in range(len(names) + 1)
                for lost in itertools.combinations(names, count)
                if any(sum(getattr(d, domain) not in lost for d in row) < k for row in online)
            ]
            assert margin == (min(survived) - 1 if len(names) > 1 else None), (layout, domain)


def test_tolerance_bound_for_large_maps_is_never_too_high():
    chance = random.Random(65)
    for _ in range(40):
        sizes = [chance.randint(1, 6) for _ in range(chance.randint(6, 9))]
        now = cluster(
            " ".join("u" * n for n in sizes), zones=chance.randint(1, 4), partitions=32
        ).map
        offline = frozenset(d.drive_id for d in chance.sample(now.drives, chance.randint(0, 3)))
        bound, exact = worst_case_margins(now.drives, now.scheme, offline), margins_of(now, offline)
        assert all(map(int.__le__, bound, exact, strict=False)), (sizes, bound, exact)


def test_a_thousand_drives_are_assessed_quickly():
    inputs = cluster(" ".join(["n" * 20] + ["u" * 20] * 49), zones=3, partitions=65536)
    began = time.process_time()
    assert assess_health(inputs).tolerance == Tolerance(
        drives=1, machines=1, zones=0, etcd_members=1
    )
    assert time.process_time() - began < 2


def test_three_drives_of_one_machine_may_be_harmless():
    health = assess_health(cluster("nnn uuu uuu uuu uuu uuu"))
    assert (health.state, health.tolerance.drives, health.reads_work) == ("degraded", 1, True)


def test_etcd_limits_how_many_machines_may_fail():
    assert assess_health(cluster("u u u u u u")).tolerance.machines == 1
    assert assess_health(cluster("u u u u u u", metadata=etcd(2))).tolerance.machines == 0
    external = ObservedEtcdState(members=[EtcdMember(name=f"etcd-{n}") for n in range(3)])
    assert assess_health(cluster("u u u u u u", metadata=external)).tolerance.machines == 2


def test_a_drive_that_is_out_counts_until_its_shards_are_rebuilt():
    before = cluster("uuuuuuuu").map
    moving = cluster("uuuouuuu", moving=True, earlier_maps=[before])
    assert (
        assess_health(replace(moving, keeper=KeeperFindings(scanned_epoch=1))).tolerance.drives == 1
    )
    assert (
        assess_health(replace(moving, keeper=KeeperFindings(counted_tolerance=1))).tolerance.drives
        == 1
    )
    assert assess_health(moving).tolerance.drives == 2
    assert commands(moving) == [], "it cannot be removed during the move"


def test_a_rebuilt_drive_can_be_removed():
    inputs = machine("uuuuuuo", metadata=LocalMetadata(directory="/srv/s"))
    assert (assess_health(inputs).state, assess_health(inputs).tolerance.drives) == ("ok", 2)
    assert commands(inputs) == ["ostraka admin drive remove 000000000000 --dir /srv/s"]
    assert commands(machine("uuuuuue", metadata=LocalMetadata(is_copied_to_drives=False))) == []


def test_serve_tolerance_excludes_losses_that_would_prevent_a_restart():
    """Three failed drives were rebuilt on spares, so all objects are readable, but a restart
    fails.
    """
    keeper = KeeperFindings(written_off_slots=frozenset({0, 1, 2}), counted_tolerance=2)
    health = assess_health(machine("xxxuuuuuuuuu", keeper=keeper))
    assert (health.reads_work, health.tolerance.drives) == (True, 0)
    assert health.problems[0].code == "restart_blocked"
    assert assess_health(cluster("xxxuuuuuuuuu", keeper=keeper)).tolerance.drives == 2


def test_no_drive_is_given_up_while_written_off_drives_make_objects_unreadable():
    for slots in ({0}, {0, 1, 2}):
        keeper = KeeperFindings(
            written_off_slots=frozenset(slots), counted_tolerance=-1, unreadable_blobs=1
        )
        inputs = machine("xxxuuuuuuuuu", keeper=keeper)
        assert assess_health(inputs).problems[0].code == "too_many_drives_offline", slots
        assert commands(inputs) == ["ostraka admin object lost"], slots


def test_a_restart_is_not_critical_but_a_lasting_loss_is():
    def severity(layout, offline_seconds):
        seen = {drive_id(slot): LastKnownDriveState("/d", 1, 1000.0) for slot in (4, 5)}
        inputs = cluster(layout, last_seen=seen, now_seconds=1000.0 + offline_seconds)
        return assess_health(inputs).problems[0].severity

    assert severity("uu uu nn", 300) == "warning"
    assert severity("uu uu nn", 601) == "critical"
    assert severity("uu uu xx", 1) == "critical"


@pytest.mark.parametrize(("is_scan_due", "severity"), [(False, "warning"), (True, "critical")])
def test_a_node_that_has_just_returned_is_critical_only_if_it_needs_a_scan(is_scan_due, severity):
    keeper = KeeperFindings(
        counted_tolerance=0, verified_slots=frozenset(range(4)), is_scan_due=is_scan_due
    )
    assert problem_of(cluster(THREE, keeper=keeper), "no_redundancy_left").severity == severity


def test_unreachable_etcd_names_the_way_out_of_a_lost_majority():
    """A lone member that has restarted serves no client, so not even the members can be listed."""
    inputs = cluster(THREE, metadata=ObservedEtcdState(responds=False))
    assert "`ostraka up --alone`" in problem_of(inputs, "etcd_unreachable").message


def test_slow_hardware_is_named_while_it_is_online():
    first = cluster("uu uu uu uu").reports[0]
    slow = SlowHardwareRecord(nodes=("m4:9100",), drives=(first.drive,))
    inputs = cluster("uu uu uu uu", slow_hardware=slow)
    assert "m4" in problem_of(inputs, "node_slow").message
    assert first.path in problem_of(inputs, "drive_slow").message
    assert assess_health(inputs).state == "ok"
    samples = slow_drive_family(assess_health(inputs), inputs.reports).samples
    assert [sample.value for sample in samples] == [1, 0, 0, 0, 0, 0, 1, 1]
    offline = assess_health(cluster("xu uu uu nn", slow_hardware=slow))
    assert not [one for one in offline.problems if one.code.endswith("_slow")]


def test_a_running_node_is_not_blamed_for_a_drive_that_it_no_longer_has():
    inputs = cluster("uu uu uuu")
    nodes = {f"m{n + 1}:9100": inputs.reports[2 * n : 2 * n + 2] for n in range(3)}
    clients = Mock()
    clients.topology.map = inputs.map
    clients.member.view.drives = {drive.drive_id: drive for drive in inputs.map.drives[:6]}
    clients.live_nodes = {n: Mock(reports=AsyncMock(return_value=nodes[n])) for n in nodes}
    reports = asyncio.run(cluster_drive_reports(clients))
    inputs = replace(inputs, reports=reports, node_runs=NodeProcessIds(dict.fromkeys(nodes, b"1")))
    assert "m3:9100 is running" in problem_of(inputs, "drive_not_found").message
    assert "drive out" in commands(inputs)[0]
    nodes["m3:9100"] = cluster("uu uu uuu").reports[4:]  # it has yet to register its last drive
    clients.live_nodes["m3:9100"].reports.return_value = nodes["m3:9100"]
    health = assess_health(replace(inputs, reports=asyncio.run(cluster_drive_reports(clients))))
    assert "drive_not_found" not in [one.code for one in health.problems]


def test_an_offline_node_may_be_a_network_fault():
    assert "network" in problem_of(cluster("uu uu nn"), "node_offline").message
    assert commands(cluster("uu uu nn")) == [], "four drives cannot hold 4+2"
    assert "add another machine" in problem_of(cluster("uu uu nn"), "machine_needed").message
    assert "drive out" in commands(cluster("uu uu uu nn"))[0]
    registered = cluster("uu uu uu nn", node_runs=NodeProcessIds({"m4:9100": b"1"}))
    assert "firewall" in problem_of(registered, "node_unreachable").message
    assert commands(registered) == []


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        (EmptyDirectory(True, False), ["ostraka admin drive adopt /mnt/d2"]),
        (EmptyDirectory(False, True), ["ostraka admin drive adopt /mnt/d2 --no-mount"]),
        (EmptyDirectory(False, False), []),  # a failed mount: adopting it would fill the root disk
        (None, []),
    ],
)
def test_adopt_is_recommended_only_in_a_form_that_would_work(found, expected):
    empty = {drive_id(1): found} if found else {}
    assert commands(machine("umuuuu", empty_directories=empty)) == expected
    assert commands(cluster("um uu uu", empty_directories=empty)) == expected
    assert commands(machine("ummmuu", empty_directories=empty)) == ["ostraka admin object lost"]


def test_recommended_commands_target_the_queried_cluster():
    result = add_target_to_commands(
        response(cluster("uu uu uu o")), "http://m1:9001", Path("/srv/m1")
    )
    (problem,) = result.known_health().problems
    assert problem.command[-4:] == ("--url", "http://m1:9001", "--dir", "/srv/m1")
    held = response(cluster(THREE, keeper=KeeperFindings(is_deletion_held=True)))
    (problem,) = (
        add_target_to_commands(held, "http://m1:9001", Path("/srv/m1")).known_health().problems
    )
    assert (
        " ".join(problem.command)
        == "env OSTRAKA_DIR=/srv/m1 ostraka admin rebuild later --put-back"
    )


def test_the_machine_with_the_wrong_clock_is_named_and_not_ready():
    seen_from_m2 = {"m1": -7200.0, "m2": 0.0, "m3": -7201.0}
    assert (
        problem_of(cluster(THREE, clock_offsets=seen_from_m2), "clock_wrong").values["host"] == "m2"
    )
    assert "clock" in why_clock_is_unready(seen_from_m2)
    assert why_clock_is_unready({"m1": 0.0, "m2": 7200.0, "m3": 0.0}) == ""
    assert why_clock_is_unready({"m1": 0.0, "m2": 7200.0}) == "", "either may be wrong"


def test_stale_record_gives_no_offline_time():
    record = {"00": LastSeenDrive("/early", 1, 1000), "01": LastSeenDrive("/late", 1, 9000)}
    seen = last_known_drive_states(record, is_current=False).values()
    assert [(one.path, one.at_seconds) for one in seen] == [("/early", 1.0), ("/late", None)]


def test_failed_reads_count_for_a_minute_unless_drives_were_offline():
    reads = FailedReadTracker()
    reads.sample(3, -5.0, outage_seen_at=-99.0)
    reads.sample(5, 0.0, outage_seen_at=-1.0)  # the outage began and ended between two samples
    reads.sample(7, 5.0, outage_seen_at=-1.0)
    assert reads.recent_failure_count(5.0) == 0
    reads.sample(8, 10.0, outage_seen_at=-1.0)
    assert (reads.recent_failure_count(69.0), reads.recent_failure_count(70.0)) == (1, 0)
    assert assess_health(machine("uuuuuu", failed_reads=1)).state == "unavailable"


def test_member_statuses_are_summarized():
    def member(number, **more):
        fields = {"reachable": True, "has_leader": True, **more}
        return MemberStatus(id=number, name=f"m{number}", address="", **fields)

    def first(statuses, responds=True):
        return assess_health(
            cluster(THREE, metadata=summarize_etcd(statuses, responds=responds))
        ).problems[0]

    gone = {"reachable": False, "has_leader": False, "error": "refused"}
    assert first([member(1), member(2), member(3, has_leader=False)]).values["members"] == "m3"
    alone = [member(1, has_leader=False), member(2, **gone), member(3, **gone)]
    assert first(alone, responds=False).values["members"] == "m2, m3"
    assert (
        first([member(1, alarms=(Alarm(AlarmKind.CORRUPT, 2),)), member(2)]).values["members"]
        == "m2"
    )
    assert first([member(1, alarms=(Alarm(AlarmKind.NOSPACE, 1),))]).code == "etcd_full"
    assert first([member(1, in_use_bytes=95, quota_bytes=100)]).code == "etcd_full"
    assert (
        summarize_etcd([member(1), member(2, learner=True, **gone)], responds=True).quorum_margin
        == 0
    )


def test_every_code_has_a_text_a_page_and_a_row_in_the_docs():
    docs = Path("ops/docs/health.md").read_text()
    assert set(KINDS) == set(Code)
    for code, kind in KINDS.items():
        assert f"problems.{code}" in languages()["en"]
        assert page_path(kind.runbook).is_file(), code
        assert kind.check in CHECKS
        assert f"`{code}`" in docs


def test_the_console_translates_by_code():
    status = document(cluster("uu uu nn"))
    later = {"code": "of_a_later_release", "severity": "warning", "message": "Something new."}
    status["health"]["problems"] = [*status["health"]["problems"], later]
    set_language("de", "")
    try:
        findings = summarize_health(StatusResponse.from_json(status)).problems
    finally:
        set_language("en", "")
    assert findings[0].message.startswith("Der Knoten m3:9100 ist offline")
    assert findings[-1].message == "Something new."


def test_status_works_with_a_gateway_of_an_earlier_release(capsys):
    """Gateways are upgraded last, so the command can be newer than they are."""
    status = document(cluster(THREE))
    del status["health"], status["scheme"]
    for drive in status["drives"]:
        del drive["shards"], drive["last_seen_seconds"], drive["map_state"]
    print_status(StatusResponse.from_json(status), 0.0)
    output = capsys.readouterr().out
    assert "earlier release" in output
    assert "2 more drives can fail" in output
    assert "state ok" in " ".join(output.split())


def test_checksums_are_recommended_only_when_no_earlier_release_runs():
    upgraded = cluster(THREE, metadata=etcd(has_checksums=False))
    assert problem_of(upgraded, "no_record_checksums").command[-1] == "add-checksums"
    assert not assess_health(replace(upgraded, versions={"a": "1", "b": "2"})).has(
        "no_record_checksums"
    )
    assert not assess_health(replace(upgraded, versions={"a": EARLIER_RELEASE_BUILD_ID})).has(
        "no_record_checksums"
    )
    assert not assess_health(cluster(THREE)).has("no_record_checksums")


def test_ok_needs_the_votes_of_all_intended_etcd_members():
    # Members are (v)oters, (l)earners or (u)nlisted. Machines are (o)nline, (g)one or (l)eaving.
    cases = [
        ("vvv", "ooo", 3, "ok"),
        ("vv", "ooo", 3, "degraded"),
        ("vvl", "ooo", 3, "degraded"),
        ("v", "ooo", 3, "degraded"),
        ("vvvv", "ooooo", 5, "degraded"),
        ("vvv", "oooog", 5, "ok"),
        ("v", "ooo", 1, "ok"),
        ("v", "oo", 3, "ok"),
        ("vv", "ool", 3, "ok"),
        ("v", "ooo", 0, "ok"),
        ("vvl", "ooo", 0, "degraded"),
        ("v", "", 0, "ok"),
        ("vv", "", 0, "degraded"),
        ("vvvl", "", 0, "ok"),
        ("uu", "", 0, "ok"),
        ("", "", 0, "degraded"),
    ]
    for members, machines, members_max, state in cases:
        member = MemberStatus(id=1, name="m", address="", reachable=True, has_leader=True)
        statuses = [
            replace(member, learner=kind == "l", peer_urls=() if kind == "u" else ("url",))
            for kind in members
        ]
        records = [
            MachineRecord(
                name=kind,
                address="",
                drives=2,
                etcd_peer_url="",
                leaving=kind == "l",
                etcd_members=members_max,
            )
            for kind in machines
        ]
        intended = count_intended_voters(statuses, records, online={"o", "l"})
        observed = replace(summarize_etcd(statuses, responds=True), intended_voters=intended)
        assert assess_health(cluster(THREE, metadata=observed)).state == state, (members, machines)


def test_requests_fail_if_the_nodes_report_that_no_gateway_is_connected():
    def headline(versions):
        lacks_gateway = CollectedNodeInfo(versions=versions).lacks_gateway
        return health_headline(assess_health(cluster(THREE, lacks_gateway=lacks_gateway)))

    assert headline({"node a": "1", "keeper at a": "1"}) == "Reads and writes fail."
    assert "All is well" in headline({"node a": "1", "gateway at a": EARLIER_RELEASE_BUILD_ID})
    assert "All is well" in headline({"node a": "1", "node b": EARLIER_RELEASE_BUILD_ID})
