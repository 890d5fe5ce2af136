"""A MinIO server replicates to this store: versions keep their dates, order and ids."""

import re
import zlib
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

import httpx
import pytest
from botocore.exceptions import ClientError

from tests.functional.conftest import error_of
from tests.support.store_process import StoreProcess

OLD, OLDER = (str(UUID(int=number << 64 | 4711, version=4)) for number in (7, 9))
MIB = 1 << 20


def at(second: int) -> str:
    return f"2024-05-06T07:08:{second:02}.123456789Z"


@contextmanager
def replicating(s3: Any, checksum: dict[str, str] | None = None, **headers: str) -> Iterator[None]:
    """Make requests look like those of a replicating MinIO server. `version` goes in the query
    string, and `checksum` holds `x-amz-checksum-` headers.
    """
    version = headers.pop("version", "")

    def add_headers(request: Any, **_: Any) -> None:
        if version:
            request.url += ("&" if "?" in request.url else "?") + f"versionId={version}"
        request.headers["X-Minio-Source-Replication-Request"] = "true"
        request.headers["X-Amz-Replication-Status"] = "REPLICA"
        for name, value in headers.items():
            request.headers[f"X-Minio-Source-{name}"] = value
        for name, value in (checksum or {}).items():
            request.headers[f"X-Amz-Checksum-{name}"] = value

    s3.meta.events.register_first("before-sign.s3", add_headers)
    try:
        yield
    finally:
        s3.meta.events.unregister("before-sign.s3", add_headers)


@pytest.fixture
def target(s3: Any, bucket: str) -> str:
    """A versioned bucket, as MinIO requires for replication."""
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    return bucket


def put(s3: Any, bucket: str, version: str, second: int, body: bytes) -> None:
    with replicating(s3, version=version, Mtime=at(second), Etag="0" * 32):
        s3.put_object(Bucket=bucket, Key="k", Body=body)


def bodies(s3: Any, bucket: str) -> list[tuple[bytes, int]]:
    """Return the body and the seconds of the timestamp of each version, newest first."""
    listed = s3.list_object_versions(Bucket=bucket, Prefix="k")["Versions"]
    return [
        (
            s3.get_object(Bucket=bucket, Key="k", VersionId=each["VersionId"])["Body"].read(),
            each["LastModified"].second,
        )
        for each in listed
    ]


def test_versions_keep_dates_order_and_ids_when_sent_out_of_order(s3: Any, target: str) -> None:
    put(s3, target, OLD, 20, b"newer")
    put(s3, target, OLDER, 10, b"older")  # arrives out of order
    assert bodies(s3, target) == [(b"newer", 20), (b"older", 10)]
    response = s3.get_object(Bucket=target, Key="k", VersionId=OLDER)
    assert response["Body"].read() == b"older"
    assert response["LastModified"] == datetime(2024, 5, 6, 7, 8, 10, tzinfo=UTC)
    assert response["ReplicationStatus"] == "REPLICA"
    with pytest.raises(ClientError) as twice:
        put(s3, target, OLD, 20, b"newer")
    # MinIO treats this as success
    assert twice.value.response["Error"]["Code"] == "PreconditionFailed"
    s3.put_object(Bucket=target, Key="k", Body=b"ours")
    assert s3.get_object(Bucket=target, Key="k")["Body"].read() == b"ours"


def test_delete_markers_and_version_deletes_are_replicated(s3: Any, target: str) -> None:
    put(s3, target, OLDER, 10, b"older")
    with replicating(s3, version=OLD, Mtime=at(20), Deletemarker="true"):
        s3.delete_object(Bucket=target, Key="k")
    assert error_of(s3.get_object, Bucket=target, Key="k") == ("NoSuchKey", 404)
    assert error_of(s3.head_object, Bucket=target, Key="k", VersionId=OLD) == ("405", 405)
    with replicating(s3, version=OLD):  # the source removes the delete marker
        s3.delete_object(Bucket=target, Key="k")
    assert s3.get_object(Bucket=target, Key="k")["Body"].read() == b"older"
    with replicating(s3, version=OLDER):
        s3.delete_object(Bucket=target, Key="k")
    assert "Versions" not in s3.list_object_versions(Bucket=target)


