"""A rewind can undo one requester's changes and a bucket's settings, and keep everyone else's work."""

import random

import pytest
from msgspec.structs import replace

from gateway.domain.notifications import EventCause
from gateway.metadata import keys
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.objects import appends
from gateway.metadata.records import PartRef
from gateway.metadata.rewind.replay import KeyReplay
from ops.admin.bucket_history import rewinds
from ops.admin.bucket_history.activity import Burst, count_changes
from ops.admin.bucket_history.models import RewindRequest, RewindSettings, RewindTotals, SkippedKey
from ops.admin.errors import AdminError
from ops.cli.admin.bucket_history.changes import _print_summary
from ops.cli.admin.options import AdminOptions
from ops.config.past_times import parse_past_time_us
from ops.keeper.bucket_history import rewind_walk
from tests.support.doubles.history_keeper import KEEP_SECONDS
from tests.support.doubles.metadata_doubles import OWNER, stored
from tests.support.doubles.versioned_bucket import ENABLED, SUSPENDED, delete, put, versions_of
from tests.unit.ops.keeper.bucket_history.test_rewind import NAMES, Store, in_event_loop


class Client:
    def __init__(self, store, name):
        self.store, self.name, self.cause = store, name, EventCause("", requester=name)

    async def put(self, key):
        record = self.store.record(etag=self.store.randomness.token(16))
        if (await settings_of(self.store)).versioning:
            record = replace(record, order=self.store.clock.now_ns())
        return await put(self.store, key, record, cause=self.cause)

    async def append(self, key):
        """Append with a merge of the whole object, which leaves no blob in common."""
        metadata, new = self.store.metadata, self.store.record()
        entry, previous = await metadata.lookup("bucket", key, OWNER)
        old, stamp = previous.record, metadata.versions.next_version_stamp(entry, previous)
        data = replace(new.data, size_bytes=old.size_bytes + 1)
        part = PartRef(number=max(old.etag_parts, 1) + 1, data=data)
        record = replace(
            appends.with_appended_part(old, appends.AppendPlan(), part),
            etag=new.group,
            etag_parts=part.number,
            modified_ms=new.modified_ms,
            commit_id=new.commit_id,
            version_id=stamp.version_id,
            order=stamp.order,
        )
        return await metadata.commits.commit(
            entry,
            previous.record_key,
            record,
            stored=stored(new),
            previous=previous,
            cause=self.cause,
        )

    async def delete(self, key):
        await delete(self.store, key, cause=self.cause)

    async def delete_version(self, key, version):
        entry = await self.store.metadata.bucket("bucket", OWNER)
        versions = self.store.metadata.versions
        await versions.delete_version(entry, key, version.version_id, cause=self.cause)

    async def update(self, key, **fields):
        entry, current = await self.store.metadata.lookup("bucket", key, OWNER)
        record = replace(current.record, **fields)
        await self.store.metadata.versions.update(entry, current, record, self.cause)

    async def configure(self, **settings):
        principal = replace(OWNER, access_key=self.name)
        await self.store.metadata.change_bucket(
            "bucket", principal, lambda old: replace(old, **settings)
        )


async def open_store(versioning="", seed=0):
    store = await Store(seed).open(versioning)
    return store, Client(store, "honest"), Client(store, "thief")


async def etags(store):
    return {key: record.etag for key, record in (await store.objects()).items()}


async def settings_of(store):
    return (await store.metadata.bucket("bucket", OWNER)).record


