"""Lifecycle skips the ranges in which nothing is due, and never expires anything later for it."""

import asyncio
import random
from collections import Counter
from typing import Any

import msgspec
import pytest

from gateway.blobs.errors import ObjectsError
from gateway.domain.lifecycle import DAY_MS, LifecycleRule, Transition
from gateway.metadata import keys
from gateway.metadata.buckets.lifecycle import pack_lifecycle
from gateway.metadata.entries import decode_object_entry
from gateway.metadata.records import encode
from ops.keeper.buckets import due_ranges, lifecycle_pass
from ops.keeper.buckets.lifecycle import Lifecycle
from ops.keeper.buckets.lifecycle_pass import RulePass
from placement.membership.records import CLUSTER, cluster_record
from placement.membership.records import encode as encode_membership
from placement.metastore.interface import Put, Range, Txn, prefix_end
from tests.support.doubles.metadata_doubles import OWNER, Rig, stored

TAGS = (("expires", "soon"),)
KINDS = (keys.OBJECTS, keys.VERSIONS, keys.DELETE_MARKERS)


def rule(**actions):
    return LifecycleRule(id=str(actions), enabled=True, **actions)


def to_cold(days, **more):
    return (Transition(storage_class="COLD", days=days, **more),)


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(lifecycle_pass, "PAGE_RECORDS", 5)


class Relabeler:
    """Changes an object's storage class without copying any data."""

    def __init__(self, metastore):
        self.metastore = metastore

    def with_storage_class(self, record, target, _):
        return msgspec.structs.replace(record, storage_class=target)

    def scheme_of(self, record):
        return None

    def has_enough_drives_for(self, scheme):
        return True

    async def replace_record(self, found, wanted, compares, others):
        await self.metastore.txn(Txn((), (Put(found.record_key, encode(wanted)),)))
        return True


class Store(Rig):
    """A bucket and a keeper. Without `skips`, the keeper forgets all due times before a pass."""

    def __init__(self, *, skips=True):
        super().__init__()
        self.skips = skips
        self.mover: Any = Relabeler(self.memory)
        self.restart()

    def restart(self):
        self.job = Lifecycle(self.gateway(), self.clock, self.mover)

    async def configure(self, *rules, versioning="", bucket="bucket"):
        def change(record):
            lifecycle = pack_lifecycle(rules)
            return msgspec.structs.replace(record, lifecycle=lifecycle, versioning=versioning)

        self.entry = await self.metadata.change_bucket(bucket, OWNER, change)

    async def put(self, name, **fields):
        record = msgspec.structs.replace(self.record(), **fields)
        key = self.entry.object_key(name)
        await self.metadata.commits.commit(self.entry, key, record, stored=stored(record))

    async def records(self):
        found = [await self.memory.range(Range(kind, prefix_end(kind))) for kind in KINDS]
        return [decode_object_entry(kv.key, kv) for result in found for kv in result.kvs]

    async def change(self, version, **fields):
        record = msgspec.structs.replace(version.record, **fields)
        await self.memory.txn(Txn((), (Put(version.record_key, encode(record)),)))

    async def contents(self):
        found = await self.records()
        return Counter((one.record_key[:1], one.key, one.record.storage_class) for one in found)

    async def follow(self):
        for job in (self.job, self.job.transitions):
            await job.follow_changes()

    async def run_pass(self):
        """Run both passes, and return the number of records that they read."""
        read = 0
        for job in (self.job, self.job.transitions):
            if not self.skips:
                await job.forget()
            before = job.records_read
            while await job.work():
                if self.skips:
                    await job.follow_changes()
            read += job.records_read - before
        if self.skips:
            await self.follow()
        return read


async def filled(count, *rules, versioning=""):
    store = Store()
    await store.ready()
    await store.configure(*rules, versioning=versioning)
    for number in range(count):
        for _ in range(2 if versioning else 1):
            await store.put(f"{number:04}")
    await store.run_pass()
    return store


@pytest.mark.parametrize("count", [10, 300])
@pytest.mark.parametrize("versioning", ["", "Enabled"])
async def test_a_pass_reads_only_what_is_due_at_any_size(count, versioning):
    rules = (
        rule(expire_days=20, noncurrent_days=20, transitions=to_cold(10), size_above_bytes=1),
        rule(expire_days=1, tags=TAGS),
    )
    store = await filled(count, *rules, versioning=versioning)
    store.restart()
    store.clock.wall_ms += 3 * DAY_MS
    await store.put("new")
    assert await store.run_pass() == 0
    await store.change((await store.records())[7], tags=TAGS)
    assert 0 < await store.run_pass() <= 30
    assert store.job.progress.expired == 1
    await store.run_pass()
    assert await store.run_pass() == 0


