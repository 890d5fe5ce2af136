"""Resyncs, conflicting changes, lag and the health of replication."""

import pytest
from msgspec.structs import replace

from gateway.domain.replication import Attribute, AttributeChange, ResyncScope, destination_id
from gateway.metadata import keys
from gateway.metadata.buckets.replica_state import (
    ReplicaState,
    is_change_outdated,
    with_replica_state,
)
from gateway.metadata.buckets.replication import start_backfill
from gateway.metadata.records import decode
from ops.health.problems import KINDS
from ops.health.replication_rules import replication_problems
from ops.health.text import problem_message
from ops.keeper.job_status import ReplicationCounts
from ops.keeper.replication.destination_state import (
    DestinationIdentity,
    DestinationRecord,
    evaluate_identity,
)
from tests.support.doubles.metadata_doubles import OWNER, Rig
from tests.support.doubles.replicated_bucket import RULE, ReplicatedBucket

UNKNOWN = DestinationIdentity()
ID_1, ID_2 = (DestinationIdentity(bucket_id=each) for each in "12")
DATE_1, DATE_2 = (DestinationIdentity(created=each) for each in "12")


async def scan(harness: ReplicatedBucket, scope: ResyncScope) -> bytes:
    entry = await harness.rig.metadata.bucket("bucket", OWNER)
    queue = keys.replication_queue_prefix(entry.bucket_id, destination_id(RULE.destination))
    await start_backfill(harness.rig.memory, queue, "bucket", harness.rig.clock.now_ms(), scope)
    return queue


def codes(harness: ReplicatedBucket) -> list[str]:
    return [each.code for each in replication_problems(harness.duty.status().replicated)]


@pytest.mark.parametrize(
    ("known", "seen", "sample", "expected"),
    [
        (ID_1, ID_1, [False], (ID_1, False, False)),
        (ID_1, ID_2, [True], (ID_2, True, False)),
        (DATE_1, DATE_2, [True], (DATE_2, False, False)),
        (DATE_1, DATE_2, [True, None], (DATE_2, True, False)),
        (DATE_1, ID_1, [True], (ID_1, False, False)),
        (UNKNOWN, ID_1, [False], (UNKNOWN, False, True)),
        (ID_1, UNKNOWN, [None], (ID_1, False, False)),
    ],
)
def test_rebuilt_destination_is_recognized(known, seen, sample, expected):
    assert evaluate_identity(known, seen, sample) == expected


@pytest.mark.parametrize(
    ("on_ms", "off_ms", "is_held"), [(2, 1, True), (1, 2, False), (1, 1, True)]
)
def test_both_sites_keep_the_same_of_two_changes(on_ms, off_ms, is_held):
    hold, record = Attribute.LEGAL_HOLD, Rig().record()
    on = with_replica_state(replace(record, legal_hold=True), ReplicaState({}, {hold: on_ms}))
    off = with_replica_state(replace(record, hold_lifted=True), ReplicaState({}, {hold: off_ms}))
    assert is_change_outdated(on, off, AttributeChange(hold, off_ms)) == is_held
    assert is_change_outdated(off, on, AttributeChange(hold, on_ms)) != is_held


async def test_resync_survives_a_restart_of_the_scan():
    harness = await ReplicatedBucket().ready()
    await harness.put("a")
    await harness.later()
    harness.far.taken.clear()
    await scan(harness, ResyncScope.COMPLETED)
    await scan(harness, ResyncScope.NONE)
    await harness.later()
    assert ("PUT", "a") in harness.far.methods_and_keys()


async def test_resync_is_remembered_while_its_rule_is_removed():
    harness = await ReplicatedBucket().ready()
    queue = await scan(harness, ResyncScope.ALL)
    await harness.configure(None)
    await harness.later()
    (kv,) = await harness.rig.memory.get_many([keys.replication_destination_key(queue)])
    assert kv is not None
    assert decode(DestinationRecord, kv.value).interrupted is ResyncScope.ALL


async def test_earlier_release_without_versioning_ends_with_the_current_version():
    harness = await ReplicatedBucket().ready(None)
    harness.far.is_versioned = False
    await harness.put("a")
    await harness.delete("a")
    await harness.configure(replace(RULE, existing=True))
    await harness.start_backfill()
    await harness.later()
    await harness.later(1)
    assert harness.far.methods_and_keys()[-1] == ("DELETE", "a")
    assert await harness.waiting() == 0


async def test_lag_is_the_age_of_the_change_and_ends_with_the_outage():
    harness = await ReplicatedBucket().ready()
    await harness.put("a")
    await harness.later(5000)
    harness.far.is_down = True
    await harness.tag("a")
    await harness.later(10)
    assert codes(harness) == []
    await harness.later(90)
    assert harness.duty.status().replicated[0].lag_seconds == 100
    assert codes(harness) == ["replication_stuck"]
    harness.far.is_down = False
    harness.far.refused.add("a")
    await harness.later(60)
    assert harness.duty.status().replicated[0].lag_seconds == 0
    assert codes(harness) == ["replication_refused"]


def test_problems_are_bounded_and_never_change_the_state():
    rows = [ReplicationCounts(f"b{number}", "far/b", check_error="down") for number in range(50)]
    rows.append(ReplicationCounts("c", "far/b", lag_seconds=3600, lacks_objects=True))
    found = list(replication_problems(rows))
    assert len(found) == 12
    assert all("far/b" in problem_message(each) for each in found)
    assert not any(kind.effect for code, kind in KINDS.items() if code.startswith("replication"))
