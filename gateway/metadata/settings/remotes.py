"""Remotes: other S3 stores, named by the operator, that buckets replicate to."""

import re
from typing import Final
from urllib.parse import urlsplit

from gateway.domain.replication import REMOTE_NAME_PATTERN
from gateway.metadata import keys
from gateway.metadata.errors import MetadataError
from gateway.metadata.identities.credentials import CredentialFactory
from gateway.metadata.settings.named_records import NamedRecord, NamedRecords
from gateway.metadata.settings.web_address import is_web_address
from gateway.metadata.transactions.retry import Transactions
from placement.metastore.interface import Metastore

REMOTES_MAX: Final = 100
REGION_DEFAULT: Final = "us-east-1"
_REGION_PATTERN: Final = re.compile(r"[A-Za-z0-9_-]{1,64}")
_ACCESS_KEY_PATTERN: Final = re.compile(r"[!-+\--~]{1,128}")
"""Visible ASCII except the comma, which would end the key in an Authorization header."""
_SECRET_PATTERN: Final = re.compile(r"[!-~]{1,256}")


class RemoteInvalid(MetadataError):
    """A remote is malformed, or there are too many remotes."""


class RemoteExists(MetadataError):
    """A remote with this name already exists."""


class NoSuchRemote(MetadataError):
    """No remote has this name."""


class RemoteRecord(NamedRecord, frozen=True, kw_only=True):
    """Another S3 store that buckets can replicate to.

    `url` has no path. `secret` is the encrypted secret key. `account_id` is the only account that
    may use the remote, or "" for all accounts.
    """

    url: str
    region: str
    access_key: str
    secret: bytes
    created_ms: int
    account_id: str = ""

    def allows_account(self, account_id: str) -> bool:
        return self.account_id in ("", account_id)


class Remotes(NamedRecords[RemoteRecord]):
    """Creates, reads and deletes replication remotes."""

    def __init__(
        self, metastore: Metastore, transactions: Transactions, credentials: CredentialFactory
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
        """Create a replication remote. Raises RemoteInvalid or RemoteExists.

        With `replace`, an existing remote is overwritten and its queued versions go to the new
        address.
        """
        if REMOTE_NAME_PATTERN.fullmatch(name) is None:
            raise RemoteInvalid("a name must have 1 to 80 letters, digits, dashes and underscores")
        validate_credentials(access_key, secret_key, region)
        endpoint = normalize_store_url(url)
        if not await self._has_room(name, REMOTES_MAX):
            raise RemoteInvalid(f"the limit of {REMOTES_MAX} remotes is reached; delete one first")
        record = RemoteRecord(
            name=name,
            url=endpoint,
            region=region,
            access_key=access_key,
            secret=self._credentials.seal(secret_key.encode(), keys.remote(name)),
            created_ms=self._credentials.now_ms(),
            account_id=account_id,
        )
        if not await self._put(record, replace=replace):
            raise RemoteExists(f"remote {name!r} already exists")
        return record

    async def delete(self, name: str) -> None:
        """Delete a remote, even if replication rules still name it. Raises NoSuchRemote."""
        if not await self._delete(name):
            raise NoSuchRemote(f"there is no remote {name!r}")

    def decrypt_secret_key(self, record: RemoteRecord) -> str:
        """Return a remote's decrypted secret key. Raises SecretDecryptionFailed."""
        return self._credentials.open(record.secret, keys.remote(record.name)).decode()


def validate_credentials(access_key: str, secret_key: str, region: str) -> None:
    """Raise RemoteInvalid unless requests can be signed with these values."""
    if _REGION_PATTERN.fullmatch(region) is None:
        raise RemoteInvalid("a region must have 1 to 64 letters, digits, dashes and underscores")
    if (
        _ACCESS_KEY_PATTERN.fullmatch(access_key) is None
        or _SECRET_PATTERN.fullmatch(secret_key) is None
    ):
        raise RemoteInvalid("the access key and secret key must be visible ASCII without spaces")


def normalize_store_url(url: str) -> str:
    """Validate a remote's URL and strip a trailing slash.

    Raises RemoteInvalid, whose message never includes a password.
    """
    parts = urlsplit(url) if is_web_address(url) else None
    if parts is not None and "@" in parts.netloc:
        raise RemoteInvalid(
            "the address must not contain a user name or password; use an access key"
        )
    if parts is None or parts.path not in ("", "/") or parts.query or parts.fragment:
        raise RemoteInvalid("the address of a store must be http(s)://HOST or http(s)://HOST:PORT")
    return f"{parts.scheme}://{parts.netloc}"
