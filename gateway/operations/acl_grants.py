"""Parses, resolves and renders ACLs, and determines the owner and grants of new objects."""

import re
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Final, NamedTuple, Protocol

from gateway.access.authorization import ANONYMOUS, access_denied, object_owner
from gateway.context import Context
from gateway.domain import acl
from gateway.domain.access import BUCKET_OWNER_ENFORCED, BUCKET_OWNER_PREFERRED
from gateway.metadata.entries import BucketEntry
from gateway.s3.dialect import Dialect
from gateway.s3.documents.access import BY_EMAIL, CANONICAL_USER, GROUP, XSI, RequestedGrant
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument, invalid_request
from gateway.s3.message import Principal
from gateway.s3.xml import element

CANNED_HEADER: Final = "x-amz-acl"
GRANT_HEADERS: Final = {
    "x-amz-grant-read": acl.READ,
    "x-amz-grant-write": acl.WRITE,
    "x-amz-grant-read-acp": acl.READ_ACP,
    "x-amz-grant-write-acp": acl.WRITE_ACP,
    "x-amz-grant-full-control": acl.FULL_CONTROL,
}
"""Maps each grant header to its permission, in the order in which the grants are listed."""
_ALL_HEADERS: Final = frozenset({CANNED_HEADER, *GRANT_HEADERS})
_GRANTEE: Final = re.compile(
    r'\s*(id|emailAddress|uri)\s*=\s*(?:"([^"]*)"|([^",\s]+))\s*', re.IGNORECASE
)
_GRANTEE_KINDS: Final = {"id": CANONICAL_USER, "emailaddress": BY_EMAIL, "uri": GROUP}


class RequestedAcl(NamedTuple):
    """The ACL that a request specifies: either a canned ACL or explicit grants."""

    canned: str | None
    grants: tuple[RequestedGrant, ...] = ()


class ObjectOwnership(NamedTuple):
    """The owner (an account ID) and the ACL of an object."""

    owner: str
    grants: acl.Grants | None


def parse_acl_headers(
    headers: Mapping[str, str], query: Mapping[str, str] = {}
) -> RequestedAcl | None:
    """Parse the ACL headers, which a presigned request may carry in its query.

    Return None if there are none. Raises InvalidArgument or InvalidRequest.
    """
    values: Mapping[str, str] = headers
    if _ALL_HEADERS.isdisjoint(headers):
        if not query or _ALL_HEADERS.isdisjoint(query):
            return None
        values = query
    canned = values.get(CANNED_HEADER)
    grants = tuple(
        grant
        for name, permission in GRANT_HEADERS.items()
        if name in values
        for grant in _parse_grant_header(name, values[name], permission)
    )
    if canned is None:
        return RequestedAcl(None, grants)
    if grants:
        raise invalid_request("Specifying both Canned ACLs and Header Grants is not allowed")
    if canned not in acl.CANNED_ACL_NAMES:
        raise invalid_argument(CANNED_HEADER, canned, "The canned ACL is not valid.")
    return RequestedAcl(canned)


def _parse_grant_header(name: str, text: str, permission: str) -> list[RequestedGrant]:
    grants: list[RequestedGrant] = []
    position = 0
    while position < len(text):
        match = _GRANTEE.match(text, position)
        if match is None or (match.end() < len(text) and text[match.end()] != ","):
            raise invalid_argument(name, text, "Argument format not recognized")
        value = match[2] if match[2] is not None else match[3]
        grants.append(RequestedGrant(_GRANTEE_KINDS[match[1].lower()], value, permission))
        position = match.end() + 1
    return grants


async def resolve_acl(
    context: Context, requested: RequestedAcl, *, owner: str, bucket_owner: str, of_bucket: bool
) -> acl.Grants | None:
    """Convert a requested ACL to the grants to store.

    Raises InvalidArgument, UnresolvableGrantByEmailAddress or MalformedACLError.
    """
    if requested.canned is not None:
        return acl.canned_grants(requested.canned, owner, bucket_owner, of_bucket=of_bucket)
    return await resolve_grants(context, requested.grants)


async def resolve_grants(context: Context, requested: Sequence[RequestedGrant]) -> acl.Grants:
    """Resolve each grantee to an account ID or a group, dropping duplicate grants.

    Raises InvalidArgument, UnresolvableGrantByEmailAddress or MalformedACLError.
    """
    if len(requested) > acl.GRANTS_MAX:
        raise S3Error(ErrorCode.MALFORMED_ACL)
    grants: list[tuple[str, str]] = []
    for grant in requested:
        if grant.permission not in acl.PERMISSIONS:
            raise S3Error(ErrorCode.MALFORMED_ACL)
        resolved = (await _resolve_grantee(context, grant), grant.permission)
        if resolved not in grants:
            grants.append(resolved)
    return tuple(grants)


async def _resolve_grantee(context: Context, grant: RequestedGrant) -> str:
    accounts = context.metadata.accounts
    if grant.kind == GROUP:
        group = acl.GROUP_OF_URI.get(grant.value)
        if group is None:
            raise invalid_argument("uri", grant.value, "Invalid group uri")
        return group
    if grant.kind == BY_EMAIL:
        account_id = await accounts.find_id_by_email(grant.value)
        if account_id is None:
            raise S3Error(ErrorCode.UNRESOLVABLE_GRANT_BY_EMAIL)
        return account_id
    account_id = await accounts.find_id_by_canonical_id(grant.value)
    if account_id is None:
        raise invalid_argument("CanonicalUser/ID", grant.value, "Invalid id")
    return account_id


