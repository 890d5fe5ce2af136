"""Builds the transaction for each access key that a caller creates or changes.

This is the only place where a key receives admin rights, and where its creator is recorded.
"""

import msgspec

from gateway.domain.identity.access_keys import ACCESS_KEY_PATTERN
from gateway.domain.identity.iam import IamError, IamErrorCode
from gateway.domain.ldap.accounts import is_ldap_user_id
from gateway.metadata import keys
from gateway.metadata.errors import SecretDecryptionFailed
from gateway.metadata.identities.admin_grants import AdminRights, read_admin_grants
from gateway.metadata.identities.credentials import CredentialFactory
from gateway.metadata.identities.ldap_records import LdapUserRecord
from gateway.metadata.identities.records import count_revocations, read_records
from gateway.metadata.records import AccessKeyRecord, encode
from gateway.s3.message import Principal
from placement.metastore.interface import (
    Compare,
    Metastore,
    Put,
    Txn,
    key_unchanged_since_read_condition,
)


def with_active(record: AccessKeyRecord, active: bool) -> AccessKeyRecord:
    """Return an access key or a service account with another status."""
    if record.service_account is None:
        return msgspec.structs.replace(record, active=active)
    settings = msgspec.structs.replace(record.service_account, active=active)
    return msgspec.structs.replace(record, service_account=settings)


async def build_key_write(
    metastore: Metastore,
    credentials: CredentialFactory,
    by: Principal | None,
    new: AccessKeyRecord,
    old: AccessKeyRecord | None = None,
) -> Txn:
    """Return the conditions and writes with which the caller `by` stores `new` in place of `old`.

    A caller of None is unknown and has no rights. Raises IamError (AccessDenied).
    """
    key = keys.access_key(new.access_key)
    is_new_secret = True
    if old is not None and _is_same_secret(credentials, old, new):
        is_new_secret = False
        new = msgspec.structs.replace(
            old, active=new.active, expires_ms=new.expires_ms, service_account=new.service_account
        )
        if new in (old, with_active(old, False)):  # nobody gains anything
            return Txn((), (Put(key, encode(new)),))
    grants = await read_admin_grants(metastore)
    grant_ids = grants.ids_for_user(new.user_id, await _read_ldap_groups(metastore, new.user_id))
    if grant_ids:
        grants.require_administrator(by, "create or change keys of an administrator or observer")
    if new.is_revoked and new.is_active:
        grants.require_administrator(by, "enable a revoked key without replacing its secret")
        new = msgspec.structs.replace(new, is_revoked=False)
    index: tuple[Put, ...] = ()
    if is_new_secret:
        creator = by.author if by is not None and by.access_key else ""
        new = msgspec.structs.replace(new, created_by=creator, grant_ids=grant_ids)
        if ACCESS_KEY_PATTERN.fullmatch(creator):
            index = (Put(keys.created_keys_prefix(creator) + new.access_key.encode(), b""),)
    elif grants.rights_of(by) is not AdminRights.ADMINISTRATOR:
        new = msgspec.structs.replace(new, grant_ids=())  # the owner may rejoin a granted group
    compares = (grants.unchanged, *await require_not_revoked(metastore, by))
    return Txn(compares, (Put(key, encode(new)), *index))


async def require_not_revoked(metastore: Metastore, by: Principal | None) -> tuple[Compare, ...]:
    """Return the conditions that the caller's key is still not revoked. Raises IamError if it is.

    Without them, a request in progress could create a key after a revocation has looked for those.
    """
    if by is None:
        return ()
    key = keys.key_revocations(by.requester)
    (found,) = await metastore.get_many([key])
    if count_revocations(found) > by.provenance.revocations:
        raise IamError(IamErrorCode.ACCESS_DENIED, f"The access key {by.requester} was revoked.")
    return (key_unchanged_since_read_condition(key, found),)


def _is_same_secret(
    credentials: CredentialFactory, old: AccessKeyRecord, new: AccessKeyRecord
) -> bool:
    try:
        return credentials.decrypt_secret(old) == credentials.decrypt_secret(new)
    except SecretDecryptionFailed:  # such a key can still be disabled or replaced
        return old.sealed_secret == new.sealed_secret


async def _read_ldap_groups(metastore: Metastore, user_id: str) -> tuple[str, ...]:
    if not is_ldap_user_id(user_id):
        return ()
    (user,) = await read_records(metastore, LdapUserRecord, [keys.ldap_user(user_id)])
    return () if user is None else user.groups
