"""Remotes: other S3 stores, named by the operator, that buckets replicate to."""

import re
from typing import Final
from urllib.parse import urlsplit

from gateway.domain.replication import REMOTE_NAME
from gateway.metadata import keys
from gateway.metadata.errors import MetadataError
from gateway.metadata.identities.credentials import Credentials
from gateway.metadata.settings.named_records import NamedRecord, NamedRecords
from gateway.metadata.settings.web_address import is_web_address
from gateway.metadata.transactions.retry import Transactions
from placement.metastore.interface import Metastore

REMOTES_MAX: Final = 100
REGION_DEFAULT: Final = "us-east-1"
_REGION: Final = re.compile(r"[A-Za-z0-9_-]{1,64}")
_ACCESS_KEY: Final = re.compile(r"[!-+\--~]{1,128}")
"""Visible ASCII but the comma, which ends it in an Authorization header."""
_SECRET: Final = re.compile(r"[!-~]{1,256}")


class RemoteInvalid(MetadataError):
    """A remote has not the form it must have, or there are too many."""


class RemoteExists(MetadataError):
    """There is a remote of that name."""


class NoSuchRemote(MetadataError):
    """There is no remote of that name."""


class RemoteRecord(NamedRecord, frozen=True, kw_only=True):
    """A store. `url` has no path; `secret` is the secret key of `access_key`, sealed.
    `account_id` is whose buckets may be replicated there, "" for everybody's."""

    url: str
    region: str
    access_key: str
    secret: bytes
    created_ms: int
    account_id: str = ""

    def is_for(self, account_id: str) -> bool:
        """Whether buckets of that account may be replicated there."""
        return self.account_id in ("", account_id)


class Remotes(NamedRecords[RemoteRecord]):
    """Part of the repository: `Metadata.remotes`."""

    def __init__(
        self, metastore: Metastore, transactions: Transactions, credentials: Credentials
    ) -> None:
        super().__init__(RemoteRecord, keys.REMOTES, metastore, transactions)
        self._credentials = credentials

    async def create(
        self,
        name: str,
        url: str,
        access_key: str,
        secret_key: str,
        region: str = REGION_DEFAULT,
        *,
        account_id: str = "",
        replace: bool = False,
    ) -> RemoteRecord:
        """With `replace`, in the place of the one of that name, if there is one: what waits for it goes
        to the new address. Raises RemoteInvalid, RemoteExists."""
        if REMOTE_NAME.fullmatch(name) is None:
            raise RemoteInvalid("a name is 1 to 80 letters, digits, dashes and underscores")
        if _REGION.fullmatch(region) is None:
            raise RemoteInvalid("a region is 1 to 64 letters, digits, dashes and underscores")
        if _ACCESS_KEY.fullmatch(access_key) is None or _SECRET.fullmatch(secret_key) is None:
            raise RemoteInvalid("an access key and its secret are words of visible ASCII")
        place = _place_of(url)
        if not await self._has_room(name, REMOTES_MAX):
            raise RemoteInvalid(f"there are {REMOTES_MAX} remotes already")
        record = RemoteRecord(
            name=name,
            url=place,
            region=region,
            access_key=access_key,
            secret=self._credentials.seal(secret_key.encode(), keys.remote(name)),
            created_ms=self._credentials.now_ms(),
            account_id=account_id,
        )
        if not await self._put(record, replace=replace):
            raise RemoteExists(f"there is a remote {name!r} already")
        return record

    async def delete(self, name: str) -> None:
        """What rules still send there has nowhere to go from now on. Raises NoSuchRemote."""
        if not await self._end(name):
            raise NoSuchRemote(f"there is no remote {name!r}")

    def secret_of(self, record: RemoteRecord) -> str:
        """The secret key. Raises SealBroken."""
        return self._credentials.open(record.secret, keys.remote(record.name)).decode()


def _place_of(url: str) -> str:
    """The address without its last slash. Raises RemoteInvalid, which never shows a password."""
    parts = urlsplit(url) if is_web_address(url) else None
    if parts is not None and "@" in parts.netloc:
        raise RemoteInvalid("an address holds no user name or password: a remote has an access key")
    if parts is None or parts.path not in ("", "/") or parts.query or parts.fragment:
        raise RemoteInvalid("the address of a store is http(s)://HOST or http(s)://HOST:PORT")
    return f"{parts.scheme}://{parts.netloc}"
