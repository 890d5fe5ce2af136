"""Admin routes that grant and remove the rights of named administrators and observers."""

from pydantic import BaseModel, Field

from gateway.domain.identity.iam import USER
from gateway.domain.ldap.names import comparable_dn
from gateway.http_client.client import is_secure_url
from gateway.metadata.identities.admin_grants import (
    AdminRights,
    Grantee,
    GranteeKind,
    read_admin_grants,
)
from gateway.metadata.identities.administrators import add_grant, remove_grant
from gateway.metadata.identities.ldap_records import LdapEntryKind
from ops.admin.administrators import AdministratorView, CallerView, describe_grants
from ops.admin.api.ldap import administer
from ops.admin.api.routing import Backend, Caller, signed_router
from ops.admin.backend.backend import AdminBackend
from ops.admin.errors import AdminError, invalid_input
from placement.cluster_map import NEWEST_FORMAT

router = signed_router("identities")


class GrantRequest(BaseModel, extra="forbid"):
    """The request body that grants rights. `name` is a user's name, a DN, or `CLAIM=VALUE`.

    `account` applies to the kind user, and `issuer` and `client_id` to the kind oidc.
    """

    kind: GranteeKind
    name: str = Field(min_length=1, max_length=1024)
    rights: AdminRights
    account: str = Field(default="root", max_length=64)
    issuer: str = Field(default="", max_length=255)
    client_id: str = Field(default="", max_length=255)


@router.get("/caller")
async def get_caller(caller: Caller) -> CallerView:
    """Return the caller's name and rights."""
    return CallerView(caller.name, caller.rights.value)


@router.get("/administrators")
async def list_administrators(backend: Backend) -> list[AdministratorView]:
    """List the named administrators and observers."""
    metadata = backend.clients.metadata
    return await describe_grants(metadata, (await read_admin_grants(metadata.metastore)).grants)


@router.post("/administrators", status_code=201)
async def add_administrator(
    backend: Backend, caller: Caller, new: GrantRequest
) -> AdministratorView:
    """Grant rights to the credentials that are issued from now on, or change a grant's rights."""
    metadata, topology = backend.clients.metadata, backend.clients.topology
    await topology.refresh()
    if topology.map.stored_format < NEWEST_FORMAT:
        message = (
            "Earlier releases would not protect administrators' credentials."
            " Run `ostraka admin upgrade finish` first."
        )
        raise AdminError(409, "UpgradeIncomplete", message, "upgrade_unfinished")
    grant = await add_grant(
        metadata.identities, await _find_grantee(backend, new), new.rights, caller.principal
    )
    return (await describe_grants(metadata, [grant]))[0]


@router.delete("/administrators/{grant_id}", status_code=204)
async def remove_administrator(backend: Backend, caller: Caller, grant_id: str) -> None:
    """Remove a grant. Its keys and sessions lose their rights at once."""
    if all(each.id != grant_id for each in await list_administrators(backend)):
        message = f"No grant has the ID {grant_id}. See `ostraka admin administrator list`."
        raise AdminError(404, "NoSuchEntity", message, "no_such_grant")
    await remove_grant(backend.clients.metadata.identities, grant_id, caller.principal)


async def _find_grantee(backend: AdminBackend, new: GrantRequest) -> Grantee:
    if new.kind is GranteeKind.OIDC:
        return _parse_oidc_grantee(new)
    if new.kind is GranteeKind.USER:
        metadata = backend.clients.metadata
        account_id = (await metadata.accounts.get_by_name_or_id(new.account)).account_id
        entity = await metadata.identities.find(account_id, USER, new.name)
        return Grantee(kind=new.kind, subject=entity.record.unique_id, account_id=account_id)
    with administer(backend) as directory:
        if new.kind is GranteeKind.LDAP_USER:
            user = await directory.find_user(new.name)
            await directory.register_key_owner(user)
            return Grantee(kind=new.kind, subject=user.user_id)
        group = await directory.find_entry(LdapEntryKind.GROUP, new.name)
    if group is None:
        message = f"The group {new.name} is not in the directory. Give its full DN."
        raise AdminError(404, "NoSuchEntity", message, "ldap_rejected")
    return Grantee(kind=new.kind, subject=comparable_dn(group[0]))


def _parse_oidc_grantee(new: GrantRequest) -> Grantee:
    claim, _, value = new.name.partition("=")
    if not (claim and value and new.client_id and is_secure_url(new.issuer)):
        message = "An OpenID Connect grant needs CLAIM=VALUE, an HTTPS issuer and a client ID."
        raise invalid_input(message, "invalid_grant")
    issuer = new.issuer.rstrip("/")
    return Grantee(kind=new.kind, subject=new.name, issuer=issuer, client_id=new.client_id)
