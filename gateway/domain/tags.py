"""Rules for tag sets: number, length and characters. Parsing is elsewhere."""

import unicodedata
from collections.abc import Sequence
from typing import Final

Tags = tuple[tuple[str, str], ...]
"""(key, value) pairs."""

OBJECT_TAGS_MAX: Final = 10
BUCKET_TAGS_MAX: Final = 50
KEY_LENGTH_MAX: Final = 128
VALUE_LENGTH_MAX: Final = 256
"""Lengths are in UTF-16 code units. Source of all four limits: S3 User Guide, "Categorizing your
objects using tags" and "Using cost allocation S3 bucket tags".
"""
_PUNCTUATION: Final = frozenset("+-=._:/@")
_RESERVED_PREFIX: Final = "aws:"


class TagError(Exception):
    """A tag set is invalid. `reason` is sent to the client, and `key` names the offending tag."""

    def __init__(self, reason: str, key: str = "") -> None:
        super().__init__(reason)
        self.reason = reason
        self.key = key


class TooManyTags(TagError):
    """A tag set has too many tags, which AWS reports with a separate error code."""


def check_tags(tags: Sequence[tuple[str, str]], *, count_max: int) -> Tags:
    """Validate a tag set as S3 does, and return it sorted by key. Raises TagError."""
    if len(tags) > count_max:
        kind = "Object tags" if count_max == OBJECT_TAGS_MAX else "Bucket tag count"
        raise TooManyTags(f"{kind} cannot be greater than {count_max}")
    seen: set[str] = set()
    for key, value in tags:
        if not 1 <= _utf16_length(key) <= KEY_LENGTH_MAX or not _has_valid_characters(key):
            raise TagError("The TagKey you have provided is invalid", key)
        if _utf16_length(value) > VALUE_LENGTH_MAX or not _has_valid_characters(value):
            raise TagError("The TagValue you have provided is invalid", key)
        if key.lower().startswith(_RESERVED_PREFIX):
            raise TagError("System tags cannot be added/updated by requester", key)
        if key in seen:
            raise TagError("Cannot provide multiple Tags with the same key", key)
        seen.add(key)
    return tuple(sorted(tags))


def _utf16_length(text: str) -> int:
    return len(text) + sum(character > "\uffff" for character in text)


def _has_valid_characters(text: str) -> bool:
    """Return whether text has only letters, marks, digits, spaces and allowed punctuation."""
    return all(
        character.isalnum()
        or character in _PUNCTUATION
        or character.isspace()
        or unicodedata.category(character)[0] == "M"
        for character in text
    )
