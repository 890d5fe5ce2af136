"""Commits in versioned buckets under races and lost responses."""

import asyncio
import contextlib
import random

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gateway.domain.conditions import WriteConditions
from gateway.domain.notifications import EventCause
from gateway.domain.replication import ReplicaVersionStamp
from gateway.domain.version_listing import VersionQuery, list_versions
from gateway.domain.versions import RANDOM_SIZE_BYTES, new_version_stamp
from gateway.metadata import keys
from gateway.metadata.errors import MetadataError, PreconditionFailed
from gateway.metadata.records import ObjectRecord
from gateway.metadata.store import Metadata
from gateway.s3.headers import parse_etags
from ops.keeper.repair import shard_scan as inventory
from placement.errors import OutcomeUnknown
from placement.metastore.interface import Put, Txn
from tests.support.doubles.commits import (
    garbage,
    reclaim_all,
)
from tests.support.doubles.metadata_doubles import OWNER, Rig, stored
from tests.support.doubles.versioned_bucket import (
    ENABLED,
    SUSPENDED,
    check_invariants,
    copy,
    delete,
    delete_version,
    put,
    read_key_space,
    ready,
    records,
    reencode,
    set_state,
    versions_of,
)


async def test_write_keeps_the_previous_version_and_frees_nothing() -> None:
    rig = Rig()
    await ready(rig, "")
    await put(rig)
    await set_state(rig.metadata, ENABLED)
    await put(rig)
    await delete(rig)
    await put(rig)
    kinds = [(bool(r.version_id), r.delete_marker) for r in await versions_of(rig)]
    assert kinds == [(True, False), (True, True), (True, False), (False, False)]
    assert await garbage(rig) == {}
    await check_invariants(rig)


async def test_deleting_the_last_version_leaves_nothing_behind() -> None:
    rig = Rig()
    await ready(rig, "")
    created = [await put(rig)]
    await set_state(rig.metadata, ENABLED)
    created += [await put(rig), await put(rig)]
    marker = await delete(rig)
    assert marker is not None
    for record in (created[1], marker, created[0], created[2]):
        assert await delete_version(rig, record.version_id) is not None
        await check_invariants(rig)
    space = await read_key_space(rig)
    assert not [key for key in space if key[:2] in (b"o/", b"x/", b"v/", b"y/", b"r/")]
    assert set(await garbage(rig)) == {record.group for record in created}


async def test_version_order_increases_when_the_clock_goes_back() -> None:
    rig = Rig()
    await ready(rig)
    await put(rig)
    rig.clock.wall_ms -= 3_600_000
    second = await put(rig)
    third = await put(rig)
    assert [record.group for record in await versions_of(rig)][:2] == [
        third.group,
        second.group,
    ]
    entry = await rig.metadata.bucket("bucket", OWNER)
    for record in (second, third):
        found = await rig.metadata.versions.find(entry, "k", record.version_id)
        assert found is not None
        assert found.record.group == record.group
    await check_invariants(rig)


async def test_suspended_write_replaces_the_null_version_at_any_position() -> None:
    rig = Rig()
    await ready(rig, "")
    first = await put(rig)
    await set_state(rig.metadata, ENABLED)
    named = await put(rig)
    await set_state(rig.metadata, SUSPENDED)
    second = await put(rig)
    assert set(await garbage(rig)) == {first.group}
    await delete(rig)
    assert set(await garbage(rig)) == {first.group, second.group}
    left = [(r.version_id, r.delete_marker) for r in await versions_of(rig)]
    assert left == [(b"", True), (named.version_id, False)]
    await check_invariants(rig)


