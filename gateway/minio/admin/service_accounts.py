"""MinIO admin API handlers for service accounts.

They serve `mc admin user svcacct`, `mc admin accesskey` and `mc idp ldap accesskey`.
"""

import json
from collections.abc import Sequence
from typing import Any, Final

from gateway.domain.identity import iam
from gateway.domain.identity.iam import USER, IamError, IamErrorCode
from gateway.domain.ldap.accounts import DirectoryUser, is_ldap_user_id
from gateway.domain.ldap.names import comparable_dn, is_dn
from gateway.metadata.identities import service_accounts
from gateway.metadata.identities.key_holders import find_key_holder
from gateway.metadata.identities.policies import unpack_policy
from gateway.metadata.identities.service_accounts import (
    ServiceAccount,
    ServiceAccountParent,
    with_settings,
)
from gateway.metadata.records import ServiceAccountRecord
from gateway.minio.admin.caller import MinioCaller
from gateway.minio.admin.ldap import administer_directory
from gateway.minio.admin.policies import effective_policy_document, translate_policy
from gateway.minio.admin.request import MinioAdminRequest, invalid_input, optional_text
from gateway.minio.admin.users import validate_key
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.headers import format_iso8601, parse_iso8601

_IS_ENABLED_BY_STATUS: Final = {"on": True, "enabled": True, "off": False, "disabled": False}
_NO_EXPIRY_VALUES: Final = ("0001-01-01T00:00:00Z", "")
"""Values that mean no expiry, besides the Unix epoch."""
_LABEL_LENGTH_MAX: Final = 1024
_CREATE_ADMIN_ACTION: Final = "admin:CreateServiceAccount"
_LIST_ADMIN_ACTION: Final = "admin:ListServiceAccounts"


