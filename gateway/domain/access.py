"""Access decisions: combines policies, ACLs and public access blocks as AWS does.

Sources: IAM User Guide, "Policy evaluation logic"; S3 User Guide, "How Amazon S3 authorizes a
request" and "Blocking public access".
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from gateway.domain import acl
from gateway.domain.policy.access_request import AccessRequest, PolicyCaller
from gateway.domain.policy.document import Policy
from gateway.domain.policy.evaluation import NO_MATCH, PolicyEvaluation, evaluate
from gateway.domain.policy.principals import PrincipalMatch
from gateway.domain.policy.public_access import is_public

BUCKET_OWNER_ENFORCED: Final = "BucketOwnerEnforced"
BUCKET_OWNER_PREFERRED: Final = "BucketOwnerPreferred"
OBJECT_WRITER: Final = "ObjectWriter"
OWNERSHIPS: Final = frozenset({BUCKET_OWNER_ENFORCED, BUCKET_OWNER_PREFERRED, OBJECT_WRITER})

_ROOT_LOCKOUT_EXEMPT_ACTIONS: Final = frozenset(
    {"s3:GetBucketPolicy", "s3:PutBucketPolicy", "s3:DeleteBucketPolicy"}
)
"""The actions that a bucket policy cannot deny to the owning account's root, to prevent lockout."""

_OBJECT_OWNER_ACTIONS: Final = frozenset(
    {
        *("s3:GetObject", "s3:GetObjectVersion", "s3:GetObjectAcl", "s3:GetObjectVersionAcl"),
        *("s3:GetObjectAttributes", "s3:GetObjectVersionAttributes", "s3:PutObjectAcl"),
        *("s3:PutObjectVersionAcl", "s3:GetObjectTorrent", "s3:GetObjectVersionTorrent"),
    }
)
"""The actions that an object's owner controls.

The bucket's owner controls all others: writing and deleting objects, their locks, and their tags
(S3 API Reference, "GetObjectTagging").
"""

EXISTING_OBJECT_ACTIONS: Final = _OBJECT_OWNER_ACTIONS | {
    *("s3:GetObjectTagging", "s3:GetObjectVersionTagging", "s3:PutObjectTagging"),
    *("s3:PutObjectVersionTagging", "s3:DeleteObjectTagging", "s3:DeleteObjectVersionTagging"),
    *("s3:GetObjectRetention", "s3:PutObjectRetention", "s3:GetObjectLegalHold"),
    *("s3:PutObjectLegalHold", "s3:RestoreObject", "s3:UpdateObjectEncryption"),
}
"""The actions that operate on an existing object."""


class PublicAccessBlock(NamedTuple):
    """A bucket's four Block Public Access settings, which are all off by default."""

    block_public_acls: bool = False
    ignore_public_acls: bool = False
    block_public_policy: bool = False
    restrict_public_buckets: bool = False


NO_PUBLIC_ACCESS_BLOCK: Final = PublicAccessBlock()


class BucketAccessRules(msgspec.Struct, frozen=True):
    """A bucket's access control settings. `owner` is an account id.

    `is_history` is true if the request reads the bucket's history (see `history_access`).
    """

    owner: str
    policy: Policy | None = None
    ownership: str = ""
    grants: acl.Grants | None = None
    block: PublicAccessBlock = NO_PUBLIC_ACCESS_BLOCK
    is_history: bool = False


class ObjectAccessRules(msgspec.Struct, frozen=True):
    """An object's owner and ACL."""

    owner: str
    grants: acl.Grants | None = None


def is_permitted(
    request: AccessRequest,
    bucket: BucketAccessRules,
    existing: ObjectAccessRules | None = None,
    identity: Sequence[Policy] = (),
    session: Policy | None = None,
) -> bool:
    """Return whether the identity policies, bucket policy and ACLs together allow a request.

    `existing` is the object concerned, or None if it is missing or irrelevant. `identity` holds the
    policies of a user or role. `session` is a session policy. A request outside it is allowed only
    if a bucket policy in the same account names the session's own ARN (IAM User Guide, "Session
    policies").
    """
    caller = request.caller
    session_result = NO_MATCH if session is None else evaluate((session,), request)
    if session_result.denied:
        return False
    within = session is None or session_result.allowed is not PrincipalMatch.NONE
    own = _evaluate_identity(request, identity)
    if own.denied:
        return False
    policy = _evaluate_bucket_policy(request, bucket)
    if policy.denied:
        return False
    owner, granted = bucket.owner, policy.allowed
    acls_enabled = bucket.ownership != BUCKET_OWNER_ENFORCED
    if (
        acls_enabled
        and existing is not None
        and existing.owner != owner
        and request.action in _OBJECT_OWNER_ACTIONS
    ):
        # The bucket's owner cannot grant access to another account's object.
        owner, granted = existing.owner, PrincipalMatch.NONE
    if not within:
        return granted is PrincipalMatch.SESSION and caller.account_id == owner
    if caller.account_id == owner and own.allowed is not PrincipalMatch.NONE:
        return True
    if acls_enabled and granted < PrincipalMatch.DIRECT:
        granted = max(granted, _evaluate_acls(request, bucket, existing))
    if caller.is_anonymous:
        return granted is not PrincipalMatch.NONE
    if caller.account_id == owner:
        return granted >= PrincipalMatch.DIRECT
    return own.allowed is not PrincipalMatch.NONE and granted is not PrincipalMatch.NONE