@pytest.mark.parametrize("versioning", ["", ENABLED, SUSPENDED])
@pytest.mark.parametrize("seed", range(6))
@in_event_loop
async def test_only_the_honest_changes_remain(versioning, seed):
    store, honest, thief = await open_store(versioning, seed)
    chance = random.Random(seed)
    expected = {key: (await thief.put(key)).etag for key in NAMES[:3]}
    request, written = RewindRequest(time_us=store.now_us(), by="thief"), set()
    logs, recreated, damaged = set[bytes](), set[bytes](), set[bytes]()  # ETags
    for _ in range(90):
        key, kind = chance.choice(NAMES), chance.randrange(10)
        found, intended = (await etags(store)).get(key), expected.get(key)
        if kind == 7 and found:
            await thief.append(key)
        elif kind > 7 and found:
            expected[key] = (await honest.append(key)).etag
            logs.add(expected[key])
            if found != intended or found in damaged | recreated:
                damaged.add(expected[key])
        elif kind == 0 or kind > 7:
            expected[key] = (await honest.put(key)).etag
            written.add(expected[key])
            if intended and not found:
                (damaged if intended in logs else recreated).add(expected[key])
        elif kind == 1 and key in await store.objects():
            await honest.delete(key)
            expected.pop(key, None)
        elif kind == 2 and versioning and (versions := await versions_of(store, key)):
            await thief.delete_version(key, chance.choice(versions))
        else:
            await chance.choice((thief.put, thief.delete))(key)
    preview = await store.service.preview("bucket", request, "")
    started = await store.service.start("bucket", request)
    (running,) = await store.under(keys.RUNNING_REWINDS)
    assert running.value[0] != 1, "an earlier keeper would undo everybody's changes"
    store.faulty.lost_responses = 0.3
    done = await store.finish(started)
    store.faulty.lost_responses = 0.0
    assert await etags(store) == expected
    named = {SkippedKey(key, "appended") for key in expected if expected[key] in damaged}
    assert (set(done.skipped), done.is_complete) == (named, not named)
    assert done.totals == preview.totals
    if versioning == ENABLED:
        assert written | logs <= {
            each.etag for key in NAMES for each in await versions_of(store, key)
        }
    await store.rewind(snapshot=done.undo_snapshot)
    assert set((await store.rewind(time_us=request.time_us, by="thief")).skipped) == named
    assert await etags(store) == expected
    await store.check_without_history()


@in_event_loop
async def test_tags_that_others_add_neither_shield_damage_nor_get_lost():
    store, honest, thief = await open_store()
    good = {key: (await honest.put(key)).etag for key in "ab"}
    then, tags = store.now_us(), (("scanned", "yes"),)
    await thief.put("a")
    await thief.update("b", acl=(("thief", "READ"),))
    for key in "ab":
        await honest.update(key, tags=tags)
    await store.rewind(time_us=then, by="thief")
    a, b = (await store.objects()).values()
    assert (await etags(store), a.tags, b.tags, b.acl) == (good, (), tags, None)


@in_event_loop
async def test_a_first_rewind_to_too_late_a_time_does_not_shield_damage():
    store, honest, thief = await open_store()
    good, times = await honest.put("a"), []
    for _ in range(2):
        times.append(store.now_us())
        await thief.put("a")
    for time_us in reversed(times):
        await store.rewind(time_us=time_us, by="thief")
    assert await etags(store) == {"a": good.etag}


@in_event_loop
async def test_a_thief_who_keeps_writing_makes_the_rewind_incomplete():
    store, honest, thief = await open_store()
    then = store.now_us()
    for key in "ab":
        await thief.put(key)
    started = await store.service.start("bucket", RewindRequest(time_us=then, by="thief"))
    await thief.put("a")
    await honest.put("b")
    done = await store.finish(started)
    assert (done.is_complete, [each.key for each in done.skipped]) == (False, ["a"])


@in_event_loop
async def test_settings_are_named_and_restored_on_request_and_that_can_be_undone():
    store, honest, thief = await open_store()
    then, tags = store.now_us(), (("team", "a"),)
    await thief.configure(acl=(("thief", "READ"),), ownership="ObjectWriter")
    await honest.configure(tags=tags, ownership="BucketOwnerPreferred")
    named = await store.rewind(time_us=then)
    assert named.settings == RewindSettings(different=("acl", "ownership", "tags"))
    done = await store.rewind(time_us=then, by="thief", with_settings=True)
    assert done.settings == RewindSettings(restored=("acl",), uncertain=("ownership",))
    assert ((await settings_of(store)).acl, (await settings_of(store)).tags) == (None, tags)
    await store.rewind(snapshot=done.undo_snapshot, with_settings=True)
    assert (await settings_of(store)).acl


