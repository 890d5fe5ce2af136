"""Admin routes for the LDAP directory: its settings, users, attachments and access keys."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache

from pydantic import BaseModel, Field

from gateway.domain.identity import iam
from gateway.domain.identity.iam import IamError
from gateway.domain.ldap.accounts import is_ldap_user_id
from gateway.ldap.administration import LdapAdministration
from gateway.ldap.directory import Directory
from gateway.ldap.errors import DirectoryError
from gateway.ldap.recheck import RecheckResult, recheck_users
from gateway.metadata.identities import service_accounts
from gateway.metadata.identities.ldap_records import LdapEntryKind
from gateway.metadata.keys import ROOT_ACCOUNT_ID
from gateway.metadata.records import ServiceAccountRecord
from ops.admin.api.routing import Backend, Caller, signed_router
from ops.admin.backend.backend import AdminBackend
from ops.admin.errors import AdminError
from ops.admin.feature_support import require_feature_on_running_nodes
from ops.admin.ldap import (
    LdapAttachmentView,
    LdapKeyView,
    LdapSettingsView,
    LdapTestResult,
    LdapUserView,
    check_directory,
    describe_attachment,
    key_view,
    user_view,
    verify_attachments,
)
from ops.build import Feature

router = signed_router("ldap")
_get_directory = cache(Directory)


class LdapSettingsRequest(BaseModel, extra="forbid"):
    """The request body that changes settings. With `replace`, all others get their defaults."""

    settings: dict[str, str] = Field(default_factory=dict)
    replace: bool = False


class LdapAttachmentRequest(BaseModel, extra="forbid"):
    """The request body that attaches or detaches policies. `name` is a DN, or a user's name."""

    kind: LdapEntryKind
    name: str
    policies: list[str] = Field(min_length=1, max_length=iam.MINIO_POLICIES_OR_GROUPS_MAX)


class LdapKeyRequest(BaseModel, extra="forbid"):
    """The request body that creates an access key. Without `valid_seconds`, it never expires."""

    name: str
    valid_seconds: int | None = Field(default=None, ge=1, le=100 * 365 * 86_400)


class LdapSyncRequest(BaseModel, extra="forbid"):
    """The request body that starts a recheck. With `force`, empty results count as removals."""

    force: bool = False


@contextmanager
def administer(backend: AdminBackend) -> Iterator[LdapAdministration]:
    try:
        yield LdapAdministration(backend.clients.metadata, _get_directory())
    except IamError as error:
        code, status = error.code.value
        raise AdminError(status, code, error.message, "ldap_rejected") from error
    except DirectoryError as error:
        raise AdminError(503, "ServiceUnavailable", str(error), "ldap_unavailable") from error


@router.get("/ldap/settings")
async def get_ldap_settings(backend: Backend) -> LdapSettingsView:
    """Return the directory's settings, without the password."""
    with administer(backend) as directory:
        return LdapSettingsView(await directory.read_public_values())


@router.put("/ldap/settings")
async def change_ldap_settings(backend: Backend, change: LdapSettingsRequest) -> LdapSettingsView:
    """Change the directory's settings. They are saved only if the directory accepts them."""
    with administer(backend) as directory:
        if not await directory.read_public_values():
            await require_feature_on_running_nodes(backend.clients, Feature.LDAP, "LDAP")
        await directory.configure(change.settings, replaces=change.replace)
        return LdapSettingsView(await directory.read_public_values())


@router.delete("/ldap/settings", status_code=204)
async def delete_ldap_settings(backend: Backend) -> None:
    """Delete the directory's settings, which suspends all of its users."""
    await backend.clients.metadata.ldap.delete_settings()


@router.get("/ldap/test")
async def check_ldap_settings(backend: Backend, user: str = "") -> LdapTestResult:
    """Test every server, and optionally return a user's groups and policies."""
    with administer(backend) as directory:
        return await check_directory(directory, user)


@router.post("/ldap/syncs")
async def sync_ldap_users(backend: Backend, sync: LdapSyncRequest) -> RecheckResult:
    """Recheck the users who have sessions or access keys now."""
    with administer(backend) as directory:
        return await recheck_users(
            directory.records,
            _get_directory(),
            await directory.require_settings(),
            backend.clients.metadata.credentials.now_ms(),
            is_forced=sync.force,
        )


@router.get("/ldap/users")
async def list_ldap_users(backend: Backend) -> list[LdapUserView]:
    """List the users who have had a session or an access key, as of their last recheck."""
    with administer(backend) as directory:
        return [user_view(each) for each in await directory.list_known_users()]


@router.get("/ldap/attachments")
async def list_ldap_attachments(backend: Backend, verify: str = "") -> list[LdapAttachmentView]:
    """List the policies that are attached to DNs, or check one DN's against the directory."""
    with administer(backend) as directory:
        if verify:
            return await verify_attachments(directory, verify)
        records = await directory.records.list_attachments()
        return [await describe_attachment(directory, each) for each in records]


@router.post("/ldap/attachments", status_code=204)
async def attach_ldap_policies(backend: Backend, change: LdapAttachmentRequest) -> None:
    """Attach policies to a directory user or group."""
    with administer(backend) as directory:
        await directory.attach(change.kind, change.name, change.policies)


@router.post("/ldap/detachments", status_code=204)
async def detach_ldap_policies(backend: Backend, change: LdapAttachmentRequest) -> None:
    """Detach policies from a directory user or group."""
    with administer(backend) as directory:
        await directory.detach(change.kind, change.name, change.policies)


@router.get("/ldap/keys")
async def list_ldap_keys(backend: Backend, user: str = "") -> list[LdapKeyView]:
    """List the access keys of one directory user, or of all."""
    identities = backend.clients.metadata.identities
    with administer(backend) as directory:
        return [
            key_view(record, owner)
            for owner in await directory.list_key_owners([user] if user else ())
            for record in await service_accounts.list_service_accounts(
                identities, ROOT_ACCOUNT_ID, owner.user_id
            )
        ]


@router.post("/ldap/keys", status_code=201)
async def create_ldap_key(backend: Backend, caller: Caller, new: LdapKeyRequest) -> LdapKeyView:
    """Create an access key for a directory user. Only this response contains the secret key."""
    identities = backend.clients.metadata.identities
    credentials = identities.credentials
    expires_ms = credentials.now_ms() + new.valid_seconds * 1000 if new.valid_seconds else 0
    key = service_accounts.ServiceAccount(
        credentials.new_access_key(), credentials.new_secret(), ServiceAccountRecord(), expires_ms
    )
    with administer(backend) as directory:
        owner = await directory.find_user(new.name)
        await directory.register_key_owner(owner)
        record = await service_accounts.create_service_account(
            identities, ROOT_ACCOUNT_ID, owner, key, by=caller.principal
        )
    return key_view(record, owner, key.secret)


@router.delete("/ldap/keys/{access_key}", status_code=204)
async def delete_ldap_key(backend: Backend, access_key: str) -> None:
    """Delete a directory user's access key."""
    identities = backend.clients.metadata.identities
    with administer(backend):
        key = await service_accounts.find_service_account(identities, ROOT_ACCOUNT_ID, access_key)
        if key is None or not is_ldap_user_id(key.user_id):
            raise iam.no_such_access_key_error(access_key)
        await service_accounts.delete_service_account(
            identities, ROOT_ACCOUNT_ID, access_key, key.user_id
        )
