"""Rotates the keys of the store's root: a second key is added, and later the first is retired."""

from hashlib import sha256

import msgspec

from gateway.metadata import keys
from gateway.metadata.errors import NoSuchAccount, TooMuchContention
from gateway.metadata.identities.credentials import CredentialFactory
from gateway.metadata.identities.records import read_records
from gateway.metadata.records import AccessKeyRecord, AccountRecord, decode, encode
from placement.metastore.interface import (
    DeleteRange,
    Metastore,
    Operation,
    Put,
    Txn,
    key_unchanged_condition,
)

_ROOT_ACCOUNT = keys.account(keys.ROOT_ACCOUNT_ID)


def digest_root_key(access_key: str, secret_key: str) -> bytes:
    return sha256(f"retired/{access_key}/{secret_key}".encode()).digest()[:16]


async def read_root_keys(metastore: Metastore, credentials: CredentialFactory) -> dict[str, str]:
    """Return root's secret keys by access key, the newest first."""
    return await _read_secrets(metastore, credentials, (await read_root_account(metastore))[0])


async def change_root_keys(
    metastore: Metastore, credentials: CredentialFactory, *, keep: int, add: bool
) -> None:
    """Retire all but root's newest `keep` keys, and add a random one if `add` is set."""
    root, revision = await read_root_account(metastore)
    secrets = await _read_secrets(metastore, credentials, root)
    added, retired = [credentials.new_access_key()] if add else [], root.access_keys[keep:]
    digests = (digest_root_key(key, secrets[key]) for key in retired if key in secrets)
    changed = msgspec.structs.replace(
        root,
        access_keys=(*added, *root.access_keys[:keep]),
        retired_keys=(*root.retired_keys, *digests),
    )
    writes: tuple[Operation, ...] = (
        Put(_ROOT_ACCOUNT, encode(changed)),
        *(
            credentials.put_access_key(key, root.account_id, credentials.new_secret())
            for key in added
        ),
        *(DeleteRange(keys.access_key(key)) for key in retired),
        *(DeleteRange(keys.rate_limit_key("key", key)) for key in retired),
    )
    await _commit(metastore, revision, writes)


async def touch_root_account(metastore: Metastore) -> None:
    """Rewrite root's record, so that a new backup waits for all changes up to this one."""
    root, revision = await read_root_account(metastore)
    await _commit(metastore, revision, (Put(_ROOT_ACCOUNT, encode(root)),))


async def _commit(metastore: Metastore, revision: int, writes: tuple[Operation, ...]) -> None:
    unchanged = key_unchanged_condition(_ROOT_ACCOUNT, revision)
    if not (await metastore.txn(Txn((unchanged,), writes))).succeeded:
        raise TooMuchContention("the root account is being changed by other requests; try again")


async def read_root_account(metastore: Metastore) -> tuple[AccountRecord, int]:
    """Return root's record and the revision of its last change."""
    (found,) = await metastore.get_many([_ROOT_ACCOUNT])
    if found is None:
        raise NoSuchAccount("the store has no root account yet")
    return decode(AccountRecord, found.value), found.mod_revision


async def _read_secrets(
    metastore: Metastore, credentials: CredentialFactory, root: AccountRecord
) -> dict[str, str]:
    found = await read_records(
        metastore, AccessKeyRecord, list(map(keys.access_key, root.access_keys))
    )
    return {key.access_key: credentials.decrypt_secret(key) for key in found if key is not None}
