"""Access control lists: canned ACLs, what each grant permits, and which lists are public.

Source: S3 User Guide, "Access control list (ACL) overview".
"""

from collections.abc import Iterable
from typing import Final

Grants = tuple[tuple[str, str], ...]
"""(grantee, permission) pairs in order. A grantee is a canonical id or one of GROUPS."""

ALL_USERS: Final = "AllUsers"
AUTHENTICATED_USERS: Final = "AuthenticatedUsers"
LOG_DELIVERY: Final = "LogDelivery"
GROUPS: Final = {
    ALL_USERS: "http://acs.amazonaws.com/groups/global/AllUsers",
    AUTHENTICATED_USERS: "http://acs.amazonaws.com/groups/global/AuthenticatedUsers",
    LOG_DELIVERY: "http://acs.amazonaws.com/groups/s3/LogDelivery",
}
GROUP_OF_URI: Final = {uri: group for group, uri in GROUPS.items()}
PUBLIC_GROUPS: Final = frozenset({ALL_USERS, AUTHENTICATED_USERS})

READ, WRITE, READ_ACP, WRITE_ACP = "READ", "WRITE", "READ_ACP", "WRITE_ACP"
FULL_CONTROL: Final = "FULL_CONTROL"
PERMISSIONS: Final = frozenset({READ, WRITE, READ_ACP, WRITE_ACP, FULL_CONTROL})
GRANTS_MAX = 100
"""The most grants in one ACL (S3 User Guide, "How is an access policy specified")."""

BUCKET_OWNER_FULL_CONTROL: Final = "bucket-owner-full-control"
_GROUP_GRANTS_BY_CANNED_ACL: Final[dict[str, Grants]] = {
    "private": (),
    "public-read": ((ALL_USERS, READ),),
    "public-read-write": ((ALL_USERS, READ), (ALL_USERS, WRITE)),
    "authenticated-read": ((AUTHENTICATED_USERS, READ),),
    "log-delivery-write": ((LOG_DELIVERY, WRITE), (LOG_DELIVERY, READ_ACP)),
    "aws-exec-read": (),
    "bucket-owner-read": (),
    BUCKET_OWNER_FULL_CONTROL: (),
}
CANNED_ACL_NAMES: Final = frozenset(_GROUP_GRANTS_BY_CANNED_ACL)
_BUCKET_OWNER_GRANTS: Final = {"bucket-owner-read": READ, BUCKET_OWNER_FULL_CONTROL: FULL_CONTROL}

_BUCKET_PERMISSION_BY_ACTION: Final = {
    "s3:ListBucket": READ,
    "s3:ListBucketVersions": READ,
    "s3:ListBucketMultipartUploads": READ,
    "s3:PutObject": WRITE,
    "s3:AbortMultipartUpload": WRITE,
    "s3:ListMultipartUploadParts": WRITE,
    "s3:DeleteObject": WRITE,
    "s3:GetBucketAcl": READ_ACP,
    "s3:PutBucketAcl": WRITE_ACP,
}
_OBJECT_PERMISSION_BY_ACTION: Final = {
    "s3:GetObject": READ,
    "s3:GetObjectVersion": READ,
    "s3:GetObjectAttributes": READ,
    "s3:GetObjectVersionAttributes": READ,
    "s3:GetObjectAcl": READ_ACP,
    "s3:GetObjectVersionAcl": READ_ACP,
    "s3:PutObjectAcl": WRITE_ACP,
    "s3:PutObjectVersionAcl": WRITE_ACP,
}
DELETE_ACTION: Final = "s3:DeleteObject"


def canned_grants(name: str, owner: str, bucket_owner: str, *, of_bucket: bool) -> Grants | None:
    """Return the grants of a canned ACL for these canonical ids, or None for a private ACL."""
    extra = _GROUP_GRANTS_BY_CANNED_ACL[name]
    permission = None if of_bucket else _BUCKET_OWNER_GRANTS.get(name)
    if permission is not None and owner != bucket_owner:
        return ((owner, FULL_CONTROL), (bucket_owner, permission))
    return (*extra, (owner, FULL_CONTROL)) if extra else None


def effective_grants(grants: Grants | None, owner: str) -> Grants:
    """Return an ACL's grants. An unset ACL gives the owner full control."""
    return ((owner, FULL_CONTROL),) if grants is None else grants


def acl_grants_permission(
    grants: Grants | None,
    *,
    owner: str,
    caller: str,
    permission: str,
    ignore_public: bool = False,
) -> bool:
    """Return whether an ACL gives `permission` to `caller`, a canonical id or "" if anonymous.

    Owners may always read and replace their ACLs.
    """
    if caller and caller == owner and permission in (READ_ACP, WRITE_ACP):
        return True
    for grantee, granted in effective_grants(grants, owner):
        if granted not in (permission, FULL_CONTROL):
            continue
        if grantee in PUBLIC_GROUPS:
            if not ignore_public and (caller or grantee == ALL_USERS):
                return True
        elif caller and grantee == caller:
            return True
    return False


def bucket_permission_for_action(action: str) -> str | None:
    """Return the bucket ACL permission that allows an action, or None if no ACL can allow it."""
    return _BUCKET_PERMISSION_BY_ACTION.get(action)


def object_permission_for_action(action: str) -> str | None:
    """Return the object ACL permission that allows an action, or None if no ACL can allow it."""
    return _OBJECT_PERMISSION_BY_ACTION.get(action)


def is_public(grants: Iterable[tuple[str, str]] | None) -> bool:
    """Return whether an ACL grants anything to all users or all authenticated users."""
    return any(grantee in PUBLIC_GROUPS for grantee, _ in grants or ())


def is_private(grants: Grants | None, owner: str) -> bool:
    """Return whether an ACL grants nothing beyond the owner's full control."""
    return grants is None or set(grants) <= {(owner, FULL_CONTROL)}
