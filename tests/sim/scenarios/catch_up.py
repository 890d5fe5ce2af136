"""Scenarios: after a restart only new blobs are checked, and yet none is missed."""

# Scenarios reach into running processes, and replace attributes of modules.
# mypy: disable-error-code="attr-defined,union-attr,var-annotated"

import math
from contextlib import AbstractContextManager
from unittest import mock

from gateway.metadata import keys
from ops.admin.observations import have_writes_skipped_drives
from ops.keeper.job_status import read_job_statuses
from ops.keeper.repair import scan_job, shard_scan, tolerance_counts
from ops.keeper.repair.absent_drives import OfflineDriveMonitor
from ops.keeper.repair.catch_up import backlog, follower
from ops.keeper.repair.node_runs import NodeProcessIds
from ops.keeper.repair.ranges import leader, passes
from ops.store.map_store import MapStore
from ops.store.metadata_age import hold_deletion
from placement.class_changes import with_bucket_scheme_added
from placement.ids import BlobId
from placement.metastore.interface import Range
from placement.schemes import Scheme
from storage_node.formats.segment_record import shard_key
from storage_node.interface import ShardId
from tests.sim.checks import used_blobs
from tests.sim.disks import Disk
from tests.sim.model import InvariantViolation
from tests.sim.scenarios.context import ScenarioContext, scenario

BUCKET = "catching-up"
HOST = "node2"
NEW_OBJECTS = 4
SNAPSHOT_PARTS_MAX = 4
"""The keeper's own blobs that may be written during an outage."""


async def _put(context: ScenarioContext, prefix: str, count: int) -> None:
    client = context.client(0)
    for number in range(count):
        response = await client.send("PUT", f"/{BUCKET}/{prefix}{number}", bytes(20_000))
        assert response.status == 200, response


async def _is_reported_ok(context: ScenarioContext) -> bool:
    """Return whether what status reads says that every drive holds all its shards."""
    observer = context.world.observer
    cluster, members = observer.topology.map, observer.member.view
    repair = (await read_job_statuses(observer.membership)).repair
    runs = NodeProcessIds.from_records(members.nodes, members.drives)
    return (
        repair is not None
        and not repair.pending
        and repair.epoch >= cluster.epoch
        and len(repair.covered_slots) == len(members.drives) == len(cluster.drives)
        and not runs.restarted_drives(cluster, repair.scanned_runs)
        and not await have_writes_skipped_drives(observer.metastore, cluster, ())
    )


async def _wait_until_ok(context: ScenarioContext) -> None:
    """Wait for the first moment at which the keeper vouches for all drives, and check its word."""
    world = context.world
    end = world.loop.time() + 120.0
    while not await _is_reported_ok(context):
        if world.loop.time() > end:
            raise InvariantViolation("the keeper never vouched for all drives")
        await context.sleep(0.05)
    drives = {d: one for run in world.nodes.values() for d, one in run.node._drives.items()}
    for blob, ref in (await used_blobs(world)).items():
        expected = world.observer.topology.expected_drives(BlobId(blob), ref.k + ref.m)
        for index, drive in enumerate(expected):
            if drives[drive.drive_id].find(shard_key(blob, index)) is None:
                raise InvariantViolation(f"all is ok, but shard {index} of {blob.hex()} is missing")


async def _fill(context: ScenarioContext, count: int, prefix: str = "old") -> None:
    """Store objects, and wait until a checkpoint covers them."""
    await context.client(0).send("PUT", f"/{BUCKET}")
    await _put(context, prefix, count)
    await _wait_until_ok(context)
    (drive,) = context.world.nodes[HOST].node._drives.values()
    await context.wait_until(
        "the index survives power cuts", lambda: drive.index.has_ordered_writes
    )
    scan = context.repair_of(await context.leader()).scan
    revision = (await context.operator.range(Range(keys.MAP_CURRENT))).revision
    with mock.patch.object(follower, "REVISIONS_PER_CHECKPOINT_MIN", 0):
        await context.wait_until(
            "a checkpoint covers the objects",
            lambda: scan._catch_up is not None and scan._catch_up.checkpoint.revision >= revision,
        )


def _without_routine_checkpoints() -> AbstractContextManager[object]:
    return mock.patch.object(follower, "INTERVAL_SECONDS", math.inf)


def without_count() -> AbstractContextManager[object]:
    """Stop the paced count, with which a new leader soon finds any fault of a small store."""
    return mock.patch.object(tolerance_counts.ToleranceCounts, "work", mock.AsyncMock())


def _take_snapshot(context: ScenarioContext) -> Disk:
    (name,) = context.world.mounts[HOST]
    return context.world.disks[name].snapshot()