async def test_a_version_copied_onto_its_own_key_keeps_its_bytes_alive() -> None:
    rig = Rig()
    await ready(rig)
    old = await put(rig)
    new = await put(rig)
    restored = await copy(rig, "k", old.version_id, "k")
    again = await copy(rig, "k", restored.version_id, "k") if restored else None
    assert restored is not None
    assert again is not None
    for version in (old, again, new):
        await delete_version(rig, version.version_id)
        await check_invariants(rig)
    assert old.group not in await reclaim_all(rig)
    await delete_version(rig, restored.version_id)
    assert {old.group, new.group} <= set(await garbage(rig))
    await check_invariants(rig)


async def test_reencoding_request_moves_with_its_version() -> None:
    rig = Rig()

    async def narrow() -> list[bytes]:
        return [key[2:] for key in await read_key_space(rig) if key.startswith(keys.REDUCED_WIDTH)]

    await ready(rig)
    entry = await rig.metadata.bucket("bucket", OWNER)
    object_key = entry.object_key("k")
    first = await put(rig, narrow=True)
    assert await narrow() == [object_key]
    second = await put(rig)
    assert await narrow() == [keys.version(object_key, first.order)]
    third = await put(rig, narrow=True)
    assert len(await narrow()) == 2
    await delete_version(rig, third.version_id)
    assert await narrow() == [keys.version(object_key, first.order)]
    await delete_version(rig, second.version_id)
    assert await narrow() == [object_key]


async def test_delete_marker_does_not_inherit_a_reencoding_request() -> None:
    """The deleted object left the request behind, and the keeper has not processed it yet."""
    rig = Rig()
    await rig.ready()
    await put(rig, narrow=True)
    await delete(rig)
    await set_state(rig.metadata, ENABLED)
    marker = await delete(rig)
    assert marker is not None
    after = await put(rig)
    entry = await rig.metadata.bucket("bucket", OWNER)
    moved = keys.reencode_marker_key(keys.version(entry.object_key("k"), marker.order))
    assert moved not in await read_key_space(rig)
    await delete_version(rig, after.version_id)
    marker_key = keys.delete_marker_key(entry.object_key("k"))
    assert keys.reencode_marker_key(marker_key) not in await read_key_space(rig)


async def test_conditions_ignore_an_object_behind_a_delete_marker() -> None:
    rig = Rig()
    if_absent = WriteConditions(if_none_match=parse_etags("*"))
    await ready(rig)
    await put(rig, conditions=if_absent)
    with pytest.raises(PreconditionFailed):
        await put(rig, conditions=if_absent)
    await delete(rig)
    await put(rig, conditions=if_absent)
    assert len(await versions_of(rig)) == 3


async def test_a_bucket_that_gets_versioning_during_a_write_keeps_the_version() -> None:
    rig = Rig()
    await ready(rig, "")
    first = await put(rig)
    entry, previous = await rig.metadata.lookup("bucket", "k", OWNER)
    await set_state(rig.gateway(), ENABLED)
    record = rig.record()
    committed = await rig.metadata.commits.commit(
        entry, entry.object_key("k"), record, stored=stored(record), previous=previous
    )
    assert committed.version_id
    assert [each.group for each in await versions_of(rig)] == [record.group, first.group]
    deleted = await rig.metadata.commits.delete(entry, entry.object_key("k"), previous=previous)
    assert deleted.marker is not None
    assert len(await versions_of(rig)) == 3
    await check_invariants(rig)


async def test_put_with_a_lost_response_finds_itself_among_older_versions() -> None:
    rig = Rig()
    await ready(rig)
    inner = rig.faulty.txn
    others: list[ObjectRecord] = []

    async def lose_the_response(txn: Txn) -> object:
        rig.faulty.txn = inner  # type: ignore[method-assign]
        await rig.memory.txn(txn)
        others.append(await put(rig, metadata=rig.gateway()))
        raise OutcomeUnknown("applied, but the response was lost")

    rig.faulty.txn = lose_the_response  # type: ignore[method-assign,assignment]
    record = await put(rig)
    found = await versions_of(rig)
    assert [each.version_id for each in found] == [others[0].version_id, record.version_id]


