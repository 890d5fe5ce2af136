"""Translates the requests of MinIO servers that replicate to this store.

Versions from MinIO are stored like replicas from another Ostraka store. MinIO identifies a version
by a UUID and sends its creation time in nanoseconds. The local version ID is derived from both, so
versions keep their order and dates, and a version that is sent twice is stored once. Large objects
arrive as multipart uploads: the first request carries the UUID and the last carries the time.

Source: MinIO's Go client, `AdvancedPutOptions` and `AdvancedRemoveOptions`.
"""

import re
from calendar import timegm
from hashlib import sha256
from time import strptime
from typing import Final

from gateway.domain.replication import REPLICA_HEADER, ReplicaVersionStamp, format_replica_header
from gateway.domain.versions import (
    RANDOM_SIZE_BYTES,
    make_version_id,
)
from gateway.operations.multipart.source_version import parse_source_version_uuid
from gateway.s3.checksums import ChecksumType, parse_checksum_header
from gateway.s3.errors import invalid_argument
from gateway.s3.message import S3Request

_SOURCE_MTIME_HEADER: Final = "x-minio-source-mtime"
_SOURCE_ETAG_HEADER: Final = "x-minio-source-etag"
_DELETE_MARKER_HEADER: Final = "x-minio-source-deletemarker"
_VERSION_ID_PARAMETER: Final = "versionId"
_CHECKSUM_ALGORITHM_HEADER: Final = "x-amz-checksum-algorithm"
_CHECKSUM_TYPE_HEADER: Final = "x-amz-checksum-type"
_RFC3339_PATTERN: Final = re.compile(
    r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?(?:Z|([+-])([01]\d|2[0-3]):([0-5]\d))",
    re.ASCII,
)


def translate_request(request: S3Request) -> None:
    """Translate MinIO's replication headers into Ostraka's replica header, in place.

    Requests without a modification time create no version: they start an upload, send a part or
    delete a version. MinIO also sends a time with deletes. A delete without the delete-marker
    header removes the specified version. Other deletes create a delete marker or remove an existing
    one, so they keep their versionId and DeleteObject decides. Raises InvalidArgument.
    """
    _translate_checksum(request)
    text = request.headers.get(_SOURCE_MTIME_HEADER)
    is_delete = request.method == "DELETE"
    if text is None or (is_delete and request.headers.get(_DELETE_MARKER_HEADER) != "true"):
        return
    order = _parse_time_ns(text)
    random = parse_source_version_uuid(request)
    if not random:  # CompleteMultipartUpload, or a null version
        seed = request.headers.get(_SOURCE_ETAG_HEADER, "").encode() + order.to_bytes(8, "big")
        random = sha256(seed).digest()[:RANDOM_SIZE_BYTES]
    if not is_delete:
        request.query.pop(_VERSION_ID_PARAMETER, None)
    replica = ReplicaVersionStamp(make_version_id(order, random), order // 10**6)
    request.headers[REPLICA_HEADER] = format_replica_header(replica)


def _translate_checksum(request: S3Request) -> None:
    """Rewrite MinIO's checksum headers as the headers that an S3 client would send.

    MinIO starts an upload with the checksum of the finished object, which ends in "-N" if it is
    composite. Only that value is reliable: depending on the release, the algorithm header is
    missing and the type header is missing or wrong. The checksum is verified when the upload is
    completed.
    """
    headers = request.headers
    checksum = parse_checksum_header(headers)
    if checksum is None:
        return
    algorithm, value = checksum
    is_composite = "-" in value
    headers.pop(_CHECKSUM_ALGORITHM_HEADER, None)
    headers.pop(_CHECKSUM_TYPE_HEADER, None)
    if "uploads" in request.query:
        # S3 has no full-object hashes for uploads. Such an object gets the default checksum.
        if is_composite or algorithm.is_crc:
            kind = ChecksumType.COMPOSITE if is_composite else ChecksumType.FULL_OBJECT
            headers[_CHECKSUM_ALGORITHM_HEADER], headers[_CHECKSUM_TYPE_HEADER] = (
                algorithm.text,
                kind.value,
            )
    elif is_composite and "uploadId" not in request.query:
        # An upload with one part can arrive as a PutObject, which has no composite checksum.
        del headers[algorithm.header]


def _parse_time_ns(text: str) -> int:
    """Parse an RFC 3339 time, in any time zone, into nanoseconds since the epoch."""
    match = _RFC3339_PATTERN.fullmatch(text)
    try:
        seconds = -1 if match is None else timegm(strptime(match[1], "%Y-%m-%dT%H:%M:%S"))
    except ValueError:
        seconds = -1
    if match is not None and match[3] and seconds >= 0:
        offset_seconds = int(match[4]) * 3600 + int(match[5]) * 60
        seconds += offset_seconds if match[3] == "-" else -offset_seconds
    if match is None or not 0 <= seconds < 1 << 33:
        raise invalid_argument(_SOURCE_MTIME_HEADER, text, "The time is not valid.")
    return seconds * 10**9 + int((match[2] or "").ljust(9, "0"))