def is_denied(
    request: AccessRequest,
    bucket: BucketAccessRules,
    identity: Sequence[Policy] = (),
    session: Policy | None = None,
) -> bool:
    """Return whether a policy explicitly denies the request, or the session policy excludes it."""
    if session is not None and not allows(session, request):
        return True
    return (
        _evaluate_identity(request, identity).denied
        or _evaluate_bucket_policy(request, bucket).denied
    )


def allows(policy: Policy, request: AccessRequest) -> bool:
    """Return whether this policy alone allows the request."""
    result = evaluate((policy,), request)
    return not result.denied and result.allowed is not PrincipalMatch.NONE


def is_caller_trusted_directly(trust: Policy, request: AccessRequest) -> bool:
    """Return whether a trust policy allows the caller directly, not just through its account."""
    result = evaluate((trust,), request)
    return not result.denied and result.allowed >= PrincipalMatch.DIRECT


def is_allowed_by_identity(
    request: AccessRequest, identity: Sequence[Policy], session: Policy | None = None
) -> bool:
    """Return whether the caller's identity and session policies alone allow a request."""
    if session is not None and not allows(session, request):
        return False
    own = _evaluate_identity(request, identity)
    return not own.denied and own.allowed is not PrincipalMatch.NONE


def may_assume_role(
    request: AccessRequest, trust: Policy, owner: str, identity: Sequence[Policy]
) -> bool:
    """Return whether the caller may assume a role of the account `owner`.

    The role must trust the caller. The caller's own policies must allow it too, unless the role is
    in the same account and names the caller directly. Source: IAM User Guide, "Policy evaluation
    logic" and "Cross-account policy evaluation".
    """
    own, trusted = _evaluate_identity(request, identity), evaluate((trust,), request)
    if own.denied or trusted.denied or trusted.allowed is PrincipalMatch.NONE:
        return False
    if request.caller.account_id == owner and trusted.allowed >= PrincipalMatch.DIRECT:
        return True
    return own.allowed is not PrincipalMatch.NONE


def _evaluate_identity(request: AccessRequest, identity: Sequence[Policy]) -> PolicyEvaluation:
    """Evaluate the caller's identity policies. Root needs none, and anonymous callers have none."""
    if request.caller.is_anonymous:
        return NO_MATCH
    if request.caller.is_root:
        return PolicyEvaluation(False, PrincipalMatch.DIRECT)
    return evaluate(identity, request)


def _evaluate_bucket_policy(request: AccessRequest, bucket: BucketAccessRules) -> PolicyEvaluation:
    if bucket.policy is None:
        return NO_MATCH
    caller = request.caller
    result = evaluate((bucket.policy,), request)
    same_account = caller.account_id == bucket.owner
    if (
        result.denied
        and same_account
        and caller.is_root
        and request.action in _ROOT_LOCKOUT_EXEMPT_ACTIONS
    ):
        return NO_MATCH
    if (
        result.allowed
        and bucket.block.restrict_public_buckets
        and not same_account
        and is_public(bucket.policy)
    ):
        return NO_MATCH
    return result


def _evaluate_acls(
    request: AccessRequest, bucket: BucketAccessRules, existing: ObjectAccessRules | None
) -> PrincipalMatch:
    """Return whether the ACLs allow the caller directly, through its account, or not at all."""
    caller, action = request.caller, request.action
    permission = acl.object_permission_for_action(action)
    if permission is not None:
        if existing is None:
            return PrincipalMatch.NONE
        return _match_acl(caller, existing.grants, existing.owner, permission, bucket.block)
    permission = acl.bucket_permission_for_action(action)
    if permission is None:
        return PrincipalMatch.NONE
    if (
        action == acl.DELETE_ACTION
        and existing is not None
        and caller.account_id not in (existing.owner, bucket.owner)
    ):
        return PrincipalMatch.NONE  # WRITE allows deleting only one's own objects
    return _match_acl(caller, bucket.grants, bucket.owner, permission, bucket.block)


def _match_acl(
    caller: PolicyCaller,
    grants: acl.Grants | None,
    owner: str,
    permission: str,
    block: PublicAccessBlock,
) -> PrincipalMatch:
    """Return how an ACL grants a permission to the caller.

    A grant to a public group is direct. A grant to an account leaves it to that account's policies.
    """
    account, ignore = caller.account_id, block.ignore_public_acls
    public = tuple(each for each in grants or () if each[0] in acl.PUBLIC_GROUPS)
    if public and acl.acl_grants_permission(
        public, owner="", caller=account, permission=permission, ignore_public=ignore
    ):
        return PrincipalMatch.DIRECT
    if acl.acl_grants_permission(
        grants, owner=owner, caller=account, permission=permission, ignore_public=True
    ):
        return PrincipalMatch.ACCOUNT
    return PrincipalMatch.NONE