async def test_markers_and_locked_versions_that_must_wait_are_not_read_again():
    store = await filled(
        20, rule(noncurrent_days=1, expire_lone_markers=True), versioning="Enabled"
    )
    for number in range(20):
        await store.metadata.commits.delete(
            store.entry, store.entry.object_key(f"{number:04}"), previous=None
        )
    for version in await store.records():
        await store.change(version, legal_hold=not version.record.delete_marker)
    store.clock.wall_ms += 3 * DAY_MS
    await store.run_pass()
    assert await store.run_pass() == 0
    for version in await store.records():
        if version.key == "0007":
            await store.change(version, legal_hold=False)
    await store.run_pass()
    assert (store.job.progress.noncurrent, store.job.progress.markers) == (2, 1)


async def lose_history(store):
    """The changes of a long stay on an earlier release are compacted."""
    await store.memory.txn(Txn((), (Put(b"later", b""),)))
    await store.memory.compact((await store.memory.range(Range(CLUSTER))).revision)


async def restore_metadata(store):
    record = encode_membership(cluster_record(b"c" * 16, 9, b"k" * 32))
    await store.memory.txn(Txn((), (Put(CLUSTER, record),)))


async def damage_head(store):
    await store.memory.txn(Txn((), (Put(keys.EXPIRATION_SCHEDULE, b"\xff"),)))


@pytest.mark.parametrize("doubt", [lose_history, restore_metadata, damage_head])
async def test_everything_is_read_again_when_changes_may_be_unknown(doubt):
    store = await filled(30, rule(expire_days=20))
    await store.put("imported", modified_ms=1)
    await doubt(store)
    store.restart()
    assert await store.run_pass() == 31
    assert store.job.progress.expired == 1
    await store.run_pass()
    assert await store.run_pass() == 0


async def test_changes_under_other_rules_count_when_the_first_rules_return():
    store = await filled(30, rule(expire_days=20))
    await store.configure()
    await store.put("imported", modified_ms=1)
    await store.follow()
    await store.configure(rule(expire_days=20))
    await store.run_pass()
    assert store.job.progress.expired == 1
    await store.configure()
    await store.run_pass()
    left = await store.memory.range(Range(keys.LIFECYCLE, prefix_end(keys.LIFECYCLE)))
    assert not left.kvs


async def test_a_scan_that_another_keeper_has_overtaken_is_not_saved():
    store = await filled(3, rule(expire_days=20))
    await store.put("due", modified_ms=1)
    await store.run_pass()
    former = store.job
    while await former.work():  # finds nothing due any more
        pass
    await store.put("imported", modified_ms=1)
    store.restart()
    store.clock.seconds += 100
    await store.follow()
    await former.follow_changes()
    await store.run_pass()
    assert store.job.progress.expired == 1


RULE_SETS = [
    (rule(expire_days=9, noncurrent_days=3, expire_lone_markers=True),),
    (rule(expire_days=2, tags=TAGS), rule(prefix="b", noncurrent_days=0, noncurrent_kept=2)),
    (rule(prefix="a", expire_days=6, expire_all_versions=True), rule(prefix="c", marker_days=2)),
    (
        rule(size_above_bytes=1, transitions=to_cold(4), noncurrent_transitions=to_cold(1, kept=1)),
        rule(prefix="b", expire_days=12, noncurrent_days=8),
    ),
]


