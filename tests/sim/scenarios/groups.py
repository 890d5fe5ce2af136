"""Scenarios: blob groups, references and garbage."""

import asyncio

from gateway.domain.storage import garbage_backlog
from gateway.metadata import keys
from gateway.metadata.records import GarbageRecord, decode
from ops.store.metadata_age import read_metadata_state
from ops.store.rollback_detector import RollbackStamps
from placement.metastore.interface import Range, prefix_end
from tests.sim.checks import rebuild_mismatch
from tests.sim.model import InvariantViolation
from tests.sim.scenarios.context import ScenarioContext, scenario

SWEPT_SECONDS = 50.0
"""Time after which the sweep has deleted shards that have no record."""
WRITTEN_SINCE = 30
"""A number of writes that exceeds the revisions that members create when they register again."""


@scenario(
    "copies_leave_no_references",
    "garbage_is_not_claimed",
    "claims_ignore_references",
    sweeps=False,
)
async def a_copy_outlives_its_source(context: ScenarioContext) -> None:
    """The copy shares the source's shards, which must not be deleted."""
    client = context.client()
    await client.put(key="k0")
    await client.copy_of("k0", "k1")
    await client.delete_keys(["k0"])
    await context.sleep(8.0)
    await client.get("k1")


@scenario("copies_ignore_their_source")
async def a_source_was_reclaimed_before_its_copy_is_committed(context: ScenarioContext) -> None:
    """The copy's commit is delayed for longer than the grace period of garbage collection."""
    slow, quick = context.client(0), context.client(1)
    await quick.put(key="k0")
    trap = context.set_trap("object", "held")
    copying = context.start(slow.copy_of("k0", "k1"))
    await context.wait_for_trap(trap)
    await quick.delete_keys(["k0"])
    await context.sleep(10.0)
    trap.released.set()
    await copying
    await quick.get("k1")


@scenario("garbage_is_not_queued", sweeps=False)
async def replaced_blob_is_deleted_without_a_sweep(context: ScenarioContext) -> None:
    """The transaction that replaces an object must queue its blob as garbage."""
    client = context.client()
    await client.put(key="k0")
    (before,) = await context.blobs_of()
    await client.put(key="k0")
    await context.sleep(10.0)
    if context.drives_of(before.blob):
        raise InvariantViolation(f"blob {before.blob.hex()} was replaced but still has shards")


@scenario("claims_compare_nothing")
async def commit_arrives_between_a_claims_read_and_write(context: ScenarioContext) -> None:
    """A slow write commits a group after the sweep has found it unused. The claim must fail."""
    slow, quick = context.client(0), context.client(1)
    writing_held = context.set_trap("object", "held")
    claim_held = context.set_trap("claim", "held", process_prefix="keeper")
    writing = context.start(slow.put(key="k0"))
    await context.wait_for_trap(writing_held)
    await context.wait_for_trap(claim_held)
    writing_held.released.set()
    await writing
    claim_held.released.set()
    await context.sleep(8.0)
    await quick.get("k0")


@scenario("first_commits_ignore_claims", "the_sweep_does_not_claim")
async def commit_arrives_after_the_sweep(context: ScenarioContext) -> None:
    """The commit must fail because its shards were swept, and the shards must be written again."""
    slow, quick = context.client(0), context.client(1)
    trap = context.set_trap("object", "held")
    writing = context.start(slow.put(key="k0"))
    await context.wait_for_trap(trap)
    await context.sleep(SWEPT_SECONDS)
    trap.released.set()
    await writing
    await quick.get("k0")


@scenario("claims_expire_in_open_windows", window_seconds=2 * SWEPT_SECONDS)
async def commit_arrives_after_the_sweep_within_its_window(context: ScenarioContext) -> None:
    """The claim must remain while the write window is open, so that the commit fails."""
    slow, quick = context.client(0), context.client(1)
    trap = context.set_trap("object", "held")
    writing = context.start(slow.put(key="k0"))
    await context.wait_for_trap(trap)
    await context.sleep(SWEPT_SECONDS)
    trap.released.set()
    await writing
    await quick.get("k0")


@scenario("commits_ignore_their_window", window_seconds=2.0)
async def gateway_pauses_until_its_claim_expires(context: ScenarioContext) -> None:
    """The shards were swept and their claim has expired. The closed window must stop the commit."""
    slow, quick = context.client(0), context.client(1)
    trap = context.set_trap("object", "pause", 2 * SWEPT_SECONDS)
    writing = context.start(slow.put(key="k0"))
    await context.wait_for_trap(trap)
    await context.sleep(2 * SWEPT_SECONDS + 5.0)
    await writing
    await quick.get("k0")


@scenario("shards_name_no_owner")
async def sweep_keeps_shards_in_use(context: ScenarioContext) -> None:
    """Each shard names its owner record, so the sweep can see that the shard is in use."""
    client = context.client()
    await client.put(key="k0")
    await context.sleep(SWEPT_SECONDS)
    await client.get("k0")


