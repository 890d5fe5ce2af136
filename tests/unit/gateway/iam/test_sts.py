"""Expiry and revocation of temporary credentials."""

import json
from typing import Any

import pytest

from gateway.iam.action import ActionCall, CallHttpContext
from gateway.iam.operator_actions import run_operator_action
from gateway.iam.registry import ACTIONS
from gateway.iam.request_form import IamForm
from gateway.s3.headers import format_iso8601, parse_iso8601
from tests.support.doubles.gateway_app import context_of, s3_request
from tests.support.doubles.metadata_doubles import OWNER, Rig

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
