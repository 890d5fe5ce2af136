"""Says in the reader's language what an error of the store means. Pure."""

import re
from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from ops.admin.errors import Notice
from ops.text.language import has_text, say

_PARTICULAR: Final = (
    ("ValidationError", re.compile(r"at '(user|group|role|policy)Name'"), "invalid_name"),
    ("ValidationError", re.compile("ExpirationDate"), "invalid_expiration"),
    ("LimitExceeded", re.compile("AccessKeysPerUser"), "too_many_keys"),
    ("LimitExceeded", re.compile("policy size .* exceeded for"), "inline_policies_too_large"),
)
"""What some messages of a code mean, and the key of the text."""


def explained(code: str, message: str) -> str:
    """The store's own words are English, and stay where they say more."""
    for of_code, words, name in _PARTICULAR:
        if code == of_code and words.search(message):
            return say(f"errors.{name}")
    key = f"errors.{code}" if has_text(f"errors.{code}") else "errors.other"
    return say(key, message=message or code)


def notice_text(notice: Notice) -> str:
    """Translate a notice about drives by its code. Without a translation, return its English text."""
    try:
        return say(f"drive_notices.{notice.code}", **notice.values)
    except KeyError:
        return notice.message


def notices_in(document: Mapping[str, Any], name: str, english: Iterable[str]) -> list[Notice]:
    """Return a response's notices. Gateways of earlier releases send only the `english` texts."""
    if (notices := document.get(name)) is None:
        return [Notice("", text) for text in english if text]
    return msgspec.convert(notices if isinstance(notices, list) else [notices], list[Notice])
