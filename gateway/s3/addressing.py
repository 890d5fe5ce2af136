"""Parses the bucket, key and query parameters from the request target and the Host header."""

import re
from collections.abc import Sequence
from typing import Final
from urllib.parse import quote, unquote_to_bytes

import msgspec

from gateway.s3.errors import ErrorCode, S3Error, invalid_value
from gateway.s3.message import S3Request

MAX_KEY_BYTES: Final = 1024
"""Maximum size of an object key in UTF-8. Source: S3 User Guide, "Naming Amazon S3 objects"."""
MAX_QUERY_PARAMETERS: Final = 128
"""Maximum number of query parameters. No S3 request needs more than about twenty."""


class ObjectAddress(msgspec.Struct, frozen=True, gc=False):
    """The bucket and key of a request. `virtual_host` means the Host header named the bucket."""

    bucket: str | None
    key: str | None
    virtual_host: bool = False


_SERVICE_ROOT_ADDRESS: Final = ObjectAddress(None, None)
_PERCENT: Final = ord("%")
"""A byte as an int, because searching bytes for an int is faster."""
_PLUS: Final = ord("+")
_BAD_ESCAPE: Final = re.compile(rb"%(?![0-9A-Fa-f]{2})")


def split_path_and_query(target: bytes) -> tuple[bytes, bytes]:
    """Split an origin-form request target into the raw path and the raw query (without "?")."""
    path, _, query = target.partition(b"?")
    return path, query


def parse_address(raw_path: bytes, host: str, domains: Sequence[str] = ()) -> ObjectAddress:
    """Return the bucket and key of a request. Raises InvalidURI or KeyTooLongError.

    `host` is the Host header. `domains` are the lowercase domains for virtual-hosted-style
    requests. The path is not normalized: `//`, `.` and `..` are ordinary parts of a key.
    """
    if raw_path[:1] != b"/":
        raise S3Error(ErrorCode.INVALID_URI)
    if _PLUS in raw_path:  # S3 decodes "+" in a path as a space, as in form fields
        raw_path = raw_path.replace(b"+", b" ")
    path = decode_escapes(raw_path)
    bucket = bucket_of_host(host, domains) if domains else None
    if bucket is not None:
        key = path[1:]
        virtual_host = True
    else:
        bucket, _, key = path[1:].partition("/")
        virtual_host = False
        if not bucket:
            if key:  # "//key" has an empty bucket name
                raise S3Error(ErrorCode.INVALID_URI)
            return _SERVICE_ROOT_ADDRESS
    if not key:
        return ObjectAddress(bucket, None, virtual_host)
    if len(key) > MAX_KEY_BYTES // 4:
        check_key_length(key)
    return ObjectAddress(bucket, key, virtual_host)


def check_key_length(key: str) -> None:
    """Raise KeyTooLongError if the key exceeds the maximum size."""
    size_bytes = len(key.encode())
    if size_bytes > MAX_KEY_BYTES:
        raise S3Error(
            ErrorCode.KEY_TOO_LONG,
            details={"Size": str(size_bytes), "MaxSizeAllowed": str(MAX_KEY_BYTES)},
        )


def bucket_of_host(host: str, domains: Sequence[str]) -> str | None:
    """Return the bucket in a virtual-hosted-style host, or None if outside `domains`."""
    name = host.lower()
    if name[-1:] != "]":  # an IPv6 literal without a port ends in "]"
        head, colon, port = name.rpartition(":")
        if colon and (port.isdigit() or not port):
            name = head
    bucket = None
    for domain in domains:
        if name == domain:
            return None
        if name.endswith(domain) and name[-len(domain) - 1 : -len(domain)] == ".":
            label = name[: -len(domain) - 1]
            # If the host is under two nested domains, the longer domain wins.
            if bucket is None or len(label) < len(bucket):
                bucket = label
    return bucket or None


def object_url(request: S3Request) -> str:
    """Return the URL of the object that the request creates."""
    assert request.key is not None
    scheme = "https" if request.secure else "http"
    path = quote(request.key, safe="/-_.~")
    if not request.virtual_host:
        path = f"{request.bucket}/{path}"
    return f"{scheme}://{request.headers.get('host', '')}/{path}"


def parse_query(raw_query: bytes) -> dict[str, str]:
    """Decode a query string. "+" is a space, and the first value of a repeated name wins.

    Raises InvalidURI for malformed escapes or invalid UTF-8, and InvalidArgument for too many
    parameters.
    """
    if not raw_query:
        return {}
    text = decode_escapes(raw_query, keep_escapes=True)
    pairs = text.split("&", MAX_QUERY_PARAMETERS + 1)
    if len(pairs) > MAX_QUERY_PARAMETERS:
        raise invalid_value("Too many query parameters.")
    arguments: dict[str, str] = {}
    for pair in pairs:
        if not pair:
            continue
        name, _, value = pair.partition("=")
        if "+" in pair or "%" in pair:
            name = decode_escapes(name.replace("+", " ").encode())
            value = decode_escapes(value.replace("+", " ").encode())
        if name not in arguments:
            arguments[name] = value
    return arguments


def decode_escapes(raw: bytes, *, keep_escapes: bool = False) -> str:
    """Decode percent-encoded UTF-8. Raises InvalidURI if the input is malformed."""
    if _PERCENT in raw:
        if _BAD_ESCAPE.search(raw) is not None:
            raise S3Error(ErrorCode.INVALID_URI)
        if not keep_escapes:
            raw = unquote_to_bytes(raw)
    try:
        return raw.decode("utf-8")
    except UnicodeDecodeError:
        raise S3Error(ErrorCode.INVALID_URI) from None


_BUCKET_NAME: Final = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]", re.ASCII)
_OLD_BUCKET_NAME: Final = re.compile(r"[A-Za-z0-9._-]{3,255}", re.ASCII)
_REGIONAL_NAME: Final = re.compile(r".+-(\d{12})-([a-z0-9-]+)-an", re.ASCII)
_IP_ADDRESS: Final = re.compile(r"\d+\.\d+\.\d+\.\d+", re.ASCII)
_RESERVED_PREFIXES: Final = ("xn--", "sthree-", "amzn-s3-demo-")
_RESERVED_SUFFIXES: Final = ("-s3alias", "--ol-s3", ".mrap", "--x-s3", "--table-s3")


def is_bucket_name(name: str) -> bool:
    """Return whether the name is valid for a new general purpose bucket.

    Source: S3 User Guide, "General purpose bucket naming rules".
    """
    return not (
        _BUCKET_NAME.fullmatch(name) is None
        or ".." in name
        or ".-" in name
        or "-." in name
        or _IP_ADDRESS.fullmatch(name) is not None
        or name.startswith(_RESERVED_PREFIXES)
        or name.endswith(_RESERVED_SUFFIXES)
    )


def parse_regional_bucket_name(name: str) -> tuple[str, str] | None:
    """Return (account ID, region) if the bucket name is in an account regional namespace.

    Only that account may create such a bucket. Source: S3 User Guide, "Namespaces for general
    purpose buckets".
    """
    match = _REGIONAL_NAME.fullmatch(name)
    return None if match is None else (match[1], match[2])


def is_legacy_bucket_name(name: str) -> bool:
    """Return whether the name is valid under the looser rules that S3 used until 2018.

    S3 still looks up buckets with such names. Source: S3 User Guide, "General purpose bucket naming
    rules".
    """
    return _OLD_BUCKET_NAME.fullmatch(name) is not None
