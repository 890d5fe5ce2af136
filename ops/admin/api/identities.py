"""Admin routes for accounts, IAM and master keys."""

from typing import Any

import msgspec
from pydantic import BaseModel, Field

from gateway.iam.operator_actions import run_operator_action
from gateway.metadata.identities.admin_grants import AdminRights
from ops.admin.accounts import Account, MasterKey, account_view, master_key_view
from ops.admin.api.observers import OBSERVER_IAM_ACTIONS, observer_denied
from ops.admin.api.rejections import translate_errors
from ops.admin.api.routing import Backend, Caller, signed_router

router = signed_router("identities")


class CreateAccountRequest(BaseModel, extra="forbid"):
    """The request body that creates an account."""

    name: str = Field(min_length=1, max_length=64, pattern=r"^[A-Za-z0-9+=,.@_-]+$")
    email: str = Field(default="", max_length=254)
    access_key: str | None = Field(default=None, min_length=3, max_length=128)
    secret_key: str | None = Field(default=None, min_length=8, max_length=128)


class IamActionRequest(BaseModel, extra="forbid"):
    """The request body with an action of IAM's query API and its parameters."""

    account: str = Field(min_length=1, max_length=64)
    action: str = Field(min_length=1, max_length=128)
    parameters: dict[str, str] = Field(default_factory=dict)


class MasterKeyRequest(BaseModel, extra="forbid"):
    """The request body that names a master key."""

    key_id: str = Field(min_length=1, max_length=128)


@router.get("/accounts")
async def list_accounts(backend: Backend) -> list[Account]:
    """List all accounts, without their secrets."""
    return [account_view(record) for record in await backend.clients.metadata.accounts.list()]


@router.post("/accounts", status_code=201)
async def create_account(backend: Backend, caller: Caller, new: CreateAccountRequest) -> Account:
    """Create an account with one access key. Only this response contains the secret key."""
    with translate_errors(name=new.name):
        created = await backend.clients.metadata.accounts.create(
            **new.model_dump(), by=caller.principal
        )
    return msgspec.structs.replace(
        account_view(created.record), access_key=created.access_key, secret_key=created.secret_key
    )


@router.delete("/accounts/{name}", status_code=204)
async def delete_account(backend: Backend, name: str) -> None:
    """Delete an account that owns no buckets."""
    with translate_errors(name=name):
        await backend.clients.metadata.accounts.delete(name)


@router.post("/iam")
async def run_iam_action(
    backend: Backend, caller: Caller, call: IamActionRequest
) -> dict[str, Any]:
    """Run an IAM action as an account's root user, and return the members of IAM's result."""
    metadata = backend.clients.metadata
    if caller.rights is not AdminRights.ADMINISTRATOR and call.action not in OBSERVER_IAM_ACTIONS:
        raise observer_denied()
    with translate_errors(name=call.account):
        account = await metadata.accounts.get_by_name_or_id(call.account)
    with translate_errors(action=call.action):
        result = await run_operator_action(
            metadata, account.account_id, call.action, call.parameters, caller.principal
        )
    return dict(result or {})


@router.get("/kms-keys")
async def list_master_keys(backend: Backend) -> list[MasterKey]:
    """List the master keys of the local key ring."""
    return [master_key_view(info) for info in await backend.clients.keys.list()]


@router.post("/kms-keys", status_code=201)
async def create_master_key(backend: Backend, new: MasterKeyRequest) -> MasterKey:
    """Create a master key in the local key ring."""
    return master_key_view(await backend.clients.keys.create(new.key_id))


@router.post("/kms-key-rotations", status_code=201)
async def rotate_master_key(backend: Backend, key: MasterKeyRequest) -> MasterKey:
    """Add a version to a master key. Existing objects stay readable."""
    return master_key_view(await backend.clients.keys.rotate(key.key_id))
