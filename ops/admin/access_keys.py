"""Describes an access key for somebody who knows only its ID: owner, last use and creations."""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from gateway.domain.identity.access_keys import ACCESS_KEY_PATTERN
from gateway.metadata import keys
from gateway.metadata.identities.admin_grants import read_admin_grants
from gateway.metadata.identities.key_revocation import (
    TracedKey,
    is_store_root_key,
    iter_created_keys,
    read_keys,
    read_owner_arns,
)
from gateway.metadata.identities.key_uses import read_key_uses
from gateway.metadata.identities.records import RevocationsRecord, read_records
from gateway.metadata.records import AccessKeyRecord
from gateway.metadata.store import Metadata
from ops.admin.administrators import AdministratorView, describe_grants
from placement.cluster_map import NEWEST_FORMAT

CREATED_KEYS_LISTED_MAX: Final = 1000


class AccessKeyView(msgspec.Struct, frozen=True, kw_only=True):
    """An access key. `status` is active, expired, disabled, revoked or deleted.

    `owner` is an ARN. It and `created_by` are empty, and times are null, if nothing is recorded.
    """

    access_key: str
    status: str
    owner: str
    is_store_root: bool
    created_ms: int | None
    created_by: str
    last_used_ms: int | None
    sessions_ended_ms: int | None


class AccessKeyReport(msgspec.Struct, frozen=True):
    """An access key with the keys and grants that came from it, directly or indirectly.

    `caveats` are codes for what the report or a revocation does not cover.
    """

    key: AccessKeyView
    created_keys: list[AccessKeyView]
    created_grants: list[AdministratorView]
    caveats: list[str]

    @property
    def is_known(self) -> bool:
        """Whether anything shows that the key has ever existed."""
        key = self.key
        traces = (key.owner, key.sessions_ended_ms, self.created_keys, self.created_grants)
        return key.status != "deleted" or any(traces)


async def report_key(metadata: Metadata, access_key: str, stored_format: int) -> AccessKeyReport:
    traced: list[TracedKey] = []
    async for batch in iter_created_keys(metadata.metastore, access_key):
        traced += batch
        if len(traced) > CREATED_KEYS_LISTED_MAX:
            break
    listed = (each.access_key for each in traced[:CREATED_KEYS_LISTED_MAX])
    ids = list(dict.fromkeys((access_key, *listed)))
    key, *created = await _describe_keys(metadata, ids)
    grants = (await read_admin_grants(metadata.metastore)).grants
    is_replaced = any(each.created_by not in ("", *ids) for each in created)
    caveats = {
        "store_root": key.is_store_root,
        "truncated": len(traced) > CREATED_KEYS_LISTED_MAX,
        "replaced": is_replaced,
        "upgrade_unfinished": stored_format < NEWEST_FORMAT,
        "earlier_releases": not key.created_by or stored_format < NEWEST_FORMAT,
        "other_changes": True,
    }
    return AccessKeyReport(
        key,
        created,
        await describe_grants(metadata, [each for each in grants if each.granted_by in ids]),
        [code for code, applies in caveats.items() if applies],
    )


async def read_owners(metadata: Metadata, requesters: Iterable[str]) -> dict[str, str]:
    """Return the latest owner's ARN, or "", for each requester that is an access key."""
    ids = sorted(filter(ACCESS_KEY_PATTERN.fullmatch, set(requesters)))
    return {each.access_key: each.owner for each in await _describe_keys(metadata, ids)}


def short_owner(arn: str) -> str:
    """Shorten an ARN to `user/NAME` or `root`, after the account's ID unless that is root's."""
    return arn.removeprefix("arn:aws:iam::").removeprefix(f"{keys.ROOT_ACCOUNT_ID}:")


async def _describe_keys(metadata: Metadata, ids: Sequence[str]) -> list[AccessKeyView]:
    metastore, now_ms = metadata.metastore, metadata.credentials.now_ms()
    records = await read_keys(metastore, ids)
    uses = await read_key_uses(metastore, ids)
    revocations = await read_records(
        metastore, RevocationsRecord, [keys.key_revocations(each) for each in ids]
    )
    owners = {(each.account_id, each.user_id) for each in records if each is not None}
    arns = await read_owner_arns(metastore, sorted(owners))
    views = []
    for access_key, key, use, revoked in zip(ids, records, uses, revocations, strict=True):
        last_owner = use.owner_arn if use else ""
        views.append(
            AccessKeyView(
                access_key=access_key,
                status=_key_status(key, now_ms),
                owner=arns.get((key.account_id, key.user_id), "") if key else last_owner,
                is_store_root=key is not None and is_store_root_key(key),
                created_ms=key.created_ms if key else None,
                created_by=key.created_by if key else "",
                last_used_ms=use.used_ms if use and use.may_be_of(key) else None,
                sessions_ended_ms=revoked.last_ms if revoked else None,
            )
        )
    return views


def _key_status(key: AccessKeyRecord | None, now_ms: int) -> str:
    if key is None:
        return "deleted"
    if not key.is_active:
        return "revoked" if key.is_revoked else "disabled"
    return "expired" if 0 < key.expires_ms <= now_ms else "active"
