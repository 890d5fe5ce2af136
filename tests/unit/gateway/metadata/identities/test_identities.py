"""IAM entities in the metadata: races, lost responses and caching."""

import asyncio

import msgspec
import pytest

from gateway.domain.identity import iam
from gateway.domain.identity.iam import GROUP, POLICY, ROLE, USER, IamError, IamErrorCode
from gateway.metadata import keys
from gateway.metadata.errors import AccountInUse, SessionExpired
from gateway.metadata.identities import grants
from gateway.metadata.identities.identities import EntityChange, IamEntity
from gateway.metadata.identities.policies import pack_policy
from gateway.metadata.identities.records import IamRecord
from placement.metastore.interface import Range, prefix_end
from tests.support.doubles.metadata_doubles import Rig

BLANK = IamRecord(kind="", unique_id="", name="", path="/", created_ms=0)
ALLOW = '{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"*","Resource":"*"}]}'
TRUST = (
    '{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Action":"sts:AssumeRole",'
    '"Principal":{"AWS":"*"}}]}'
)


class World(Rig):
    """An account with a user, a group and a policy."""

    account = ""

    async def begin(self) -> World:
        lost, self.faulty.lost_responses = self.faulty.lost_responses, 0.0
        created = await self.metadata.accounts.create("alice")
        self.account = created.record.account_id
        self.identities = self.metadata.identities
        await self.identities.create(self.account, USER, "bob", BLANK)
        await self.identities.create(self.account, GROUP, "team", BLANK)
        document = msgspec.structs.replace(BLANK, document=pack_policy(ALLOW.encode()))
        await self.identities.create(self.account, POLICY, "all", document)
        self.faulty.lost_responses = lost
        return self

    @property
    def policy(self) -> str:
        return iam.arn(self.account, POLICY, "/", "all")


def error_code_of(error: pytest.ExceptionInfo[IamError]) -> IamErrorCode:
    return error.value.code


async def test_exactly_one_racing_user_creation_wins() -> None:
    world = await World().begin()
    other = world.gateway().identities
    created = await asyncio.gather(
        world.identities.create(world.account, USER, "Eve", BLANK),
        other.create(world.account, USER, "eve", BLANK),
        return_exceptions=True,
    )
    assert sum(isinstance(each, IamEntity) for each in created) == 1


async def test_changes_from_two_gateways_are_both_kept() -> None:
    world = await World().begin()
    other = world.gateway().identities
    await asyncio.gather(
        grants.put_inline_policy(world.identities, world.account, USER, "bob", "one", ALLOW),
        grants.put_inline_policy(other, world.account, USER, "bob", "two", ALLOW),
        grants.attach(world.identities, world.account, USER, "bob", world.policy),
        grants.add_to_group(other, world.account, "team", "bob"),
    )
    bob = await world.identities.find(world.account, USER, "bob")
    assert [name for name, _ in bob.record.inline] == ["one", "two"]
    assert len(bob.record.attached) == len(bob.record.groups) == 1


async def test_concurrently_attached_policy_is_not_deleted() -> None:
    world = await World().begin()
    other = world.gateway().identities
    attached, deleted = await asyncio.gather(
        grants.attach(world.identities, world.account, USER, "bob", world.policy),
        other.delete(world.account, POLICY, "all"),
        return_exceptions=True,
    )
    assert (attached is None) != (deleted is None)


async def test_group_with_a_concurrently_added_member_is_not_deleted() -> None:
    world = await World().begin()
    other = world.gateway().identities
    joined, deleted = await asyncio.gather(
        grants.add_to_group(world.identities, world.account, "team", "bob"),
        other.delete(world.account, GROUP, "team"),
        return_exceptions=True,
    )
    assert (joined is None) != (deleted is None)


@pytest.mark.parametrize("seed", range(8))
async def test_lost_responses_neither_repeat_nor_lose_a_change(seed: int) -> None:
    world = await World(seed, lost_responses=0.25).begin()
    identities, account = world.identities, world.account
    created = await grants.create_access_key(identities, account, "bob")
    await grants.attach(identities, account, USER, "bob", world.policy)
    await grants.add_to_group(identities, account, "team", "bob")
    await identities.rename(account, USER, "bob", new_name="rob", new_path=None)
    bob = await identities.find(account, USER, "rob")
    assert bob.record.access_keys == (created.record.access_key,)
    assert await identities.count_attachments(await identities.find(account, POLICY, "all")) == 1
    await grants.remove_from_group(identities, account, "team", "rob")
    await grants.detach(identities, account, USER, "rob", world.policy)
    await grants.delete_access_key(identities, account, "rob", created.record.access_key)
    await identities.delete(account, USER, "rob")
    await identities.delete(account, GROUP, "team")
    await identities.delete(account, POLICY, "all")
    within = keys.account_iam_prefix(account)
    left = await world.memory.range(Range(within, prefix_end(within)))
    assert left.kvs == ()