async def add_service_account(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Create a service account. Its access key and secret are random unless given."""
    body = request.document()
    user = await _resolve_parent(caller, optional_text(body, "targetUser"))
    expires_ms = _parse_future_expiry(caller, optional_text(body, "expiration"))
    await _authorize(caller, _CREATE_ADMIN_ACTION, "CreateAccessKey", user, expires_ms)
    return await _create_service_account(caller, body, user, expires_ms)


async def add_ldap_service_account(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Create a service account for a directory user, who is the caller unless one is named."""
    body, directory = request.document(), administer_directory(caller)
    name = optional_text(body, "targetUser")
    if _is_ldap_caller(caller, name):
        return await add_service_account(caller, request)
    expires_ms = _parse_future_expiry(caller, optional_text(body, "expiration"))
    caller.require_admin_action(_CREATE_ADMIN_ACTION, _duration_condition_keys(caller, expires_ms))
    if name in ("", caller.principal.access_key):
        raise invalid_input("The caller is not an LDAP user. Name the user who gets the key.")
    user = await directory.find_user(name)
    await directory.register_key_owner(user)
    return await _create_service_account(caller, body, user, expires_ms)


async def _create_service_account(
    caller: MinioCaller, body: dict[str, Any], user: ServiceAccountParent, expires_ms: int
) -> Any:
    credentials = caller.identities.credentials
    access_key = optional_text(body, "accessKey") or credentials.new_access_key()
    secret = optional_text(body, "secretKey") or credentials.new_secret()
    validate_key(access_key, secret)
    settings = ServiceAccountRecord(
        name=_parse_label(body, "name"),
        description=_parse_label(body, "description") or _parse_label(body, "comment"),
    )
    new = with_policy(ServiceAccount(access_key, secret, settings, expires_ms), body.get("policy"))
    await service_accounts.create_service_account(
        caller.identities, caller.account_id, user, new, by=caller.principal
    )
    expiration = format_iso8601(expires_ms)
    return {"credentials": {"accessKey": access_key, "secretKey": secret, "expiration": expiration}}


async def update_service_account(caller: MinioCaller, request: MinioAdminRequest) -> None:
    """Change the fields of a service account that the request names, and keep the others."""
    body = request.document()
    current, user = await _find_service_account(caller, request)
    expiry, status = optional_text(body, "newExpiration"), optional_text(body, "newStatus")
    expires_ms = _parse_future_expiry(caller, expiry) if expiry else current.expires_ms
    # Changing a secret or policy gives as much power as creating a key.
    for action in ("UpdateAccessKey", "CreateAccessKey"):
        await _authorize(caller, "admin:UpdateServiceAccount", action, user, expires_ms)
    if status and status not in _IS_ENABLED_BY_STATUS:
        raise invalid_input("The status must be on or off.")

    def change(account: ServiceAccount) -> ServiceAccount:
        secret = optional_text(body, "newSecretKey") or account.secret
        validate_key(account.access_key, secret)
        account = with_settings(
            account._replace(
                secret=secret, expires_ms=expires_ms if expiry else account.expires_ms
            ),
            active=_IS_ENABLED_BY_STATUS.get(status, account.settings.active),
            name=_parse_label(body, "newName") or account.settings.name,
            description=_parse_label(body, "newDescription") or account.settings.description,
        )
        return account if body.get("newPolicy") is None else with_policy(account, body["newPolicy"])

    await service_accounts.change_service_account(
        caller.identities,
        caller.account_id,
        current.access_key,
        current.user_id,
        change,
        by=caller.principal,
    )


async def delete_service_account(caller: MinioCaller, request: MinioAdminRequest) -> None:
    account, user = await _find_service_account(caller, request)
    await _authorize(caller, "admin:RemoveServiceAccount", "DeleteAccessKey", user)
    await service_accounts.delete_service_account(
        caller.identities, caller.account_id, account.access_key, account.user_id
    )


async def service_account_info(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """Describe a service account, with its own policy or else the policies of its parent."""
    account, user = await _find_service_account(caller, request)
    await _authorize(caller, _LIST_ADMIN_ACTION, "ListAccessKeys", user)
    settings = account.settings
    if settings.policy:
        policy = unpack_policy(settings.minio_policy or settings.policy).decode()
    elif isinstance(user, DirectoryUser):
        policy = await effective_policy_document(caller, user)
    else:
        policy = await effective_policy_document(caller, await caller.try_find(USER, user or ""))
    parent = await _parent_name(caller, user)
    description = {**_account_fields(settings, parent, account.expires_ms), "policy": policy}
    if isinstance(user, DirectoryUser):
        description |= {"userProvider": "ldap", "ldapSpecificInfo": {"username": user.name}}
    if not account.expires_ms:
        del description["expiration"]  # mc takes the Unix epoch for "never" only in listings
    return description


async def list_service_accounts(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """List the service accounts that belong to one user or to the account's root."""
    user = await _resolve_parent(caller, request.query.get("user", ""))
    await _authorize(caller, _LIST_ADMIN_ACTION, "ListAccessKeys", user)
    return {"accounts": await _list_for_parent(caller, user)}


async def list_access_keys(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """List several users' service accounts. Temporary credentials are not stored, so not listed."""
    parents: list[ServiceAccountParent]
    if request.query.get("all") == "true":
        await caller.for_admin_action("admin:ListUsers").require_permission("ListUsers")
        parents = [each.record.name for each in await caller.list_all(USER)]
        parents += [None] if caller.is_account_root else []
    else:
        parents = [await _resolve_parent(caller, each) for each in request.values("users") or [""]]
    return await _list_for_parents(caller, request, parents)


async def list_ldap_access_keys(caller: MinioCaller, request: MinioAdminRequest) -> Any:
    """List the service accounts of the named directory users, of all, or else of the caller."""
    directory, names = administer_directory(caller), request.values("userDNs")
    is_all = request.query.get("all") == "true"
    if not is_all and all(_is_ldap_caller(caller, each) for each in names or [""]):
        return await _list_for_parents(caller, request, [await _resolve_parent(caller, "")])
    if is_all and not caller.has_admin_action(_LIST_ADMIN_ACTION):
        raise S3Error(ErrorCode.ACCESS_DENIED, "Access Denied.")  # mc then lists the caller's keys
    caller.require_admin_action(_LIST_ADMIN_ACTION)
    owners = await directory.list_key_owners(names) if names or is_all else []
    return await _list_for_parents(caller, request, owners)


async def _list_for_parents(
    caller: MinioCaller, request: MinioAdminRequest, parents: Sequence[ServiceAccountParent]
) -> Any:
    list_type = request.query.get("listType", "all")
    result: dict[str, dict[str, list[Any]]] = {}
    for user in parents:
        await _authorize(caller, _LIST_ADMIN_ACTION, "ListAccessKeys", user)
        if isinstance(user, str) and await caller.try_find(USER, user) is None:
            continue
        accounts = (
            await _list_for_parent(caller, user) if list_type in ("all", "svcacc-only") else []
        )
        if accounts or list_type in ("all", "users-only"):
            name = await _parent_name(caller, user)  # a DN can have had several users
            listed = result.setdefault(name, {"serviceAccounts": [], "stsKeys": []})
            listed["serviceAccounts"] += accounts
    return result


def with_policy(
    account: ServiceAccount, policy: object, *, check_spelling: bool = True
) -> ServiceAccount:
    """Return a service account with a policy in MinIO's dialect, given as decoded JSON.

    As in MinIO, a document without any content means that the parent's policies alone apply.
    """
    if policy is None or (
        isinstance(policy, dict) and all(each in (None, "") for each in policy.values())
    ):
        return with_settings(account, policy=b"", minio_policy=b"")
    translated = translate_policy(json.dumps(policy), check_spelling=check_spelling)
    return with_settings(account, policy=translated.document, minio_policy=translated.original)


async def _authorize(
    caller: MinioCaller,
    admin_action: str,
    iam_action: str,
    user: ServiceAccountParent,
    expires_ms: int | None = None,
) -> None:
    """Raise AccessDenied unless the caller may manage service accounts of a user or the root."""
    if user is None:
        if not caller.is_account_root:
            raise IamError(IamErrorCode.ACCESS_DENIED, "Only root may manage its service accounts.")
        return
    keys = _duration_condition_keys(caller, expires_ms)
    if isinstance(user, DirectoryUser):
        if admin_action != "admin:UpdateServiceAccount" and _has_signed_in_as(caller, user):
            caller.require_not_denied((admin_action, f"iam:{iam_action}"), keys)
        else:
            caller.require_admin_action(admin_action, keys)
        return
    is_own = admin_action != "admin:UpdateServiceAccount" and await caller.is_permanent_user(user)
    caller = caller.for_admin_action(admin_action, is_own=is_own, condition_keys=keys)
    await caller.require_permission(iam_action, UserName=user)


def _duration_condition_keys(caller: MinioCaller, expires_ms: int | None) -> dict[str, tuple[str]]:
    if not expires_ms:
        return {}
    seconds = (expires_ms - caller.identities.credentials.now_ms()) // 1000
    return {"svc:durationseconds": (str(seconds),)}


def _has_signed_in_as(caller: MinioCaller, user: DirectoryUser) -> bool:
    """Return whether the caller is this user, in an unrestricted session obtained by password."""
    session = caller.principal.session
    return (
        caller.principal.user_id == user.user_id
        and session is not None
        and not session.is_service_account
        and session.policy is None
    )


def _is_ldap_caller(caller: MinioCaller, name: str) -> bool:
    """Return whether the caller is a directory user to whom `name` refers."""
    ldap = caller.principal.ldap
    return ldap is not None and (
        name in ("", caller.principal.access_key)
        or name.lower() == ldap.name
        or (is_dn(name) and comparable_dn(name) == comparable_dn(ldap.dn))
    )


async def _parent_name(caller: MinioCaller, user: ServiceAccountParent) -> str:
    return user.dn if isinstance(user, DirectoryUser) else user or await caller.root_name()


async def _resolve_parent(caller: MinioCaller, name: str) -> ServiceAccountParent:
    """Return the user that a request refers to, or None for the account's root."""
    if _is_ldap_caller(caller, name):
        if (user := await caller.find_ldap_user(caller.principal.user_id)) is None:
            raise iam.no_such_entity_error(USER, name)
        return user
    if name in ("", caller.principal.access_key):
        if caller.principal.role_arn:
            raise invalid_input("A role cannot have service accounts. Name a user.")
        return caller.principal.user or None
    root = await find_key_holder(caller.identities, caller.account_id, None)
    return None if name in root.record.access_keys else name


async def _find_service_account(
    caller: MinioCaller, request: MinioAdminRequest
) -> tuple[ServiceAccount, ServiceAccountParent]:
    """Return the requested service account and its user.

    The user is None if the parent is the root, or a user that an earlier release has deleted.
    """
    access_key = request.required_parameter("accessKey")
    identities, account_id = caller.identities, caller.account_id
    account = await service_accounts.find_service_account(identities, account_id, access_key)
    if account is None:
        raise iam.no_such_access_key_error(access_key)
    if not account.user_id:
        return account, None
    if is_ldap_user_id(account.user_id):
        return account, await caller.find_ldap_user(account.user_id)
    (user,) = await identities.get_entities_by_ids(account_id, [account.user_id])
    return account, None if user is None else user.record.name


async def _list_for_parent(caller: MinioCaller, user: ServiceAccountParent) -> list[dict[str, Any]]:
    identities, account_id = caller.identities, caller.account_id
    holder = (
        user
        if isinstance(user, DirectoryUser)
        else await find_key_holder(identities, account_id, user)
    )
    parent = await _parent_name(caller, user)
    records = await service_accounts.list_service_accounts(identities, account_id, holder.user_id)
    return [
        {
            "accessKey": each.access_key,
            **_account_fields(each.service_account, parent, each.expires_ms),
        }
        for each in records
        if each.service_account is not None
    ]


def _account_fields(settings: ServiceAccountRecord, parent: str, expires_ms: int) -> dict[str, Any]:
    return {
        "parentUser": parent,
        "accountStatus": "on" if settings.active else "off",
        "impliedPolicy": not settings.policy,
        "name": settings.name,
        "description": settings.description,
        "expiration": format_iso8601(expires_ms),
    }


def _parse_label(body: dict[str, Any], name: str) -> str:
    text = optional_text(body, name)
    if len(text) > _LABEL_LENGTH_MAX:
        raise invalid_input(f"The {name} must have at most {_LABEL_LENGTH_MAX} characters.")
    return text


def _parse_future_expiry(caller: MinioCaller, text: str) -> int:
    """Parse an expiry time into Unix milliseconds, or 0 for no expiry."""
    expires_ms = 0 if text in _NO_EXPIRY_VALUES else parse_iso8601(text)
    if expires_ms is None or 0 < expires_ms <= caller.identities.credentials.now_ms():
        raise invalid_input("The expiry must be a time in the future.")
    return expires_ms
