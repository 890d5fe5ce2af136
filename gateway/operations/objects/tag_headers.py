"""The x-amz-tagging and x-amz-tagging-directive headers."""

from typing import Final

from gateway.domain.tags import OBJECT_TAGS_MAX, Tags, check_tags
from gateway.s3.errors import invalid_argument
from gateway.s3.headers import TAGGING, parse_tag_text
from gateway.s3.message import S3Request

_DIRECTIVE: Final = "x-amz-tagging-directive"


def parse_tagging_header(request: S3Request) -> Tags:
    """Parse and validate the tags in the x-amz-tagging header."""
    text = request.get_header(TAGGING)
    return check_tags(parse_tag_text(text), count_max=OBJECT_TAGS_MAX) if text else ()


def parse_tags_for_copy(request: S3Request) -> Tags | None:
    """Return the tags for a copy, or None if the source's tags are to be copied."""
    directive = request.get_header(_DIRECTIVE)
    if directive is None or directive == "COPY":
        return None
    if directive != "REPLACE":
        raise invalid_argument(_DIRECTIVE, directive, "Unknown tagging directive.")
    return parse_tagging_header(request)
