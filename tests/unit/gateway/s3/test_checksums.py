"""S3 checksums: known values, checksums over parts, headers and payloads."""

import asyncio
import base64
import hashlib
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.s3.checksums import (
    ChecksumAlgorithm,
    ChecksumType,
    Digests,
    composite_checksum,
    compute_checksum,
    format_checksum,
    full_object_checksum,
    parse_upload_checksum_headers,
)
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.payload import BytesBody, buffer_unsized_body, make_payload
from gateway.s3.signature import STREAMING_SIGNED, VerifiedSignature

CHECK = b"123456789"
KNOWN = {
    ChecksumAlgorithm.CRC32: "cbf43926",
    ChecksumAlgorithm.CRC32C: "e3069283",
    ChecksumAlgorithm.CRC64NVME: "ae8b14860a799888",
    ChecksumAlgorithm.SHA1: hashlib.sha1(CHECK).hexdigest(),
    ChecksumAlgorithm.SHA256: hashlib.sha256(CHECK).hexdigest(),
    ChecksumAlgorithm.SHA512: hashlib.sha512(CHECK).hexdigest(),
    ChecksumAlgorithm.MD5: hashlib.md5(CHECK).hexdigest(),
    ChecksumAlgorithm.XXHASH64: "8cb841db40e6ae83",
    ChecksumAlgorithm.XXHASH3: "72dcb18b67a17dff",
    ChecksumAlgorithm.XXHASH128: "33119477ede5dcd5e9716427681d5860",
}
CRCS = [algorithm for algorithm in ChecksumAlgorithm if algorithm.is_crc]


@pytest.mark.parametrize("algorithm", list(ChecksumAlgorithm))
def test_checksums_match_known_values(algorithm: ChecksumAlgorithm) -> None:
    value = compute_checksum(algorithm, CHECK)
    assert value.hex() == KNOWN[algorithm]
    assert algorithm.decode(format_checksum(value)) == value
    for text in ("", "!", format_checksum(value[1:]), format_checksum(value) + "=", "é"):
        with pytest.raises(S3Error, match=f"Value for {algorithm.header} header is invalid"):
            algorithm.decode(text)


@given(st.lists(st.binary(max_size=100), max_size=6), st.sampled_from(list(ChecksumAlgorithm)))
def test_incremental_digests_match_one_shot_digests(
    pieces: list[bytes], algorithm: ChecksumAlgorithm
) -> None:
    digests = Digests(algorithm, payload_sha256=True)
    for piece in pieces:
        digests.update_md5(memoryview(piece))
        digests.update_other_digests(memoryview(piece))
    whole = b"".join(pieces)
    assert digests.md5 == hashlib.md5(whole).digest()
    assert digests.payload_sha256 == hashlib.sha256(whole).digest()
    assert digests.checksum == compute_checksum(algorithm, whole)


@given(st.lists(st.binary(max_size=100), max_size=6), st.sampled_from(CRCS))
def test_part_checksums_combine_into_the_full_object_checksum(
    parts: list[bytes], algorithm: ChecksumAlgorithm
) -> None:
    sums = [(compute_checksum(algorithm, part), len(part)) for part in parts]
    assert full_object_checksum(algorithm, sums) == compute_checksum(algorithm, b"".join(parts))


def test_composite_checksums() -> None:
    parts = [compute_checksum(ChecksumAlgorithm.CRC32, part) for part in (b"a", b"b")]
    expected = zlib.crc32(b"".join(parts)).to_bytes(4, "big")
    assert composite_checksum(ChecksumAlgorithm.CRC32, parts) == expected
    assert format_checksum(expected, 2).endswith("-2")