def _cut_power_and_restore(context: ScenarioContext, snapshot: Disk) -> None:
    context.world.nodes[HOST].kill(power=True)
    context.world.boots[HOST] += 1
    snapshot.restore()
    context.world.disks[snapshot.name] = snapshot


async def _restart_from(context: ScenarioContext, snapshot: Disk) -> None:
    (drive,) = context.faults.of_host(HOST)
    _cut_power_and_restore(context, snapshot)
    context.world.ledger.record_lost_drive(drive)
    await context.nemesis.restart(HOST, at_once=True)


async def _replace_keeper(context: ScenarioContext) -> None:
    context.world.keepers[0].process.kill()
    context.world.keepers[0] = context.world.start_keeper(0)
    await context.leader()
    await context.sleep(3.0)  # until it has replaced the status of the old one


@scenario(
    "checkpoints_are_never_used",
    "absences_change_signatures",
    "new_blobs_are_not_checked",
    nodes=4,
    sweeps=False,
)
async def machines_restart_in_stores_of_two_sizes(context: ScenarioContext) -> None:
    """The work after a clean stop, a crash and a power cut follows the writes during the outage."""
    world = context.world
    for size in (20, 100):
        await _fill(context, size, f"size{size}-")
        for outage in ("stop", "crash", "power cut"):
            spy = mock.AsyncMock(side_effect=passes.list_blobs)
            with mock.patch.object(passes, "list_blobs", spy) as listings, without_count():
                if outage == "stop":
                    await world.nodes[HOST].shut_down()
                if outage == "power cut":
                    _cut_power_and_restore(context, _take_snapshot(context))
                world.nodes[HOST].kill(power=False)
                await _put(context, f"{size}{outage[0]}", NEW_OBJECTS)
                await _replace_keeper(context)
                await context.nemesis.restart(HOST, at_once=True)
                await _wait_until_ok(context)
            repair = context.repair_of(0)
            # A new leader checks the backlog once while the node is away, and again afterwards.
            if repair.scan.progress.walked > 2 * (NEW_OBJECTS + SNAPSHOT_PARTS_MAX):
                raise InvariantViolation(f"{repair.scan.progress.walked} of {size} were checked")
            if listings.call_count:
                raise InvariantViolation(f"the drives were listed after a {outage}")
            counted = repair.scan.redundancy.status(frozenset(world.observer.member.view.drives))
            if counted is None:
                raise InvariantViolation("the new leader has no count of the blobs")
    progress = context.repair_of(0).scan.progress
    await context.wait_until(
        "the scan's figures include the later blobs",
        lambda: progress.known >= size and progress.tolerance == 1,
    )


@scenario("any_position_is_trusted", nodes=3, sweeps=False)
async def drive_returns_from_before_the_checkpoint(context: ScenarioContext) -> None:
    await _fill(context, 2)
    snapshot = _take_snapshot(context)
    await _fill(context, NEW_OBJECTS, "lost")
    await _restart_from(context, snapshot)
    await _wait_until_ok(context)


@scenario("only_the_latest_position_is_compared", nodes=3, sweeps=False)
async def restored_drive_passes_its_position_again(context: ScenarioContext) -> None:
    """No keeper sees the drive until it has taken more writes than it lost."""
    await _fill(context, 2)
    snapshot = _take_snapshot(context)
    await _fill(context, 2, "lost")
    context.world.keepers[0].process.kill()
    await _restart_from(context, snapshot)
    await context.sleep(10.0)
    await _put(context, "later", 3 * NEW_OBJECTS)
    with without_count():
        await _replace_keeper(context)
        await _wait_until_ok(context)


@scenario("reopened_drives_are_not_suspected", nodes=3, sweeps=False)
async def drive_returns_from_after_the_checkpoint(context: ScenarioContext) -> None:
    """The drive holds its position, but not the last writes that it acknowledged."""
    await _fill(context, 2)
    with _without_routine_checkpoints():
        snapshot = _take_snapshot(context)
        await _put(context, "lost", NEW_OBJECTS)
        # The keeper never sees the node offline.
        with mock.patch.object(scan_job.ShardScan, "work", mock.AsyncMock(return_value=False)):
            await context.sleep(1.0)
            await _restart_from(context, snapshot)
            await context.sleep(10.0)
        await _wait_until_ok(context)


@scenario("marked_drives_are_not_suspected", "taken_marks_leave_no_trace", nodes=4, sweeps=False)
async def one_gateway_skips_a_node(context: ScenarioContext) -> None:
    """The keeper reaches the node all the time, and learns of the writes only from their marks."""
    await _fill(context, 2)
    with mock.patch.object(scan_job.ShardScan, "work", mock.AsyncMock(return_value=False)):
        context.cut("gateway0", HOST)
        await _put(context, "new", 2 * NEW_OBJECTS)
        await context.heal()
    await _wait_until_ok(context)


