"""Says in the reader's language what an error of the store means. Pure."""

import re
from typing import Final

from ops.console.drive_messages import translated
from ops.text.language import has_text, say

_PARTICULAR: Final = (
    ("ValidationError", re.compile(r"at '(user|group|role|policy)Name'"), "odd_name"),
    ("ValidationError", re.compile("ExpirationDate"), "odd_end"),
    ("LimitExceeded", re.compile("AccessKeysPerUser"), "many_keys"),
    ("LimitExceeded", re.compile("policy size .* exceeded for"), "many_grants"),
)
"""What some messages of a code mean, and the key of the text."""


def explained(code: str, message: str) -> str:
    """The store's own words are English, and stay where they say more."""
    for of_code, words, name in _PARTICULAR:
        if code == of_code and words.search(message):
            return say(f"errors.{name}")
    if code == "DriveChangeRefused":
        return translated(message)
    key = f"errors.{code}" if has_text(f"errors.{code}") else "errors.other"
    return say(key, message=message or code)
