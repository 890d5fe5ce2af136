"""Carries the UUID of a version that MinIO replicates from its upload's start to its completion."""

from typing import Final

from gateway.domain.notifications import EventCause
from gateway.domain.versions import (
    is_minio_version_id,
    make_version_id,
    order_from_version_id,
    version_bytes,
)
from gateway.s3.message import S3Request

MINIO_REPLICATION_HEADER: Final = "x-minio-source-replication-request"


def parse_source_version_uuid(request: S3Request) -> bytes:
    """Return the 16-byte UUID of the version that a MinIO request replicates, or b"" if none."""
    version = request.query.get("versionId", "")
    if MINIO_REPLICATION_HEADER not in request.headers or not is_minio_version_id(version):
        return b""
    return version_bytes(version)


def with_source_version(cause: EventCause, source_version: bytes) -> EventCause:
    """Return the write's event details with a replica version ID derived from MinIO's UUID."""
    if cause.replica is None or not source_version:
        return cause
    version_id = make_version_id(order_from_version_id(cause.replica.version_id), source_version)
    return cause._replace(replica=cause.replica._replace(version_id=version_id))