async def test_user_gets_its_own_and_its_groups_policies() -> None:
    world = await World().begin()
    created = await grants.create_access_key(world.identities, world.account, "bob")
    await grants.put_inline_policy(world.identities, world.account, GROUP, "team", "g", ALLOW)
    await grants.add_to_group(world.identities, world.account, "team", "bob")
    await grants.attach(world.identities, world.account, USER, "bob", world.policy)
    identity = await world.metadata.identity(created.record.access_key)
    assert identity is not None
    principal, secret = identity
    assert (principal.user, principal.is_root, secret) == ("bob", False, created.secret)
    assert len(principal.policies) == 2
    assert principal.fast_path_account != world.account
    assert principal.arn == f"arn:aws:iam::{world.account}:user/bob"


async def test_access_key_is_valid_until_it_expires() -> None:
    world = await World().begin()
    ends = world.clock.wall_ms + 1000
    created = await grants.create_access_key(
        world.identities, world.account, "bob", expires_ms=ends
    )
    for _ in range(2):  # the second time from the cache
        assert await world.metadata.identity(created.record.access_key) is not None
    world.clock.wall_ms = ends
    assert await world.metadata.identity(created.record.access_key) is None


async def test_unreadable_policy_denies_everything() -> None:
    world = await World().begin()
    created = await grants.create_access_key(world.identities, world.account, "bob")

    async def damage(entity: IamEntity) -> EntityChange:
        return EntityChange(msgspec.structs.replace(entity.record, inline=(("p", b"rubbish"),)))

    await world.identities.change(world.account, USER, "bob", damage)
    identity = await world.metadata.identity(created.record.access_key)
    assert identity is not None
    (policy,) = identity.principal.policies
    assert not policy.statements[0].allows


async def test_session_ends_on_expiry_or_with_its_role_or_account() -> None:
    world = await World().begin()
    role = msgspec.structs.replace(BLANK, document=pack_policy(TRUST.encode()))
    created = await world.identities.create(world.account, ROLE, "writer", role)
    accounts = world.metadata.accounts
    session = accounts.sessions.issue(world.account, created.record.unique_id, 900, name="night")
    identity = await accounts.session_identity(session.access_key, session.token)
    assert identity is not None
    principal = identity.principal
    assert principal.arn == f"arn:aws:sts::{world.account}:assumed-role/writer/night"
    assert principal.role_arn == created.arn
    assert principal.fast_path_account != world.account
    assert not principal.user
    assert identity.secret not in repr(session)
    assert await accounts.session_identity("ASIAANOTHERKEY", session.token) is None
    assert await accounts.session_identity(session.access_key, session.access_key) is None
    world.clock.wall_ms += 901_000
    with pytest.raises(SessionExpired):
        await accounts.session_identity(session.access_key, session.token)
    again = accounts.sessions.issue(world.account, created.record.unique_id, 900, name="n")
    await world.identities.delete(world.account, ROLE, "writer")
    accounts.clear()
    assert await accounts.session_identity(again.access_key, again.token) is None


async def test_account_with_iam_entities_cannot_be_deleted() -> None:
    world = await World().begin()
    with pytest.raises(AccountInUse):
        await world.metadata.accounts.delete("alice")
    for kind, name in ((USER, "bob"), (GROUP, "team"), (POLICY, "all")):
        await world.identities.delete(world.account, kind, name)
    await world.metadata.accounts.delete("alice")
    with pytest.raises(IamError) as raised:
        await world.identities.find(world.account, USER, "bob")
    assert error_code_of(raised) is IamErrorCode.NO_SUCH_ENTITY


async def test_nothing_can_be_created_in_a_deleted_account() -> None:
    world = await World().begin()
    with pytest.raises(IamError, match="does not exist"):
        await world.identities.create("999999999999", USER, "ghost", BLANK)
