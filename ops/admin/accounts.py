"""Accounts and master keys, as the admin API shows them."""

import msgspec
from msgspec import UNSET, UnsetType

from gateway.kms.ring import KeyInfo
from gateway.metadata.records import AccountRecord


class Account(msgspec.Struct, frozen=True):
    """An account and its first access key. Only the response that creates it has `secret_key`."""

    name: str
    email: str
    account_id: str
    canonical_id: str
    access_key: str
    secret_key: str | UnsetType = UNSET


class MasterKey(msgspec.Struct, frozen=True):
    """A master key of the local key ring, without its secret. Times are Unix milliseconds."""

    key_id: str
    versions: int
    created_ms: int
    rotated_ms: int


def account_view(record: AccountRecord) -> Account:
    return Account(
        record.name,
        record.email,
        record.account_id,
        record.canonical_id,
        record.access_keys[0] if record.access_keys else "",
    )


def master_key_view(info: KeyInfo) -> MasterKey:
    return MasterKey(info.key_id, info.versions, info.created_ms, info.rotated_ms)