@scenario("a_new_leader_suspects_no_drive", nodes=4, sweeps=False)
async def leader_dies_after_deleting_marks(context: ScenarioContext) -> None:
    await _fill(context, 2)
    space = context.world.etcd.store._space
    failing = mock.AsyncMock(side_effect=follower.MetastoreUnavailable("the leader is dying"))
    with mock.patch.object(follower.CatchUp, "_extend_backlog", failing):
        context.cut("gateway0", HOST)
        await _put(context, "new", 2 * NEW_OBJECTS)
        await context.heal()
        await context.wait_until("the marks are gone", lambda: not space.count(b"d/", b"d0"))
        context.world.keepers[0].process.kill()
    with without_count():
        await _replace_keeper(context)
        await _wait_until_ok(context)


@scenario("checked_blobs_are_never_checked_again", nodes=4, sweeps=False)
async def drive_loses_the_shards_that_it_caught_up_on(context: ScenarioContext) -> None:
    """The drive is restored after the backlog's repair, and before a checkpoint covers that."""
    await _fill(context, 2)
    await context.world.nodes[HOST].shut_down()
    await _put(context, "new", 2 * NEW_OBJECTS)
    step, snapshots = backlog.BacklogCheck.step, []

    async def step_and_restore(self, view, end):
        if not snapshots:
            snapshots.append(_take_snapshot(context))
        await step(self, view, end)
        if self.position >= end and len(snapshots) == 1:
            snapshots.append(snapshots[0])
            await context.world.process("operator").start(restore())

    async def restore():
        await _restart_from(context, snapshots[0])
        await context.sleep(10.0)

    with _without_routine_checkpoints(), mock.patch.object(backlog.BacklogCheck, "step", step_and_restore):  # fmt: skip
        context.world.nodes[HOST].kill(power=False)
        await context.nemesis.restart(HOST, at_once=True)
        await context.wait_until("the drive is restored", lambda: len(snapshots) == 2)
        await context.sleep(2.0)
        await _wait_until_ok(context)


@scenario("compacted_changes_count_as_none", nodes=4, sweeps=False)
async def changes_are_compacted_while_no_keeper_runs(context: ScenarioContext) -> None:
    await _fill(context, 2)
    world = context.world
    world.keepers[0].process.kill()
    world.nodes[HOST].kill(power=False)
    await _put(context, "new", 2 * NEW_OBJECTS)
    await context.nemesis.restart(HOST, at_once=True)
    store = world.etcd.store
    await store.compact((await store.range(Range(keys.MAP_CURRENT))).revision)
    with without_count():
        await _replace_keeper(context)
        await _wait_until_ok(context)


async def _lose_a_shard(context: ScenarioContext) -> None:
    """Remove a shard without a trace, as a bug might."""
    ref = (await context.blobs_of())[0]
    drive, _ = await context.entry_of(ref, 0)
    context.world.ledger.record_lost_drive(drive.id)
    node = context.world.nodes[context.host_of(drive.id)].node
    await node._delete([(drive.id, ShardId(BlobId(ref.blob), 0))])


@scenario("checkpoints_outlive_a_restore", nodes=3, sweeps=False)
async def metadata_is_restored_with_its_checkpoint(context: ScenarioContext) -> None:
    """Restored records may name shards that were deleted since, so they are all scanned."""
    await _fill(context, 2)
    context.world.keepers[0].process.kill()
    await _lose_a_shard(context)
    await hold_deletion(context.operator)
    await context.confirm()
    with without_count():
        await _replace_keeper(context)
        await _wait_until_ok(context)


@scenario("the_count_repairs_nothing", nodes=3, sweeps=False)
async def shard_disappears_without_a_reason(context: ScenarioContext) -> None:
    await _fill(context, 2)
    ref = (await context.blobs_of())[0]
    await _lose_a_shard(context)
    await context.sleep(tolerance_counts.RECOUNT_INTERVAL_SECONDS + 30)
    await context.write_back_indexes()
    if 0 not in context.drives_of(ref.blob):
        raise InvariantViolation("the count has not led to the shard's repair")


async def _add_bucket_scheme(context: ScenarioContext) -> None:
    await MapStore(context.operator).change(lambda now: with_bucket_scheme_added(now, Scheme(1, 2)))
    await context.world.observer.topology.refresh()


