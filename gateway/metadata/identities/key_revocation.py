"""Finds, disables and revokes access keys by their IDs alone, with the keys that they created."""

from collections.abc import AsyncIterator, Sequence
from typing import Final, NamedTuple

import msgspec

from gateway.domain.identity import iam
from gateway.domain.ldap.accounts import is_ldap_user_id
from gateway.domain.policy.access_request import root_arn
from gateway.metadata import keys
from gateway.metadata.errors import TooMuchContention
from gateway.metadata.identities.callers import ldap_user_arn
from gateway.metadata.identities.grants import set_access_key_active
from gateway.metadata.identities.identities import Identities
from gateway.metadata.identities.key_writes import with_active
from gateway.metadata.identities.ldap_records import LdapUserRecord
from gateway.metadata.identities.records import (
    IamRecord,
    RevocationsRecord,
    count_revocations,
    read_records,
)
from gateway.metadata.identities.service_accounts import change_service_account, with_settings
from gateway.metadata.records import AccessKeyRecord, decode, encode
from gateway.s3.message import Principal
from placement.metastore.interface import (
    OPERATIONS_MAX,
    Metastore,
    Put,
    Range,
    Txn,
    key_unchanged_since_read_condition,
    prefix_end,
)
from placement.metastore.pages import get_all, iter_pages

_BATCH_KEYS: Final = OPERATIONS_MAX // 2


class TracedKey(NamedTuple):
    """An access key, and the key that once set its secret. `creator` is "" for the leaked key."""

    access_key: str
    creator: str = ""

    def is_replaced_by(self, record: AccessKeyRecord) -> bool:
        """Return whether somebody else is known to have set the key's current secret."""
        return bool(self.creator) and record.created_by not in ("", self.creator)


def is_store_root_key(record: AccessKeyRecord) -> bool:
    is_own = not record.user_id and record.service_account is None
    return is_own and record.account_id == keys.ROOT_ACCOUNT_ID


async def read_keys(metastore: Metastore, ids: Sequence[str]) -> list[AccessKeyRecord | None]:
    return await read_records(metastore, AccessKeyRecord, [keys.access_key(each) for each in ids])


async def read_owner_arns(
    metastore: Metastore, owners: Sequence[tuple[str, str]]
) -> dict[tuple[str, str], str]:
    """Return the ARN for each pair of account ID and user ID, unless the user was deleted."""
    wanted = [
        keys.ldap_user(user_id) if is_ldap_user_id(user_id) else keys.identity(account_id, user_id)
        for account_id, user_id in owners
    ]
    arns: dict[tuple[str, str], str] = {}
    for (account_id, user_id), kv in zip(owners, await get_all(metastore, wanted), strict=True):
        if not user_id:
            arns[account_id, user_id] = root_arn(account_id)
        elif kv is not None and is_ldap_user_id(user_id):
            arns[account_id, user_id] = ldap_user_arn(decode(LdapUserRecord, kv.value).name)
        elif kv is not None:
            user = decode(IamRecord, kv.value)
            arns[account_id, user_id] = iam.arn(account_id, iam.USER, user.path, user.name)
    return arns


async def find_user_name(identities: Identities, key: AccessKeyRecord) -> str | None:
    """Return the name of the IAM user who owns a key, or None for a root. Raises IamError."""
    if not key.user_id:
        return None
    (user,) = await identities.get_entities_by_ids(key.account_id, [key.user_id])
    if user is None:
        raise iam.no_such_access_key_error(key.access_key)
    return user.record.name


async def set_active_by_id(
    identities: Identities, access_key: str, active: bool, by: Principal
) -> None:
    """Enable or disable any owner's access key or service account. Raises IamError."""
    (key,) = await read_keys(identities.metastore, [access_key])
    if key is None:
        raise iam.no_such_access_key_error(access_key)
    if key.service_account is None:
        user = await find_user_name(identities, key)
        await set_access_key_active(identities, key.account_id, user, access_key, active, by=by)
    else:
        await change_service_account(
            identities,
            key.account_id,
            access_key,
            key.user_id,
            lambda account: with_settings(account, active=active),
            by=by,
        )


async def iter_created_keys(metastore: Metastore, origin: str) -> AsyncIterator[list[TracedKey]]:
    """Yield batches of the keys that came from `origin`, directly or through other keys.

    A key is yielded before its own creations are read, so a caller that revokes each batch misses
    none. A key whose secret was set by several of these keys is yielded once for each.
    """
    seen, pending = {origin}, [origin]
    while pending:
        creators, pending = pending[:_BATCH_KEYS], pending[_BATCH_KEYS:]
        prefixes = [keys.created_keys_prefix(each) for each in creators]
        probes = await metastore.read([Range(each, prefix_end(each), 1) for each in prefixes])
        for creator, prefix, probe in zip(creators, prefixes, probes, strict=True):
            if not probe.kvs:
                continue
            async for page in iter_pages(metastore, Range(prefix, prefix_end(prefix), _BATCH_KEYS)):
                found = [kv.key[len(prefix) :].decode() for kv in page.kvs]
                yield [TracedKey(each, creator) for each in found if each != origin]
                pending += [each for each in found if each not in seen]
                seen.update(found)


async def revoke_key(identities: Identities, access_key: str, *, with_created: bool) -> None:
    """Disable a key, and permanently end the sessions that came from it. The key need not exist.

    The store root's key cannot be disabled, so only its sessions end.
    """
    await _revoke_batch(identities, [TracedKey(access_key)])
    if with_created:
        async for batch in iter_created_keys(identities.metastore, access_key):
            await _revoke_batch(identities, batch)


async def _revoke_batch(identities: Identities, batch: Sequence[TracedKey]) -> None:
    """Revoke several keys in one transaction, because each one empties all identity caches."""
    wanted = [
        build(each.access_key)
        for each in batch
        for build in (keys.access_key, keys.key_revocations)
    ]
    attempts = identities.transactions.attempts(
        TooMuchContention("the access keys are being changed by other requests; try again")
    )
    while await attempts.next():
        found = await get_all(identities.metastore, wanted)
        writes = []
        for traced, stored, revocations in zip(batch, found[::2], found[1::2], strict=True):
            if stored is not None:
                key = decode(AccessKeyRecord, stored.value)
                if key.is_revoked:
                    continue
                if not is_store_root_key(key) and not traced.is_replaced_by(key):
                    key = msgspec.structs.replace(with_active(key, False), is_revoked=True)
                    writes.append(Put(stored.key, encode(key)))
            record = RevocationsRecord(
                count=count_revocations(revocations) + 1, last_ms=identities.credentials.now_ms()
            )
            writes.append(Put(keys.key_revocations(traced.access_key), encode(record)))
        txn = Txn(
            tuple(map(key_unchanged_since_read_condition, wanted, found, strict=True)),
            tuple(writes),
        )
        if not writes or (await identities.transactions.run(txn)).succeeded:
            return