def test_replicated_version_delete_creates_no_delete_marker(s3: Any, target: str) -> None:
    """MinIO also sends a timestamp with version deletes, and flags deletes of delete markers."""
    put(s3, target, OLDER, 10, b"older")
    put(s3, target, OLD, 20, b"newer")
    for _ in range(2):  # the first response may have been lost
        with replicating(s3, version=OLDER, Mtime=at(30)):
            s3.delete_object(Bucket=target, Key="k")
    assert bodies(s3, target) == [(b"newer", 20)]
    assert s3.get_object(Bucket=target, Key="k")["Body"].read() == b"newer"
    marker = str(UUID(int=11 << 64 | 4711, version=4))
    for is_there in (True, False):
        with replicating(s3, version=marker, Mtime=at(30), Deletemarker="true"):
            s3.delete_object(Bucket=target, Key="k")
        listed = s3.list_object_versions(Bucket=target)
        assert ("DeleteMarkers" in listed) is is_there
    assert s3.get_object(Bucket=target, Key="k")["Body"].read() == b"newer"


def test_multipart_upload_keeps_the_version_id_from_its_creation(s3: Any, target: str) -> None:
    with replicating(s3, version=OLD, Etag="0" * 32):
        upload = s3.create_multipart_upload(Bucket=target, Key="k")["UploadId"]
    parts = []
    for number, body in enumerate((b"a" * (5 * MIB), b"b"), 1):
        with replicating(s3):
            part = s3.upload_part(
                Bucket=target, Key="k", UploadId=upload, PartNumber=number, Body=body
            )
        parts.append({"PartNumber": number, "ETag": part["ETag"]})
    with replicating(s3, Mtime=at(20), Etag="0" * 32):
        s3.complete_multipart_upload(
            Bucket=target, Key="k", UploadId=upload, MultipartUpload={"Parts": parts}
        )
    response = s3.head_object(Bucket=target, Key="k", VersionId=OLD)
    assert (response["ContentLength"], response["LastModified"].second) == (5 * MIB + 1, 20)


