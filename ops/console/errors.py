"""Translates the store's errors and notices into the user's language."""

import re
from typing import Final

from ops.admin.errors import Notice
from ops.text.language import has_translation, translate

_SPECIFIC_ERRORS: Final = (
    ("ValidationError", re.compile(r"at '(user|group|role|policy)Name'"), "invalid_name"),
    ("ValidationError", re.compile("ExpirationDate"), "invalid_expiration"),
    ("AccessDenied", re.compile("^An observer "), "observer"),
    ("AccessDenied", re.compile("root or an administrator may"), "administrators_only"),
    ("BucketNotEmpty", re.compile(" history"), "bucket_has_history"),
    ("QuotaExceeded", re.compile("^The history "), "history_limit"),
    ("InvalidInput", re.compile("not a valid bucket name"), "InvalidBucketName"),
    ("LimitExceeded", re.compile("AccessKeysPerUser"), "too_many_keys"),
    ("LimitExceeded", re.compile("policy size .* exceeded for"), "inline_policies_too_large"),
)
"""Errors that need a more specific text than their code gives: code, message pattern, text key.

These codes have several causes, which only the message distinguishes.
"""


def describe_error(code: str, message: str) -> str:
    """Return a localized description of an error code.

    Some descriptions include the store's English `message`, where it adds detail.
    """
    for error_code, pattern, name in _SPECIFIC_ERRORS:
        if code == error_code and pattern.search(message):
            return translate(f"errors.{name}")
    key = f"errors.{code}" if has_translation(f"errors.{code}") else "errors.other"
    return translate(key, message=message or code)


def notice_text(notice: Notice) -> str:
    """Translate a drive notice by its code, falling back to its English message."""
    try:
        return translate(f"drive_notices.{notice.code}", **notice.values)
    except KeyError:
        return notice.message
