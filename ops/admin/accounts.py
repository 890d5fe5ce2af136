"""Manages accounts and their IAM entities for the admin API."""

from typing import Any

import msgspec
from msgspec import UNSET, UnsetType

from gateway.domain.identity.iam import IamError
from gateway.iam.operator_actions import run_operator_action
from gateway.metadata.errors import (
    AccountExists,
    AccountInUse,
    AccountInvalid,
    NoSuchAccount,
    TooMuchContention,
)
from gateway.metadata.identities.misspelled_policies import find_misspelled_policies
from gateway.metadata.records import AccountRecord, RecordError
from ops.admin.errors import AdminError
from ops.store.clients import Clients
from placement.errors import MetastoreUnavailable


class Account(msgspec.Struct, frozen=True):
    """An account and its first access key. Only the response that creates it has `secret_key`."""

    name: str
    email: str
    account_id: str
    canonical_id: str
    access_key: str
    secret_key: str | UnsetType = UNSET


class AccountService:
    """Creates, lists and deletes accounts. All methods raise AdminError."""

    def __init__(self, clients: Clients) -> None:
        self._clients = clients

    async def create_account(
        self, name: str, email: str, access_key: str | None, secret_key: str | None
    ) -> Account:
        try:
            created = await self._clients.metadata.accounts.create(
                name, email=email, access_key=access_key, secret_key=secret_key
            )
        except AccountExists as error:
            raise AdminError(
                409, "EntityAlreadyExists", str(error), "account_exists", name=name
            ) from error
        except AccountInvalid as error:
            raise AdminError(
                400, "InvalidInput", str(error), "invalid_account", name=name
            ) from error
        return msgspec.structs.replace(
            _to_account(created.record),
            access_key=created.access_key,
            secret_key=created.secret_key,
        )

    async def list_accounts(self) -> list[Account]:
        return [_to_account(record) for record in await self._clients.metadata.accounts.list()]

    async def delete_account(self, name: str) -> None:
        try:
            await self._clients.metadata.accounts.delete(name)
        except NoSuchAccount as error:
            raise AdminError(
                404, "NoSuchEntity", str(error), "no_such_account", name=name
            ) from error
        except AccountInUse as error:
            raise AdminError(
                409, "DeleteConflict", str(error), "account_in_use", name=name
            ) from error

    async def find_misspelled_policies(self) -> list[str]:
        """Describe the policies of all accounts that restrict an action which does not exist."""
        metadata, found = self._clients.metadata, []
        try:
            for account in await metadata.accounts.list():
                found += await find_misspelled_policies(metadata.identities, account.account_id)
        except (MetastoreUnavailable, RecordError, ValueError) as error:
            found.append(f"the policies cannot be checked: {error}")
        return found

    async def run_iam_action(
        self, account: str, action: str, parameters: dict[str, str]
    ) -> dict[str, Any]:
        try:
            result = await run_operator_action(self._clients.metadata, account, action, parameters)
        except IamError as error:
            code, status = error.code.value
            raise AdminError(status, code, error.message, "iam_rejected", action=action) from error
        except NoSuchAccount as error:
            raise AdminError(
                404, "NoSuchEntity", str(error), "no_such_account", name=account
            ) from error
        except TooMuchContention as error:
            raise AdminError(409, "ConcurrentModification", str(error), "contended") from error
        return dict(result or {})


def _to_account(record: AccountRecord) -> Account:
    return Account(
        record.name,
        record.email,
        record.account_id,
        record.canonical_id,
        record.access_keys[0] if record.access_keys else "",
    )
