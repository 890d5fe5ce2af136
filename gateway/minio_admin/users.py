"""MinIO admin API handlers for users and groups.

A MinIO user is an access key, so it maps to an IAM user with an access key of the same name.
"""

from collections.abc import Sequence
from typing import Any

from gateway.domain.identity import iam
from gateway.domain.identity.iam import GROUP, USER, IamError, IamErrorCode
from gateway.domain.identity.managed_policies import managed_policy
from gateway.metadata import keys
from gateway.metadata.identities import grants
from gateway.metadata.identities.credentials import ACCESS_KEY, SECRET
from gateway.metadata.identities.identities import IamEntity
from gateway.metadata.records import AccessKeyRecord, decode
from gateway.minio_admin.caller import Caller
from gateway.minio_admin.policies import change_policies, named_policies
from gateway.minio_admin.request import AdminRequest
from gateway.s3.headers import format_iso8601

_STATES = {"enabled": "Active", "disabled": "Inactive"}


async def add_user(caller: Caller, asked: AdminRequest) -> None:
    """Create a user, or replace the secret key of an existing one."""
    name, told = asked.argument("accessKey"), asked.document()
    secret, state = told.get("secretKey"), _state(told.get("status") or "enabled")
    if not ACCESS_KEY.fullmatch(name):
        raise _invalid("The access key must be 3 to 128 letters, digits or underscores.")
    if not isinstance(secret, str) or not SECRET.fullmatch(secret):
        raise _invalid("The secret key must be 8 to 128 printable ASCII characters without spaces.")
    user = await caller.found(USER, name)
    if user is None:
        await caller.act("CreateUser", UserName=name)
    elif user.record.name != name:
        raise IamError(
            IamErrorCode.ENTITY_ALREADY_EXISTS,
            f"User {user.record.name} already exists. User names must differ in more than case.",
        )
    elif name in user.record.access_keys:
        await caller.demand("CreateAccessKey", UserName=name)
        await caller.act("DeleteAccessKey", UserName=name, AccessKeyId=name)
    try:
        await caller.act("CreateAccessKey", UserName=name, AccessKeyId=name, SecretAccessKey=secret)
    except IamError:
        if user is None:
            await caller.act("DeleteUser", UserName=name)
        raise
    await change_policies(caller, USER, name, named_policies(told.get("policy")), attaches=True)
    if state == "Inactive":
        await caller.act("UpdateAccessKey", UserName=name, AccessKeyId=name, Status=state)


async def remove_user(caller: Caller, asked: AdminRequest) -> None:
    """Delete a user together with its access keys, policies and group memberships."""
    name = asked.argument("accessKey")
    await caller.demand("DeleteUser", UserName=name)
    user = await caller.find(USER, name)
    for key in user.record.access_keys:
        await caller.act("DeleteAccessKey", UserName=name, AccessKeyId=key)
    for _, arn in await grants.attached_policies(caller.identities, user):
        await caller.act("DetachUserPolicy", UserName=name, PolicyArn=arn)
    for policy, _ in user.record.inline:
        await caller.act("DeleteUserPolicy", UserName=name, PolicyName=policy)
    for group in await caller.identities.by_ids(caller.account_id, user.record.groups):
        if group is not None:
            await caller.act("RemoveUserFromGroup", UserName=name, GroupName=group.record.name)
    await caller.act("DeleteUser", UserName=name)


async def set_user_status(caller: Caller, asked: AdminRequest) -> None:
    """Enable or disable all access keys of a user."""
    name, state = asked.argument("accessKey"), _state(asked.argument("status"))
    await caller.demand("UpdateAccessKey", UserName=name)
    for key in (await caller.find(USER, name)).record.access_keys:
        await caller.act("UpdateAccessKey", UserName=name, AccessKeyId=key, Status=state)


async def user_info(caller: Caller, asked: AdminRequest) -> Any:
    """Return a user's policies, status and groups."""
    name = asked.argument("accessKey")
    await caller.demand("GetUser", UserName=name)
    (told,) = (await _told(caller, [await caller.find(USER, name)])).values()
    return told


