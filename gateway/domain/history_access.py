"""Access decisions for a bucket's history: its snapshots, its earlier states and its change feed.

History contains objects that were deleted or replaced, possibly because they should never have been
readable. It therefore has its own policy actions, which ACLs and public statements never grant.
Their names begin with "Read", so that policies that allow `s3:Get*` and `s3:List*` do not include
them, and `policy.history_actions` limits other wildcards. A statement that denies the equivalent
request on the bucket itself denies the history too.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from gateway.domain.access import (
    BUCKET_OWNER_ENFORCED,
    BucketAccessRules,
    ObjectAccessRules,
    is_permitted,
)
from gateway.domain.policy.access_request import AccessRequest
from gateway.domain.policy.document import Policy
from gateway.domain.policy.evaluation import evaluate
from gateway.domain.policy.history_actions import HISTORY_REQUIREMENTS
from gateway.domain.policy.public_access import without_public_statements


def is_history_permitted(
    request: AccessRequest,
    bucket: BucketAccessRules,
    existing: ObjectAccessRules | None = None,
    identity: Sequence[Policy] = (),
    session: Policy | None = None,
) -> bool:
    """Return whether a request may read the bucket's history. See `is_permitted` for the arguments.

    `request` has the action and resource that the same request would have on the bucket itself.
    """
    if request.caller.is_anonymous or request.action not in HISTORY_REQUIREMENTS:
        return False
    required, *related = HISTORY_REQUIREMENTS[request.action]
    policies = [each for each in (*identity, session, bucket.policy) if each is not None]
    for action in (request.action, *related):
        if evaluate(policies, replace(request, action=action)).denied:
            return False
    if (
        existing is not None
        and existing.owner != bucket.owner
        and bucket.ownership != BUCKET_OWNER_ENFORCED
        and request.action != "s3:GetObjectTagging"
        and not is_permitted(request, bucket, existing, identity, session)
    ):
        return False  # the bucket's owner cannot grant access to another account's object
    if bucket.policy is not None:
        bucket = replace(bucket, policy=without_public_statements(bucket.policy))
    return is_permitted(replace(request, action=required), bucket, None, identity, session)
