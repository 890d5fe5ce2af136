"""Validates and updates the tags of IAM users, roles, policies and providers.

Tag keys of users and roles are case-insensitive but keep their case. Other tag keys are
case-sensitive. Source: IAM User Guide, "Tags for IAM resources".
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final

from gateway.domain.identity import iam
from gateway.domain.identity.iam import ROLE, USER, EntityKind, IamError, IamErrorCode
from gateway.domain.tags import Tags

TAGS_MAX: Final = 50
TAG_KEY_LENGTH_MAX: Final = 128
TAG_VALUE_LENGTH_MAX: Final = 256
TAG_PATTERN: Final = re.compile(r"(?:[\w.:/=+@-]|(?![\t-\r\x1c-\x1f\x85])\s)*")
"""Letters, numbers, whitespace other than control characters, and some punctuation."""
_RESERVED_PREFIX: Final = "aws:"


def validate_tags(kind: EntityKind, tags: Sequence[tuple[str, str]]) -> Tags:
    """Return a request's tags. Raises IamError (InvalidInput) for duplicate or reserved keys."""
    if len({_normalize_key(kind, key) for key, _ in tags}) < len(tags):
        raise IamError(
            IamErrorCode.INVALID_INPUT,
            "Duplicate tag keys found. Please note that Tag keys of users and roles are case "
            "insensitive.",
        )
    for key, _ in tags:
        if key.lower().startswith(_RESERVED_PREFIX):
            raise IamError(
                IamErrorCode.INVALID_INPUT,
                "Tag keys that begin with aws: are reserved, and can be neither added nor changed.",
            )
    return tuple(tags)


def merge_tags(kind: EntityKind, present: Tags, new: Tags) -> Tags:
    """Return `present` with the `new` tags added or replaced, sorted by key.

    Raises IamError (LimitExceeded).
    """
    tags = (*remove_tags(kind, present, (key for key, _ in new)), *new)
    if len(tags) > TAGS_MAX:
        raise iam.limit_exceeded_error(f"TagsPer{kind.title}", TAGS_MAX)
    return tuple(sorted(tags))


def remove_tags(kind: EntityKind, present: Tags, keys: Iterable[str]) -> Tags:
    """Return `present` without the tags that have these keys. Unknown keys are ignored."""
    removed = {_normalize_key(kind, key) for key in keys}
    return tuple(tag for tag in present if _normalize_key(kind, tag[0]) not in removed)


def tag_values(tags: Tags, key: str) -> tuple[str, ...] | None:
    """Return the values of a tag for a policy condition, ignoring key case, or None if absent."""
    return tuple(value for each, value in tags if each.lower() == key.lower()) or None


def _normalize_key(kind: EntityKind, key: str) -> str:
    return key.lower() if kind in (USER, ROLE) else key