@pytest.mark.parametrize("is_locked", [False, True])
@in_event_loop
async def test_versioning_and_object_lock_are_never_turned_off(is_locked):
    store, _, thief = await open_store()
    then = store.now_us()
    await thief.configure(versioning=ENABLED, object_lock=is_locked)
    done = await store.rewind(time_us=then, with_settings=True)
    record = await settings_of(store)
    assert (record.object_lock, record.versioning) == (
        is_locked,
        ENABLED if is_locked else SUSPENDED,
    )
    assert (done.is_complete, done.totals) == (False, RewindTotals())


@in_event_loop
async def test_an_old_snapshot_keeps_its_settings_but_not_the_later_requesters():
    store, _, thief = await open_store()
    await store.snapshot("old")
    for value in "123":
        await thief.configure(tags=(("n", value),))
    await store.settle(2 * KEEP_SECONDS)
    assert len(await store.under(keys.PAST_SETTINGS)) == 1
    with pytest.raises(AdminError, match="older than the history"):
        await store.rewind(snapshot="old", by="thief")
    done = await store.rewind(snapshot="old", with_settings=True)
    assert (await settings_of(store)).tags == ()
    for name in ("old", done.undo_snapshot):
        await store.history.delete_snapshot(store.entry, name)
    await store.settle(2 * KEEP_SECONDS)
    assert not await store.under(keys.PAST_SETTINGS)


@pytest.mark.parametrize("damage", ["put", "delete"])
@in_event_loop
async def test_damage_that_another_client_uncovers_is_undone(damage):
    store, honest, thief = await open_store(ENABLED)
    good, then = await honest.put("a"), store.now_us()
    await getattr(thief, damage)("a")
    await honest.delete_version("a", await honest.put("a"))
    await store.rewind(time_us=then, by="thief")
    assert await etags(store) == {"a": good.etag}


@in_event_loop
async def test_tagged_damage_is_undone_again_after_the_rewind_was_undone():
    store, honest, thief = await open_store()
    good, then = await honest.put("a"), store.now_us()
    await thief.put("a")
    await honest.update("a", tags=(("a", "b"),))
    await store.rewind(snapshot=(await store.rewind(time_us=then, by="thief")).undo_snapshot)
    await store.rewind(time_us=then, by="thief")
    assert await etags(store) == {"a": good.etag}


@pytest.mark.parametrize("first", ["", "second"])
@in_event_loop
async def test_what_an_earlier_rewind_removed_does_not_return(first):
    store, honest, thief = await open_store()
    good, then = await honest.put("a"), store.now_us()
    for client in (thief, Client(store, "second")):
        await client.put("a")
        await client.configure(acl=((client.name, "READ"),))
    for by in (first, "thief"):
        await store.rewind(time_us=then, by=by, with_settings=True)
    assert (await etags(store), (await settings_of(store)).acl) == ({"a": good.etag}, None)


@in_event_loop
async def test_undoing_the_rewind_keeps_later_work():
    store, honest, thief = await open_store()
    then = store.now_us()
    await thief.put("a")
    done = await store.rewind(time_us=then, by="thief")
    await honest.put("b")
    await store.rewind(snapshot=done.undo_snapshot, by=done.undo_requester)
    assert list(await etags(store)) == ["a", "b"]


@pytest.mark.parametrize("versioning", [ENABLED, SUSPENDED])
@in_event_loop
async def test_repeating_the_rewind_changes_nothing(versioning):
    store, honest, thief = await open_store(versioning)
    await honest.put("a")
    then = store.now_us()
    await thief.put("a")
    await thief.delete_version("a", await thief.put("a"))
    await thief.put("a")
    await store.rewind(time_us=then, by="thief")
    assert (await store.rewind(time_us=then, by="thief")).totals == RewindTotals()


@in_event_loop
async def test_a_deleted_version_returns_although_its_owner_deleted_the_older_one():
    store, honest, thief = await open_store(ENABLED)
    then, old, new = store.now_us(), await honest.put("a"), await honest.put("a")
    await thief.delete_version("a", new)
    await honest.delete_version("a", old)
    await store.rewind(time_us=then, by="thief")
    assert await etags(store) == {"a": new.etag}