async def test_version_reencoded_under_another_key_keeps_its_blobs_when_moved() -> None:
    rig = Rig()
    await ready(rig)
    entry = await rig.metadata.bucket("bucket", OWNER)
    first, second = await put(rig), await put(rig)
    older = keys.version(entry.object_key("k"), first.order)
    changed = await reencode(rig, older)
    assert changed is not None
    _, new = changed
    await check_invariants(rig)
    await delete_version(rig, second.version_id)
    (current,) = await versions_of(rig)
    assert (current.group, current.group_owner) == (new.group, older)
    await check_invariants(rig)
    await put(rig)  # back under the key where it was encoded, so it is the original owner again
    assert (await versions_of(rig))[1].group_owner == b""
    await check_invariants(rig)
    await delete_version(rig, first.version_id)
    assert new.group in await garbage(rig)
    await check_invariants(rig)


def test_concurrent_deletes_of_the_two_newest_versions_remove_both() -> None:
    for seed in range(30):
        rig = Rig(seed)

        async def main(rig: Rig = rig) -> None:
            await ready(rig)
            first, second, third = [await put(rig) for _ in range(3)]
            await asyncio.gather(
                delete_version(rig, third.version_id, metadata=rig.gateway()),
                delete_version(rig, second.version_id, metadata=rig.gateway()),
            )
            assert [each.group for each in await versions_of(rig)] == [first.group]
            await check_invariants(rig)

        asyncio.run(main())


@settings(max_examples=120, deadline=None)
@given(st.integers(0, 2**32), st.sampled_from([0.0, 0.0, 0.2]))
def test_races_lose_no_acknowledged_write_and_leak_nothing(seed: int, lost: float) -> None:
    rig = Rig(seed, lost_responses=lost)
    choose = random.Random(seed)
    elsewhere = [  # replicas from another store, some older than the local versions
        new_version_stamp(ENABLED, above=0, now_ns=at, random=rig.randomness.token(16)).version_id
        for at in (5, 6, rig.clock.now_ns(), rig.clock.now_ns() + 10**8, rig.clock.now_ns() + 10**9)
    ]
    known: list[tuple[str, bytes]] = []
    kept: dict[tuple[str, bytes], bytes] = {}
    renewed: dict[tuple[str, bytes], set[bytes]] = {}
    doomed: set[tuple[str, bytes]] = set()
    created_groups: set[bytes] = set()

    async def step(metadata: Metadata) -> None:
        key = choose.choice("aaab")
        action = choose.randrange(14)
        if action == 0:
            await set_state(metadata, choose.choice([ENABLED, SUSPENDED]))
        elif action in (1, 2, 3):
            record = rig.record()
            created = await put(rig, key, record, metadata=metadata)
            created_groups.add(created.group)
            keep(key, created)
        elif action == 4:
            marker = await delete(rig, key, metadata)
            if marker is not None:
                keep(key, marker)
        elif action in (12, 13):
            version = choose.choice(elsewhere)
            cause = EventCause("", replica=ReplicaVersionStamp(version, 1))
            if elsewhere.index(version) % 3:
                created = await put(rig, key, metadata=metadata, narrow=True, cause=cause)
                if not lost:  # otherwise another client may have written this replica
                    created_groups.add(created.group)
                keep(key, created)
            elif (marker := await delete(rig, key, metadata, cause)) is not None:
                keep(key, marker)
        elif action == 5 and known:
            source, version = choose.choice(known)
            copied = await copy(rig, source, version, key, metadata)
            if copied is not None:
                keep(key, copied)
        elif action == 6:
            stored_ones = [k for k, r in records(await read_key_space(rig)) if not r.delete_marker]
            if stored_ones:
                record_key = choose.choice(stored_ones)
                name = keys.s3_key_of_record_key(keys.current_key_of_version(record_key)).decode()
                changed = await reencode(rig, record_key)
                if changed is not None:
                    _, new = changed
                    created_groups.add(new.group)
                    renewed.setdefault((name, new.version_id), set()).add(new.group)
        elif known:
            target = choose.choice([*known[-3:], (key, b"")])
            doomed.add(target)
            await delete_version(rig, target[1], target[0], metadata)

    def keep(key: str, record: ObjectRecord) -> None:
        if record.version_id:
            known.append((key, record.version_id))
            kept[key, record.version_id] = record.group

    async def client() -> None:
        metadata = rig.gateway()
        for _ in range(6):
            with contextlib.suppress(OutcomeUnknown, MetadataError):
                await step(metadata)

    async def main() -> None:
        await ready(rig, choose.choice(["", ENABLED, SUSPENDED]))
        await asyncio.gather(*(client() for _ in range(4)))
        rig.faulty.lost_responses = 0.0
        entry = await rig.metadata.bucket("bucket", OWNER)
        for (key, version), group in kept.items():
            if (key, version) not in doomed:
                found = await rig.metadata.versions.find(entry, key, version)
                assert found is not None
                assert found.record.group in {group, *renewed.get((key, version), ())} or lost
        space = dict(records(await read_key_space(rig)))
        used = {record.group for record in space.values()}
        assert created_groups <= used | set(await garbage(rig)), "a group leaked"
        await check_invariants(rig)
        await check_listings(rig, space)

    asyncio.run(main())


