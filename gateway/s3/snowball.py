"""Maps the entries of a snowball archive to the keys and headers of PutObject requests.

Source: MinIO's Go client, `PutObjectsSnowball`, and the headers that MinIO's server defines for it.
"""

from collections.abc import Mapping
from mimetypes import types_map
from posixpath import splitext
from typing import Final, NamedTuple

from gateway.s3.addressing import check_key_length
from gateway.s3.archives import ArchiveEntry, EntryKind
from gateway.s3.errors import ErrorCode, S3Error, invalid_request, not_implemented_header
from gateway.s3.headers import METADATA_PREFIX, metadata_to_text, text_to_header_value
from gateway.s3.unsupported_headers import SNOWBALL_HEADER

_OPTION_PREFIX: Final = "x-amz-meta-minio-snowball-"
_ARCHIVE_HEADERS: Final = (
    *("content-encoding", "content-length", "content-md5", "content-type"),
    *("x-amz-checksum-", "x-amz-decoded-content-length", "x-amz-trailer"),
    *("x-amz-sdk-checksum-algorithm", SNOWBALL_HEADER, _OPTION_PREFIX),
)
"""Prefixes of the headers that describe the archive, and that its entries do not inherit."""
_CONTENT_TYPES: Final = types_map | {
    ".ai": "application/postscript",
    ".avi": "video/x-msvideo",
    ".wav": "audio/x-wav",
    **dict.fromkeys((".dll", ".exe"), "application/octet-stream"),
    **dict.fromkeys((".texi", ".texinfo"), "application/x-texinfo"),
}
"""Content types by extension. Python has renamed these types, but programs expect the old names."""
_PAX_METADATA_PREFIX: Final = "minio.metadata."
_PAX_VERSION_ID_KEY: Final = "minio.versionId"
_ENTRY_HEADERS: Final = (
    *("cache-control", "content-disposition", "content-encoding", "content-language"),
    *("content-type", "expires", "if-match", "if-none-match", METADATA_PREFIX),
    *("x-amz-acl", "x-amz-grant-", "x-amz-object-lock-", "x-amz-server-side-encryption"),
    *("x-amz-storage-class", "x-amz-tagging", "x-amz-website-redirect-location"),
)
"""Prefixes of the headers that a file in the archive may set. None identifies the caller."""
_CONTROL_HEADERS: Final = ("content-md5", "if-", "x-amz-", "x-minio-", "x-ostraka-")
"""Prefixes of headers that affect an upload, and so cannot be ignored in an archive entry."""
_ENTRY_HEADERS_BYTES_MAX: Final = 16 << 10


class SnowballOptions(NamedTuple):
    """The options of a snowball upload. `headers` are the request headers that entries inherit."""

    prefix: str
    ignores_directories: bool
    ignores_errors: bool
    headers: Mapping[str, str]


def parse_snowball_options(headers: Mapping[str, str]) -> SnowballOptions:
    """Parse the headers of a snowball upload. Raises InvalidRequest for an invalid prefix."""
    prefix = _clean_path(metadata_to_text(headers.get(f"{_OPTION_PREFIX}prefix", "")))
    return SnowballOptions(
        prefix and f"{prefix}/",
        headers.get(f"{_OPTION_PREFIX}ignore-dirs", "").lower() == "true",
        headers.get(f"{_OPTION_PREFIX}ignore-errors", "").lower() == "true",
        {name: value for name, value in headers.items() if not name.startswith(_ARCHIVE_HEADERS)},
    )


def _clean_path(path: str) -> str:
    """Remove empty and "." segments, as MinIO does. Raises InvalidRequest."""
    segments = [segment for segment in path.split("/") if segment not in ("", ".")]
    if ".." in segments or "\0" in path or not _is_utf8(path):
        raise invalid_request("A path in an archive must be UTF-8 text without '..' segments.")
    return "/".join(segments)


def _is_utf8(text: str) -> bool:
    return text.encode(errors="replace").decode() == text


def build_entry_key(entry: ArchiveEntry, options: SnowballOptions) -> str | None:
    """Return the key of an entry, or None for a directory that needs no object. Raises S3Error."""
    if entry.kind is EntryKind.OTHER:
        raise S3Error(
            ErrorCode.NOT_IMPLEMENTED,
            "Links, devices and sparse files cannot be stored. Remove them from the archive, or"
            " create it with tar --dereference --hard-dereference.",
        )
    path, is_directory = _clean_path(entry.path), entry.kind is EntryKind.DIRECTORY
    if is_directory and (options.ignores_directories or not path):
        return None
    if not path:
        raise invalid_request("A file in the archive has no name.")
    key = options.prefix + path + ("/" if is_directory or entry.path.endswith("/") else "")
    check_key_length(key)
    return key


def build_entry_headers(entry: ArchiveEntry, options: SnowballOptions) -> dict[str, str]:
    """Return the inherited headers, overridden by the entry's own. Raises S3Error."""
    if entry.records.get(_PAX_VERSION_ID_KEY):
        raise S3Error(ErrorCode.NOT_IMPLEMENTED, "An entry cannot choose its version ID.")
    own: dict[str, str] = {}
    for record, text in entry.records.items():
        if not record.startswith(_PAX_METADATA_PREFIX):
            continue
        if not _is_utf8(record + text):
            raise invalid_request("The metadata of an entry must be UTF-8 text.")
        name = record.removeprefix(_PAX_METADATA_PREFIX).lower()
        if name.startswith(_ENTRY_HEADERS):
            own[name] = text_to_header_value(name, text)
        elif name.startswith(_CONTROL_HEADERS):
            raise not_implemented_header(name)
    if sum(len(name) + len(value) for name, value in own.items()) > _ENTRY_HEADERS_BYTES_MAX:
        raise invalid_request("The headers of an entry exceed 16 KiB.")
    content_type = _CONTENT_TYPES.get(splitext(entry.path)[1].lower(), "")
    return {"content-type": content_type, **options.headers, **own}
