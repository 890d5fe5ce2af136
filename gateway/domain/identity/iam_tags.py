"""Validates and updates the tags of IAM users, roles, policies and providers.

Tag keys of users and roles are case-insensitive but keep their case. Other tag keys are
case-sensitive. Source: IAM User Guide, "Tags for IAM resources".
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final

from gateway.domain.identity import iam
from gateway.domain.identity.iam import ROLE, USER, IamRefused, Kind, Refusal
from gateway.domain.tags import Tags

TAGS_MAX: Final = 50
TAG_KEY_LENGTH_MAX: Final = 128
TAG_VALUE_LENGTH_MAX: Final = 256
TAG_PATTERN: Final = re.compile(r"(?:[\w.:/=+@-]|(?![\t-\r\x1c-\x1f\x85])\s)*")
"""Letters, numbers, whitespace other than control characters, and some punctuation."""
_RESERVED_PREFIX: Final = "aws:"


def checked(kind: Kind, tags: Sequence[tuple[str, str]]) -> Tags:
    """Return a request's tags, rejecting duplicate and reserved keys with IamError
    (InvalidInput).
    """
    if len({_folded(kind, key) for key, _ in tags}) < len(tags):
        raise IamRefused(
            Refusal.INVALID_INPUT,
            "Duplicate tag keys found. Please note that Tag keys of users and roles are case "
            "insensitive.",
        )
    for key, _ in tags:
        if key.lower().startswith(_RESERVED_PREFIX):
            raise IamRefused(
                Refusal.INVALID_INPUT,
                "Tag keys that begin with aws: are reserved, and can be neither added nor changed.",
            )
    return tuple(tags)


def merged(kind: Kind, present: Tags, new: Tags) -> Tags:
    """Return `present` with the `new` tags added or replaced, sorted by key.

    Raises IamError (LimitExceeded).
    """
    tags = (*without(kind, present, (key for key, _ in new)), *new)
    if len(tags) > TAGS_MAX:
        raise iam.over_quota(f"TagsPer{kind.title}", TAGS_MAX)
    return tuple(sorted(tags))


def without(kind: Kind, present: Tags, keys: Iterable[str]) -> Tags:
    """Return `present` without the tags that have these keys. Unknown keys are ignored."""
    gone = {_folded(kind, key) for key in keys}
    return tuple(tag for tag in present if _folded(kind, tag[0]) not in gone)


def of_key(tags: Tags, key: str) -> tuple[str, ...] | None:
    """Return the values of the tag `key` for a policy condition, ignoring case, or None if
    absent.
    """
    return tuple(value for each, value in tags if each.lower() == key.lower()) or None


def _folded(kind: Kind, key: str) -> str:
    return key.lower() if kind in (USER, ROLE) else key
