"""Versions of managed policies."""

import asyncio

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.domain.identity import iam
from gateway.domain.identity.iam import POLICY, USER, IamError, IamErrorCode
from gateway.domain.identity.policy_versions import (
    VERSIONS_MAX,
    PolicyVersion,
    PolicyVersions,
    parse_version_number,
)
from gateway.metadata.identities import grants, policy_attachments
from gateway.metadata.identities.policies import pack_policy
from gateway.metadata.identities.policy_versions import (
    create_version,
    delete_version,
    find_version,
    set_default_version,
    versions_of,
    with_versions,
)
from gateway.metadata.identities.records import IamRecord
from tests.support.doubles.metadata_doubles import Rig

BLANK = IamRecord(kind="", unique_id="", name="", path="/", created_ms=0)
FIRST = PolicyVersions(PolicyVersion(1, 10, b"first"))


def document(effect: str) -> bytes:
    return pack_policy(
        b'{"Version":"2012-10-17","Statement":[{"Effect":"%s","Action":"*","Resource":"*"}]}'
        % effect.encode()
    )


ALLOW, DENY = document("Allow"), document("Deny")


# Rules


def test_new_version_becomes_default_only_on_request() -> None:
    beside = FIRST.with_new_version(b"second", 20, as_default=False)
    assert beside.default == FIRST.default
    assert [each.version_id for each in beside.newest_first] == ["v2", "v1"]
    instead = beside.with_new_version(b"third", 30, as_default=True)
    assert instead.default == (3, 30, b"third")
    assert [each.number for each in instead.newest_first] == [3, 2, 1]


def test_default_version_can_be_changed() -> None:
    both = FIRST.with_new_version(b"second", 20, as_default=True)
    back = both.with_default(FIRST.default)
    assert back.default == FIRST.default
    assert back.newest_first == both.newest_first
    assert back.with_default(FIRST.default) == back


def test_default_version_cannot_be_deleted() -> None:
    both = FIRST.with_new_version(b"second", 20, as_default=True)
    with pytest.raises(IamError) as raised:
        both.without(both.default)
    assert raised.value.code is IamErrorCode.DELETE_CONFLICT
    assert both.without(FIRST.default).newest_first == (both.default,)


def test_at_most_five_versions_and_numbers_are_never_reused() -> None:
    versions = FIRST
    for number in range(2, VERSIONS_MAX + 1):
        versions = versions.with_new_version(b"", number, as_default=False)
    with pytest.raises(IamError) as raised:
        versions.with_new_version(b"", 9, as_default=True)
    assert raised.value.code is IamErrorCode.LIMIT_EXCEEDED
    newest = versions.newest_first[0]
    again = versions.without(newest).with_new_version(b"", 9, as_default=False)
    assert again.newest_first[0].number == newest.number + 1


@given(st.lists(st.tuples(st.sampled_from("ncd"), st.integers(1, 8), st.booleans()), max_size=30))
def test_versions_stay_ordered_after_any_operations(steps: list[tuple[str, int, bool]]) -> None:
    versions = FIRST
    for step, number, as_default in steps:
        try:
            if step == "n":
                versions = versions.with_new_version(b"", number, as_default=as_default)
            elif (found := versions.find(number)) is not None:
                change = versions.with_default if step == "c" else versions.without
                versions = change(found)
        except IamError:
            pass
        numbers = [each.number for each in versions.newest_first]
        assert numbers == sorted(set(numbers), reverse=True)
        assert 1 <= len(numbers) <= VERSIONS_MAX
        assert numbers[0] <= versions.highest_number


@pytest.mark.parametrize(
    ("text", "expected"),
    [("v1", 1), ("v20", 20), ("v0", 0), ("v01", 0), ("1", 0), ("v1.a", 0), ("v" + "9" * 40, 0)],
)
def test_version_ids_are_parsed(text: str, expected: int) -> None:
    assert parse_version_number(text) == expected


def test_legacy_policy_record_has_one_version() -> None:
    old = msgspec.structs.replace(BLANK, created_ms=7, document=b"says")
    assert versions_of(old) == PolicyVersions(PolicyVersion(1, 7, b"says"))
    both = versions_of(old).with_new_version(b"now", 8, as_default=True)
    changed = with_versions(old, both)
    assert changed.document == b"now"
    assert versions_of(changed).newest_first == both.newest_first