@scenario("every_epoch_needs_a_scan", nodes=4, sweeps=False)
async def schemes_change_in_stores_of_two_sizes(context: ScenarioContext) -> None:
    """No old blob is checked, even if the keeper learns of the change only when it starts."""
    for size in (20, 100):
        await _fill(context, size, f"size{size}-")
        spy = mock.AsyncMock(side_effect=passes.list_blobs)
        with mock.patch.object(passes, "list_blobs", spy) as listings, without_count():
            context.world.keepers[0].process.kill()
            await _add_bucket_scheme(context)
            await _replace_keeper(context)
            await _wait_until_ok(context)
            await _add_bucket_scheme(context)
            await _wait_until_ok(context)
            await context.sleep(5.0)
        if (walked := context.repair_of(0).scan.progress.walked) > SNAPSHOT_PARTS_MAX:
            raise InvariantViolation(f"{walked} of {size} were checked")
        if listings.call_count:
            raise InvariantViolation("the drives were listed")


@scenario("scans_hold_for_any_later_map", nodes=4, sweeps=False)
async def scheme_changes_right_after_a_drain_begins(context: ScenarioContext) -> None:
    """The keeper sees both changes at once. Its earlier scan must not close the epoch."""
    await _fill(context, NEW_OBJECTS)
    topology = context.world.observer.topology
    with mock.patch.object(leader.RangeLeader, "update", mock.AsyncMock()), without_count():
        with mock.patch.object(scan_job.ShardScan, "work", mock.AsyncMock(return_value=False)):
            await context.drain(await context.drive_of_some_shard())
            await _add_bucket_scheme(context)
        await context.sleep(20.0)
        if not topology.map.open_epochs:
            raise InvariantViolation("the epoch was closed before any shard had moved")
    await context.wait_until("the epoch is closed", lambda: not topology.map.open_epochs)


@scenario("scans_do_not_wait_for_absent_drives", nodes=4, sweeps=False)
async def machine_restarts_during_a_long_scan(context: ScenarioContext) -> None:
    """The scan goes on from its last checkpoint, under a new leader, and needs no second round."""
    await _restart_during_a_long_scan(context, changes_scheme=False)


@scenario("every_epoch_needs_a_scan", nodes=4, sweeps=False)
async def scheme_changes_during_a_long_scan(context: ScenarioContext) -> None:
    """A new leader resumes the scan of the earlier map, and no second scan follows."""
    await _restart_during_a_long_scan(context, changes_scheme=True)


async def _restart_during_a_long_scan(context: ScenarioContext, *, changes_scheme: bool) -> None:
    objects, world = 60, context.world
    await _fill(context, objects)
    locate = scan_job.check_placement

    async def locate_slowly(*arguments):
        await context.sleep(3.0)
        return await locate(*arguments)

    with (
        mock.patch.multiple(scan_job, check_placement=locate_slowly, BLOBS_PER_SECOND=0.1),
        mock.patch.multiple(shard_scan, PAGE_RECORDS=4, BLOBS_PER_NODE=1),
    ):
        await hold_deletion(context.operator)
        await context.confirm()
        await _replace_keeper(context)
        first = context.repair_of(0).scan.progress
        await context.wait_until("most blobs are scanned", lambda: first.walked >= 40, 120.0)
        assert first.walked < objects, "the scan was not slowed down"
        if changes_scheme:
            await _add_bucket_scheme(context)
        world.nodes[HOST].kill(power=False)
        await _put(context, "new", NEW_OBJECTS)
        await _replace_keeper(context)
        await context.nemesis.restart(HOST, at_once=True)
        await _wait_until_ok(context)
    if (walked := context.repair_of(0).scan.progress.walked) >= objects:
        raise InvariantViolation(f"the new leader scanned {walked} blobs")


@scenario("unseen_drives_start_no_scan", nodes=4, sweeps=False)
async def drive_is_marked_out_while_a_scan_still_waits_for_it(context: ScenarioContext) -> None:
    """The keeper learns of the new map before it stops waiting. Only a second scan closes the epoch."""
    await _fill(context, 2)
    world, drives = context.world, frozenset(context.faults.of_host(HOST))
    topology, scan = world.observer.topology, context.repair_of(await context.leader()).scan
    with mock.patch.object(OfflineDriveMonitor, "waiting", return_value=drives):
        world.nodes[HOST].kill(power=False)
        world.ledger.may_go_out.update(drives)
        await context.wait_until(
            "a scan of the map without the drive has begun",
            lambda: (
                scan._catch_up is not None and not drives & scan._catch_up.checkpoint.drives.keys()
            ),
            2 * world.grace_seconds,
        )
    await context.wait_until("the epoch is closed", lambda: not topology.map.open_epochs)
    await context.nemesis.restart(HOST, at_once=True)
