"""MinIO admin API handlers for `mc idp ldap`: the directory's settings and policy attachments."""

from typing import Any, Final

from gateway.domain.identity.iam import IamError, IamErrorCode
from gateway.domain.ldap.names import comparable_dn, is_dn
from gateway.domain.ldap.settings import split_settings
from gateway.ldap.administration import LdapAdministration
from gateway.metadata.identities.admin_grants import read_admin_grants
from gateway.metadata.identities.ldap_records import LdapAttachmentRecord, LdapEntryKind
from gateway.metadata.keys import ROOT_ACCOUNT_ID
from gateway.minio.admin.caller import MinioCaller
from gateway.minio.admin.policies import (
    ATTACH_ACTIONS,
    LIST_ATTACHMENTS_ACTIONS,
    parse_attachment_request,
)
from gateway.minio.admin.request import MinioAdminRequest, invalid_input
from placement.metastore.interface import Compare

_CONFIG_ACTION: Final = "admin:ConfigUpdate"
_CONFIG_NAME: Final = "_"
"""The name of MinIO's only LDAP configuration."""


def administer_directory(caller: MinioCaller, *actions: str) -> LdapAdministration:
    """Raise AccessDenied unless the caller is in the root account and has one of these actions."""
    if caller.account_id != ROOT_ACCOUNT_ID:
        raise IamError(
            IamErrorCode.ACCESS_DENIED,
            "LDAP users belong to the root account. Use one of its keys.",
        )
    if actions:
        caller.require_not_denied(actions)
        caller.require_admin_action(
            next((each for each in actions if caller.has_admin_action(each)), actions[0])
        )
    context = caller.http_context.context
    return LdapAdministration(context.metadata, context.directory)


async def _authorize_settings_change(caller: MinioCaller) -> tuple[LdapAdministration, Compare]:
    """Return the directory, and the condition under which the caller may change its settings.

    Whoever chooses the servers can sign in as any directory user, including an administrator.
    """
    directory = administer_directory(caller, _CONFIG_ACTION)
    admins = await read_admin_grants(caller.identities.metastore)
    if any(each.grantee.is_in_directory for each in admins.grants):
        admins.require_administrator(
            caller.principal, "configure a directory that has administrators or observers"
        )
    return directory, admins.unchanged


async def add_config(caller: MinioCaller, request: MinioAdminRequest) -> None:
    """Configure the directory. Repeating the request replaces all settings."""
    directory, condition = await _authorize_settings_change(caller)
    await directory.configure(_parse_settings(request), condition, replaces=True)


async def update_config(caller: MinioCaller, request: MinioAdminRequest) -> None:
    directory, condition = await _authorize_settings_change(caller)
    await directory.configure(_parse_settings(request), condition)


async def remove_config(caller: MinioCaller, request: MinioAdminRequest) -> None:
    directory, _ = await _authorize_settings_change(caller)
    await directory.records.delete_settings()


async def config_info(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    values = await administer_directory(caller, _CONFIG_ACTION).read_public_values()
    values = {"enable": "on" if values else "off", **values}
    info = [
        {"key": name, "value": value, "isCfg": True, "isEnv": False}
        for name, value in sorted(values.items())
    ]
    return {"type": "ldap", "name": _CONFIG_NAME, "info": info}


async def list_configs(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    settings = await administer_directory(caller, _CONFIG_ACTION).records.read_settings()
    return [{"type": "ldap", "name": _CONFIG_NAME, "enabled": settings is not None}]


def _parse_settings(request: MinioAdminRequest) -> dict[str, str]:
    try:
        return split_settings(request.body.decode())
    except UnicodeDecodeError:
        raise invalid_input("The settings must be UTF-8 text.") from None


async def attach(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    directory = administer_directory(caller, *ATTACH_ACTIONS)
    kind, name, policies = parse_attachment_request(request)
    await directory.attach(LdapEntryKind(kind.word), name, policies)
    return {"policiesAttached": policies, "updatedAt": request.now}


async def detach(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    directory = administer_directory(caller, *ATTACH_ACTIONS)
    kind, name, policies = parse_attachment_request(request)
    await directory.detach(LdapEntryKind(kind.word), name, policies)
    return {"policiesDetached": policies, "updatedAt": request.now}


async def list_policy_attachments(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Return the attachments of the requested users, groups and policies, or else by policy."""
    directory = administer_directory(caller, *LIST_ATTACHMENTS_ACTIONS)
    users, groups, policies = (request.values(each) for each in ("user", "group", "policy"))
    wanted_groups = {comparable_dn(each) for each in groups if is_dn(each)}
    by_policy: dict[str, dict[str, list[str]]] = {}
    group_mappings = []
    for record in await directory.records.list_attachments():
        names = await directory.policy_names(record)
        if record.kind is LdapEntryKind.GROUP and comparable_dn(record.dn) in wanted_groups:
            group_mappings.append({"group": record.dn, "policies": names})
        for name in names:
            if name in policies or not (users or groups or policies):
                holders = by_policy.setdefault(name, {"users": [], "groups": []})
                holders[f"{record.kind}s"].append(record.dn)
    return {
        "timestamp": request.now,
        "userMappings": [await _describe_user(directory, each) for each in users],
        "groupMappings": group_mappings,
        "policyMappings": [{"policy": name, **by_policy[name]} for name in sorted(by_policy)],
    }


async def _describe_user(directory: LdapAdministration, name_or_dn: str) -> dict[str, Any]:
    """Describe the attachments of a user and its groups. A removed user's DN may still have some."""
    records: list[LdapAttachmentRecord]
    try:
        user = await directory.find_user(name_or_dn)
        dn, records = user.dn, await directory.attachments_of(user)
    except IamError:
        if not is_dn(name_or_dn):
            raise
        record = await directory.records.read_attachment(LdapEntryKind.USER, name_or_dn)
        if record is None:
            raise
        dn, records = record.dn, [record]
    own = [each for each in records if each.kind is LdapEntryKind.USER]
    return {
        "user": dn,
        "policies": await directory.policy_names(own[0]) if own else [],
        "memberOfMappings": [
            {"group": each.dn, "policies": await directory.policy_names(each)}
            for each in records
            if each.kind is LdapEntryKind.GROUP
        ],
    }