def crc32(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(4, "big")


PART = b"the only part"
PART_CRC = b64encode(crc32(PART)).decode()
COMPOSITE_CRC = b64encode(crc32(crc32(PART))).decode()


def replicate_upload(s3: Any, bucket: str, first: dict[str, str], last: dict[str, str]) -> None:
    """Replicate an upload whose first and last requests have these `x-amz-checksum-` headers."""
    names = {"Bucket": bucket, "Key": "k"}
    with replicating(s3, first, version=OLD):
        upload = s3.create_multipart_upload(**names)["UploadId"]
    with replicating(s3, {"type": "COMPOSITE"}):
        part = s3.upload_part(
            **names, UploadId=upload, PartNumber=1, Body=PART, ChecksumCRC32=PART_CRC
        )
    parts = [{"PartNumber": 1, "ETag": part["ETag"], "ChecksumCRC32": part["ChecksumCRC32"]}]
    with replicating(s3, last, Mtime=at(20)):
        s3.complete_multipart_upload(**names, UploadId=upload, MultipartUpload={"Parts": parts})


@pytest.mark.parametrize("value", [f"{COMPOSITE_CRC}-1", PART_CRC])
@pytest.mark.parametrize("other", [{}, {"type": "COMPOSITE"}, {"algorithm": "CRC32"}])
def test_multipart_upload_keeps_its_checksum(
    s3: Any, target: str, value: str, other: dict[str, str]
) -> None:
    """`other` is what the MinIO releases of 2024, January 2025 and later send with the value."""
    last = value.partition("-")[0] if "algorithm" in other else value
    replicate_upload(s3, target, {"crc32": value, **other}, {"crc32": last, **other})
    response = s3.head_object(Bucket=target, Key="k", VersionId=OLD, ChecksumMode="ENABLED")
    assert response["ChecksumCRC32"] == value


def test_multipart_upload_with_a_wrong_checksum_is_rejected(s3: Any, target: str) -> None:
    wrong = {"crc32": "AAAAAA==-1"}
    with pytest.raises(ClientError, match="BadDigest"):
        replicate_upload(s3, target, wrong, wrong)


def test_upload_with_one_part_can_arrive_as_a_single_request(
    store: StoreProcess, target: str
) -> None:
    s3 = store.client(request_checksum_calculation="when_required")
    with replicating(s3, {"crc32": f"{COMPOSITE_CRC}-1"}, version=OLD, Mtime=at(20)):
        s3.put_object(Bucket=target, Key="k", Body=PART)
    assert bodies(s3, target) == [(PART, 20)]


def test_locked_versions_need_no_checksum(store: StoreProcess, target: str) -> None:
    unsigned = {"addressing_style": "path", "payload_signing_enabled": False}
    s3 = store.client(request_checksum_calculation="when_required", s3=unsigned)
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    configuration = {"ObjectLockEnabled": "Enabled", "Rule": rule}
    s3.put_object_lock_configuration(Bucket=target, ObjectLockConfiguration=configuration)
    names = {"Bucket": target, "Key": "k"}
    assert error_of(s3.put_object, **names, Body=b"x") == ("InvalidRequest", 400)
    put(s3, target, OLDER, 10, b"older")
    with replicating(s3, version=OLD):
        upload = s3.create_multipart_upload(**names)["UploadId"]
    s3.upload_part(**names, UploadId=upload, PartNumber=1, Body=PART)
    s3.delete_object(**names, VersionId=OLDER, BypassGovernanceRetention=True)


def test_version_whose_retention_has_ended_arrives_without_it(s3: Any, target: str) -> None:
    configuration = {"ObjectLockEnabled": "Enabled"}
    s3.put_object_lock_configuration(Bucket=target, ObjectLockConfiguration=configuration)
    names = {"Bucket": target, "Key": "k"}
    ended = {
        "ObjectLockMode": "COMPLIANCE",
        "ObjectLockRetainUntilDate": datetime(2025, 1, 1, tzinfo=UTC),
    }
    for call in (s3.put_object, s3.create_multipart_upload):
        assert error_of(call, **names, **ended) == ("InvalidArgument", 400)
    with replicating(s3, version=OLD, Mtime=at(20)):
        s3.put_object(**names, **ended)
    with replicating(s3, version=OLDER):
        s3.create_multipart_upload(**names, **ended)
    assert "ObjectLockMode" not in s3.head_object(**names, VersionId=OLD)


@pytest.mark.parametrize("path", ["live", "ready", "cluster", "cluster/read"])
def test_minio_health_endpoints_respond(store: StoreProcess, path: str) -> None:
    assert httpx.get(f"{store.endpoint}/minio/health/{path}").status_code == 200
    assert httpx.get(f"{store.endpoint}/minio/health/other").status_code == 404


def test_invalid_source_timestamp_is_rejected(s3: Any, target: str) -> None:
    for text in ("yesterday", "2024-13-06T07:08:09Z", "1969-01-01T00:00:00Z"):
        with replicating(s3, version=OLD, Mtime=text):
            assert error_of(s3.put_object, Bucket=target, Key="k") == ("InvalidArgument", 400)


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_presigned_url_cannot_backdate_a_version(
    store: StoreProcess, target: str, version: str
) -> None:
    client = store.client(signature_version=version)
    url = client.generate_presigned_url("put_object", {"Bucket": target, "Key": "k"})
    for name in ("x-minio-source-mtime", "x-ostraka-replica"):
        response = httpx.put(url, content=b"x", headers={name: at(1)})
        assert response.status_code == 403
        assert re.search("<Code>AccessDenied</Code>.*not signed", response.text)
    assert httpx.put(url, content=b"x").status_code == 200
