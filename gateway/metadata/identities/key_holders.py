"""The owners of access keys: IAM users and the roots of accounts."""

from typing import NamedTuple

from gateway.domain.identity import iam
from gateway.domain.identity.iam import IamError, IamErrorCode
from gateway.metadata import keys
from gateway.metadata.identities.identities import Identities
from gateway.metadata.identities.records import IamRecord
from gateway.metadata.records import AccountRecord, decode


class KeyHolder(NamedTuple):
    """An owner of access keys: an IAM user or an account's root user."""

    key: bytes
    record: IamRecord | AccountRecord
    mod_revision: int
    account_id: str
    user_id: str
    name: str
    """The user's name, or the account's name for a root user."""


async def find_key_holder(identities: Identities, account_id: str, user: str | None) -> KeyHolder:
    """Return the named user, or the root user if `user` is None. Raises IamError (NoSuchEntity)."""
    if user is not None:
        entity = await identities.find(account_id, iam.USER, user)
        record = entity.record
        return KeyHolder(
            entity.key, record, entity.mod_revision, account_id, record.unique_id, record.name
        )
    key = keys.account(account_id)
    (found,) = await identities.metastore.get_many([key])
    if found is None:
        raise IamError(IamErrorCode.NO_SUCH_ENTITY, f"The account {account_id} cannot be found.")
    account = decode(AccountRecord, found.value)
    return KeyHolder(key, account, found.mod_revision, account_id, "", account.name)
