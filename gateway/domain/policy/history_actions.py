"""The actions that read a bucket's history, and which statements may grant them.

AWS and MinIO have no such actions, so a policy can cover them by accident, through `NotAction` or a
wildcard. That must not reveal what the same statement withholds in the bucket itself.
"""

from functools import lru_cache
from typing import Final

from gateway.domain.policy.actions import S3_ACTIONS
from gateway.domain.policy.document import Statement
from gateway.domain.policy.wildcards import Pattern, resolve_no_variables

READ_OBJECT_HISTORY: Final = "s3:ReadObjectHistory"
READ_BUCKET_HISTORY: Final = "s3:ReadBucketHistory"
READ_BUCKET_CHANGES: Final = "s3:ReadBucketChanges"
HISTORY_ACTIONS: Final = frozenset({READ_OBJECT_HISTORY, READ_BUCKET_HISTORY, READ_BUCKET_CHANGES})

HISTORY_REQUIREMENTS: Final = {
    "s3:GetObject": (READ_OBJECT_HISTORY, "s3:GetObjectVersion"),
    "s3:GetObjectAttributes": (READ_OBJECT_HISTORY, "s3:GetObjectVersionAttributes"),
    "s3:GetObjectTagging": (READ_OBJECT_HISTORY, "s3:GetObjectVersionTagging"),
    "s3:ListBucket": (READ_BUCKET_HISTORY, "s3:ListBucketVersions"),
    "s3:GetBucketLocation": (READ_BUCKET_HISTORY,),
    READ_BUCKET_CHANGES: (READ_BUCKET_CHANGES, "s3:ListBucket", "s3:ListBucketVersions"),
}
"""Maps an S3 action to the history action that it needs, and actions that must not be denied."""

ORDINARY_READ_ACTIONS: Final = (
    frozenset(HISTORY_REQUIREMENTS).union(*HISTORY_REQUIREMENTS.values()) - HISTORY_ACTIONS
)
"""The ordinary S3 actions for reading and listing, which correspond to the history actions."""


def may_grant_history(statement: Statement, action: str) -> bool:
    """Return whether an Allow that matches a history action may grant access to bucket history.

    It needs a pattern that matches only history actions, or must allow all ordinary reads too.
    """
    is_negated = statement.negates_actions
    if all(statement.actions.matches(each) is not is_negated for each in ORDINARY_READ_ACTIONS):
        return True
    return not is_negated and any(
        pattern.matches(action, resolve_no_variables)
        and _matches_only_history_actions(pattern.text)
        for pattern in statement.actions
    )


@lru_cache(maxsize=256)
def _matches_only_history_actions(text: str) -> bool:
    pattern = Pattern(text, variables=False, ignore_case=True)
    others = S3_ACTIONS - HISTORY_ACTIONS
    return not any(pattern.matches(action, resolve_no_variables) for action in others)
