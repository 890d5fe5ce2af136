"""Scenarios: blob groups, references and garbage."""

import asyncio

from gateway.domain.storage import garbage_backlog
from gateway.metadata import keys
from gateway.metadata.records import GarbageRecord, decode
from placement.metastore.interface import Range, prefix_end
from tests.sim.model import Wrong
from tests.sim.scenarios.scene import Scene, scenario
from tests.sim.truth import untold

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
async def a_copy_outlives_its_source(scene: Scene) -> None:
    """The copy shares the source's shards, which must not be deleted."""
    client = scene.client()
    await client.put(key="k0")
    await client.copy_of("k0", "k1")
    await client.delete_keys(["k0"])
    await scene.pause(8.0)
    await client.get("k1")


@scenario("copies_ignore_their_source")
async def a_source_was_reclaimed_before_its_copy_is_committed(scene: Scene) -> None:
    """The copy's commit is delayed for longer than the grace period of garbage collection."""
    slow, quick = scene.client(0), scene.client(1)
    await quick.put(key="k0")
    laid = scene.ambush("object", "held")
    copying = scene.begin(slow.copy_of("k0", "k1"))
    await scene.sprung(laid)
    await quick.delete_keys(["k0"])
    await scene.pause(10.0)
    laid.released.set()
    await copying
    await quick.get("k1")


@scenario("nothing_is_queued", sweeps=False)
async def what_was_replaced_goes_without_a_sweep(scene: Scene) -> None:
    """The transaction that replaces an object must queue its blob as garbage."""
    client = scene.client()
    await client.put(key="k0")
    (before,) = await scene.blobs_of()
    await client.put(key="k0")
    await scene.pause(10.0)
    if scene.drives_of(before.blob):
        raise Wrong(f"blob {before.blob.hex()} was replaced but still has shards")


@scenario("claims_compare_nothing")
async def a_commit_comes_between_a_look_and_its_claim(scene: Scene) -> None:
    """A slow write commits a group after the sweep has found it unused. The claim must fail."""
    slow, quick = scene.client(0), scene.client(1)
    writing_held = scene.ambush("object", "held")
    claim_held = scene.ambush("claim", "held", whose="keeper")
    writing = scene.begin(slow.put(key="k0"))
    await scene.sprung(writing_held)
    await scene.sprung(claim_held)
    writing_held.released.set()
    await writing
    claim_held.released.set()
    await scene.pause(8.0)
    await quick.get("k0")


@scenario("first_commits_ignore_claims", "the_sweep_does_not_claim")
async def a_commit_comes_after_the_sweep(scene: Scene) -> None:
    """The commit must fail because its shards were swept, and the shards must be written again."""
    slow, quick = scene.client(0), scene.client(1)
    laid = scene.ambush("object", "held")
    writing = scene.begin(slow.put(key="k0"))
    await scene.sprung(laid)
    await scene.pause(SWEPT_SECONDS)
    laid.released.set()
    await writing
    await quick.get("k0")


@scenario("claims_are_forgotten_in_open_windows", window_seconds=2 * SWEPT_SECONDS)
async def a_commit_comes_after_the_sweep_in_its_window(scene: Scene) -> None:
    """The claim must remain while the write window is open, so that the commit fails."""
    slow, quick = scene.client(0), scene.client(1)
    laid = scene.ambush("object", "held")
    writing = scene.begin(slow.put(key="k0"))
    await scene.sprung(laid)
    await scene.pause(SWEPT_SECONDS)
    laid.released.set()
    await writing
    await quick.get("k0")


@scenario("commits_ignore_their_window", window_seconds=2.0)
async def a_machine_stands_still_until_its_shards_are_forgotten(scene: Scene) -> None:
    """The shards were swept and their claim has expired. The closed window must stop the commit."""
    slow, quick = scene.client(0), scene.client(1)
    laid = scene.ambush("object", "still", 2 * SWEPT_SECONDS)
    writing = scene.begin(slow.put(key="k0"))
    await scene.sprung(laid)
    await scene.pause(2 * SWEPT_SECONDS + 5.0)
    await writing
    await quick.get("k0")


