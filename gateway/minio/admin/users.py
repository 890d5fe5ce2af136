"""MinIO admin API handlers for users.

A MinIO user is an access key, so it maps to an IAM user with an access key of the same name.
"""

from collections.abc import Sequence
from typing import Any

from gateway.domain.identity.access_keys import ACCESS_KEY_PATTERN, ACCESS_KEY_RULE
from gateway.domain.identity.iam import ACCESS_KEY_SUBJECT, SECRET_KEY_SUBJECT, USER, IamError
from gateway.domain.identity.managed_policies import managed_policy
from gateway.metadata import keys
from gateway.metadata.identities import grants
from gateway.metadata.identities.identities import IamEntity
from gateway.metadata.identities.records import read_records
from gateway.metadata.identities.service_accounts import list_service_accounts
from gateway.metadata.records import AccessKeyRecord
from gateway.minio.admin.caller import MinioCaller
from gateway.minio.admin.policies import ATTACH_ACTIONS, change_attachments, split_policy_names
from gateway.minio.admin.request import (
    MinioAdminRequest,
    invalid_input,
    optional_text,
    parse_status,
)
from gateway.s3.headers import format_iso8601
from gateway.s3.message import Principal

_SECRET_LENGTHS = range(8, 129)


def validate_key(access_key: str, secret: str) -> None:
    """Raise InvalidInput unless an access key and its secret can be stored."""
    if not ACCESS_KEY_PATTERN.fullmatch(access_key):
        raise invalid_input(f"The access key must have {ACCESS_KEY_RULE}", ACCESS_KEY_SUBJECT)
    if len(secret) not in _SECRET_LENGTHS or not secret.isprintable():
        raise invalid_input(
            "The secret key must have 8 to 128 printable characters.", SECRET_KEY_SUBJECT
        )


async def add_user(caller: MinioCaller, request: MinioAdminRequest) -> None:
    """Create a user, or replace the secret key of an existing one."""
    name, body = request.required_parameter("accessKey"), request.document()
    secret, active = optional_text(body, "secretKey"), parse_status(body.get("status") or "enabled")
    validate_key(name, secret)
    await caller.require_permission("CreateAccessKey", UserName=name)
    if not active:
        await caller.require_permission("UpdateAccessKey", UserName=name)
    user = await caller.validate_and_find(USER, name)
    if user is None:
        await caller.require_permission("CreateUser", UserName=name)
        await caller.create(USER, name)
    elif name in user.record.access_keys:
        await caller.require_permission("DeleteAccessKey", UserName=name)
    try:
        await save_access_key(caller, name, secret, active=active, by=caller.principal)
    except IamError:
        if user is None:
            await caller.identities.delete(caller.account_id, USER, name)
        raise
    if policies := split_policy_names(optional_text(body, "policy")):
        await change_attachments(
            caller.for_admin_action(*ATTACH_ACTIONS), USER, name, attach=policies
        )


async def save_access_key(
    caller: MinioCaller, name: str, secret: str, *, active: bool, by: Principal
) -> None:
    """Create or replace the access key that has a user's name, without checking permissions."""
    identities, key = caller.identities, grants.ImportedKey(name, secret)
    if name in (await caller.find(USER, name)).record.access_keys:
        await grants.replace_access_key(
            identities, caller.account_id, name, key, active=active, by=by
        )
    else:
        await grants.create_access_key(
            identities, caller.account_id, name, key, active=active, by=by
        )


async def remove_user(caller: MinioCaller, request: MinioAdminRequest) -> None:
    """Delete a user with its service accounts, access keys, policies and group memberships."""
    name = request.required_parameter("accessKey")
    await caller.require_permission("DeleteUser", UserName=name)
    user = await caller.find(USER, name)
    accounts = await list_service_accounts(
        caller.identities, caller.account_id, user.record.unique_id
    )
    for key in (*user.record.access_keys, *(each.access_key for each in accounts)):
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
    name = request.required_parameter("accessKey")
    is_enabled = parse_status(request.required_parameter("status"))
    await caller.require_permission("UpdateAccessKey", UserName=name)
    await save_enabled_status(caller, await caller.find(USER, name), is_enabled=is_enabled)


async def save_enabled_status(caller: MinioCaller, user: IamEntity, *, is_enabled: bool) -> None:
    """Enable or disable a user's own access keys, on which its service accounts depend."""
    for key in user.record.access_keys:
        await grants.set_access_key_active(
            caller.identities,
            caller.account_id,
            user.record.name,
            key,
            is_enabled,
            by=caller.principal,
        )


async def user_info(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Return a user's policies, status and groups."""
    name = request.required_parameter("accessKey")
    caller = caller.for_admin_action("admin:GetUser", is_own=await caller.is_permanent_user(name))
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
    records = await read_records(caller.identities.metastore, AccessKeyRecord, record_keys)
    active = {record.access_key for record in records if record is not None and record.active}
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
