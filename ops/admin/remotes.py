"""Manages the remote stores of bucket replication for the admin API."""

from dataclasses import dataclass

from gateway.metadata.errors import NoSuchAccount
from gateway.metadata.settings.remotes import (
    NoSuchRemote,
    RemoteExists,
    RemoteInvalid,
    RemoteRecord,
)
from gateway.metadata.store import Metadata
from ops.admin.errors import AdminError


@dataclass(frozen=True, slots=True)
class RemoteView:
    """A remote store, without its secret key.

    Replication rules refer to its buckets by `arn`, with BUCKET replaced by a name. Only the
    account `account_id` may use it, or every account if that is empty.
    """

    name: str
    arn: str
    url: str
    region: str
    access_key: str
    created_ms: int
    account_id: str


class RemoteService:
    """Lists, creates and deletes replication remotes. All methods raise AdminError."""

    def __init__(self, metadata: Metadata) -> None:
        self._remotes = metadata.remotes
        self._accounts = metadata.accounts

    async def list(self) -> list[RemoteView]:
        return [_to_view(record) for record in await self._remotes.list()]

    async def create(
        self,
        name: str,
        url: str,
        access_key: str,
        secret_key: str,
        region: str,
        *,
        account: str = "",
        replace: bool,
    ) -> RemoteView:
        """Create or replace a remote, which only `account` (a name or id) may use."""
        try:
            account_id = (
                (await self._accounts.get_by_name_or_id(account)).account_id
                if account
                else await self._existing_account_id(name)
            )
            record = await self._remotes.create(
                *(name, url, access_key, secret_key, region), account_id=account_id, replace=replace
            )
            return _to_view(record)
        except NoSuchAccount as error:
            raise AdminError(
                404, "NoSuchEntity", str(error), "no_such_account", name=account
            ) from error
        except RemoteInvalid as error:
            raise AdminError(
                400, "InvalidInput", str(error), "invalid_remote", name=name
            ) from error
        except RemoteExists as error:
            raise AdminError(
                409, "EntityAlreadyExists", str(error), "remote_exists", name=name
            ) from error

    async def _existing_account_id(self, name: str) -> str:
        """Return the account that a remote is restricted to, so that a replacement keeps it."""
        known = await self._remotes.read(name)
        return "" if known is None else known.account_id

    async def delete(self, name: str) -> None:
        try:
            await self._remotes.delete(name)
        except NoSuchRemote as error:
            raise AdminError(
                404, "NoSuchEntity", str(error), "no_such_remote", name=name
            ) from error


def _to_view(record: RemoteRecord) -> RemoteView:
    return RemoteView(
        record.name,
        f"arn:aws:s3:::{record.name}/BUCKET",
        record.url,
        record.region,
        record.access_key,
        record.created_ms,
        record.account_id,
    )