@scenario("shards_name_no_owner")
async def the_sweep_looks_at_what_is_in_use(scene: Scene) -> None:
    """Each shard names its owner record, so the sweep can see that the shard is in use."""
    client = scene.client()
    await client.put(key="k0")
    await scene.pause(SWEPT_SECONDS)
    await client.get("k0")


@scenario("snapshots_are_swept")
async def the_sweep_finds_a_snapshot(scene: Scene) -> None:
    """No object refers to a snapshot's parts, but a rebuild of the metadata needs them."""
    client = scene.client()
    await client.put(key="k0")
    await scene.pause(1.5 * SWEPT_SECONDS)
    await scene.world.until(
        "the metadata can be rebuilt from the drives", lambda: untold(scene.world), 60.0
    )


@scenario("reclaiming_does_not_wait_for_an_operator")
async def metadata_of_yesterday_does_not_name_the_shards_of_today(scene: Scene) -> None:
    """The shards may be the only remaining copy, so they must stay until an operator confirms."""
    client = scene.client()
    await client.put(key="k0")
    (ref,) = await scene.blobs_of()
    await scene.forget_today()
    await scene.pause(SWEPT_SECONDS)
    if len(scene.drives_of(ref.blob)) < ref.k + ref.m:
        raise Wrong(f"blob {ref.blob.hex()} was deleted before the restored metadata was confirmed")
    await scene.confirm()


@scenario("the_age_of_the_metadata_is_not_compared")
async def etcd_is_put_back_to_an_earlier_state(scene: Scene) -> None:
    """The cluster keeps running and is not notified. Blobs newer than the backup must stay."""
    client = scene.client()
    await client.put(key="k0")
    backup, acts = scene.world.etcd.backup(), list(scene.world.history.acts)
    for _ in range(WRITTEN_SINCE):
        await client.put(key="k1")
    refs = await scene.blobs_of()
    await scene.pause(10.0)
    await scene.world.etcd.restore(backup)
    scene.world.history.acts[:] = acts
    await scene.pause(1.5 * SWEPT_SECONDS)
    for ref in refs:
        if len(scene.drives_of(ref.blob)) < ref.k + ref.m:
            raise Wrong(f"blob {ref.blob.hex()} was deleted on the basis of older metadata")
    await scene.confirm()


SLOWED, MOST, OVERWRITES = 16, 24, 60
"""The backlog limits for the scenario below, and the number of overwrites per client."""


@scenario("garbage_grows_without_bound", sweeps=False, garbage_seconds=15.0)
async def overwrites_come_faster_than_garbage_goes(scene: Scene) -> None:
    """Overwrites must be throttled and then rejected until the backlog shrinks; new keys must
    not.
    """
    garbage_backlog.ENTRIES_BEFORE_SLOWDOWN, garbage_backlog.ENTRIES_MAX = SLOWED, MOST
    worst = 0

    async def overwrite(number: int) -> None:
        nonlocal worst
        client = scene.client(number)
        for _ in range(OVERWRITES):
            await client.put(key="k0")
            worst = max(worst, await _waiting(scene))
            await scene.pause(0.05)

    await asyncio.gather(overwrite(0), overwrite(1))
    # There are two gateways, and each knows only the entries that it queued itself.
    if worst > 2 * MOST:
        raise Wrong(f"the garbage backlog reached {worst} entries")
    if worst <= SLOWED:
        raise Wrong(f"the garbage backlog reached only {worst} entries, too few to test the limit")
    answer = await scene.send(scene.client(), "PUT", "new-key")
    if answer.status != 200:
        raise Wrong(f"a write to a new key returned {answer.status} {answer.code}")
    await scene.pause(30.0)
    answer = await scene.send(scene.client(), "PUT", "new-key")
    if answer.status != 200:
        raise Wrong(f"an overwrite after garbage collection returned {answer.status} {answer.code}")
    await scene.send(scene.client(), "DELETE", "new-key")


async def _waiting(scene: Scene) -> int:
    queue = Range(keys.GARBAGE, prefix_end(keys.GARBAGE))
    found = await scene.world.etcd.store.range(queue)
    return sum(not decode(GarbageRecord, kv.value).claimed for kv in found.kvs)
