"""Service accounts: additional access keys of a user or root, which a policy can restrict.

A service account is stored as an access key whose `active` field is false, so that earlier releases
reject it instead of ignoring its policy. It is listed in an index, not in its parent's record.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from gateway.domain.identity import iam
from gateway.domain.identity.iam import IamError, IamErrorCode
from gateway.domain.ldap.accounts import DirectoryUser
from gateway.metadata import keys
from gateway.metadata.errors import TooMuchContention
from gateway.metadata.identities.identities import Identities
from gateway.metadata.identities.key_holders import find_key_holder
from gateway.metadata.identities.key_writes import build_key_write
from gateway.metadata.identities.records import read_records
from gateway.metadata.records import AccessKeyRecord, ServiceAccountRecord, decode, encode
from gateway.s3.message import Principal
from placement.metastore.interface import (
    DeleteRange,
    Put,
    Txn,
    key_absent_condition,
    key_unchanged_condition,
)

_CONTENTION_MESSAGE: Final = "the service accounts are being changed by other requests; try again"

ServiceAccountParent = str | DirectoryUser | None
"""The owner of a service account: an IAM user by name, a directory user, or None for the root."""


class ServiceAccount(NamedTuple):
    """A service account with its decrypted secret. `user_id` is empty if its parent is a root."""

    access_key: str
    secret: str
    settings: ServiceAccountRecord
    expires_ms: int = 0
    user_id: str = ""

    def __repr__(self) -> str:
        return f"ServiceAccount({self.access_key!r})"


async def find_service_account(
    identities: Identities, account_id: str, access_key: str
) -> ServiceAccount | None:
    """Return the account's service account with this access key, or None."""
    found = await _read_access_key_record(identities, account_id, access_key)
    return None if found is None else _decrypt(identities, found[0])


async def list_service_accounts(
    identities: Identities, account_id: str, user_id: str | None = None
) -> list[AccessKeyRecord]:
    """Return the service accounts of a user, of the root (""), or of the whole account (None)."""
    ids = await identities.list_ids_under_prefix(keys.service_accounts_prefix(account_id, user_id))
    wanted = [keys.access_key(each.rpartition("/")[2]) for each in ids]
    found = await read_records(identities.metastore, AccessKeyRecord, wanted)
    return [each for each in found if each is not None]


async def create_service_account(
    identities: Identities,
    account_id: str,
    user: ServiceAccountParent,
    new: ServiceAccount,
    *,
    by: Principal | None = None,
) -> AccessKeyRecord:
    """Create a service account. A directory user must have been stored before. Raises IamError."""
    outcome_unknown = False
    attempts = identities.transactions.attempts(TooMuchContention(_CONTENTION_MESSAGE))
    while await attempts.next():
        parent = await _read_parent(identities, account_id, user)
        new = new._replace(user_id=parent.user_id)
        record = _encrypt(identities, account_id, new, identities.credentials.now_ms())
        key = keys.access_key(new.access_key)
        (taken,) = await identities.metastore.get_many([key])
        if taken is not None:
            existing = await find_service_account(identities, account_id, new.access_key)
            if outcome_unknown and existing == new:
                return record
            raise IamError(
                IamErrorCode.ENTITY_ALREADY_EXISTS,
                f"The access key {new.access_key} already exists. Choose another one.",
                iam.ACCESS_KEY_SUBJECT,
            )
        if not parent.can_authenticate:
            raise IamError(
                IamErrorCode.INVALID_INPUT,
                f"{parent.name} has no access key, so its service accounts would not work. "
                "Create an access key first.",
            )
        index = keys.service_accounts_prefix(account_id, parent.user_id)
        if await identities.count_keys_with_prefix(index) >= iam.SERVICE_ACCOUNTS_MAX:
            raise iam.limit_exceeded_error("ServiceAccountsPerUser", iam.SERVICE_ACCOUNTS_MAX)
        write = await build_key_write(identities.metastore, identities.credentials, by, record)
        # Rewriting the parent keeps a delayed copy of this transaction from applying again.
        applied = await identities.transactions.run(
            Txn(
                (
                    key_unchanged_condition(parent.key, parent.mod_revision),
                    key_absent_condition(key),
                    *write.compares,
                ),
                (
                    Put(parent.key, parent.value),
                    *write.success,
                    Put(_index_key(record), b""),
                ),
            )
        )
        if applied.succeeded:
            return record
        outcome_unknown = outcome_unknown or not applied.certain