@scenario("snapshots_are_swept")
async def the_sweep_finds_a_snapshot(context: ScenarioContext) -> None:
    """No object refers to a snapshot's parts, but a rebuild of the metadata needs them."""
    client = context.client()
    await client.put(key="k0")
    await context.sleep(1.5 * SWEPT_SECONDS)
    await context.world.wait_until(
        "the metadata can be rebuilt from the drives", lambda: rebuild_mismatch(context.world), 60.0
    )


@scenario("restored_metadata_needs_no_confirmation")
async def restored_metadata_lacks_newer_blobs(context: ScenarioContext) -> None:
    """The shards may be the only remaining copy, so they must stay until an operator confirms."""
    client = context.client()
    await client.put(key="k0")
    (ref,) = await context.blobs_of()
    await context.restore_empty_metadata()
    await context.sleep(SWEPT_SECONDS)
    if len(context.drives_of(ref.blob)) < ref.k + ref.m:
        raise InvariantViolation(
            f"blob {ref.blob.hex()} was deleted before the restored metadata was confirmed"
        )
    await context.confirm()


@scenario("metadata_rollback_is_ignored")
async def etcd_is_rolled_back(context: ScenarioContext) -> None:
    """The cluster keeps running and is not notified. Blobs newer than the backup must stay."""
    client = context.client()
    await client.put(key="k0")
    backup, operations = context.world.etcd.backup(), list(context.world.history.operations)
    for _ in range(WRITTEN_SINCE):
        await client.put(key="k1")
    refs = await context.blobs_of()
    await context.sleep(10.0)
    await context.world.etcd.restore(backup)
    context.world.history.operations[:] = operations
    await context.sleep(1.5 * SWEPT_SECONDS)
    for ref in refs:
        if len(context.drives_of(ref.blob)) < ref.k + ref.m:
            raise InvariantViolation(
                f"blob {ref.blob.hex()} was deleted on the basis of older metadata"
            )
    await context.confirm()


@scenario("metadata_fork_is_ignored")
async def etcd_is_rolled_back_and_overtakes_the_drives(context: ScenarioContext) -> None:
    """No counter goes back, so only a drive's lineage shows that the metadata has lost a record."""
    world, client = context.world, context.client()
    await client.put(key="k0")
    drive, state = await context.drive_of_some_shard(), await read_metadata_state(context.operator)
    assert state is not None
    # Simulated nodes write no mark files, so the script compares and stamps in their place.
    node = RollbackStamps(context.operator, state.record.cluster_id, world.process("stamps"))
    node.on_drives[drive] = ()
    await node.compare([drive], stamps=True)
    (_, older), operations = world.etcd.backup(), list(world.history.operations)
    await client.put(key="k1")
    await node.compare([drive], stamps=True)
    refs = await context.blobs_of()
    revision, newer = world.etcd.backup()
    snapshots = (keys.SNAPSHOT, keys.SNAPSHOT_PARTS)
    forked = [kv for kv in older if not kv.key.startswith(snapshots)]
    forked += [kv for kv in newer if kv.key.startswith(snapshots)]
    await world.etcd.restore((revision + WRITTEN_SINCE, forked))
    world.history.operations[:] = operations
    await node.compare([drive])
    await context.sleep(1.5 * SWEPT_SECONDS)
    for ref in refs:
        if len(context.drives_of(ref.blob)) < ref.k + ref.m:
            raise InvariantViolation(f"blob {ref.blob.hex()} was deleted after a fork")
    await context.confirm()


SLOWED, MOST, OVERWRITES = 16, 24, 60
"""The backlog limits for the scenario below, and the number of overwrites per client."""


@scenario("garbage_grows_without_bound", sweeps=False, garbage_seconds=15.0)
async def overwrites_outpace_garbage_collection(context: ScenarioContext) -> None:
    """Overwrites must be throttled and then rejected until the backlog shrinks; new keys must
    not.
    """
    garbage_backlog.ENTRIES_BEFORE_SLOWDOWN, garbage_backlog.ENTRIES_MAX = SLOWED, MOST
    worst = 0

    async def overwrite(number: int) -> None:
        nonlocal worst
        client = context.client(number)
        for _ in range(OVERWRITES):
            await client.put(key="k0")
            worst = max(worst, await _waiting(context))
            await context.sleep(0.05)

    await asyncio.gather(overwrite(0), overwrite(1))
    # There are two gateways, and each knows only the entries that it queued itself.
    if worst > 2 * MOST:
        raise InvariantViolation(f"the garbage backlog reached {worst} entries")
    if worst <= SLOWED:
        raise InvariantViolation(
            f"the garbage backlog reached only {worst} entries, too few to test the limit"
        )
    response = await context.send(context.client(), "PUT", "new-key")
    if response.status != 200:
        raise InvariantViolation(f"a write to a new key returned {response.status} {response.code}")
    await context.sleep(30.0)
    response = await context.send(context.client(), "PUT", "new-key")
    if response.status != 200:
        raise InvariantViolation(
            f"an overwrite after garbage collection returned {response.status} {response.code}"
        )
    await context.send(context.client(), "DELETE", "new-key")


async def _waiting(context: ScenarioContext) -> int:
    queue = Range(keys.GARBAGE, prefix_end(keys.GARBAGE))
    found = await context.world.etcd.store.range(queue)
    return sum(not decode(GarbageRecord, kv.value).claimed for kv in found.kvs)
