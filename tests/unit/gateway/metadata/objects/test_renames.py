"""Renames are atomic under races and lost responses."""

import asyncio
import contextlib
import random

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gateway.domain.conditions import WriteConditions
from gateway.metadata import keys
from gateway.metadata.errors import MetadataError, NoSuchKey
from gateway.metadata.objects.renames import RenameRequest
from gateway.metadata.records import ObjectRecord
from gateway.metadata.store import Metadata
from gateway.s3.headers import parse_etags
from ops.keeper.repair import shard_scan as inventory
from placement.errors import OutcomeUnknown
from tests.support.doubles.commits import (
    garbage,
    reclaim_all,
    references,
)
from tests.support.doubles.metadata_doubles import OWNER, Rig
from tests.support.doubles.versioned_bucket import (
    ENABLED,
    SUSPENDED,
    check_invariants,
    copy,
    delete,
    put,
    read_key_space,
    ready,
    records,
    versions_of,
)


async def rename(
    rig: Rig,
    source: str,
    destination: str,
    commit_id: bytes | None = None,
    metadata: Metadata | None = None,
) -> ObjectRecord:
    metadata = metadata or rig.metadata
    entry = await metadata.bucket("bucket", OWNER)

    def check_conditions(_: object, found: object, there: object) -> None:
        if found is None:
            raise NoSuchKey(source.encode())

    request = RenameRequest(
        entry.object_key(source),
        entry.object_key(destination),
        commit_id or rig.randomness.token(8),
        lambda *_: None,
        check_conditions,
    )
    return await metadata.renames.run(entry, request)


@pytest.mark.parametrize("state", ["", ENABLED, SUSPENDED])
async def test_rename_moves_the_object_and_frees_the_replaced_one(state: str) -> None:
    rig = Rig()
    await ready(rig, state)
    old, other = await put(rig, "a"), await put(rig, "b")
    renamed = await rename(rig, "a", "b")
    assert (renamed.group, renamed.modified_ms) == (old.group, old.modified_ms)
    assert (await versions_of(rig, "b"))[0] == renamed
    left = await versions_of(rig, "a")
    assert [record.delete_marker for record in left[:1]] == ([True] if state else [])
    assert (old.group in {r.group for r in left}) == (state == ENABLED)
    freed = await reclaim_all(rig)
    assert freed == (set() if state == ENABLED else {other.group})
    if state:
        await check_invariants(rig)


async def test_rename_back_to_the_original_key_needs_no_reference() -> None:
    rig = Rig()
    await ready(rig, "")
    created = await put(rig, "a")
    there = await rename(rig, "a", "b")
    assert len(await references(rig)) == 1
    back = await rename(rig, "b", "a")
    assert there.group_owner
    assert not back.group_owner
    assert await references(rig) == set()
    await delete(rig, "a")
    assert await reclaim_all(rig) == {created.group}


def test_a_rename_over_a_copy_of_itself_frees_nothing_that_is_used() -> None:
    for source, destination in (("a", "b"), ("b", "a")):
        rig = Rig()

        async def main(rig: Rig = rig, names: tuple[str, str] = (source, destination)) -> None:
            await ready(rig, "")
            created = await put(rig, "a")
            await copy(rig, "a", b"", "b")
            await rename(rig, *names)
            assert await reclaim_all(rig) == set()
            await delete(rig, names[1])
            assert await reclaim_all(rig) == {created.group}
            assert await references(rig) == set()

        asyncio.run(main())


@pytest.mark.parametrize("state", ["", ENABLED])
async def test_reencoding_request_moves_to_the_new_key(state: str) -> None:
    rig = Rig()
    await ready(rig, state)
    await put(rig, "a", narrow=True)
    await rename(rig, "a", "b")
    entry = await rig.metadata.bucket("bucket", OWNER)
    space = await read_key_space(rig)
    assert keys.reencode_marker_key(entry.object_key("b")) in space
    assert keys.reencode_marker_key(entry.object_key("a")) not in space