class _ParentRecord(NamedTuple):
    key: bytes
    value: bytes
    mod_revision: int
    user_id: str
    name: str
    can_authenticate: bool = True


async def _read_parent(
    identities: Identities, account_id: str, user: ServiceAccountParent
) -> _ParentRecord:
    if isinstance(user, DirectoryUser):
        (found,) = await identities.metastore.get_many([keys.ldap_user(user.user_id)])
        if found is None:
            raise iam.no_such_entity_error(iam.USER, user.dn)
        return _ParentRecord(found.key, found.value, found.mod_revision, user.user_id, user.dn)
    key, record, mod_revision, _, user_id, name = await find_key_holder(
        identities, account_id, user
    )
    return _ParentRecord(key, encode(record), mod_revision, user_id, name, bool(record.access_keys))


async def change_service_account(
    identities: Identities,
    account_id: str,
    access_key: str,
    user_id: str,
    change: Callable[[ServiceAccount], ServiceAccount | None],
    *,
    by: Principal | None = None,
) -> None:
    """Update a service account of the given parent, or delete it if `change` returns None.

    Raises IamError (NoSuchEntity).
    """
    key, maybe_deleted = keys.access_key(access_key), False
    attempts = identities.transactions.attempts(TooMuchContention(_CONTENTION_MESSAGE))
    while await attempts.next():
        found = await _read_access_key_record(identities, account_id, access_key)
        if found is None or found[0].user_id != user_id:
            if maybe_deleted:
                return
            raise iam.no_such_access_key_error(access_key)
        record, mod_revision = found
        changed = change(_decrypt(identities, record))
        if changed is None:
            deleted = (key, _index_key(record), keys.rate_limit_key("key", access_key))
            write = Txn((), tuple(DeleteRange(each) for each in deleted))
        else:
            new = _encrypt(identities, account_id, changed, record.created_ms)
            write = await build_key_write(
                identities.metastore, identities.credentials, by, new, record
            )
        applied = await identities.transactions.run(
            Txn((key_unchanged_condition(key, mod_revision), *write.compares), write.success)
        )
        if applied.succeeded:
            return
        maybe_deleted = maybe_deleted or (changed is None and not applied.certain)


async def delete_service_account(
    identities: Identities, account_id: str, access_key: str, user_id: str
) -> None:
    """Delete a service account of the given parent. Raises IamError (NoSuchEntity)."""
    await change_service_account(identities, account_id, access_key, user_id, lambda _: None)


def with_settings(account: ServiceAccount, **changes: object) -> ServiceAccount:
    """Return a copy of a service account in which some fields of `settings` are replaced."""
    return account._replace(settings=msgspec.structs.replace(account.settings, **changes))


async def _read_access_key_record(
    identities: Identities, account_id: str, access_key: str
) -> tuple[AccessKeyRecord, int] | None:
    (found,) = await identities.metastore.get_many([keys.access_key(access_key)])
    if found is None:
        return None
    record = decode(AccessKeyRecord, found.value)
    if record.service_account is None or record.account_id != account_id:
        return None
    return record, found.mod_revision


def _decrypt(identities: Identities, record: AccessKeyRecord) -> ServiceAccount:
    assert record.service_account is not None
    secret = identities.credentials.decrypt_secret(record)
    return ServiceAccount(
        record.access_key, secret, record.service_account, record.expires_ms, record.user_id
    )


def _encrypt(
    identities: Identities, account_id: str, account: ServiceAccount, created_ms: int
) -> AccessKeyRecord:
    record = identities.credentials.new_key_record(
        account.access_key, account_id, account.secret, account.user_id, account.expires_ms
    )
    return msgspec.structs.replace(
        record, created_ms=created_ms, active=False, service_account=account.settings
    )


def _index_key(record: AccessKeyRecord) -> bytes:
    prefix = keys.service_accounts_prefix(record.account_id, record.user_id)
    return prefix + record.access_key.encode()
