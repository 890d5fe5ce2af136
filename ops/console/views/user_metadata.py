"""Decodes the user metadata in S3 responses for display."""

import contextlib
import re
from email.errors import MessageError
from email.header import decode_header, make_header
from typing import Final

_ENCODED_WORDS: Final = re.compile(
    r"(?:=\?(?:utf-8|iso-8859-\d+)\?[bq]\?[^? ]+\?= *)+", re.IGNORECASE
)


def decode_metadata(value: str) -> str:
    """Decode RFC 2047 encoded words, and then UTF-8 that was stored as Latin-1.

    This is lossy, so never store the result. A step that fails leaves the text unchanged.
    """
    if _ENCODED_WORDS.fullmatch(value):
        with contextlib.suppress(MessageError, LookupError, ValueError):
            value = str(make_header(decode_header(value))) or value
    with contextlib.suppress(UnicodeError):
        value = value.encode("latin-1").decode()
    return value
