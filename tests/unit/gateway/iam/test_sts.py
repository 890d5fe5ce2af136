"""Expiry and revocation of temporary credentials."""

import asyncio
import json
import subprocess
import sys
from typing import Any

import pytest

from gateway.iam.action import ActionCall, CallHttpContext
from gateway.iam.operator_actions import run_operator_action
from gateway.iam.registry import ACTIONS
from gateway.iam.request_form import IamForm
from gateway.metadata.identities.grants import ImportedKey, create_access_key, replace_access_key
from gateway.metadata.records import encode
from gateway.s3.headers import format_iso8601, parse_iso8601
from tests.support.doubles.gateway_app import context_of, s3_request
from tests.support.doubles.metadata_doubles import OWNER, Rig
from tests.support.releases import LAST_RELEASE, extract_release

ROLE = f"arn:aws:iam::{OWNER.account_id}:role/r"
SPAN_MS = 3600 * 1000


def document(**more: Any) -> str:
    statement = {"Effect": "Allow", "Action": "sts:AssumeRole", **more}
    return json.dumps({"Version": "2012-10-17", "Statement": statement})


@pytest.mark.parametrize(
    ("action", "parameters"),
    [("GetSessionToken", {}), ("AssumeRole", {"RoleArn": ROLE, "RoleSessionName": "me"})],
)
@pytest.mark.parametrize("ends", [True, False])
async def test_session_ends_with_the_access_key_that_requested_it(
    action: str, parameters: dict[str, str], ends: bool
) -> None:
    rig = Rig()
    await rig.ready()
    trust = document(Principal={"AWS": OWNER.account_id})
    about: dict[str, dict[str, str]] = {
        "CreateUser": {},
        "PutUserPolicy": {"PolicyName": "p", "PolicyDocument": document(Resource="*")},
        "CreateRole": {"RoleName": "r", "AssumeRolePolicyDocument": trust},
    }
    for name, value in about.items():
        await run_operator_action(rig.metadata, "root", name, {"UserName": "u", **value})
    ends_ms = rig.clock.wall_ms + SPAN_MS // 2
    until = {"ExpirationDate": format_iso8601(ends_ms)} if ends else {}
    created: Any = await run_operator_action(
        rig.metadata, "root", "CreateAccessKey", {"UserName": "u", **until}
    )
    identity = await rig.metadata.identity(created["AccessKey"]["AccessKeyId"])
    assert identity is not None
    nothing: Any = None
    wire = CallHttpContext(context_of(rig), s3_request(), nothing)
    call = ActionCall(rig.metadata, identity.principal, IamForm(parameters), wire)
    response: Any = await ACTIONS[action].handle(call)
    expires_ms = parse_iso8601(response["Credentials"]["Expiration"])
    assert expires_ms is not None
    assert (expires_ms == ends_ms) if ends else (expires_ms >= rig.clock.wall_ms + SPAN_MS - 1000)


async def test_chained_session_ends_with_the_original_access_key() -> None:
    rig = Rig()
    await rig.ready()
    trust = document(Principal={"AWS": OWNER.account_id})
    about: dict[str, dict[str, str]] = {
        "CreateUser": {},
        "PutUserPolicy": {"PolicyName": "p", "PolicyDocument": document(Resource="*")},
        "CreateRole": {"RoleName": "r", "AssumeRolePolicyDocument": trust},
        "PutRolePolicy": {"PolicyName": "p", "PolicyDocument": document(Resource="*")},
    }
    for name, value in about.items():
        await run_operator_action(
            rig.metadata, "root", name, {"UserName": "u", "RoleName": "r", **value}
        )
    ends_ms = rig.clock.wall_ms + SPAN_MS // 2
    until = {"UserName": "u", "ExpirationDate": format_iso8601(ends_ms)}
    created: Any = await run_operator_action(rig.metadata, "root", "CreateAccessKey", until)
    identity = await rig.metadata.identity(created["AccessKey"]["AccessKeyId"])
    nothing: Any = None
    wire = CallHttpContext(context_of(rig), s3_request(), nothing)
    role = {"RoleArn": ROLE, "RoleSessionName": "me"}
    for action, parameters in (
        ("GetSessionToken", {}),
        ("AssumeRole", role),
        ("AssumeRole", role),
    ):
        assert identity is not None
        call = ActionCall(rig.metadata, identity.principal, IamForm(parameters), wire)
        response: Any = await ACTIONS[action].handle(call)
        credentials = response["Credentials"]
        assert parse_iso8601(credentials["Expiration"]) == ends_ms
        identity = await rig.metadata.accounts.session_identity(
            credentials["AccessKeyId"], credentials["SessionToken"]
        )