# Storage in the metadata


class World(Rig):
    """An account with a user and a policy that allows everything."""

    async def begin(self) -> World:
        lost, self.faulty.lost_responses = self.faulty.lost_responses, 0.0
        self.account = (await self.metadata.accounts.create("alice")).record.account_id
        self.identities = self.metadata.identities
        await self.identities.create(self.account, USER, "bob", BLANK)
        record = msgspec.structs.replace(BLANK, document=ALLOW)
        await self.identities.create(self.account, POLICY, "all", record)
        self.arn = iam.arn(self.account, POLICY, "/", "all")
        self.faulty.lost_responses = lost
        return self

    async def numbers(self) -> list[int]:
        policy = await grants.find_policy(self.identities, self.account, self.arn)
        return [each.number for each in versions_of(policy.record).newest_first]


async def test_only_the_default_version_is_evaluated() -> None:
    world = await World().begin()
    identities, account = world.identities, world.account
    created = await grants.create_access_key(identities, account, "bob")
    await grants.attach(identities, account, USER, "bob", world.arn)

    async def allowed() -> bool:
        world.metadata.accounts.clear()
        identity = await world.metadata.identity(created.record.access_key)
        assert identity is not None
        (policy,) = identity.principal.policies
        return bool(policy.statements[0].allows)

    await create_version(identities, account, world.arn, DENY, as_default=False)
    assert await allowed()
    await set_default_version(identities, account, world.arn, "v2")
    assert not await allowed()
    await create_version(identities, account, world.arn, ALLOW, as_default=True)
    assert await allowed()


async def test_concurrently_created_versions_get_distinct_numbers() -> None:
    world = await World().begin()
    gateways = [world.identities, world.gateway().identities, world.gateway().identities]
    created = await asyncio.gather(
        *(
            create_version(each, world.account, world.arn, b"%d" % number, as_default=True)
            for number, each in enumerate(gateways)
        )
    )
    assert sorted(each.number for each in created) == [2, 3, 4]
    assert await world.numbers() == [4, 3, 2, 1]


@pytest.mark.parametrize("seed", range(8))
async def test_lost_responses_do_not_duplicate_versions(seed: int) -> None:
    world = await World(seed, lost_responses=0.25).begin()
    identities, account, arn = world.identities, world.account, world.arn
    for number in (2, 3):
        created = await create_version(identities, account, arn, DENY, as_default=True)
        assert created.number == number
    await delete_version(identities, account, arn, "v2")
    await set_default_version(identities, account, arn, "v1")
    assert await world.numbers() == [3, 1]
    policy = await grants.find_policy(identities, account, arn)
    assert find_version(policy, "v1").document == policy.record.document == ALLOW


async def test_policy_with_non_default_versions_cannot_be_deleted() -> None:
    world = await World().begin()
    identities, account = world.identities, world.account
    await create_version(identities, account, world.arn, DENY, as_default=True)
    with pytest.raises(IamError) as raised:
        await identities.delete(account, POLICY, "all")
    assert raised.value.code is IamErrorCode.DELETE_CONFLICT
    await delete_version(identities, account, world.arn, "v1")
    await identities.delete(account, POLICY, "all")


async def test_missing_versions_are_errors() -> None:
    world = await World().begin()
    identities, account = world.identities, world.account
    elsewhere = world.arn.replace("/all", "/path/all")
    for arn, version in ((world.arn, "v2"), (world.arn, "v1.x"), (elsewhere, "v1")):
        for change in (set_default_version, delete_version):
            with pytest.raises(IamError) as raised:
                await change(identities, account, arn, version)
            assert raised.value.code is IamErrorCode.NO_SUCH_ENTITY


async def test_entities_attached_to_a_policy_are_listed() -> None:
    world = await World().begin()
    identities, account = world.identities, world.account
    known = "arn:aws:iam::aws:policy/ReadOnlyAccess"
    await grants.attach(identities, account, USER, "bob", world.arn)
    await grants.attach(identities, account, USER, "bob", known)
    policy = await grants.find_policy(identities, account, world.arn)
    (holder,) = await policy_attachments.entities_with_policy(identities, policy)
    assert holder.record.name == "bob"
    assert (await policy_attachments.count_built_in_attachments(identities, account))[known] == 1
