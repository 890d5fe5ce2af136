"""When a restarted node counts as settled, and when a node may stop."""

from dataclasses import replace

import msgspec
import pytest

from ops.health.restarts import (
    NodeTraffic,
    RestartInputs,
    why_node_must_not_stop,
    why_restart_must_wait,
)
from ops.keeper.job_status import RepairStatus
from placement.membership.records import DriveRecord, NodeRecord
from tests.support.doubles.health_inputs import cluster

THREE, SIX = "uuuu uuuu uuuu", "uu uu uu uu uu uu"
QUIET = NodeTraffic(gateway_connections=4, uptime_seconds=60, oldest_upload_seconds=0)


def settled(machines, *, failed=(), **repair):
    """Return a cluster whose keeper has checked everything. The slots in `failed` are dead."""
    cluster_map = cluster(machines).map
    names = sorted({drive.node for drive in cluster_map.drives})
    checked = {
        "epoch": cluster_map.epoch,
        "covered_slots": [d.slot for d in cluster_map.drives if d.slot not in failed],
        "node_runs": dict.fromkeys(names, "01"),
    }
    return RestartInputs(
        map=cluster_map,
        nodes={
            n: NodeRecord(name=n, run=b"\x01", started_ms=0, address="", host="", zone="")
            for n in names
        },
        drives={
            drive.drive_id: DriveRecord(
                drive=drive.drive_id,
                node=drive.node,
                path="",
                condition="failed" if drive.slot in failed else "up",
                capacity_bytes=1,
                address="",
                host="",
                zone="",
            )
            for drive in cluster_map.drives
        },
        repair=RepairStatus(**checked | repair),
        traffic=dict.fromkeys(names, QUIET),
    )


def name(inputs, number):
    return sorted(inputs.nodes)[number]


def verdicts(inputs, number=0):
    node = name(inputs, number)
    return why_restart_must_wait(inputs, node), why_node_must_not_stop(inputs, node)


def with_last_node_restarted(inputs):
    last = inputs.nodes[name(inputs, -1)]
    return replace(
        inputs, nodes={**inputs.nodes, last.name: msgspec.structs.replace(last, run=b"")}
    )


def with_last_node_offline(inputs):
    last = name(inputs, -1)
    return replace(
        inputs,
        nodes={key: node for key, node in inputs.nodes.items() if key != last},
        drives={key: drive for key, drive in inputs.drives.items() if drive.node != last},
    )


def with_traffic(inputs, **changes):
    return replace(inputs, traffic={**inputs.traffic, name(inputs, -1): replace(QUIET, **changes)})


@pytest.mark.parametrize(
    ("inputs", "reason"),
    [
        (with_last_node_offline(settled(SIX)), "is offline"),
        (with_last_node_restarted(settled(THREE)), "not finished checking"),
        (replace(settled(THREE), repair=None), "no keeper"),
        (replace(settled(THREE), marked_slots=frozenset({5})), "not finished checking"),
        (settled(THREE, due=True), "not finished checking"),
        (settled(THREE, epoch=0), "not finished checking"),
        (settled(THREE, covered_slots=[1]), "not finished checking"),
        (settled(THREE, misplaced_shards=1), "being moved"),
        (settled(THREE, missing=1), "being rebuilt"),
        (with_traffic(settled(THREE), gateway_connections=3), "not all gateways"),
        (with_traffic(settled(THREE), oldest_upload_seconds=70), "an upload"),
        (settled(THREE, failed={9}), "unreadable"),
    ],
)
def test_restart_waits(inputs, reason):
    assert all(reason in verdict for verdict in verdicts(inputs)), verdicts(inputs)


@pytest.mark.parametrize(
    "inputs",
    [
        settled(THREE),
        with_traffic(settled(THREE), oldest_upload_seconds=20),
        # Waiting would not help in the following cases.
        settled("uuuu uuuu"),
        settled("uuuuuu"),
        settled(THREE, missing=3, unreadable=1),
        replace(settled(SIX, failed={9}, missing=7), marked_slots=frozenset({9})),
    ],
)
def test_restart_continues(inputs):
    assert verdicts(inputs) == ("", "")


def test_node_with_the_failed_drive_may_stop_but_holds_the_others_back():
    unsettled, must_not_stop = verdicts(settled(THREE, failed={1}))
    assert "unreadable" in unsettled
    assert must_not_stop == ""


def test_node_without_data_never_waits():
    inputs = replace(settled(THREE, failed={0, 1, 2, 3}), repair=None)
    assert why_node_must_not_stop(inputs, name(inputs, 0)) == ""
    assert why_node_must_not_stop(inputs, "new") == why_restart_must_wait(inputs, "new") == ""