KEY = ImportedKey("USERKEY", "first-secret")


async def rig_with_user():
    rig = Rig()
    await rig.ready()
    trust = document(Principal={"AWS": OWNER.account_id})
    for name, values in {
        "CreateUser": {},
        "PutUserPolicy": {"PolicyName": "p", "PolicyDocument": document(Resource="*")},
        "CreateRole": {"RoleName": "r", "AssumeRolePolicyDocument": trust},
    }.items():
        await run_operator_action(rig.metadata, "root", name, {"UserName": "u", **values})
    await create_access_key(rig.metadata.identities, OWNER.account_id, "u", KEY)
    return rig


async def obtain_session(rig, identity, action="GetSessionToken", **parameters):
    nothing: Any = None
    wire = CallHttpContext(context_of(rig), s3_request(), nothing)
    call = ActionCall(rig.metadata, identity.principal, IamForm(parameters), wire)
    response: Any = await ACTIONS[action].handle(call)
    credentials = response["Credentials"]
    return credentials["AccessKeyId"], credentials["SessionToken"]


async def is_valid(rig, session):
    rig.metadata.accounts.clear()
    return await rig.metadata.accounts.session_identity(*session) is not None


@pytest.mark.parametrize("change", ["disable", "delete", "recreate", "replace"])
async def test_revoking_a_key_ends_only_its_session_tokens(change):
    rig = await rig_with_user()
    identities, account = rig.metadata.identities, OWNER.account_id
    other = await create_access_key(identities, account, "u")
    identity = await rig.metadata.identity(KEY.access_key)
    session = await obtain_session(rig, identity)
    earlier = rig.metadata.accounts.sessions.issue(account, identity.principal.user_id, 900)
    unaffected = [
        await obtain_session(rig, identity, "AssumeRole", RoleArn=ROLE, RoleSessionName="me"),
        await obtain_session(rig, await rig.metadata.identity(other.record.access_key)),
        (earlier.access_key, earlier.token),
    ]
    assert await is_valid(rig, session)

    named, new = {"UserName": "u", "AccessKeyId": KEY.access_key}, KEY._replace(secret="new-secret")
    if change == "disable":
        disabled = {**named, "Status": "Inactive"}
        await run_operator_action(rig.metadata, "root", "UpdateAccessKey", disabled)
    elif change == "replace":
        await replace_access_key(identities, account, "u", new, active=True)
    else:
        await run_operator_action(rig.metadata, "root", "DeleteAccessKey", named)
    if change == "recreate":
        await create_access_key(identities, account, "u", new)

    assert not await is_valid(rig, session)
    # A gateway may still authenticate the old key from its cache.
    assert not await is_valid(rig, await obtain_session(rig, identity))
    assert all([await is_valid(rig, each) for each in unaffected])


@pytest.mark.parametrize("new_key", ["FIRSTROOT", "SECONDROOT"])
async def test_root_sessions_survive_a_restart_but_not_new_root_credentials(new_key):
    rig = Rig()
    accounts = rig.metadata.accounts
    await accounts.ensure_root("FIRSTROOT", "first-secret")
    session = await obtain_session(rig, await accounts.identity("FIRSTROOT"))
    await accounts.ensure_root("FIRSTROOT", "first-secret")
    assert await is_valid(rig, session)
    await accounts.ensure_root(new_key, "second-secret")
    assert not await is_valid(rig, session)


async def test_release_0_3_0_reads_a_session_that_is_tied_to_a_key(tmp_path):
    rig = await rig_with_user()
    session = await obtain_session(rig, await rig.metadata.identity(KEY.access_key))
    record = rig.metadata.accounts.sessions.read(*session)
    program = (
        "import sys; from gateway.metadata.records import decode;"
        "from gateway.metadata.identities.records import SessionRecord as S;"
        "assert 'source_key' not in S.__struct_fields__;"
        "print(decode(S, sys.stdin.buffer.read()).secret)"
    )
    release = extract_release(LAST_RELEASE, tmp_path / "release", "gateway", "placement")
    output = await asyncio.to_thread(
        subprocess.check_output, [sys.executable, "-c", program], cwd=release, input=encode(record)
    )
    assert output.decode().strip() == record.secret
