"""Revoking a leaked key with its sessions and creations, and recording the last use of keys."""

from typing import Any
from unittest.mock import AsyncMock

import pytest

from gateway.domain.identity.iam import IamError
from gateway.iam.operator_actions import run_operator_action
from gateway.metadata import keys
from gateway.metadata.identities import key_writes
from gateway.metadata.identities.admin_grants import AdminRights, Grantee, GranteeKind
from gateway.metadata.identities.administrators import add_grant, disable_administrator_keys
from gateway.metadata.identities.grants import (
    create_access_key,
    delete_access_key,
    replace_access_key,
)
from gateway.metadata.identities.key_revocation import revoke_key, set_active_by_id
from gateway.metadata.identities.key_uses import RESOLUTION_MS, KeyUseRecorder, read_key_uses
from gateway.metadata.identities.service_accounts import (
    ServiceAccount,
    create_service_account,
    delete_service_account,
)
from gateway.metadata.records import ServiceAccountRecord
from ops.admin import access_keys
from ops.admin.access_keys import report_key
from placement.cluster_map import NEWEST_FORMAT
from placement.errors import MetastoreUnavailable
from tests.support.doubles.fake_clock import FakeClock
from tests.support.doubles.metadata_doubles import Rig
from tests.unit.gateway.iam.test_sts import (
    KEY,
    ROLE,
    document,
    is_valid,
    obtain_session,
    rig_with_user,
)

ACCOUNT, LEAKED, ROOT = keys.ROOT_ACCOUNT_ID, KEY.access_key, "AKIAROOT"


async def identity_of(rig, key):
    rig.metadata.accounts.clear()
    return await rig.metadata.identity(key)


async def principal_of(rig, key):
    return (await identity_of(rig, key)).principal


async def assume_role(rig, identity):
    return await obtain_session(rig, identity, "AssumeRole", RoleArn=ROLE, RoleSessionName="me")


async def create_key(rig, name, by, user=None):
    new = ServiceAccount(name, "some-secret", ServiceAccountRecord())
    await create_service_account(rig.metadata.identities, ACCOUNT, user, new, by=by)


async def created_states(rig):
    report = await report_key(rig.metadata, LEAKED, NEWEST_FORMAT)
    return {each.access_key: each.status for each in report.created_keys}


@pytest.mark.parametrize("afterwards", ["enable", "recreate"])
async def test_revocation_permanently_ends_every_session_of_the_key(afterwards):
    rig = await rig_with_user()
    accounts, identities = rig.metadata.accounts, rig.metadata.identities
    chaining = {"RoleName": "r", "PolicyName": "p", "PolicyDocument": document(Resource="*")}
    await run_operator_action(rig.metadata, "root", "PutRolePolicy", chaining)
    cached = await identity_of(rig, LEAKED)
    role = await assume_role(rig, cached)
    of_0_3_0 = accounts.sessions.issue(ACCOUNT, cached.principal.user_id, 900, requester=LEAKED)
    sessions = [
        role,
        await assume_role(rig, await accounts.session_identity(*role)),
        await obtain_session(rig, cached),
        (of_0_3_0.access_key, of_0_3_0.token),
    ]
    unrelated = await assume_role(rig, await identity_of(rig, ROOT))
    assert all([await is_valid(rig, each) for each in sessions])

    await revoke_key(identities, LEAKED, with_created=False)
    assert await identity_of(rig, LEAKED) is None
    sessions.append(await assume_role(rig, cached))
    if afterwards == "enable":
        await set_active_by_id(identities, LEAKED, True, await principal_of(rig, ROOT))
    else:
        await delete_access_key(identities, ACCOUNT, "u", LEAKED)
        await create_access_key(identities, ACCOUNT, "u", KEY)

    assert not any([await is_valid(rig, each) for each in sessions])
    assert await is_valid(rig, unrelated)
    later = await assume_role(rig, await identity_of(rig, LEAKED))
    later = await assume_role(rig, await accounts.session_identity(*later))
    assert await is_valid(rig, later)
    await revoke_key(identities, LEAKED, with_created=False)
    assert not await is_valid(rig, later)


async def test_others_can_enable_a_revoked_key_only_with_a_new_secret():
    rig = await rig_with_user()
    identities = rig.metadata.identities
    await revoke_key(identities, LEAKED, with_created=False)
    with pytest.raises(IamError, match="enable a revoked key"):
        await replace_access_key(identities, ACCOUNT, "u", KEY, active=True)
    await replace_access_key(identities, ACCOUNT, "u", KEY._replace(secret="other"), active=True)
    assert await identity_of(rig, LEAKED)


