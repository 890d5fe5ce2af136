"""Policy principals: a recreated user or role is a new identity, and a renamed one is not."""

import json

import msgspec
import pytest

from gateway.access.authorization import to_policy_caller
from gateway.domain.identity import iam
from gateway.domain.identity.iam import ROLE, USER
from gateway.domain.policy.document import Policy, read_policy
from gateway.domain.policy.errors import MalformedPolicy
from gateway.domain.policy.principals import PrincipalMatch
from gateway.metadata.identities import grants
from gateway.metadata.identities.identities import IamEntity
from gateway.metadata.identities.policies import load_bucket_policy, pack_policy, unpack_policy
from gateway.metadata.identities.records import IamRecord
from gateway.metadata.policy_principals import (
    bind_principals,
    policy_with_current_arns,
    roles_with_current_arns,
)
from gateway.metadata.records import PolicyPrincipal, encode
from placement.metastore.interface import Put, Txn
from tests.support.doubles.metadata_doubles import Rig

BLANK = IamRecord(kind="", unique_id="", name="", path="/", created_ms=0)


def document(*principals: str) -> bytes:
    statement = {
        "Effect": "Allow", "Action": "s3:*", "Resource": "*", "Principal": {"AWS": list(principals)}
    }  # fmt: skip
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()


class World(Rig):
    """An account, its users, and policies that name them."""

    async def begin(self) -> World:
        self.account = (await self.metadata.accounts.create("alice")).record.account_id
        self.identities = self.metadata.identities
        return self

    async def user(self, name: str, *, is_old: bool = False) -> IamEntity:
        """Create a user. With `is_old`, the user predates policies that store principal IDs."""
        created = await self.identities.create(self.account, USER, name, BLANK)
        if is_old:
            record = msgspec.structs.replace(created.record, written_arn=None)
            await self.memory.txn(Txn((), (Put(created.key, encode(record)),)))
        return created

    async def bind(self, text: bytes) -> tuple[PolicyPrincipal, ...]:
        policy = read_policy(text, with_principals=True)
        return await bind_principals(self.identities, self.metadata.accounts, policy)

    async def match(self, policy: Policy, user: str) -> PrincipalMatch:
        """Return how the policy matches a caller that signs with a new key of the user."""
        key = await grants.create_access_key(self.identities, self.account, user, None)
        identity = await self.metadata.identity(key.record.access_key)
        assert identity is not None
        principals = policy.statements[0].principals
        assert principals is not None
        await grants.delete_access_key(self.identities, self.account, user, key.record.access_key)
        return principals.match(to_policy_caller(identity.principal))


async def test_policy_does_not_match_a_recreated_user() -> None:
    world = await World().begin()
    bob = await world.user("bob")
    text = document(bob.arn)
    bound = await world.bind(text)
    policy = load_bucket_policy(pack_policy(text), "b", bound)
    assert await world.match(policy, "bob") is PrincipalMatch.DIRECT
    assert await policy_with_current_arns(world.identities, text, bound) == text
    await world.identities.rename(world.account, USER, "bob", new_name="rob", new_path="/team/")
    renamed = f"arn:aws:iam::{world.account}:user/team/rob"
    assert await world.match(policy, "rob") is PrincipalMatch.DIRECT
    assert json.loads(await policy_with_current_arns(world.identities, text, bound)) == json.loads(
        document(renamed)
    )
    await world.user("bob")
    assert await world.match(policy, "bob") is PrincipalMatch.NONE
    await world.identities.delete(world.account, USER, "rob")
    rendered = await policy_with_current_arns(world.identities, text, bound)
    assert json.loads(rendered) == json.loads(document(bob.record.unique_id))
    with pytest.raises(MalformedPolicy):  # AWS also shows the unique ID of a deleted principal
        await world.bind(rendered)


async def test_principal_given_by_unique_id_is_returned_as_an_arn() -> None:
    world = await World().begin()
    bob = await world.user("bob")
    text = document(bob.record.unique_id)
    bound = await world.bind(text)
    policy = load_bucket_policy(pack_policy(text), "b", bound)
    assert await world.match(policy, "bob") is PrincipalMatch.DIRECT
    assert json.loads(await policy_with_current_arns(world.identities, text, bound)) == json.loads(
        document(bob.arn)
    )


async def test_nonexistent_principal_is_rejected() -> None:
    world = await World().begin()
    await world.user("bob")
    home, other = world.account, "123456789012"
    for arn in (
        f"arn:aws:iam::{home}:user/nobody",
        f"arn:aws:iam::{home}:user/team/bob",
        f"arn:aws:iam::{home}:role/bob",
        f"arn:aws:iam::{other}:user/bob",
        f"arn:aws:sts::{home}:assumed-role/bob/today",
        "AIDAAAAAAAAAAAAAAAAAA",
    ):
        with pytest.raises(MalformedPolicy):
            await world.bind(document(arn))
    accounts = document(f"arn:aws:iam::{home}:root", f"arn:aws:iam::{other}:root", other)
    assert await world.bind(accounts) == ()


async def test_legacy_policy_matches_only_legacy_users() -> None:
    """Legacy policies store only names. Users created or renamed later must not match them."""
    world = await World().begin()
    for name in ("ann", "bob", "eve"):
        await world.user(name, is_old=True)
    arns = [iam.arn(world.account, USER, "/", name) for name in ("ann", "bob")]
    policy = load_bucket_policy(pack_policy(document(*arns)), "b")
    assert await world.match(policy, "ann") is PrincipalMatch.DIRECT
    assert await world.match(policy, "eve") is PrincipalMatch.NONE
    await world.identities.delete(world.account, USER, "ann")
    await world.user("ann")
    assert await world.match(policy, "ann") is PrincipalMatch.NONE
    for name, new_name in (("bob", "rob"), ("eve", "bob")):
        await world.identities.rename(world.account, USER, name, new_name=new_name, new_path=None)
    assert await world.match(policy, "rob") is PrincipalMatch.DIRECT
    assert await world.match(policy, "bob") is PrincipalMatch.NONE


async def test_trust_policy_binds_sessions_and_shows_current_arns() -> None:
    world = await World().begin()
    bob = await world.user("bob")
    role_entity = await world.identities.create(world.account, ROLE, "player", BLANK)
    session = iam.session_arn(world.account, "player", "today")
    text = document(bob.arn, session)
    bound = await world.bind(text)
    assert {each.unique_id for each in bound} == {
        bob.record.unique_id, f"{role_entity.record.unique_id}:today"
    }  # fmt: skip
    record = msgspec.structs.replace(BLANK, document=pack_policy(text), principals=bound)
    role = await world.identities.create(world.account, ROLE, "trusting", record)
    assert await roles_with_current_arns(world.identities, [role, bob]) == [role, bob]
    await world.identities.delete(world.account, ROLE, "player")
    current, _ = await roles_with_current_arns(world.identities, [role, bob])
    with_ids = document(bob.arn, f"{role_entity.record.unique_id}:today")
    assert json.loads(unpack_policy(current.record.document)) == json.loads(with_ids)