async def check_listings(rig: Rig, space: dict[bytes, ObjectRecord]) -> None:
    """Assert that listings of every page size, and the keeper's scan, match what is stored."""
    entry = await rig.metadata.bucket("bucket", OWNER)
    stored_ones = sorted((key[10:], record) for key, record in space.items())
    whole = [record.commit_id for _, record in stored_ones]
    for size in (1, 3, 1000):
        listing = await list_versions(
            rig.metadata.versions.pages(entry), VersionQuery(keys_max=size)
        )
        assert [msgspec.msgpack.decode(item.value.commit_id) for item in listing.items] == whole[
            :size
        ]
        assert (listing.last is not None) == (len(whole) > size)
    refs = [page async for page in inventory.scan_blob_pages(rig.memory, None)]  # type: ignore[arg-type]
    named = {ref.blob for page in refs for ref in page.refs}
    assert named == {record.data.blob for record in space.values() if record.data is not None}


async def test_shard_scan_reads_a_keys_versions_atomically(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(inventory, "PAGE_RECORDS", 3)
    rig = Rig()
    await ready(rig)
    created = [await put(rig, key) for key in "aabbbbbcd" for _ in range(2)]
    named = set()
    async for page in inventory.scan_blob_pages(rig.memory, None):  # type: ignore[arg-type]
        named |= {ref.blob for ref in page.refs}
    assert named == {record.group for record in created}
    await rig.memory.txn(Txn((), (Put(b"unrelated", b""),)))


@pytest.mark.parametrize("state", ["", ENABLED])
async def test_writes_that_lost_a_race_on_one_key_are_serialized(state: str) -> None:
    rig, count = Rig(), 30
    await ready(rig, state)
    rig.faulty.transactions.clear()
    await asyncio.gather(*[put(rig) for _ in range(count)])
    assert len(rig.faulty.transactions) < 2 * count


async def test_a_version_is_found_by_its_random_bytes_alone(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("gateway.metadata.objects.version_store._VERSIONS_PER_PAGE", 2)
    rig = Rig()
    await ready(rig)
    created = [await put(rig) for _ in range(6)]
    marker = await delete(rig)
    assert marker is not None
    for record in (*created, marker):
        random_bytes = record.version_id[-RANDOM_SIZE_BYTES:]
        _, found = await rig.metadata.versions.lookup("bucket", "k", OWNER, random_bytes)
        assert found is not None
        assert found.record.version_id == record.version_id
    _, found = await rig.metadata.versions.lookup("bucket", "k", OWNER, b"r" * 16)
    assert found is None