@in_event_loop
async def test_changes_without_a_requester_are_named_instead_of_taken_for_honest():
    store, honest, thief = await open_store(ENABLED)
    earlier_release, version = Client(store, ""), await honest.put("d")
    await honest.put("d")
    then = store.now_us()
    for key in "abc":
        await earlier_release.put(key)
    await earlier_release.delete_version("d", version)
    await honest.update("a", tags=(("seen", "yes"),))
    await thief.put("b")
    good = await honest.put("c")
    await thief.put("c")
    done = await store.rewind(time_us=then, by="thief")
    assert (done.is_complete, done.totals.unattributed) == (False, 3)
    assert sorted(each.key for each in done.skipped) == ["a", "b", "d"]
    assert (await etags(store))["c"] == good.etag
    assert (await store.rewind(time_us=then, by="ostraka/deletes")).is_complete


@in_event_loop
async def test_the_summary_offers_a_time_that_keeps_earlier_uploads(capsys):
    store, client, _ = await open_store(ENABLED)
    first = await client.put("a")
    await client.delete("a")
    await client.put("a")
    slots: dict[tuple[int, str], Burst] = {}
    count_changes(slots, await store.feed(), 1 << 62)
    (burst,) = slots.values()
    assert (burst.created, burst.overwritten, burst.deleted) == (2, 0, 1)
    _print_summary(AdminOptions(), "bucket", [burst])
    (line,) = [line for line in capsys.readouterr().out.splitlines() if "first loss" in line]
    await store.rewind(time_us=parse_past_time_us(line.split()[0], store.now_us()), by="honest")
    assert await etags(store) == {"a": first.etag}


@pytest.mark.parametrize("returned_by", ["delete", "rewind"])
@in_event_loop
async def test_a_change_without_a_requester_is_named_if_it_becomes_current_again(returned_by):
    store, honest, _ = await open_store(ENABLED)
    await honest.put("a")
    then = store.now_us()
    await Client(store, "").put("a")
    between_us, newest = store.now_us(), await honest.put("a")
    if returned_by == "delete":
        await honest.delete_version("a", newest)
    else:
        await store.rewind(time_us=between_us)
    done = await store.rewind(time_us=then, by="thief")
    assert (done.is_complete, [each.key for each in done.skipped]) == (False, ["a"])
    await store.rewind(time_us=then, key="a")
    assert (await store.rewind(time_us=then, by="thief")).is_complete


@in_event_loop
async def test_each_requester_without_a_change_is_named_also_in_a_repeated_rewind(monkeypatch):
    monkeypatch.setattr(rewind_walk, "ITEMS_PER_STEP", 1)
    monkeypatch.setattr(rewinds, "PREVIEW_CHANGES_PER_PAGE", 1)
    store, honest, thief = await open_store(ENABLED)
    old = await Client(store, "earlier").put("b")
    then = store.now_us()
    await thief.put("a")
    await Client(store, "replaced").put("b")
    await honest.put("b")
    await Client(store, "pruner").delete_version("b", old)
    await Client(store, "tagger").configure(tags=(("a", "b"),))
    by = "thief thie earlier replaced pruner tagger"
    request = RewindRequest(time_us=then, by=by)
    page = await store.service.preview("bucket", request, "")
    assert page.next
    while page.next:
        assert not page.unmatched_requesters
        page = await store.service.preview("bucket", request, page.next)
    assert page.unmatched_requesters == ("earlier", "thie")
    for _ in range(2):
        started = await store.service.start("bucket", request)
        assert not started.unmatched_requesters
        done = await store.finish(started)
        assert (done.unmatched_requesters, done.is_complete) == (("earlier", "thie"), True)


def test_a_state_that_depends_on_who_made_an_unknown_change_is_never_trusted():
    template = Store().record()
    for seed in range(3000):
        chance = random.Random(seed)
        versions: list[ObjectEntry | None] = [None]
        known, as_thief, as_honest = (KeyReplay(None, {"thief"}) for _ in range(3))
        for order in range(1, 9):
            before, requester = versions[-1], chance.choice(("", "thief", "honest", "honest"))
            if before is not None and chance.random() < 0.4:
                versions.pop()
            else:
                record = replace(template, order=order, etag=bytes([order]))
                versions.append(ObjectEntry(b"key", record, order))
            for replay, unknown in ((known, ""), (as_thief, "thief"), (as_honest, "honest")):
                replay.apply(before, versions[-1], requester or unknown)
            assert known.is_unattributed or as_thief.state == as_honest.state, seed
