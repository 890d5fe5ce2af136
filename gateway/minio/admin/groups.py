"""MinIO admin API handlers for groups."""

import json
from typing import Any, Final

from gateway.domain.identity import iam
from gateway.domain.identity.iam import GROUP, USER, IamError, IamErrorCode
from gateway.domain.policy.document import MINIO_RULES_ID, VERSIONS
from gateway.metadata.identities import grants
from gateway.metadata.identities.identities import IamEntity
from gateway.minio.admin.caller import MinioCaller
from gateway.minio.admin.request import (
    MinioAdminRequest,
    invalid_input,
    optional_text,
    parse_status,
)
from gateway.s3.headers import format_iso8601

DISABLING_POLICY: Final = "GroupIsDisabled"
"""The inline policy of a disabled group. As in MinIO, the members lose all their permissions."""
_DENY_ALL: Final = json.dumps(
    {
        "Version": VERSIONS[0],
        "Id": MINIO_RULES_ID,
        "Statement": [{"Effect": "Deny", "Action": "*", "Resource": "*"}],
    }
)


async def update_group(caller: MinioCaller, request: MinioAdminRequest) -> None:
    """Add or remove group members.

    Adding members creates the group if necessary. A removal that lists no members deletes the
    group, which must be empty.
    """
    body = request.document()
    name, members = optional_text(body, "group"), body.get("members") or []
    if not isinstance(members, list):  # MinIO's Python client sends a single string
        members = [members]
    if not name or not all(
        isinstance(each, str) and iam.NAME_PATTERN.fullmatch(each) for each in members
    ):
        raise invalid_input("The request must specify a group name and a list of member names.")
    if not body.get("isRemove"):
        await _add_members(caller, name, members)
    elif members:
        await caller.require_permission("RemoveUserFromGroup", GroupName=name)
        for each in members:
            await grants.change_policies_and_groups(
                caller.identities, caller.account_id, USER, each, leave=[name]
            )
    else:
        await _delete_group(caller, name)


async def _add_members(caller: MinioCaller, name: str, members: list[str]) -> None:
    if members:
        await caller.require_permission("AddUserToGroup", GroupName=name)
    for each in members:
        await caller.find(USER, each)
    if await caller.validate_and_find(GROUP, name) is None:
        await caller.require_permission("CreateGroup", GroupName=name)
        await caller.create(GROUP, name)
    for each in members:
        await grants.change_policies_and_groups(
            caller.identities, caller.account_id, USER, each, join=[name]
        )


async def _delete_group(caller: MinioCaller, name: str) -> None:
    await caller.require_permission("DeleteGroup", GroupName=name)
    group = await caller.find(GROUP, name)
    if await caller.identities.members(group):
        raise IamError(
            IamErrorCode.DELETE_CONFLICT,
            f"The group {name} has members: remove them first.",
            GROUP.word,
        )
    for _, arn in await grants.attached_policies(caller.identities, group):
        await caller.run_action("DetachGroupPolicy", GroupName=name, PolicyArn=arn)
    for policy, _ in group.record.inline:
        await caller.run_action("DeleteGroupPolicy", GroupName=name, PolicyName=policy)
    await caller.run_action("DeleteGroup", GroupName=name)


async def set_group_status(caller: MinioCaller, request: MinioAdminRequest) -> None:
    name = request.required_parameter("group")
    enabled = parse_status(request.required_parameter("status"))
    action = "DeleteGroupPolicy" if enabled else "PutGroupPolicy"
    await caller.require_permission(action, GroupName=name)
    await save_enabled_status(caller, name, is_enabled=enabled)


def is_enabled(group: IamEntity) -> bool:
    return all(name != DISABLING_POLICY for name, _ in group.record.inline)


async def save_enabled_status(caller: MinioCaller, name: str, *, is_enabled: bool) -> None:
    """Enable or disable a group, without checking the caller's permissions."""
    identities, account_id = caller.identities, caller.account_id
    if not is_enabled:
        await grants.put_inline_policy(
            identities, account_id, GROUP, name, DISABLING_POLICY, _DENY_ALL
        )
    elif DISABLING_POLICY in dict((await caller.find(GROUP, name)).record.inline):
        await grants.delete_inline_policy(identities, account_id, GROUP, name, DISABLING_POLICY)


async def group_info(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Return a group's members and policies."""
    name = request.required_parameter("group")
    await caller.require_permission("GetGroup", GroupName=name)
    group = await caller.find(GROUP, name)
    policies = await grants.attached_policies(caller.identities, group)
    return {
        "name": group.record.name,
        "status": "enabled" if is_enabled(group) else "disabled",
        "members": [each.record.name for each in await caller.identities.members(group)],
        "policy": ",".join(policy for policy, _ in policies),
        "updatedAt": format_iso8601(group.record.created_ms),
    }


async def list_groups(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    await caller.require_permission("ListGroups")
    return [each.record.name for each in await caller.list_all(GROUP)]