async def list_users(caller: Caller, asked: AdminRequest) -> Any:
    """Return the policies, status and groups of every user in the account."""
    await caller.demand("ListUsers")
    return await _told(caller, await caller.all_of(USER))


async def _told(caller: Caller, users: Sequence[IamEntity]) -> dict[str, Any]:
    wanted = {each for user in users for each in (*user.record.groups, *user.record.attached)}
    own = sorted(each for each in wanted if managed_policy(each) is None)
    found = await caller.identities.by_ids(caller.account_id, own)
    names = {each.record.unique_id: each.record.name for each in found if each is not None}
    for arn in wanted:
        if (known := managed_policy(arn)) is not None:
            names[arn] = known.name
    held = [keys.access_key(each) for user in users for each in user.record.access_keys]
    read = await caller.identities.metastore.get_many(held) if held else []
    records = [decode(AccessKeyRecord, kv.value) for kv in read if kv is not None]
    active = {record.access_key for record in records if record.active}
    return {
        user.record.name: {
            "policyName": ",".join(sorted(_named(names, user.record.attached))),
            "status": "disabled" if active.isdisjoint(user.record.access_keys) else "enabled",
            "memberOf": sorted(_named(names, user.record.groups)),
            "updatedAt": format_iso8601(user.record.created_ms),
        }
        for user in users
    }


def _named(names: dict[str, str], ids: Sequence[str]) -> list[str]:
    return [names[each] for each in ids if each in names]


# Groups


async def update_group(caller: Caller, asked: AdminRequest) -> None:
    """Add or remove group members.

    Adding members creates the group if necessary. A removal that lists no members deletes the
    group, which must be empty.
    """
    told = asked.document()
    name, members = told.get("group"), told.get("members") or []
    if isinstance(members, str):  # MinIO's Python client sends a single string
        members = [members]
    if not isinstance(name, str) or not all(isinstance(each, str) for each in members):
        raise _invalid("The request must specify a group name and a list of member names.")
    group = await caller.found(GROUP, name)
    if not told.get("isRemove"):
        for each in members:
            await caller.find(USER, each)
        if group is None:
            await caller.act("CreateGroup", GroupName=name)
        for each in members:
            await caller.act("AddUserToGroup", GroupName=name, UserName=each)
        return
    if group is None:
        raise iam.no_such_entity_error(GROUP, name)
    for each in members:
        await caller.act("RemoveUserFromGroup", GroupName=name, UserName=each)
    if members:
        return
    await caller.demand("DeleteGroup", GroupName=name)
    if await caller.identities.members(group):
        raise IamError(
            IamErrorCode.DELETE_CONFLICT, f"The group {name} has members: remove them first."
        )
    for _, arn in await grants.attached_policies(caller.identities, group):
        await caller.act("DetachGroupPolicy", GroupName=name, PolicyArn=arn)
    for policy, _ in group.record.inline:
        await caller.act("DeleteGroupPolicy", GroupName=name, PolicyName=policy)
    await caller.act("DeleteGroup", GroupName=name)


async def group_info(caller: Caller, asked: AdminRequest) -> Any:
    """Return a group's members and policies."""
    name = asked.argument("group")
    await caller.demand("GetGroup", GroupName=name)
    group = await caller.find(GROUP, name)
    policies = await grants.attached_policies(caller.identities, group)
    return {
        "name": group.record.name,
        "status": "enabled",
        "members": [each.record.name for each in await caller.identities.members(group)],
        "policy": ",".join(policy for policy, _ in policies),
        "updatedAt": format_iso8601(group.record.created_ms),
    }


async def list_groups(caller: Caller, asked: AdminRequest) -> Any:
    await caller.demand("ListGroups")
    return [each.record.name for each in await caller.all_of(GROUP)]


def _state(status: object) -> str:
    if status not in _STATES:
        raise _invalid("The status must be enabled or disabled.")
    return _STATES[str(status)]


def _invalid(message: str) -> IamError:
    return IamError(IamErrorCode.INVALID_INPUT, message)
