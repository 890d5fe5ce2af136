"""Admin routes that inspect, disable and revoke any access key by its ID alone."""

from typing import Annotated

from fastapi import Path
from pydantic import BaseModel

from gateway.domain.identity.access_keys import ACCESS_KEY_PATTERN
from gateway.metadata.identities.key_revocation import revoke_key, set_active_by_id
from gateway.s3.authentication import TEMPORARY_KEY_PREFIX
from ops.admin.access_keys import AccessKeyReport, report_key
from ops.admin.api.routing import Backend, Caller, signed_router
from ops.admin.errors import AdminError

router = signed_router("identities")
_AccessKey = Annotated[str, Path(pattern=f"^{ACCESS_KEY_PATTERN.pattern}$")]


class KeyStatusRequest(BaseModel, extra="forbid"):
    """The request body that enables or disables an access key."""

    active: bool


class RevocationRequest(BaseModel, extra="forbid"):
    """The request body that revokes a key. With `force`, the store need not know the key."""

    with_created: bool = False
    force: bool = False


@router.get("/access-keys/{access_key}")
async def get_access_key(backend: Backend, access_key: _AccessKey) -> AccessKeyReport:
    """Return a key's owner and last use, and the keys and grants that came from it."""
    clients = backend.clients
    report = await report_key(clients.metadata, access_key, clients.topology.map.stored_format)
    if report.is_known:
        return report
    advice = (
        "Temporary credentials are not stored. Revoke the key that obtained them."
        if access_key.startswith(TEMPORARY_KEY_PREFIX)
        else "Check its ID. If it was deleted, `access-key revoke --force` still ends its sessions."
    )
    message = f"The access key {access_key} is not known. {advice}"
    raise AdminError(404, "NoSuchEntity", message, "no_such_access_key", access_key=access_key)


@router.put("/access-keys/{access_key}/status", status_code=204)
async def set_access_key_status(
    backend: Backend, caller: Caller, access_key: _AccessKey, new: KeyStatusRequest
) -> None:
    """Enable or disable a key. That does not affect its role sessions."""
    identities = backend.clients.metadata.identities
    await set_active_by_id(identities, access_key, new.active, caller.principal)


@router.post("/access-keys/{access_key}/revocations")
async def revoke_access_key(
    backend: Backend, access_key: _AccessKey, revocation: RevocationRequest
) -> AccessKeyReport:
    """Disable a key and permanently end its sessions. The store root's key stays active."""
    metadata = backend.clients.metadata
    if not revocation.force or access_key.startswith(TEMPORARY_KEY_PREFIX):
        await get_access_key(backend, access_key)
    await revoke_key(metadata.identities, access_key, with_created=revocation.with_created)
    metadata.accounts.clear()
    return await get_access_key(backend, access_key)
