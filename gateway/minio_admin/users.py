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
from gateway.minio_admin.caller import MinioCaller
from gateway.minio_admin.policies import attach_or_detach_policies, split_policy_names
from gateway.minio_admin.request import MinioAdminRequest
from gateway.s3.headers import format_iso8601

_STATES = {"enabled": "Active", "disabled": "Inactive"}


async def add_user(caller: MinioCaller, request: MinioAdminRequest) -> None:
    """Create a user, or replace the secret key of an existing one."""
    name, body = request.required_parameter("accessKey"), request.document()
    secret, state = body.get("secretKey"), _parse_status(body.get("status") or "enabled")
    if not ACCESS_KEY.fullmatch(name):
        raise _invalid_input("The access key must be 3 to 128 letters, digits or underscores.")
    if not isinstance(secret, str) or not SECRET.fullmatch(secret):
        raise _invalid_input(
            "The secret key must be 8 to 128 printable ASCII characters without spaces."
        )
    user = await caller.try_find(USER, name)
    if user is None:
        await caller.run_action("CreateUser", UserName=name)
    elif user.record.name != name:
        raise IamError(
            IamErrorCode.ENTITY_ALREADY_EXISTS,
            f"User {user.record.name} already exists. User names must differ in more than case.",
        )
    if user is not None and name in user.record.access_keys:
        await caller.require_permission("CreateAccessKey", UserName=name)
        await caller.require_permission("DeleteAccessKey", UserName=name, AccessKeyId=name)
        key = grants.ImportedKey(name, secret)
        await grants.replace_access_key(caller.identities, caller.account_id, name, key)
    else:
        try:
            await caller.run_action(
                "CreateAccessKey", UserName=name, AccessKeyId=name, SecretAccessKey=secret
            )
        except IamError:
            if user is None:
                await caller.run_action("DeleteUser", UserName=name)
            raise
    await attach_or_detach_policies(
        caller, USER, name, split_policy_names(body.get("policy")), attaches=True
    )
    if state == "Inactive":
        await caller.run_action("UpdateAccessKey", UserName=name, AccessKeyId=name, Status=state)


async def remove_user(caller: MinioCaller, request: MinioAdminRequest) -> None:
    """Delete a user together with its access keys, policies and group memberships."""
    name = request.required_parameter("accessKey")
    await caller.require_permission("DeleteUser", UserName=name)
    user = await caller.find(USER, name)
    for key in user.record.access_keys:
        await caller.run_action("DeleteAccessKey", UserName=name, AccessKeyId=key)
    for _, arn in await grants.attached_policies(caller.identities, user):
        await caller.run_action("DetachUserPolicy", UserName=name, PolicyArn=arn)
    for policy, _ in user.record.inline:
        await caller.run_action("DeleteUserPolicy", UserName=name, PolicyName=policy)
    for group in await caller.identities.get_entities_by_ids(caller.account_id, user.record.groups):
        if group is not None:
            await caller.run_action(
                "RemoveUserFromGroup", UserName=name, GroupName=group.record.name
            )
    await caller.run_action("DeleteUser", UserName=name)


async def set_user_status(caller: MinioCaller, request: MinioAdminRequest) -> None:
    """Enable or disable all access keys of a user."""
    name, state = (
        request.required_parameter("accessKey"),
        _parse_status(request.required_parameter("status")),
    )
    await caller.require_permission("UpdateAccessKey", UserName=name)
    for key in (await caller.find(USER, name)).record.access_keys:
        await caller.run_action("UpdateAccessKey", UserName=name, AccessKeyId=key, Status=state)


