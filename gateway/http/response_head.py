"""Encodes the head of an HTTP response. No I/O."""

from email.utils import formatdate
from http import HTTPStatus

from gateway.s3.message import S3Response

SERVER_NAME = "Ostraka"
RETRY_AFTER_SECONDS = 1

_STATUS_LINES = {
    status.value: f"HTTP/1.1 {status.value} {status.phrase}\r\n" for status in HTTPStatus
}
_STATUSES_WITHOUT_BODY = frozenset((204, 304))


class UnsafeHeaderError(Exception):
    """A response header contains a line break or NUL, which indicates an application bug."""


def has_body(method: str, status: int) -> bool:
    """Return whether a response with this status to this method has a body (RFC 9110, 6.4.1)."""
    return method != "HEAD" and status not in _STATUSES_WITHOUT_BODY


def format_shared_headers(*, now_seconds: float, host_id: str) -> str:
    """Return the header lines common to all responses, such as Date, valid for one second."""
    date = formatdate(now_seconds, usegmt=True)
    return f"Date: {date}\r\nServer: {SERVER_NAME}\r\nx-amz-id-2: {host_id}\r\n"


def encode_head(
    response: S3Response, *, fixed: str, request_id: str, length: int | None, keep_alive: bool
) -> bytes:
    """Encode the status line, the headers and the final blank line.

    `length` is the body length that a GET would return, or None if it is unknown. Raise
    UnsafeHeaderError if a header contains a line break or NUL.
    """
    headers = response.headers
    lines = "".join([f"{name}: {value}\r\n" for name, value in headers])
    if lines.count("\n") != len(headers) or lines.count("\r") != len(headers) or "\0" in lines:
        raise UnsafeHeaderError
    status = response.status
    start = _STATUS_LINES.get(status) or f"HTTP/1.1 {status} \r\n"
    # A 204 must not have a Content-Length. For a 304 it is optional and easy to get wrong.
    size = (
        ""
        if length is None or status in _STATUSES_WITHOUT_BODY
        else f"Content-Length: {length}\r\n"
    )
    end = "\r\n" if keep_alive else "Connection: close\r\n\r\n"
    try:
        return f"{start}{fixed}x-amz-request-id: {request_id}\r\n{lines}{size}{end}".encode(
            "latin-1"
        )
    except UnicodeEncodeError:
        encoded = b"".join([_encode_line(name, value) for name, value in headers])
        before = f"{start}{fixed}x-amz-request-id: {request_id}\r\n".encode("latin-1")
        return before + encoded + f"{size}{end}".encode("latin-1")


def _encode_line(name: str, value: str) -> bytes:
    """Encode a header line as Latin-1, so that received bytes round-trip, or else as UTF-8."""
    line = f"{name}: {value}\r\n"
    try:
        return line.encode("latin-1")
    except UnicodeEncodeError:
        return line.encode("utf-8", "surrogateescape")
