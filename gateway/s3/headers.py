"""Parses and formats header values: dates, ETags, ranges, content headers, user metadata."""

import re
from base64 import b64encode
from binascii import a2b_qp
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple
from urllib.parse import unquote_plus

from gateway.s3.errors import ErrorCode, S3Error, invalid_argument
from placement.runtime.lenient_parsers import decode_base64, parse_iso_time

MAX_METADATA_BYTES: Final = 2048
"""Maximum total size of the names and values of user metadata.

Source: S3 User Guide, "Working with object metadata".
"""
TAGGING: Final = "x-amz-tagging"
_BROKEN_ESCAPE: Final = re.compile("%(?![0-9A-Fa-f]{2})")
PRIVATE_ACLS: Final = frozenset({"private", "bucket-owner-read", "bucket-owner-full-control"})
METADATA_PREFIX: Final = "x-amz-meta-"
DEFAULT_CONTENT_TYPE: Final = "binary/octet-stream"
REPLICATION_AND_IMPORT_HEADERS: Final = (
    "x-ostraka-replica",
    "x-ostraka-import",
    "x-minio-source-replication-request",
)
"""Headers that mark a request as part of a replication or an import."""

_WEEKDAY_NAMES: Final = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_MONTHS: Final = (
    *("Jan", "Feb", "Mar", "Apr", "May", "Jun"),
    *("Jul", "Aug", "Sep", "Oct", "Nov", "Dec"),
)
_MONTH_NUMBERS: Final = {name.lower(): number for number, name in enumerate(_MONTHS, 1)}
_EPOCH: Final = datetime(1970, 1, 1)  # noqa: DTZ001 — all arithmetic here is in UTC


def format_http_date(seconds: int) -> str:
    """Format seconds since the epoch as an IMF-fixdate (RFC 9110, section 5.6.7)."""
    moment = datetime.fromtimestamp(seconds, UTC)
    return (
        f"{_WEEKDAY_NAMES[moment.weekday()]}, {moment.day:02} {_MONTHS[moment.month - 1]} {moment.year:04}"
        f" {moment.hour:02}:{moment.minute:02}:{moment.second:02} GMT"
    )


_FIXDATE: Final = re.compile(
    r"(?:[A-Za-z]{3,9}, ?)?(\d{1,2})[ -]([A-Za-z]{3})[ -](\d{4}|\d{2}) "
    r"(\d{2}):(\d{2}):(\d{2}) (GMT|UTC|UT|Z|[+-]\d{4})",
    re.ASCII,
)
_ASCTIME: Final = re.compile(
    r"[A-Za-z]{3} ([A-Za-z]{3}) ([ \d]\d) (\d{2}):(\d{2}):(\d{2}) (\d{4})", re.ASCII
)


def parse_http_date(text: str) -> int | None:
    """Parse an HTTP date into seconds since the epoch. Return None if invalid or before 1970.

    The three RFC 9110 formats are accepted, as are RFC 5322's numeric time zones, which old S3
    clients send. The day of the week is not checked.
    """
    text = text.strip()
    match = _FIXDATE.fullmatch(text)
    if match is not None:
        day, month, year, hour, minute, second, zone = match.groups()
    else:
        match = _ASCTIME.fullmatch(text)
        if match is None:
            return None
        month, day, hour, minute, second, year = match.groups()
        zone = "GMT"
    number = _MONTH_NUMBERS.get(month.lower())
    if number is None:
        return None
    full_year = int(year)
    if len(year) == 2:  # RFC 850 two-digit year, with the POSIX pivot
        full_year += 1900 if full_year >= 69 else 2000
    try:
        moment = datetime(  # noqa: DTZ001 — the zone is applied below
            full_year, number, int(day), int(hour), int(minute), min(int(second), 59)
        )
    except ValueError:
        return None
    seconds = int((moment - _EPOCH).total_seconds())
    if zone[0] in "+-":
        offset = int(zone[1:3]) * 3600 + int(zone[3:5]) * 60
        seconds += offset if zone[0] == "-" else -offset
    return seconds if seconds >= 0 else None


def format_iso8601(milliseconds: int) -> str:
    """Format milliseconds since the epoch as in S3's XML: `2006-02-03T16:45:09.000Z`."""
    moment = _EPOCH + timedelta(milliseconds=milliseconds)
    return moment.isoformat(timespec="milliseconds") + "Z"