async def act(store, chance, versioning):
    """Make one random change. Equal stores and equal seeds give equal changes."""
    name, now_ms = chance.choice("abc") + str(chance.randrange(6)), store.clock.now_ms()
    versions, action = await store.records(), chance.randrange(13)
    version = chance.choice(versions) if versions else None
    if action < 3 or version is None:
        for _ in range(chance.choice((1, 1, 1, 7))):
            await store.put(name)
    elif action == 3:
        await store.put(name, modified_ms=now_ms - chance.randrange(15) * DAY_MS)
    elif action == 4:
        _, previous = await store.metadata.lookup("bucket", version.key, OWNER)
        if previous is None or not (previous.record.legal_hold or previous.record.retention):
            key = store.entry.object_key(version.key)
            await store.metadata.commits.delete(store.entry, key, previous=previous)
    elif action == 5 and not version.record.delete_marker:
        await store.change(version, tags=() if version.record.tags else TAGS)
    elif action == 6 and version.record_key.startswith(keys.VERSIONS):
        until = ("GOVERNANCE", now_ms + 4 * DAY_MS)
        await store.change(version, **chance.choice(({"legal_hold": True}, {"retention": until})))
    elif action == 7:
        for held in versions:
            if held.record.legal_hold or held.record.retention:
                await store.change(held, legal_hold=False, retention=None)
    elif action == 8 and versioning and not (version.record.legal_hold or version.record.retention):
        await store.metadata.versions.delete_version(
            store.entry, version.key, version.record.version_id
        )
    elif action == 9:
        store.clock.wall_ms += chance.choice((1, 1, 2, 3, -1)) * DAY_MS
    elif action == 10 and chance.random() < 0.2:
        await store.configure(*chance.choice(RULE_SETS), versioning=versioning)
    elif action == 11:
        store.restart()


async def first_difference(seed):
    """Return the round in which a store that skips ranges differs from one that does not."""
    stores = [Store(), Store(skips=False)]
    versioning = "Enabled" if seed % 5 else ""
    for store in stores:
        await store.ready()
        await store.configure(*RULE_SETS[seed % len(RULE_SETS)], versioning=versioning)
    for number in range(60):
        for store in stores:
            chance = random.Random(seed * 1000 + number)
            for _ in range(3):
                await act(store, chance, versioning)
            await store.run_pass()
        if await stores[0].contents() != await stores[1].contents():
            return number
    return None


@pytest.mark.parametrize(
    "seeds",
    [range(5), pytest.param(range(5, 80), marks=[pytest.mark.soak, pytest.mark.timeout(900)])],
)
async def test_skipping_never_changes_what_a_pass_does(seeds, monkeypatch):
    monkeypatch.setattr(due_ranges, "SIZE_BYTES_MAX", 300)
    for seed in seeds:
        assert await first_difference(seed) is None, seed


@pytest.mark.soak
@pytest.mark.parametrize("ignored", [keys.OBJECTS, keys.VERSIONS])
async def test_mutation_that_ignores_changes_is_caught(ignored, monkeypatch):
    apply = RulePass._apply_change

    def apply_others(self, entry, ranges, event):
        if not event.kv.key.startswith(ignored):
            apply(self, entry, ranges, event)

    monkeypatch.setattr(RulePass, "_apply_change", apply_others)
    for seed in range(20):
        if await first_difference(seed) is not None:
            return
    pytest.fail("no run depends on these changes")


async def test_slow_transitions_run_together_and_hold_up_no_expiration():
    store = Store()
    await store.ready()
    await store.configure(rule(size_above_bytes=1, transitions=to_cold(1)))
    for name in "abcd":
        await store.put(name)
    await store.metadata.create_bucket("later", OWNER, "us-east-1")
    await store.configure(rule(expire_days=1), bucket="later")
    await store.put("old")
    store.clock.wall_ms += 3 * DAY_MS
    together, move = asyncio.Barrier(5), store.mover.replace_record

    async def move_together(*arguments):
        await together.wait()
        return await move(*arguments)

    store.mover.replace_record = move_together
    moving = asyncio.ensure_future(store.job.transitions.work())
    while await store.job.work():
        pass
    assert (store.job.progress.expired, store.job.progress.transitioned) == (1, 0)
    await together.wait()
    await moving
    assert store.job.progress.transitioned == 4


async def test_failing_transitions_do_not_starve_the_rest_of_their_page(monkeypatch):
    monkeypatch.setattr(lifecycle_pass, "PAGE_RECORDS", 100)
    store = await filled(30, rule(size_above_bytes=1, transitions=to_cold(1)))
    store.clock.wall_ms += 3 * DAY_MS
    move = store.mover.replace_record

    async def move_only_the_last(found, *arguments):
        if found.key != "0029":
            raise ObjectsError("unreadable")
        return await move(found, *arguments)

    store.mover.replace_record = move_only_the_last
    await store.run_pass()
    assert (store.job.progress.transitioned, store.job.progress.skipped) == (1, 29)
    store.mover.replace_record = move
    await store.run_pass()
    assert store.job.progress.transitioned == 30
