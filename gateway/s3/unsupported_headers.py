"""Rejects headers that request unsupported features."""

from collections.abc import Mapping
from typing import Final

from gateway.s3.errors import not_implemented_header
from gateway.s3.headers import is_replication_or_import

SNOWBALL_HEADER: Final = "x-amz-meta-snowball-auto-extract"
"""The header with which MinIO's clients request that an uploaded archive be extracted."""
FORCE_DELETE_HEADER: Final = "x-minio-force-delete"
_EXTRACT_HEADER: Final = "x-minio-extract"
_ZIP_PATH_MARKER: Final = ".zip/"
_DELETE_MARKER_HEADER: Final = "x-minio-source-deletemarker"
_UPLOADS: Final = frozenset(
    {"PutObject", "PutObjectExtract", "PostObject", "CreateMultipartUpload"}
)
_OBJECT_WRITES: Final = _UPLOADS | {"CopyObject", "CompleteMultipartUpload"}
_OPERATIONS_BY_MINIO_HEADER: Final[dict[str, frozenset[str]]] = {
    SNOWBALL_HEADER: _UPLOADS - {"PutObjectExtract"},
    _EXTRACT_HEADER: frozenset({"GetObject", "HeadObject", "ListObjects", "ListObjectsV2"}),
    "x-minio-fanout-list": frozenset({"PostObject"}),
    _DELETE_MARKER_HEADER: frozenset({"DeleteObject"}),
    "x-minio-source-etag": _OBJECT_WRITES,
    "x-minio-source-mtime": _OBJECT_WRITES | {"DeleteObject"},
}
"""Maps MinIO's headers to the operations whose result they would change. Others ignore them."""
_MINIO_FLAGS: Final = frozenset({SNOWBALL_HEADER, _EXTRACT_HEADER, _DELETE_MARKER_HEADER})
"""MinIO's headers that request something only with the value "true"."""

_ACCEPTED_VALUES: Final[dict[str, frozenset[str]]] = {
    "x-amz-storage-class": frozenset({"STANDARD"}),
    "x-amz-bucket-object-lock-enabled": frozenset({"false", "False", "true", "True"}),
    "x-amz-bypass-governance-retention": frozenset({"false", "False", "true", "True"}),
    "x-amz-bucket-namespace": frozenset({"account-regional", "global"}),
    "x-amz-object-annotation-directive": frozenset({"COPY"}),
    "x-amz-transition-default-minimum-object-size": frozenset(
        {"all_storage_classes_128K", "varies_by_storage_class"}
    ),
    **dict.fromkeys(
        (
            "x-amz-bucket-object-lock-token",
            "x-amz-if-match-initiated-time",
            "x-amz-if-match-last-modified-time",
            "x-amz-if-match-size",
            "x-amz-mfa",
            "x-amz-object-lock-event-hold",
            "x-amz-object-lock-event-hold-duration-days",
            "x-amz-object-lock-event-hold-duration-years",
            "x-amz-object-lock-legal-hold",
            "x-amz-object-lock-mode",
            "x-amz-object-lock-retain-until-date",
            "x-amz-rdma-token",
            "x-amz-rename-source",
            "x-amz-website-redirect-location",
            "x-amz-write-offset-bytes",
        ),
        frozenset[str](),
    ),
}
"""Maps headers that may request unsupported features to the values that every operation accepts."""

_OBJECT_LOCK_HEADERS: Final = frozenset(
    {
        "x-amz-object-lock-legal-hold",
        "x-amz-object-lock-mode",
        "x-amz-object-lock-retain-until-date",
    }
)
_NEW_OBJECT_HEADERS: Final = _OBJECT_LOCK_HEADERS | {
    "x-amz-storage-class",
    "x-amz-website-redirect-location",
}
_SUPPORTED_BY_OPERATION: Final = {
    "DeleteObject": frozenset({"x-amz-if-match-last-modified-time", "x-amz-if-match-size"}),
    "PutObject": _NEW_OBJECT_HEADERS | {"x-amz-write-offset-bytes"},
    "PutObjectExtract": _NEW_OBJECT_HEADERS,
    "CopyObject": _NEW_OBJECT_HEADERS,
    "CreateMultipartUpload": _NEW_OBJECT_HEADERS,
    "PostObject": _NEW_OBJECT_HEADERS,
    "PutBucketLifecycleConfiguration": frozenset({"x-amz-transition-default-minimum-object-size"}),
    "RenameObject": frozenset({"x-amz-rename-source"}),
}
"""Maps an operation to the headers that it supports, among those that are rejected by default."""


def reject_unsupported_headers(
    operation_name: str,
    headers: Mapping[str, str],
    query: Mapping[str, str],
    key: str | None = None,
) -> None:
    """Raise NotImplemented for the first header that requests an unsupported feature.

    Query parameters with the same names are checked too, unless signature verification has turned
    them into headers. `x-amz-request-payer` is accepted, because nobody is billed.
    """
    if not _ACCEPTED_VALUES.keys().isdisjoint(headers):
        _check_headers(operation_name, headers)
    if query and not _ACCEPTED_VALUES.keys().isdisjoint(query):
        # Operations read these only from the headers, so no operation supports them in the query.
        _check_headers("", {name: text for name, text in query.items() if name not in headers})
    for values in (headers, query):
        if values and not _OPERATIONS_BY_MINIO_HEADER.keys().isdisjoint(values):
            _check_minio_headers(operation_name, values, key or query.get("prefix", ""))


def _check_minio_headers(operation_name: str, headers: Mapping[str, str], path: str) -> None:
    """Reject MinIO's headers where ignoring them would give another result than MinIO's."""
    for name, operations in _OPERATIONS_BY_MINIO_HEADER.items():
        value = headers.get(name)
        if value is None or operation_name not in operations:
            continue
        if name in _MINIO_FLAGS and value.lower() != "true":
            continue
        if name == _EXTRACT_HEADER:
            is_ignored = _ZIP_PATH_MARKER not in path
        else:  # in a replication or an import, they merely describe the original version
            is_ignored = operation_name != "PostObject" and is_replication_or_import(headers)
        if not is_ignored:
            raise not_implemented_header(name, operation=operation_name)


def _check_headers(operation_name: str, headers: Mapping[str, str]) -> None:
    for name, accepted in _ACCEPTED_VALUES.items():
        value = headers.get(name)
        if (
            value is None
            or value in accepted
            or name in _SUPPORTED_BY_OPERATION.get(operation_name, ())
        ):
            continue
        raise not_implemented_header(name, operation=operation_name)
