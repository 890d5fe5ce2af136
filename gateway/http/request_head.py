"""Parses and checks the head of an HTTP/1 request. No I/O.

httptools checks the grammar of the header lines; the request line, the framing and the limits are
checked here.
"""

import re

import httptools
import msgspec

from gateway.http import error_responses
from gateway.http.error_responses import InvalidHttpError

END_OF_HEAD = b"\r\n\r\n"

_CONTENT_LENGTH_MAX = (1 << 63) - 1
_HOST_PATTERN = re.compile(r"[A-Za-z0-9._~%:\[\]-]*")
_VALID_FIRST_BYTES = frozenset(b"ABCDEFGHIJKLMNOPQRSTUVWXYZ\r")
_URL_FRAGMENT_MARK = ord("#")
"""The byte "#", as an int because searching bytes for an int is faster."""
_CACHED_LINES_MAX = 512
_LINE_CHARACTERS_MAX = 256
_CACHEABLE_HEADERS = frozenset(
    {
        *("accept", "accept-encoding", "connection", "content-type", "host", "user-agent"),
        *("amz-sdk-request", "content-encoding", "expect", "x-amz-checksum-mode"),
        *("x-amz-content-sha256", "x-amz-date", "x-amz-sdk-checksum-algorithm", "x-amz-trailer"),
    }
)
"""Headers whose values repeat across many requests, so their parsed lines are cached."""
_CACHED_HOSTS_MAX = 512


class RequestHead(msgspec.Struct, eq=False, gc=False):
    """A validated request line and headers. There is a body if `content_length` or `chunked`."""

    method: str
    target: bytes
    headers: dict[str, str]
    content_length: int | None
    chunked: bool
    keep_alive: bool
    expects_continue: bool
    accepts_chunked: bool
    """Whether the client supports chunked responses."""


class HeadParser:
    """Parses complete request heads, caching common header lines and valid hosts."""

    def __init__(self, headers_max: int) -> None:
        self._headers_max = headers_max
        self._grammar = SyntaxChecker()
        self._lines: dict[str, tuple[str, str]] = {}
        self._hosts: set[str] = set()

    def parse(self, data: bytes) -> RequestHead:
        """Parse a complete request head. Raise InvalidHttpError if it is invalid."""
        line = data[: data.index(b"\r\n")]
        parts = line.split(b" ")
        if len(parts) != 3:
            raise InvalidHttpError(error_responses.BAD_REQUEST)
        method, target, version = parts
        is_http11 = version == b"HTTP/1.1"
        if not is_http11 and version != b"HTTP/1.0":
            known = version.startswith(b"HTTP/") and len(version) == 8
            raise InvalidHttpError(
                error_responses.UNSUPPORTED_HTTP_VERSION if known else error_responses.BAD_REQUEST
            )
        headers = self._parse_headers(data)
        if target[:1] != b"/":
            target = _convert_target_to_origin_form(target, headers)
        elif _URL_FRAGMENT_MARK in target:
            raise InvalidHttpError(error_responses.BAD_TARGET)
        host = headers.get("host")
        if host is not None:
            self._check_host(host)
        elif is_http11:
            raise InvalidHttpError(error_responses.BAD_HOST)
        content_length, chunked = _parse_body_framing(headers, is_http11)
        keep_alive = is_http11
        if "connection" in headers and is_http11:
            tokens = headers["connection"].lower().split(",")
            keep_alive = "close" not in [token.strip() for token in tokens]
        return RequestHead(
            method=method.decode("latin-1"),
            target=target,
            headers=headers,
            content_length=content_length,
            chunked=chunked,
            keep_alive=keep_alive,
            # RFC 9110, 10.1.1: other expectations may be ignored, and S3 ignores them.
            expects_continue=is_http11
            and (chunked or content_length is not None)
            and headers.get("expect", "").lower() == "100-continue",
            accepts_chunked=is_http11,
        )

    def _parse_headers(self, data: bytes) -> dict[str, str]:
        """Validate the header lines with httptools, then split them into a dictionary."""
        self._grammar.check(data)
        lines = data.decode("latin-1").split("\r\n")
        if len(lines) - 3 > self._headers_max:
            raise InvalidHttpError(error_responses.HEAD_TOO_LARGE)
        known = self._lines
        pairs = [known.get(line) or self._split_line(line) for line in lines[1:-2]]
        headers = dict(pairs)
        return headers if len(headers) == len(pairs) else _join_repeated_headers(pairs)

    def _split_line(self, line: str) -> tuple[str, str]:
        """Split a header line into lowercase name and value, caching common lines."""
        name, _, value = line.partition(":")
        name, value = name.lower(), value.strip(" \t")
        if name in _CACHEABLE_HEADERS and len(line) <= _LINE_CHARACTERS_MAX:
            if len(self._lines) >= _CACHED_LINES_MAX:
                self._lines.clear()
            self._lines[line] = name, value
        return name, value

    def _check_host(self, host: str) -> None:
        if host in self._hosts:
            return
        if not _HOST_PATTERN.fullmatch(host):
            raise InvalidHttpError(error_responses.BAD_HOST)
        if len(self._hosts) < _CACHED_HOSTS_MAX:
            self._hosts.add(host)


