"""Adds and removes named administrators and observers, and ends their access keys."""

import logging
from collections.abc import Callable, Sequence
from typing import Final

from gateway.domain.identity import iam
from gateway.domain.identity.iam import IamError, IamErrorCode
from gateway.metadata import keys
from gateway.metadata.errors import TooMuchContention
from gateway.metadata.identities.admin_grants import (
    AdminGrant,
    AdminGrantsRecord,
    AdminRights,
    Grantee,
    read_admin_grants,
)
from gateway.metadata.identities.grants import delete_access_key
from gateway.metadata.identities.identities import Identities
from gateway.metadata.identities.key_revocation import find_user_name, revoke_key
from gateway.metadata.identities.key_writes import require_not_revoked
from gateway.metadata.identities.service_accounts import delete_service_account
from gateway.metadata.records import AccessKeyRecord, RecordError, decode, encode
from gateway.s3.message import Principal
from placement.metastore.interface import Put, Txn
from placement.metastore.pages import iter_keys_with_prefix

GRANTS_MAX: Final = 200
_PAGE_KEYS: Final = 1000
_CONTENTION_MESSAGE: Final = "the administrators are being changed by other requests; try again"
_log = logging.getLogger("ostraka.metadata")


async def add_grant(
    identities: Identities, grantee: Grantee, rights: AdminRights, by: Principal
) -> AdminGrant:
    """Grant rights, or change those of the grantee's existing grant. Raises IamError."""
    new_id = identities.credentials.random_text(b"0123456789abcdef", 16)

    def add(grants: Sequence[AdminGrant]) -> list[AdminGrant]:
        others = [each for each in grants if each.grantee != grantee]
        if len(others) >= GRANTS_MAX:
            raise iam.limit_exceeded_error("Administrators", GRANTS_MAX)
        grant = AdminGrant(
            grant_id=next((each.grant_id for each in grants if each.grantee == grantee), new_id),
            grantee=grantee,
            rights=rights,
            granted_ms=identities.credentials.now_ms(),
            granted_by=by.author,
        )
        return [*others, grant]

    return (await _change_grants(identities, add, by))[-1]


async def remove_grant(identities: Identities, grant_id: str, by: Principal) -> None:
    """Remove a grant. Its credentials lose their rights permanently. Raises IamError."""
    await _change_grants(
        identities, lambda grants: [each for each in grants if each.grant_id != grant_id], by
    )


async def _change_grants(
    identities: Identities,
    change: Callable[[Sequence[AdminGrant]], list[AdminGrant]],
    by: Principal,
) -> list[AdminGrant]:
    attempts = identities.transactions.attempts(TooMuchContention(_CONTENTION_MESSAGE))
    while await attempts.next():
        current = await read_admin_grants(identities.metastore)
        current.require_administrator(by, "change the administrators")
        grants = change(current.grants)
        txn = Txn(
            (current.unchanged, *await require_not_revoked(identities.metastore, by)),
            (Put(keys.ADMIN_GRANTS, encode(AdminGrantsRecord(grants=tuple(grants)))),),
        )
        if (await identities.transactions.run(txn)).succeeded:
            return grants


async def disable_administrator_keys(identities: Identities) -> list[str]:
    """Revoke and delete every key that was issued with a current grant, and return their IDs.

    That includes disabled keys, but never the store root's. The grants remain, and no existing key
    can ever receive their rights. Raises TooMuchContention if such keys keep appearing.
    """
    ended: set[str] = set()
    attempts = identities.transactions.attempts(TooMuchContention(_CONTENTION_MESSAGE))
    while await attempts.next():
        found = await _find_granted_keys(identities)
        if not found:
            return sorted(ended)
        for key in found:
            await revoke_key(identities, key.access_key, with_created=False)
            await _delete_key(identities, key)
            ended.add(key.access_key)


async def _delete_key(identities: Identities, key: AccessKeyRecord) -> None:
    try:
        if key.service_account is None:
            user = await find_user_name(identities, key)
            await delete_access_key(identities, key.account_id, user, key.access_key)
        else:
            await delete_service_account(identities, key.account_id, key.access_key, key.user_id)
    except IamError as error:
        if error.code is not IamErrorCode.NO_SUCH_ENTITY:  # the next scan shows whether it is gone
            raise


async def _find_granted_keys(identities: Identities) -> list[AccessKeyRecord]:
    metastore = identities.metastore
    grant_ids = {each.grant_id for each in (await read_admin_grants(metastore)).grants}
    if not grant_ids:
        return []
    found = []
    async for kv in iter_keys_with_prefix(metastore, keys.ACCESS_KEYS, page_keys=_PAGE_KEYS):
        try:
            key = decode(AccessKeyRecord, kv.value)
        except RecordError as error:
            _log.warning("skipping the damaged access key %r: %s", kv.key, error)
            continue
        if not grant_ids.isdisjoint(key.grant_ids):
            found.append(key)
    return found
