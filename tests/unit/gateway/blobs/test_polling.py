"""In a large cluster, a process polls few nodes and still notices what happens to the drives."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from typing import Any

import msgspec
import pytest

from gateway.blobs.topology import Topology
from gateway.domain.storage.poll_schedule import SMALL_CLUSTER_NODES, PollSchedule
from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord, encode
from placement.cluster_map import ClusterMap, MapDrive
from placement.ids import DriveId, Epoch, Slot
from placement.membership.records import DriveRecord, NodeRecord
from placement.membership.view import MembershipView
from placement.metastore.interface import Put, Txn
from placement.runtime.clock import SystemClock
from placement.runtime.quiet_watch import SAFETY_POLL_SECONDS
from placement.schemes import Scheme
from storage_node.interface import DriveReport, ShardOutcome
from tests.support.doubles.memory_metastore import MemoryMetastore
from tests.support.doubles.memory_node import MemoryNode
from tests.support.doubles.metadata_doubles import TestClock

NAMES = [f"n{number}" for number in range(50)]
DRIVES = [DriveId(bytes([number + 1]) * 16) for number in range(50)]
ALL_SLOTS = frozenset(range(50))


class CountedNode(MemoryNode):
    polls = 0

    async def reports(self) -> tuple[DriveReport, ...]:
        self.polls += 1
        return await super().reports()


class LargeCluster:
    """Fifty nodes with one drive each. The rotation reaches the last node last."""

    def __init__(self) -> None:
        self.metastore = MemoryMetastore(SystemClock())
        self.nodes = {name: CountedNode([drive]) for name, drive in zip(NAMES, DRIVES, strict=True)}
        self.last = self.nodes[NAMES[-1]]
        self.view = MembershipView(self.metastore, SystemClock())
        for name, drive in zip(NAMES, DRIVES, strict=True):
            place: dict[str, Any] = {"address": name, "host": name, "zone": "z"}
            self.view.nodes[name] = NodeRecord(name=name, run=b"r", started_ms=0, **place)
            self.view.drives[drive] = DriveRecord(
                drive=drive, node=name, path="/d", condition="up", capacity_bytes=1, **place
            )
        self.topology = Topology(self.nodes, self.metastore, SystemClock(), view=self.view)
        self.topology.health._schedule = PollSchedule(start=0)

    def publish_last_condition(self, condition: str) -> None:
        record = self.view.drives[DRIVES[-1]]
        self.view.drives[DRIVES[-1]] = msgspec.structs.replace(record, condition=condition)


def first_map(drives: tuple[MapDrive, ...], scheme: Scheme) -> Txn:
    stored = Put(keys.map_epoch_key(Epoch(1)), ClusterMap(Epoch(1), drives, scheme).encode())
    return Txn((), (stored, Put(keys.MAP_CURRENT, encode(CurrentMapEpochRecord(epoch=1)))))


async def create_cluster() -> LargeCluster:
    cluster = LargeCluster()
    drives = tuple(
        MapDrive(Slot(slot), DRIVES[slot], name, name, "z") for slot, name in enumerate(NAMES)
    )
    await cluster.metastore.txn(first_map(drives, Scheme(4, 2)))
    await cluster.topology.start()
    await cluster.topology.close()  # The scenario runs the rounds itself.
    assert cluster.topology.health.writable == ALL_SLOTS
    return cluster


class ServeNode(CountedNode):
    """The node of `serve`, which tells a waiting client of trouble."""

    def __init__(self) -> None:
        super().__init__(DRIVES[:3])
        self.trouble = asyncio.Event()

    async def watch_health(self) -> AsyncIterator[None]:
        await self.trouble.wait()
        yield


@pytest.mark.parametrize("is_notified", [True, False])
async def test_an_idle_process_of_serve_polls_only_after_trouble_or_a_long_time(
    is_notified: bool,
) -> None:
    clock, node = TestClock(), ServeNode()
    metastore = MemoryMetastore(clock)
    drives = tuple(MapDrive(Slot(slot), DRIVES[slot], "n", "h", "z") for slot in range(3))
    await metastore.txn(first_map(drives, Scheme(2, 1)))
    topology = Topology({"n": node}, metastore, clock)
    await topology.refresh()

    async def run_rounds(count: int) -> None:
        for _ in range(count):
            await asyncio.sleep(0)
            clock.seconds += 1
            await topology.health.poll_due_nodes()

    await run_rounds(5)
    polls = node.polls
    await run_rounds(10)
    assert node.polls == polls
    node.drives[DRIVES[0]].fails = ShardOutcome.DRIVE_FAILED
    if is_notified:
        node.trouble.set()
    await run_rounds(1 if is_notified else int(SAFETY_POLL_SECONDS))
    assert topology.health.writable == {1, 2}
    await topology.close()


async def test_an_idle_process_of_a_cluster_polls_unless_heartbeats_arrive() -> None:
    clock, beats = TestClock(), asyncio.Queue[None]()

    class BeatingNode(CountedNode):
        async def watch_health(self) -> AsyncIterator[None]:
            while True:
                await beats.get()
                yield

    cluster, node = LargeCluster(), BeatingNode(DRIVES[:1])
    cluster.view.nodes = {"n0": cluster.view.nodes["n0"]}
    drive = MapDrive(Slot(0), DRIVES[0], "n0", "h", "z")
    await cluster.metastore.txn(first_map((drive,), Scheme(1, 0)))
    topology = Topology({"n0": node}, cluster.metastore, clock, view=cluster.view)
    await topology.refresh()

    async def count_polls(rounds: int, *, has_recent_heartbeat: bool) -> int:
        before = node.polls
        for _ in range(rounds):
            if has_recent_heartbeat:
                beats.put_nowait(None)
            await asyncio.sleep(0)
            clock.seconds += 1
            await topology.health.poll_due_nodes()
        return node.polls - before

    assert await count_polls(5, has_recent_heartbeat=False) == 5
    assert await count_polls(10, has_recent_heartbeat=True) == 0
    assert await count_polls(1, has_recent_heartbeat=False) == 1
    await topology.close()


def test_every_round_polls_all_nodes_of_a_small_cluster() -> None:
    for count in range(SMALL_CLUSTER_NODES + 1):
        schedule = PollSchedule(start=12345)
        for _ in range(3):
            assert schedule.next_round(NAMES[:count]) == NAMES[:count]


def test_processes_spread_their_polls_over_the_nodes() -> None:
    polls = Counter(node for start in range(800) for node in PollSchedule(start).next_round(NAMES))
    assert set(polls.values()) == {16}


async def test_a_healthy_large_cluster_is_polled_one_node_at_a_time() -> None:
    cluster = await create_cluster()
    for _ in range(50):
        await cluster.topology.health.poll_due_nodes()
    assert {node.polls for node in cluster.nodes.values()} == {2}  # one poll was at the start


@pytest.mark.parametrize(
    ("outcome", "condition"),
    [(ShardOutcome.DRIVE_FAILED, "failed"), (ShardOutcome.DRIVE_FULL, "full")],
)
async def test_a_published_condition_is_noticed_in_one_round(
    outcome: ShardOutcome, condition: str
) -> None:
    cluster = await create_cluster()
    cluster.last.drives[DRIVES[-1]].fails = outcome
    cluster.publish_last_condition(condition)
    for _ in range(3):
        await cluster.topology.health.poll_due_nodes()
        assert cluster.topology.health.writable == ALL_SLOTS - {49}
    assert cluster.last.polls == 2
    cluster.last.drives[DRIVES[-1]].fails = None
    cluster.publish_last_condition("up")
    await cluster.topology.health.poll_due_nodes()
    assert cluster.topology.health.writable == ALL_SLOTS


@pytest.mark.parametrize("outcome", [ShardOutcome.DRIVE_FAILED, ShardOutcome.DRIVE_FULL])
async def test_a_drive_that_failed_one_operation_is_used_again_after_one_round(
    outcome: ShardOutcome,
) -> None:
    cluster = await create_cluster()
    cluster.topology.health.record_outcome(DRIVES[-1], outcome)
    assert cluster.topology.health.writable == ALL_SLOTS - {49}
    await cluster.topology.health.poll_due_nodes()
    assert cluster.topology.health.writable == ALL_SLOTS


async def test_a_slow_read_has_its_node_polled_until_the_node_responds() -> None:
    cluster = await create_cluster()
    cluster.last.down = True
    cluster.topology.health.record_slow(DRIVES[-1])
    assert cluster.topology.health.unhealthy == {49}
    for _ in range(3):
        await cluster.topology.health.poll_due_nodes()
        assert cluster.topology.offline == {DRIVES[-1]}
    cluster.last.down = False
    await cluster.topology.health.poll_due_nodes()
    assert cluster.topology.health.writable == ALL_SLOTS


async def test_a_node_that_lost_its_lease_is_offline_only_if_it_does_not_respond() -> None:
    cluster = await create_cluster()
    del cluster.view.nodes[NAMES[-1]], cluster.view.drives[DRIVES[-1]]
    await cluster.topology.health.poll_due_nodes()
    assert not cluster.topology.offline
    cluster.last.down = True
    await cluster.topology.health.poll_due_nodes()
    assert cluster.topology.offline == {DRIVES[-1]}


async def test_each_stall_of_a_node_is_logged_once(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = await create_cluster()
    health = cluster.topology.health
    caplog.set_level("INFO")
    for stalls in (1, 2):
        with monkeypatch.context() as patch:
            patch.setattr("gateway.blobs.drives.health.POLL_TIMEOUT_SECONDS", 0.01)
            patch.setattr(cluster.last, "reports", asyncio.Event().wait)
            await health.poll(["n49"])
            await health.poll(["n49"])
        assert caplog.text.count("node n49 does not respond") == stalls
        await health.poll(["n49"])
        await health.poll(["n49"])
        assert caplog.text.count("node n49 responds again") == stalls
        assert health.writable == ALL_SLOTS