def test_upload_checksums() -> None:
    algorithm, kind = "x-amz-checksum-algorithm", "x-amz-checksum-type"
    assert parse_upload_checksum_headers({}) is None
    assert parse_upload_checksum_headers({algorithm: "crc32"}) == (
        ChecksumAlgorithm.CRC32,
        ChecksumType.COMPOSITE,
    )
    assert parse_upload_checksum_headers({algorithm: "CRC64NVME"}) == (
        ChecksumAlgorithm.CRC64NVME,
        ChecksumType.FULL_OBJECT,
    )
    assert parse_upload_checksum_headers({algorithm: "XXHASH3"}) == (
        ChecksumAlgorithm.XXHASH3,
        ChecksumType.COMPOSITE,
    )
    for headers, message in (
        ({kind: "COMPOSITE"}, "can only be used with the x-amz-checksum-algorithm header"),
        ({algorithm: "MD4"}, "Checksum algorithm provided is unsupported"),
        ({algorithm: ""}, "Checksum algorithm provided is unsupported"),
        ({algorithm: "XXHASH64", kind: "FULL_OBJECT"}, "cannot be used with the xxhash64"),
        ({algorithm: "CRC64NVME", kind: "COMPOSITE"}, "cannot be used with the crc64nvme"),
        ({algorithm: "SHA1", kind: "FULL_OBJECT"}, "cannot be used with the sha1"),
        ({algorithm: "CRC32", kind: "HALF"}, "Value for x-amz-checksum-type header is invalid"),
    ):
        with pytest.raises(S3Error, match=message) as caught:
            parse_upload_checksum_headers(headers)
        assert caught.value.code is ErrorCode.INVALID_REQUEST


BODY = b"hello"
MD5 = base64.b64encode(hashlib.md5(BODY).digest()).decode()
CRC = base64.b64encode(zlib.crc32(BODY).to_bytes(4, "big")).decode()
SHA = hashlib.sha256(BODY).hexdigest()


def read(headers: dict[str, str], form: str = "UNSIGNED-PAYLOAD") -> bytes:
    payload = make_payload(headers, BytesBody(BODY), VerifiedSignature(form))
    return asyncio.run(payload.read_document(100))


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"content-md5": MD5},
        {"x-amz-checksum-crc32": CRC},
        {"x-amz-checksum-crc32": CRC, "x-amz-sdk-checksum-algorithm": "CRC32"},
    ],
)
def test_correct_digest_headers_are_accepted(headers: dict[str, str]) -> None:
    assert read(headers) == BODY
    assert read(headers, SHA) == BODY
    assert read(headers, SHA.upper()) == BODY


