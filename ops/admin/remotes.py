"""Remote stores for replication, as the admin port shows and changes them."""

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
    """`arn` is what the rules of buckets name its buckets by: BUCKET stands for the name of one. The
    secret key is not shown. `account_id` is whose buckets may be replicated there, "" for everybody's."""

    name: str
    arn: str
    url: str
    region: str
    access_key: str
    created_ms: int
    account_id: str


class RemotesOfStore:
    """What the admin port does with them."""

    def __init__(self, metadata: Metadata) -> None:
        self._remotes = metadata.remotes
        self._accounts = metadata.accounts

    async def list(self) -> list[RemoteView]:
        """All of them, by name."""
        return [_shown(record) for record in await self._remotes.list()]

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
        """`account` is a name or an id. Raises AdminError."""
        try:
            account_id = (
                (await self._accounts.get_by_name_or_id(account)).account_id
                if account
                else await self._whose(name)
            )
            made = await self._remotes.create(
                *(name, url, access_key, secret_key, region),
                account_id=account_id,
                replace=replace,
            )
            return _shown(made)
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

    async def _whose(self, name: str) -> str:
        """Who changes a remote, its key for instance, does not open it to everybody by saying no more."""
        known = await self._remotes.read(name)
        return "" if known is None else known.account_id

    async def delete(self, name: str) -> None:
        """Raises AdminError."""
        try:
            await self._remotes.delete(name)
        except NoSuchRemote as error:
            raise AdminError(
                404, "NoSuchEntity", str(error), "no_such_remote", name=name
            ) from error


def _shown(record: RemoteRecord) -> RemoteView:
    return RemoteView(
        record.name,
        f"arn:aws:s3:::{record.name}/BUCKET",
        record.url,
        record.region,
        record.access_key,
        record.created_ms,
        record.account_id,
    )