async def test_creations_are_traced_through_sessions_and_deleted_keys():
    rig = await rig_with_user()
    accounts, identities = rig.metadata.accounts, rig.metadata.identities
    role = await accounts.session_identity(*await assume_role(rig, await identity_of(rig, LEAKED)))
    for name in ("child", "reused"):
        await create_key(rig, name, role.principal)
    child = await identity_of(rig, "child")
    session = await assume_role(rig, child)
    await accounts.create("team", access_key="grandchild", secret_key="x" * 8, by=child.principal)
    for name in ("child", "reused"):
        await delete_service_account(identities, ACCOUNT, name, "")
    await create_key(rig, "reused", await principal_of(rig, ROOT))

    await revoke_key(identities, LEAKED, with_created=False)
    states = {"child": "deleted", "grandchild": "active", "reused": "active"}
    assert (await created_states(rig), await is_valid(rig, session)) == (states, True)
    await revoke_key(identities, LEAKED, with_created=True)
    states["grandchild"] = "revoked"
    assert (await created_states(rig), await is_valid(rig, session)) == (states, False)
    report = await report_key(rig.metadata, LEAKED, NEWEST_FORMAT - 1)
    assert report.caveats == ["replaced", "upgrade_unfinished", "earlier_releases", "other_changes"]


async def test_a_request_in_progress_creates_no_key_after_the_revocation(monkeypatch):
    rig = await rig_with_user()
    check = key_writes.require_not_revoked

    async def revoke_after_check(*arguments: Any):
        conditions = await check(*arguments)
        await revoke_key(rig.metadata.identities, LEAKED, with_created=True)
        return conditions

    monkeypatch.setattr(key_writes, "require_not_revoked", revoke_after_check)
    with pytest.raises(IamError, match="was revoked"):
        await create_key(rig, "late", await principal_of(rig, LEAKED))


async def test_more_keys_than_are_listed_are_revoked_in_few_transactions(monkeypatch):
    rig = await rig_with_user()
    creator = await principal_of(rig, LEAKED)
    for number in range(150):
        await create_key(rig, f"key{number}", creator)
    with monkeypatch.context() as patch:
        patch.setattr(access_keys, "CREATED_KEYS_LISTED_MAX", 10)
        patch.setattr(rig.faulty, "txn", sent := AsyncMock(wraps=rig.faulty.txn))
        await revoke_key(rig.metadata.identities, LEAKED, with_created=True)
        assert "truncated" in (await report_key(rig.metadata, LEAKED, NEWEST_FORMAT)).caveats
    assert sent.call_count == 4
    assert list((await created_states(rig)).values()) == ["revoked"] * 150


@pytest.mark.parametrize("rights", AdminRights)
async def test_a_lock_out_ends_exactly_the_keys_with_admin_rights(rights):
    rig = await rig_with_user()
    identities, root = rig.metadata.identities, await principal_of(rig, ROOT)
    grantee = Grantee(kind=GranteeKind.USER, subject=(await principal_of(rig, LEAKED)).user_id)
    await add_grant(rig.metadata.identities, grantee, rights, root)
    await create_access_key(identities, ACCOUNT, "u", KEY._replace(access_key="own"), by=root)
    await create_key(rig, "service", root, "u")
    await set_active_by_id(identities, "service", False, root)
    session = await assume_role(rig, await identity_of(rig, "own"))

    assert await disable_administrator_keys(rig.metadata.identities) == ["own", "service"]
    assert await disable_administrator_keys(rig.metadata.identities) == []
    assert not await is_valid(rig, session)
    assert all([await identity_of(rig, each) for each in (ROOT, LEAKED)])
    for key in ("own", "service"):
        with pytest.raises(IamError, match="cannot be found"):
            await set_active_by_id(identities, key, True, root)


async def test_all_workers_together_store_one_use_per_period(monkeypatch):
    rig, clock = await rig_with_user(), FakeClock(1e6, on_sleep="hang")
    principal = await principal_of(rig, LEAKED)
    workers = [KeyUseRecorder(rig.memory, clock, rig.randomness) for _ in range(20)]
    monkeypatch.setattr(rig.memory, "txn", writes := AsyncMock(wraps=rig.memory.txn))
    monkeypatch.setattr(rig.memory, "get_many", reads := AsyncMock(wraps=rig.memory.get_many))
    for _ in range(30):
        clock.seconds += RESOLUTION_MS / 1000 / 10
        for worker in workers:
            worker.note(principal)
            await worker.close()
    assert (writes.call_count, reads.call_count) == (3, 3 * len(workers))


async def test_a_use_is_stored_after_an_outage_and_replaces_one_from_the_future(monkeypatch):
    rig, clock = await rig_with_user(), FakeClock(on_sleep="hang")
    recorder = KeyUseRecorder(rig.memory, clock, rig.randomness)
    for seconds in (9e7, 1e6):
        clock.seconds = seconds
        recorder.note(await principal_of(rig, LEAKED))
        with monkeypatch.context() as patch:
            patch.setattr(rig.memory, "txn", AsyncMock(side_effect=MetastoreUnavailable("down")))
            await recorder.flush()
        await recorder.close()
        (use,) = await read_key_uses(rig.memory, [LEAKED])
        assert use is not None
        assert use.used_ms == seconds * 1000


async def test_no_use_is_written_to_a_lost_metadata_store():
    empty = Rig()
    empty.metadata.key_uses.note(await principal_of(await rig_with_user(), LEAKED))
    await empty.metadata.key_uses.close()
    assert await read_key_uses(empty.memory, [LEAKED]) == [None]
