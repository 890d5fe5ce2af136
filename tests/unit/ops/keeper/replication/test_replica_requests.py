"""Requests that replicate a version to another store."""

import msgspec
import pytest

from gateway.domain.versions import order_of
from gateway.metadata.records import Checksum, ObjectRecord
from ops.keeper.replication.requests import (
    SentPart,
    completion_body,
    content_md5_header,
    headers_of_upload,
    part_checksum,
    replica_version_id,
)

RECORD = ObjectRecord(
    owner="o",
    group=b"g",
    size_bytes=1,
    etag=b"e" * 16,
    modified_ms=1_700_000_000_000,
    commit_id=b"c",
)


@pytest.mark.parametrize("kind", ["COMPOSITE", "FULL_OBJECT"])
def test_a_completion_tells_the_checksums_of_the_parts(kind: str) -> None:
    """MinIO takes none without them."""
    checksum = Checksum(algorithm="CRC32", type=kind, value=b"1234")
    record = msgspec.structs.replace(RECORD, checksum=checksum)
    headers, element = part_checksum(record, b"1234")
    assert headers == {"x-amz-checksum-crc32": "MTIzNA=="}
    assert b"<ChecksumCRC32>MTIzNA==</ChecksumCRC32></Part>" in completion_body(
        [SentPart(1, "e", element)]
    )


def test_of_what_is_locked_every_part_has_a_checksum() -> None:
    """S3 asks for it. Source: S3 API Reference, UploadPart, "Content-MD5"."""
    checksum = Checksum(algorithm="CRC64NVME", type="FULL_OBJECT", value=b"12345678")
    free = msgspec.structs.replace(RECORD, checksum=checksum)
    assert (headers_of_upload(free), part_checksum(free, b"x")) == ({}, ({}, ""))
    locked = msgspec.structs.replace(free, legal_hold=True)
    assert headers_of_upload(locked)["x-amz-checksum-algorithm"] == "CRC64NVME"
    assert part_checksum(locked, b"x")[0] == {"x-amz-checksum-crc64nvme": "eA=="}


def test_documents_have_a_proof() -> None:
    """MinIO refuses retentions and legal holds without one."""
    assert content_md5_header(b"") == {}
    assert content_md5_header(b"x") == {"content-md5": "ndTkYSaMgDT1yFZOFVxnpg=="}


def test_a_null_version_has_one_id_and_its_place() -> None:
    version_id = replica_version_id(RECORD)
    assert order_of(version_id) == RECORD.modified_ms * 10**6
    assert (
        replica_version_id(msgspec.structs.replace(RECORD, commit_id=b"d", tags=(("a", "b"),)))
        == version_id
    )
    suspended = msgspec.structs.replace(RECORD, order=5)
    assert order_of(replica_version_id(suspended)) == 5