def default_ownership(entry: BucketEntry, principal: Principal) -> ObjectOwnership:
    """Return the owner and default ACL of a new object whose request specifies no ACL.

    Source: S3 User Guide, "Controlling ownership of objects".
    """
    record = entry.record
    return _ownership_without_acl(
        record.owner
        if record.ownership == BUCKET_OWNER_ENFORCED
        else object_owner(principal.account_id, record.owner)
    )


@lru_cache(maxsize=4096)
def _ownership_without_acl(owner: str) -> ObjectOwnership:
    return ObjectOwnership(owner, None)


async def new_object_ownership(
    context: Context, entry: BucketEntry, principal: Principal, requested: RequestedAcl | None
) -> ObjectOwnership:
    """Return the owner and ACL of a new object, following the bucket's ownership controls.

    Raises AccessControlListNotSupported, AccessDenied for a blocked public ACL, or an error from
    `resolve_acl`.
    """
    if requested is None:
        return default_ownership(entry, principal)
    record = entry.record
    if record.ownership == BUCKET_OWNER_ENFORCED:
        if not await _is_bucket_owner_full_control(context, requested, record.owner):
            raise S3Error(ErrorCode.ACL_NOT_SUPPORTED)
        return ObjectOwnership(record.owner, None)
    owner = object_owner(principal.account_id, record.owner)
    if (
        record.ownership == BUCKET_OWNER_PREFERRED
        and requested.canned == acl.BUCKET_OWNER_FULL_CONTROL
    ):
        return ObjectOwnership(record.owner, None)
    grants = await resolve_acl(
        context, requested, owner=owner, bucket_owner=record.owner, of_bucket=False
    )
    reject_blocked_public_acl(entry, grants)
    return ObjectOwnership(owner, grants)


async def _is_bucket_owner_full_control(
    context: Context, requested: RequestedAcl, owner: str
) -> bool:
    if requested.canned is not None:
        return requested.canned == acl.BUCKET_OWNER_FULL_CONTROL
    return await resolve_grants(context, requested.grants) == ((owner, acl.FULL_CONTROL),)


def reject_blocked_public_acl(entry: BucketEntry, grants: acl.Grants | None) -> None:
    """Raise AccessDenied if the ACL is public and the bucket has BlockPublicAcls enabled."""
    block = entry.record.public_access_block
    if block is not None and block[0] and acl.is_public(grants):
        raise access_denied()


# Rendering


class AccountDisplay(NamedTuple):
    """An account's canonical ID and display name, as shown in ACLs and listings."""

    canonical_id: str
    name: str


async def look_up_accounts(
    context: Context, account_ids: Iterable[str], caller: Principal
) -> dict[str, AccountDisplay]:
    """Look up the canonical ID and display name of each account ID.

    A deleted account is shown by its account ID. The caller's own account needs no read.
    """
    other_ids = sorted(set(account_ids) - {caller.account_id})
    records = await context.metadata.accounts.get_many(other_ids)
    accounts = {
        account_id: AccountDisplay(record.canonical_id, record.name)
        if record
        else AccountDisplay(account_id, "")
        for account_id, record in zip(other_ids, records, strict=True)
    }
    accounts[caller.account_id] = AccountDisplay(caller.canonical_id, caller.name)
    if ANONYMOUS.account_id in accounts:
        accounts[ANONYMOUS.account_id] = AccountDisplay(ANONYMOUS.canonical_id, ANONYMOUS.name)
    return accounts


def account_element(name: str, account: AccountDisplay) -> str:
    """Render an account as an `<Owner>` or `<Initiator>` element."""
    return (
        f"<{name}>{element('ID', account.canonical_id)}"
        f"{element('DisplayName', account.name)}</{name}>"
    )


def acl_elements(
    owner: str, grants: acl.Grants | None, accounts: Mapping[str, AccountDisplay], dialect: Dialect
) -> list[str]:
    """Render the child elements of an AccessControlPolicy, with group grants first."""
    effective = acl.effective_grants(grants, owner)
    ordered = sorted(effective, key=lambda grant: grant[0] not in acl.GROUPS)
    lines = [
        _grant_element(grantee, permission, accounts, dialect) for grantee, permission in ordered
    ]
    return [
        account_element("Owner", accounts[owner]),
        f"<AccessControlList>{''.join(lines)}</AccessControlList>",
    ]


def _grant_element(
    grantee: str, permission: str, accounts: Mapping[str, AccountDisplay], dialect: Dialect
) -> str:
    uri = acl.GROUPS.get(grantee)
    if uri is None:
        account = accounts[grantee]
        kind = CANONICAL_USER
        inside = element("ID", account.canonical_id) + element("DisplayName", account.name)
    else:
        kind, inside = GROUP, element("URI", uri)
    if dialect.adds_grantee_types:
        inside += element("Type", kind)
    return (
        f'<Grant><Grantee xmlns:xsi="{XSI}" xsi:type="{kind}">{inside}</Grantee>'
        f"<Permission>{permission}</Permission></Grant>"
    )


class OwnedRecord(Protocol):
    """A record in a listing that has an owner."""

    @property
    def owner(self) -> str:
        """The owner's account ID."""
        ...


async def owner_elements(
    context: Context, entry: BucketEntry, records: Sequence[OwnedRecord], principal: Principal
) -> dict[str, str]:
    """Return the rendered `<Owner>` element for each owner account ID in the records."""
    owner_ids = {record.owner for record in records}
    bucket_owner = entry.record.owner
    # With ACLs disabled, the bucket owner owns every object.
    effective_owners = {
        each: bucket_owner if entry.record.ownership == BUCKET_OWNER_ENFORCED else each
        for each in owner_ids
    }
    accounts = await look_up_accounts(context, effective_owners.values(), principal)
    return {each: account_element("Owner", accounts[effective_owners[each]]) for each in owner_ids}