async def test_repeated_rename_request_is_idempotent() -> None:
    rig = Rig()
    await ready(rig, "")
    await put(rig, "a")
    first = await rename(rig, "a", "b", b"same one")
    assert await rename(rig, "a", "b", b"same one") == first
    another = await put(rig, "a")
    assert await rename(rig, "a", "b", b"same one") == first
    assert (await rename(rig, "a", "b")).group == another.group


@pytest.mark.parametrize("state", ["", ENABLED])
async def test_shard_scan_finds_a_concurrently_renamed_object(
    state: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inventory, "PAGE_RECORDS", 1)
    monkeypatch.setattr(inventory, "PAGE_REFERENCES", 1)
    rig = Rig()
    await ready(rig, state)
    created = {(await put(rig, key)).group for key in "bcd"}
    for key in "ef":
        await copy(rig, "b", (await versions_of(rig, "b"))[0].version_id, key)
    named: set[bytes] = set()
    pages = 0
    async for page in inventory.scan_blob_pages(rig.memory, None):  # type: ignore[arg-type]
        named |= {ref.blob for ref in page.refs}
        pages += 1
        if pages == 1:
            await rename(rig, "d", "a")
            await reclaim_all(rig)
    assert named == created


@settings(max_examples=100, deadline=None)
@given(
    st.integers(0, 2**32), st.sampled_from(["", ENABLED, SUSPENDED]), st.sampled_from([0.0, 0.2])
)
def test_racing_renames_never_lose_or_duplicate_an_object(
    seed: int, state: str, lost: float
) -> None:
    rig = Rig(seed, lost_responses=lost)
    choose = random.Random(seed)
    created: set[bytes] = set()

    async def step(metadata: Metadata) -> None:
        source, destination = choose.sample("abc", 2)
        action = choose.randrange(6)
        if action == 0:
            created.add((await put(rig, source, metadata=metadata)).group)
        elif action == 1:
            await delete(rig, source, metadata)
        else:
            await rename(rig, source, destination, metadata=metadata)

    async def client() -> None:
        metadata = rig.gateway()
        for _ in range(6):
            with contextlib.suppress(OutcomeUnknown, MetadataError):
                await step(metadata)

    async def main() -> None:
        rig.faulty.lost_responses = 0.0
        await ready(rig, state)
        for key in "ab":
            created.add((await put(rig, key)).group)
        rig.faulty.lost_responses = lost
        await asyncio.gather(*(client() for _ in range(4)))
        rig.faulty.lost_responses = 0.0
        space = dict(records(await read_key_space(rig)))
        current = [r.group for key, r in space.items() if key.startswith(keys.OBJECTS)]
        assert len(current) == len(set(current)), "an object is under two keys"
        used = {record.group for record in space.values()}
        assert created <= used | set(await garbage(rig)), "a group leaked"
        expected = {keys.group_reference_key(r.group, k) for k, r in space.items() if r.group_owner}
        assert await references(rig) == expected
        if state:
            await check_invariants(rig)
        else:
            assert await reclaim_all(rig) & used == set()

    asyncio.run(main())


def test_renames_and_conditional_writes_of_one_key_agree_on_one_winner() -> None:
    for seed in range(20):
        rig = Rig(seed)

        async def main(rig: Rig = rig) -> None:
            await ready(rig, "")
            await put(rig, "a")
            absent = WriteConditions(if_none_match=parse_etags("*"))
            renamed, _ = await asyncio.gather(
                rename(rig, "a", "b", metadata=rig.gateway()),
                put(rig, "b", metadata=rig.gateway(), conditions=absent),
                return_exceptions=True,
            )
            assert isinstance(renamed, ObjectRecord)
            _, found = await rig.metadata.lookup("bucket", "b", OWNER)
            assert found is not None
            assert msgspec.structs.replace(found.record) == renamed

    asyncio.run(main())
