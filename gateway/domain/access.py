"""Access decisions: combines policies, ACLs and public access blocks as AWS does.

Sources: IAM User Guide, "Policy evaluation logic"; S3 User Guide, "How Amazon S3 authorizes a
request" and "Blocking public access".
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from gateway.domain import acl
from gateway.domain.policy.access_request import AccessRequest, Caller
from gateway.domain.policy.document import Policy
from gateway.domain.policy.evaluation import SILENT, Evaluation, evaluate
from gateway.domain.policy.principals import Match
from gateway.domain.policy.public_access import is_public

ENFORCED: Final = "BucketOwnerEnforced"
PREFERRED: Final = "BucketOwnerPreferred"
OBJECT_WRITER: Final = "ObjectWriter"
OWNERSHIPS: Final = frozenset({ENFORCED, PREFERRED, OBJECT_WRITER})

_KEPT_FOR_ROOT: Final = frozenset(
    {"s3:GetBucketPolicy", "s3:PutBucketPolicy", "s3:DeleteBucketPolicy"}
)
"""The actions that a bucket policy cannot deny to the owning account's root, to prevent lockout."""

_OF_THEIR_OWNERS: Final = frozenset(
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

OF_OBJECTS: Final = _OF_THEIR_OWNERS | {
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


OPEN: Final = PublicAccessBlock()


@dataclass(frozen=True, slots=True)
class BucketRules:
    """A bucket's access control settings. `owner` is an account id."""

    owner: str
    policy: Policy | None = None
    ownership: str = ""
    grants: acl.Grants | None = None
    block: PublicAccessBlock = OPEN


@dataclass(frozen=True, slots=True)
class ObjectRules:
    """An object's owner and ACL."""

    owner: str
    grants: acl.Grants | None = None


def is_permitted(
    question: AccessRequest,
    bucket: BucketRules,
    existing: ObjectRules | None = None,
    identity: Sequence[Policy] = (),
    session: Policy | None = None,
) -> bool:
    """Return whether the identity policies, bucket policy and ACLs together allow a request.

    `existing` is the object concerned, or None if it is missing or irrelevant. `identity` holds the
    policies of a user or role. `session` is a session policy. A request outside it is allowed only
    if a bucket policy in the same account names the session's own ARN (IAM User Guide, "Session
    policies").
    """
    caller = question.caller
    narrowed = SILENT if session is None else evaluate((session,), question)
    if narrowed.denied:
        return False
    within = session is None or narrowed.allowed is not Match.NONE
    own = _of_identity(question, identity)
    if own.denied:
        return False
    policy = _of_bucket(question, bucket)
    if policy.denied:
        return False
    owner, granted = bucket.owner, policy.allowed
    lists_count = bucket.ownership != ENFORCED
    if (
        lists_count
        and existing is not None
        and existing.owner != owner
        and question.action in _OF_THEIR_OWNERS
    ):
        # The bucket's owner cannot grant access to another account's object.
        owner, granted = existing.owner, Match.NONE
    if not within:
        return granted is Match.SESSION and caller.account_id == owner
    if lists_count and granted < Match.DIRECT:
        granted = max(granted, _of_lists(question, bucket, existing))
    if caller.is_anonymous:
        return granted is not Match.NONE
    if caller.account_id == owner:
        return own.allowed is not Match.NONE or granted >= Match.DIRECT
    return own.allowed is not Match.NONE and granted is not Match.NONE


def is_denied(
    question: AccessRequest,
    bucket: BucketRules,
    identity: Sequence[Policy] = (),
    session: Policy | None = None,
) -> bool:
    """Return whether a policy explicitly denies the request, or the session policy excludes it."""
    if session is not None and not allows(session, question):
        return True
    return _of_identity(question, identity).denied or _of_bucket(question, bucket).denied


def allows(policy: Policy, question: AccessRequest) -> bool:
    """Return whether this policy alone allows the request."""
    said = evaluate((policy,), question)
    return not said.denied and said.allowed is not Match.NONE


def trusts_in_person(trust: Policy, question: AccessRequest) -> bool:
    """Return whether a trust policy allows the caller directly, not just through its account."""
    said = evaluate((trust,), question)
    return not said.denied and said.allowed >= Match.DIRECT


def may_by_identity(
    question: AccessRequest, identity: Sequence[Policy], session: Policy | None = None
) -> bool:
    """Return whether the caller's identity and session policies allow a request, as for IAM
    actions.
    """
    if session is not None and not allows(session, question):
        return False
    own = _of_identity(question, identity)
    return not own.denied and own.allowed is not Match.NONE


def may_assume(
    question: AccessRequest, trust: Policy, owner: str, identity: Sequence[Policy]
) -> bool:
    """Return whether the caller may assume a role of the account `owner`.

    The role must trust the caller. The caller's own policies must allow it too, unless the role is
    in the same account and names the caller directly. Source: IAM User Guide, "Policy evaluation
    logic" and "Cross-account policy evaluation".
    """
    own, trusted = _of_identity(question, identity), evaluate((trust,), question)
    if own.denied or trusted.denied or trusted.allowed is Match.NONE:
        return False
    if question.caller.account_id == owner and trusted.allowed >= Match.DIRECT:
        return True
    return own.allowed is not Match.NONE


def _of_identity(question: AccessRequest, identity: Sequence[Policy]) -> Evaluation:
    """Evaluate the caller's identity policies. Root needs none, and anonymous callers have none."""
    if question.caller.is_anonymous:
        return SILENT
    if question.caller.is_root:
        return Evaluation(False, Match.DIRECT)
    return evaluate(identity, question)


def _of_bucket(question: AccessRequest, bucket: BucketRules) -> Evaluation:
    if bucket.policy is None:
        return SILENT
    caller = question.caller
    said = evaluate((bucket.policy,), question)
    mine = caller.account_id == bucket.owner
    if said.denied and mine and caller.is_root and question.action in _KEPT_FOR_ROOT:
        return SILENT
    if (
        said.allowed
        and bucket.block.restrict_public_buckets
        and not mine
        and is_public(bucket.policy)
    ):
        return SILENT
    return said


def _of_lists(question: AccessRequest, bucket: BucketRules, existing: ObjectRules | None) -> Match:
    """Return how the bucket's or object's ACL grants the request to the caller."""
    caller, action = question.caller, question.action
    permission = acl.object_permission(action)
    if permission is not None:
        if existing is None:
            return Match.NONE
        return _granted(caller, existing.grants, existing.owner, permission, bucket.block)
    permission = acl.bucket_permission(action)
    if permission is None:
        return Match.NONE
    if (
        action == acl.DELETING
        and existing is not None
        and caller.account_id not in (existing.owner, bucket.owner)
    ):
        return Match.NONE  # WRITE allows deleting only one's own objects
    return _granted(caller, bucket.grants, bucket.owner, permission, bucket.block)


def _granted(
    caller: Caller, grants: acl.Grants | None, owner: str, permission: str, block: PublicAccessBlock
) -> Match:
    """Return how an ACL grants a permission to the caller.

    A grant to a public group is direct. A grant to an account leaves it to that account's policies.
    """
    account, ignore = caller.account_id, block.ignore_public_acls
    public = tuple(each for each in grants or () if each[0] in acl.PUBLIC_GROUPS)
    if public and acl.permits(
        public, owner="", caller=account, permission=permission, ignore_public=ignore
    ):
        return Match.DIRECT
    if acl.permits(grants, owner=owner, caller=account, permission=permission, ignore_public=True):
        return Match.ACCOUNT
    return Match.NONE
