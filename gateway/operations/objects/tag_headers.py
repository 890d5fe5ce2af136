"""The x-amz-tagging and x-amz-tagging-directive headers."""

import re
from typing import Final
from urllib.parse import unquote_plus

from gateway.domain.tags import OBJECT_TAGS_MAX, Tags, check_tags
from gateway.s3.errors import S3Error, invalid_argument
from gateway.s3.message import S3Request

TAGGING: Final = "x-amz-tagging"
_DIRECTIVE: Final = "x-amz-tagging-directive"
_BROKEN_ESCAPE: Final = re.compile("%(?![0-9A-Fa-f]{2})")


def parse_tagging_header(request: S3Request) -> Tags:
    """Parse and validate the tags in the x-amz-tagging header."""
    text = request.get_header(TAGGING)
    return check_tags(_parse_tags(text), count_max=OBJECT_TAGS_MAX) if text else ()


def _parse_tags(text: str) -> Tags:
    """Parse percent-encoded `key=value&key=value` tags.

    Empty entries are skipped, because some clients leave a trailing `&`.
    """
    tags: list[tuple[str, str]] = []
    for pair in text.split("&"):
        if not pair:
            continue
        key, _, value = pair.partition("=")
        tags.append((_decode_component(key, text), _decode_component(value, text)))
    if len({key for key, _ in tags}) < len(tags):
        raise _malformed_tagging(text)
    return tuple(tags)


def _decode_component(text: str, whole: str) -> str:
    if _BROKEN_ESCAPE.search(text) is not None:
        raise _malformed_tagging(whole)
    try:
        # Headers are decoded as latin-1, so first recover any unescaped UTF-8.
        return unquote_plus(text.encode("latin-1").decode("utf-8"), errors="strict")
    except UnicodeError:
        raise _malformed_tagging(whole) from None


def _malformed_tagging(text: str) -> S3Error:
    return invalid_argument(
        TAGGING,
        text,
        "The header 'x-amz-tagging' shall be encoded as UTF-8 then URLEncoded URL query parameters "
        "without tag name duplicates.",
    )


def parse_tags_for_copy(request: S3Request) -> Tags | None:
    """Return the tags for a copy, or None if the source's tags are to be copied."""
    directive = request.get_header(_DIRECTIVE)
    if directive is None or directive == "COPY":
        return None
    if directive != "REPLACE":
        raise invalid_argument(_DIRECTIVE, directive, "Unknown tagging directive.")
    return parse_tagging_header(request)