class SyntaxChecker:
    """Validates the syntax of request heads with httptools. The parser is reused after keep-alive
    requests without a body, which leave it in its initial state."""

    __slots__ = ("_head_ended", "_keep_alive", "_message_ended", "_parser")

    def __init__(self) -> None:
        self._head_ended = False
        self._message_ended = False
        self._keep_alive = False
        self._parser = httptools.HttpRequestParser(self)

    def on_headers_complete(self) -> None:
        self._head_ended = True

    def on_message_complete(self) -> None:
        """Record the keep-alive flag, which the parser forgets after this callback."""
        self._message_ended = True
        self._keep_alive = self._parser.should_keep_alive()

    def check(self, data: bytes) -> None:
        """Raise InvalidHttpError if the head violates RFC 9112, folds lines or has bare CR/LF."""
        self._head_ended = self._message_ended = self._keep_alive = False
        reusable = False
        try:
            self._parser.feed_data(data)
            reusable = self._message_ended and self._keep_alive
        except httptools.HttpParserUpgrade:
            pass  # Upgrades are not supported, so serve the request normally.
        except httptools.HttpParserError:
            # Errors after the blank line concern the transfer coding, which `_parse_body_framing` reports.
            if not self._head_ended:
                raise InvalidHttpError(error_responses.BAD_REQUEST) from None
        finally:
            if not reusable:
                self._parser = httptools.HttpRequestParser(self)
        if not self._head_ended:
            raise InvalidHttpError(error_responses.BAD_REQUEST)


def _join_repeated_headers(pairs: list[tuple[str, str]]) -> dict[str, str]:
    """Build the header dictionary, joining repeated headers with commas. Reject a repeated Host."""
    headers: dict[str, str] = {}
    for name, value in pairs:
        if name not in headers:
            headers[name] = value
        elif name == "host":
            raise InvalidHttpError(error_responses.BAD_HOST)
        else:
            headers[name] += "," + value
    return headers


def is_invalid_head_prefix(data: bytes) -> bool:
    """Return whether an incomplete request head is already certain to be invalid."""
    return data[0] not in _VALID_FIRST_BYTES or b"\n\n" in data


def _convert_target_to_origin_form(target: bytes, headers: dict[str, str]) -> bytes:
    """Return an absolute-form target's path and query, and set Host (RFC 9112, 3.2.2)."""
    scheme, separator, remainder = target.partition(b"://")
    if not separator or scheme.lower() not in (b"http", b"https") or b"#" in remainder:
        raise InvalidHttpError(error_responses.BAD_TARGET)
    end = len(remainder)
    for delimiter in (b"/", b"?"):
        index = remainder.find(delimiter)
        if 0 <= index < end:
            end = index
    authority, path = remainder[:end], remainder[end:]
    if not authority:
        raise InvalidHttpError(error_responses.BAD_TARGET)
    headers["host"] = authority.decode("latin-1")
    return path if path[:1] == b"/" else b"/" + path


def _parse_body_framing(headers: dict[str, str], is_http11: bool) -> tuple[int | None, bool]:
    """Return the Content-Length and whether the body is chunked.

    A request that has both is rejected (RFC 9112, 6.3).
    """
    length = headers.get("content-length")
    coding = headers.get("transfer-encoding")
    if coding is not None:
        if length is not None:
            raise InvalidHttpError(error_responses.CONFLICTING_BODY_FRAMING)
        if not is_http11:
            raise InvalidHttpError(error_responses.BAD_REQUEST)
        if coding.lower() != "chunked":
            raise InvalidHttpError(error_responses.UNSUPPORTED_TRANSFER_ENCODING)
        return None, True
    if length is None:
        return None, False
    if not (length.isascii() and length.isdigit()) or int(length[:20]) > _CONTENT_LENGTH_MAX:
        raise InvalidHttpError(error_responses.BAD_CONTENT_LENGTH)
    if len(length) > 20:
        raise InvalidHttpError(error_responses.BAD_CONTENT_LENGTH)
    return int(length), False