async def user_info(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Return a user's policies, status and groups."""
    name = request.required_parameter("accessKey")
    await caller.require_permission("GetUser", UserName=name)
    (info,) = (await _describe_users(caller, [await caller.find(USER, name)])).values()
    return info


async def list_users(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Return the policies, status and groups of every user in the account."""
    await caller.require_permission("ListUsers")
    return await _describe_users(caller, await caller.list_all(USER))


async def _describe_users(caller: MinioCaller, users: Sequence[IamEntity]) -> dict[str, Any]:
    referenced_ids = {
        each for user in users for each in (*user.record.groups, *user.record.attached)
    }
    stored_ids = sorted(each for each in referenced_ids if managed_policy(each) is None)
    entities = await caller.identities.get_entities_by_ids(caller.account_id, stored_ids)
    names = {each.record.unique_id: each.record.name for each in entities if each is not None}
    for arn in referenced_ids:
        if (built_in := managed_policy(arn)) is not None:
            names[arn] = built_in.name
    record_keys = [keys.access_key(each) for user in users for each in user.record.access_keys]
    stored = await caller.identities.metastore.get_many(record_keys) if record_keys else []
    records = [decode(AccessKeyRecord, kv.value) for kv in stored if kv is not None]
    active = {record.access_key for record in records if record.active}
    return {
        user.record.name: {
            "policyName": ",".join(sorted(_look_up_names(names, user.record.attached))),
            "status": "disabled" if active.isdisjoint(user.record.access_keys) else "enabled",
            "memberOf": sorted(_look_up_names(names, user.record.groups)),
            "updatedAt": format_iso8601(user.record.created_ms),
        }
        for user in users
    }


def _look_up_names(names: dict[str, str], ids: Sequence[str]) -> list[str]:
    return [names[each] for each in ids if each in names]


# Groups


async def update_group(caller: MinioCaller, request: MinioAdminRequest) -> None:
    """Add or remove group members.

    Adding members creates the group if necessary. A removal that lists no members deletes the
    group, which must be empty.
    """
    body = request.document()
    name, members = body.get("group"), body.get("members") or []
    if isinstance(members, str):  # MinIO's Python client sends a single string
        members = [members]
    if not isinstance(name, str) or not all(isinstance(each, str) for each in members):
        raise _invalid_input("The request must specify a group name and a list of member names.")
    group = await caller.try_find(GROUP, name)
    if not body.get("isRemove"):
        for each in members:
            await caller.find(USER, each)
        if group is None:
            await caller.run_action("CreateGroup", GroupName=name)
        for each in members:
            await caller.run_action("AddUserToGroup", GroupName=name, UserName=each)
        return
    if group is None:
        raise iam.no_such_entity_error(GROUP, name)
    for each in members:
        await caller.run_action("RemoveUserFromGroup", GroupName=name, UserName=each)
    if members:
        return
    await caller.require_permission("DeleteGroup", GroupName=name)
    if await caller.identities.members(group):
        raise IamError(
            IamErrorCode.DELETE_CONFLICT, f"The group {name} has members: remove them first."
        )
    for _, arn in await grants.attached_policies(caller.identities, group):
        await caller.run_action("DetachGroupPolicy", GroupName=name, PolicyArn=arn)
    for policy, _ in group.record.inline:
        await caller.run_action("DeleteGroupPolicy", GroupName=name, PolicyName=policy)
    await caller.run_action("DeleteGroup", GroupName=name)


async def group_info(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Return a group's members and policies."""
    name = request.required_parameter("group")
    await caller.require_permission("GetGroup", GroupName=name)
    group = await caller.find(GROUP, name)
    policies = await grants.attached_policies(caller.identities, group)
    return {
        "name": group.record.name,
        "status": "enabled",
        "members": [each.record.name for each in await caller.identities.members(group)],
        "policy": ",".join(policy for policy, _ in policies),
        "updatedAt": format_iso8601(group.record.created_ms),
    }


async def list_groups(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    await caller.require_permission("ListGroups")
    return [each.record.name for each in await caller.list_all(GROUP)]


def _parse_status(status: object) -> str:
    if not isinstance(status, str) or status not in _STATES:
        raise _invalid_input("The status must be enabled or disabled.")
    return _STATES[status]


def _invalid_input(message: str) -> IamError:
    return IamError(IamErrorCode.INVALID_INPUT, message)