@pytest.mark.parametrize(
    ("headers", "form", "code"),
    [
        ({}, "0" * 64, ErrorCode.X_AMZ_CONTENT_SHA256_MISMATCH),
        ({"content-md5": ""}, "", ErrorCode.INVALID_DIGEST),
        ({"content-md5": "YWJyYWNhZGFicmE="}, "", ErrorCode.INVALID_DIGEST),
        ({"content-md5": "AWS HAHAHA"}, "", ErrorCode.INVALID_DIGEST),
        ({"content-md5": "rL0Y20xC+Fzt72VPzMSk2A=="}, "", ErrorCode.BAD_DIGEST),
        ({"x-amz-checksum-crc32": "AAAAAA=="}, "", ErrorCode.BAD_DIGEST),
        ({"x-amz-checksum-crc32": "AAAA"}, "", ErrorCode.INVALID_REQUEST),
        ({"x-amz-checksum-crc33": "AAAA"}, "", ErrorCode.INVALID_REQUEST),
        ({"x-amz-checksum-sha512": "AAAA"}, "", ErrorCode.INVALID_REQUEST),
        ({"x-amz-checksum-xxhash64": "AAAAAAAAAAA="}, "", ErrorCode.BAD_DIGEST),
        (
            {"x-amz-checksum-crc32": CRC, "x-amz-checksum-crc32c": CRC},
            "",
            ErrorCode.INVALID_REQUEST,
        ),
        ({"x-amz-sdk-checksum-algorithm": "CRC32"}, "", ErrorCode.INVALID_REQUEST),
        (
            {"x-amz-checksum-crc32": CRC, "x-amz-sdk-checksum-algorithm": "SHA1"},
            "",
            ErrorCode.INVALID_REQUEST,
        ),
        (
            {"x-amz-checksum-crc32": CRC, "x-amz-sdk-checksum-algorithm": "MD4"},
            "",
            ErrorCode.INVALID_REQUEST,
        ),
        ({"x-amz-trailer": "x-amz-checksum-crc32"}, "", ErrorCode.MALFORMED_TRAILER),
        ({"x-amz-trailer": "x-amz-checksum-crc32,,"}, "", ErrorCode.MALFORMED_TRAILER),
        ({"x-amz-trailer": "x-amz-checksum-crc32, ,"}, "", ErrorCode.INVALID_REQUEST),
        ({"x-amz-trailer": ",x-amz-checksum-crc32"}, "", ErrorCode.INVALID_REQUEST),
        ({"x-amz-trailer": ","}, "", ErrorCode.INVALID_REQUEST),
        (
            {"x-amz-trailer": "x-amz-checksum-crc32,x-amz-checksum-md5"},
            "",
            ErrorCode.INVALID_REQUEST,
        ),
        ({"x-amz-trailer": "x-other"}, "", ErrorCode.INVALID_REQUEST),
        ({}, STREAMING_SIGNED, ErrorCode.MISSING_CONTENT_LENGTH),
        (
            {"x-amz-decoded-content-length": "-1"},
            STREAMING_SIGNED,
            ErrorCode.MISSING_CONTENT_LENGTH,
        ),
        # Without chunk signatures, the body's hash is compared with the header, whatever its value.
        ({"x-amz-decoded-content-length": "4"}, STREAMING_SIGNED, ErrorCode.INCOMPLETE_BODY),
        (
            {"x-amz-decoded-content-length": str(len(BODY))},
            STREAMING_SIGNED,
            ErrorCode.X_AMZ_CONTENT_SHA256_MISMATCH,
        ),
        ({}, "invalid", ErrorCode.X_AMZ_CONTENT_SHA256_MISMATCH),
    ],
)
def test_incorrect_digest_headers_are_rejected(
    headers: dict[str, str], form: str, code: ErrorCode
) -> None:
    with pytest.raises(S3Error) as caught:
        read(headers, form or "UNSIGNED-PAYLOAD")
    assert caught.value.code is code


def test_checksum_header_is_not_verified_if_it_does_not_describe_the_body() -> None:
    payload = make_payload(
        {"x-amz-checksum-crc32": "AAAAAA=="},
        BytesBody(BODY),
        VerifiedSignature("UNSIGNED-PAYLOAD"),
        body_checksums=False,
    )
    assert asyncio.run(payload.read_document(100)) == BODY


def test_limits_and_lengths() -> None:
    payload = make_payload({}, BytesBody(BODY), VerifiedSignature("UNSIGNED-PAYLOAD"))
    with pytest.raises(S3Error) as caught:
        asyncio.run(payload.read_document(4))
    assert caught.value.code is ErrorCode.MAX_MESSAGE_LENGTH_EXCEEDED
    with pytest.raises(S3Error) as caught:
        make_payload(
            {}, BytesBody(b""), VerifiedSignature("UNSIGNED-PAYLOAD"), length_required=True
        )
    assert caught.value.code is ErrorCode.MISSING_CONTENT_LENGTH


def test_body_of_unknown_length_is_buffered_up_to_a_limit() -> None:
    raw = BytesBody(BODY)
    raw.size_bytes = None
    assert asyncio.run(buffer_unsized_body(raw)).size_bytes == 5
    raw = BytesBody(b"x" * (1024 * 1024 + 1))
    raw.size_bytes = None
    with pytest.raises(S3Error) as caught:
        asyncio.run(buffer_unsized_body(raw))
    assert caught.value.code is ErrorCode.MISSING_CONTENT_LENGTH