def format_modified_time(milliseconds: int) -> str:
    """Format a creation or modification time for XML, rounded down to whole seconds as in S3.

    Rounding makes a listing agree with the Last-Modified header. Clients such as Hadoop compare the
    two.
    """
    return format_iso8601(milliseconds // 1000 * 1000)


def parse_iso8601(text: str) -> int | None:
    """Parse an ISO 8601 time with a zone into milliseconds since the epoch, or None if invalid."""
    try:
        moment = parse_iso_time(text.strip())
        if moment.tzinfo is None:
            return None
        moment = moment.astimezone(UTC)
    except ValueError, OverflowError:
        return None
    milliseconds = (moment.replace(tzinfo=None) - _EPOCH) // timedelta(milliseconds=1)
    return milliseconds if milliseconds >= 0 else None


def parse_digits(text: str, digits_max: int) -> int | None:
    """Parse a string of at most `digits_max` decimal digits. Return None for anything else."""
    return int(text) if text.isascii() and text.isdigit() and len(text) <= digits_max else None


class ETags(NamedTuple):
    """A parsed If-Match or If-None-Match header: `any` for "*", otherwise the unquoted tags."""

    any: bool
    tags: tuple[str, ...] = ()

    def match(self, etag: str) -> bool:
        """Return whether the header matches an existing object with this unquoted ETag."""
        return self.any or etag in self.tags


_ETAG: Final = re.compile(r'\s*(?:(W/)?"([^"]*)"|([^",\s][^",]*)"?)\s*(?:,|$)')


def parse_etags(text: str, *, weak: bool = False) -> ETags:
    """Parse a list of entity tags. As in S3, both quotes or the opening quote may be missing.

    Weak tags are included only if `weak` is set (If-None-Match uses weak comparison, RFC 9110
    section 13.1.2). Parsing stops at the first malformed entry.
    """
    text = text.strip()
    if text == "*":
        return ETags(any=True)
    tags: list[str] = []
    position = 0
    while position < len(text):
        match = _ETAG.match(text, position)
        if match is None:
            break
        position = match.end()
        if match[1] is None or weak:
            tags.append(match[2] if match[2] is not None else match[3].rstrip())
    return ETags(any=False, tags=tuple(tags))


def if_range_matches(if_range: str, *, etag: str, modified_ms: int) -> bool:
    """Return whether If-Range matches the object's ETag or its Last-Modified time to the second.

    Weak tags never match (RFC 9110 section 13.1.5).
    """
    seconds = parse_http_date(if_range)
    if seconds is not None:
        return seconds == modified_ms // 1000
    return parse_etags(if_range).tags == (etag,)


class ByteRange(NamedTuple):
    """One byte range from a Range header.

    `first` and `last` are inclusive. If `last` is None, the range is open-ended. If `first` is
    None, the range is the final `last` bytes. `text` is the Range header and `if_range` the
    If-Range header.
    """

    first: int | None
    last: int | None
    text: str
    if_range: str = ""

    def resolve(self, size_bytes: int) -> tuple[int, int]:
        """Return (offset, length) within an object. Raises InvalidRange if it is unsatisfiable.

        A suffix range of an empty object is satisfiable and empty (RFC 9110 section 14.1.2).
        """
        if self.first is None:
            assert self.last is not None
            length = min(self.last, size_bytes)
            if self.last > 0:
                return size_bytes - length, length
        elif self.first < size_bytes:
            last = size_bytes - 1 if self.last is None else min(self.last, size_bytes - 1)
            return self.first, last - self.first + 1
        raise S3Error(
            ErrorCode.INVALID_RANGE,
            details={"RangeRequested": self.text, "ActualObjectSize": str(size_bytes)},
            headers={"Content-Range": f"bytes */{size_bytes}"},
        )


_RANGE: Final = re.compile(r"bytes=(\d+)?-(\d+)?", re.ASCII | re.IGNORECASE)
_RANGE_OFFSET_MAX: Final = 10**18
"""An offset beyond any object, substituted for range positions of more than 18 digits."""
_COPY_RANGE: Final = re.compile(r"bytes=(\d{1,19})-(\d{1,19})", re.ASCII)


def _parse_position(digits: str | None) -> int | None:
    if digits is None:
        return None
    digits = digits.lstrip("0") or "0"
    return int(digits) if len(digits) <= 18 else _RANGE_OFFSET_MAX


def parse_range(text: str, if_range: str = "") -> ByteRange | None:
    """Parse the Range and If-Range headers.

    Return None, meaning the whole object, for multiple or invalid ranges, which S3 ignores.
    """
    match = _RANGE.fullmatch(text.strip())
    if match is None or (match[1] is None and match[2] is None):
        return None
    first, last = _parse_position(match[1]), _parse_position(match[2])
    if first is not None and last is not None and last < first:
        return None
    return ByteRange(first, last, text.strip(), if_range)


def parse_copy_range(text: str) -> ByteRange:
    """Parse x-amz-copy-source-range. Raises InvalidArgument unless it is `bytes=first-last`."""
    match = _COPY_RANGE.fullmatch(text)
    if match is None or int(match[2]) < int(match[1]):
        raise invalid_argument(
            "x-amz-copy-source-range",
            text,
            "The x-amz-copy-source-range value must be of the form bytes=first-last where first "
            "and last are the zero-based offsets of the first and last bytes to copy",
        )
    return ByteRange(int(match[1]), int(match[2]), text)


def is_replication_or_import(headers: Mapping[str, str]) -> bool:
    """Return whether a request copies a version from another store, with its metadata as it is."""
    return any(name in headers for name in REPLICATION_AND_IMPORT_HEADERS)


def user_metadata(headers: Mapping[str, str]) -> tuple[tuple[str, str], ...]:
    """Return the user metadata in order, with the x-amz-meta- prefix removed from the names.

    Values are kept as sent, one latin-1 character per byte. Only encoded words that stand for plain
    ASCII are decoded, since S3 would encode any other text again when it is read. Raises
    MetadataTooLarge above 2 KiB of decoded text.
    """
    metadata: list[tuple[str, str]] = []
    size_bytes = 0
    for header, value in headers.items():
        if not header.startswith(METADATA_PREFIX):
            continue
        name, text = header[len(METADATA_PREFIX) :], decode_rfc2047(value)
        size_bytes += len(name) + min(len(value), len(value if text is None else text.encode()))
        if text and _is_plain_text(text) and not is_replication_or_import(headers):
            metadata.append((name, text))
        else:
            metadata.append((name, value))
    if size_bytes > MAX_METADATA_BYTES:
        raise S3Error(
            ErrorCode.METADATA_TOO_LARGE,
            details={"Size": str(size_bytes), "MaxSizeAllowed": str(MAX_METADATA_BYTES)},
        )
    return tuple(metadata)


def _is_plain_text(text: str) -> bool:
    """Return whether a header can carry the text unencoded, and no client would decode it again."""
    return text.isascii() and text.isprintable() and text == text.strip() and "=?" not in text


_ENCODED_WORD: Final = re.compile(
    r"=\?(utf-8|us-ascii|iso-8859-\d\d?)\?([bq])\?([!->@-~]+)\?=[ \t]*", re.ASCII | re.IGNORECASE
)
_BYTES_PER_ENCODED_WORD: Final = 44
"""With this much UTF-8, an RFC 2047 encoded word stays within 75 characters."""


def decode_rfc2047(value: str) -> str | None:
    """Return the text of a value that consists of valid RFC 2047 encoded words, otherwise None."""
    texts: list[str] = []
    position = 0
    while word := _ENCODED_WORD.match(value, position):
        charset, encoding, data = word.groups()
        try:
            raw = decode_base64(data) if encoding in "bB" else a2b_qp(data, header=True)
            texts.append(raw.decode(charset))
        except LookupError, ValueError:
            return None
        position = word.end()
    return "".join(texts) if texts and position == len(value) else None


def encode_rfc2047(value: str) -> str:
    """Encode a non-ASCII user metadata value as RFC 2047 encoded words, as S3 does.

    Many clients cannot read non-ASCII headers. Source: S3 User Guide, "Working with object
    metadata".
    """
    step = _BYTES_PER_ENCODED_WORD // len(max(value).encode())
    return " ".join(
        f"=?UTF-8?B?{b64encode(value[at : at + step].encode()).decode()}?="
        for at in range(0, len(value), step)
    )


def text_to_header_value(name: str, text: str) -> str:
    """Convert text from a form or an archive to the value of the header with this lowercase name.

    User metadata becomes encoded words, because each byte of a header would count as a character.
    Raises InvalidArgument for an invalid name or value, since GET responses may include it.
    """
    if not is_header_name(name):
        raise invalid_argument(name, text, "The field name is not a valid header name.")
    value = text.strip()
    if not is_header_value(value):
        raise invalid_argument(name, text, "The field value is not a valid header value.")
    if name.startswith(METADATA_PREFIX) and not value.isascii():
        return encode_rfc2047(value)
    return value.encode().decode("latin-1")


def metadata_to_text(value: str) -> str:
    """Decode a stored value's encoded words, or else its bytes as UTF-8 if that is what they are."""
    return decode_rfc2047(value) or header_to_text(value)


def header_to_text(value: str) -> str:
    """Return the text of a stored header value, which has one character for each byte sent."""
    try:
        return value.encode("latin-1").decode()
    except UnicodeError:
        return value


def capitalize_header(name: str) -> str:
    """Return a header's name as Go, and therefore MinIO, spells it, such as X-Amz-Meta-My_id."""
    return "-".join(map(str.capitalize, name.split("-")))


_CONTENT_HEADERS: Final = (
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "expires",
)
_HEADER_NAME: Final = re.compile(r"[!#$%&'*+.^_`|~0-9a-z-]+")
_CONTROL_CHARACTER_PATTERN: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_HEADER_BY_OVERRIDE_PARAMETER: Final = {
    f"response-{name}": name
    for name in (
        "cache-control",
        "content-disposition",
        "content-encoding",
        "content-language",
        "content-type",
        "expires",
    )
}


def extract_content_headers(headers: Mapping[str, str]) -> tuple[str, tuple[tuple[str, str], ...]]:
    """Return the content type ("" for the default) and the other content headers to store.

    `aws-chunked` describes the transfer, not the object, so it is removed from Content-Encoding.
    """
    others: list[tuple[str, str]] = []
    for name in _CONTENT_HEADERS:
        value = headers.get(name)
        if not value:
            continue
        if name == "content-encoding" and "aws-chunked" in value.lower():
            value = ", ".join(
                coding
                for coding in (part.strip() for part in value.split(","))
                if coding.lower() != "aws-chunked"
            )
            if not value:
                continue
        others.append((name, value))
    content_type = headers.get("content-type", "")
    return ("" if content_type == DEFAULT_CONTENT_TYPE else content_type), tuple(others)


def is_header_name(name: str) -> bool:
    """Return whether the text is a valid lowercase header name."""
    return _HEADER_NAME.fullmatch(name) is not None


def is_header_value(value: str) -> bool:
    """Return whether the text is a valid header value, with no control characters except tabs."""
    return _CONTROL_CHARACTER_PATTERN.search(value) is None


def response_overrides(query: Mapping[str, str]) -> dict[str, str]:
    """Return the response headers, by lowercase name, that `response-*` parameters override.

    Text outside latin-1 is sent as UTF-8. Control characters raise InvalidArgument.
    """
    overrides: dict[str, str] = {}
    for name, value in query.items():
        header = _HEADER_BY_OVERRIDE_PARAMETER.get(name)
        if header is None:
            continue
        if any(character < " " or character == "\x7f" for character in value):
            raise invalid_argument(name, value, "Header value cannot contain control characters.")
        overrides[header] = value
    return overrides


def quote_etag(etag: str) -> str:
    return f'"{etag}"'


def parse_tag_text(text: str) -> tuple[tuple[str, str], ...]:
    """Parse percent-encoded `key=value&key=value` tags.

    Empty entries are skipped, because some clients leave a trailing `&`.
    """
    tags: list[tuple[str, str]] = []
    for pair in text.split("&"):
        if not pair:
            continue
        key, _, value = pair.partition("=")
        tags.append((_decode_tag_component(key, text), _decode_tag_component(value, text)))
    if len({key for key, _ in tags}) < len(tags):
        raise _malformed_tagging(text)
    return tuple(tags)


def _decode_tag_component(text: str, whole: str) -> str:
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
