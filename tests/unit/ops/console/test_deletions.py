"""Deleting users, groups and policies removes their dependents, but only if the deletion
succeeds.
"""

from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import urlencode

import pytest
from fastapi import Request, Response

from ops.console.pages import identity as pages
from ops.console.store import ConsoleError
from tests.support.doubles.console_app import app_rendering_with
from tests.support.doubles.console_iam import Iam, create_iam

DENY = '{"Version":"2012-10-17","Statement":{"Effect":"Deny","Action":"*","Resource":"*"}}'


async def send(store: Any, address: str, **form: str) -> int:
    """Post a form and return the response status."""

    async def receive() -> dict[str, Any]:
        return {"type": "http.request", "body": urlencode(form).encode()}

    def show(_: Request, __: str, status: int = 200, **___: Any) -> Response:
        return Response(status_code=status)

    page = pages.routes["POST", address]
    request = Request(
        {"type": "http", "app": app_rendering_with(show), "method": "POST", "headers": []}, receive
    )
    status: int = (await page(request, store)).status_code
    return status


async def delete(store: Any, kind: str, name: str) -> None:
    await send(store, "/identity/delete", kind=kind, name=name)


async def test_user_keeps_deny_policies_if_deleting_a_key_fails() -> None:
    store = await create_iam("DeleteAccessKey")
    await store.iam("CreateUser", UserName="u")
    await store.iam("CreateAccessKey", UserName="u")
    await store.iam("PutUserPolicy", UserName="u", PolicyName="p", PolicyDocument=DENY)
    with pytest.raises(ConsoleError):
        await delete(store, "user", "u")
    assert (await store.iam("ListUserPolicies", UserName="u"))["PolicyNames"] == ["p"]
    store.refused = ""
    await delete(store, "user", "u")
    assert not (await store.iam("ListUsers"))["Users"]


async def test_group_with_many_members_can_be_deleted() -> None:
    store = await create_iam()
    await store.iam("CreateGroup", GroupName="g")
    for number in range(101):
        await store.iam("CreateUser", UserName=f"u{number}")
        await store.iam("AddUserToGroup", GroupName="g", UserName=f"u{number}")
    await delete(store, "group", "g")
    assert not (await store.iam("ListGroups"))["Groups"]


async def with_versions(store: Iam) -> tuple[str, Callable[[], Awaitable[list[str]]]]:
    """Create a policy with the maximum number of versions. Return its ARN and a version lister."""
    made = await store.iam("CreatePolicy", PolicyName="p", PolicyDocument=DENY)
    arn = made["Policy"]["Arn"]
    for _ in range(4):
        await store.iam("CreatePolicyVersion", PolicyArn=arn, PolicyDocument=DENY)

    async def versions() -> list[str]:
        found = (await store.iam("ListPolicyVersions", PolicyArn=arn))["Versions"]
        return [each["VersionId"] for each in found]

    return arn, versions


async def test_invalid_policy_does_not_evict_a_version() -> None:
    store = await create_iam()
    arn, versions = await with_versions(store)
    assert await send(store, "/identity/policy", arn=arn, text="{") == 400
    assert await versions() == ["v5", "v4", "v3", "v2", "v1"]
    assert await send(store, "/identity/policy", arn=arn, text=DENY) == 303
    assert await versions() == ["v6", "v5", "v4", "v3", "v1"]


async def test_attached_policy_keeps_its_versions_when_deletion_fails() -> None:
    store = await create_iam()
    arn, versions = await with_versions(store)
    await store.iam("CreateUser", UserName="u")
    await store.iam("AttachUserPolicy", UserName="u", PolicyArn=arn)
    with pytest.raises(ConsoleError, match="still in use"):
        await delete(store, "policy", arn)
    assert len(await versions()) == 5
    await store.iam("DetachUserPolicy", UserName="u", PolicyArn=arn)
    await delete(store, "policy", arn)
    assert not (await store.iam("ListPolicies", Scope="Local"))["Policies"]
