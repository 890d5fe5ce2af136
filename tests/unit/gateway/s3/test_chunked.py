"""Decoding of aws-chunked bodies: whole, in pieces and damaged."""

import asyncio
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.s3.checksums import ChecksumAlgorithm
from gateway.s3.chunked import AwsChunkedDecoder
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.payload import make_payload
from gateway.s3.signature import (
    STREAMING_SIGNED,
    STREAMING_SIGNED_TRAILER,
    STREAMING_UNSIGNED_TRAILER,
    VerifiedSignature,
)
from tests.support.doubles.chunked_bodies import (
    DATA,
    FORMS,
    KEY,
    SCOPE,
    STAMP,
    TRAILER,
    PendingBody,
    encode,
    headers_for,
    payload_of,
    verified,
)


def decoder_for(size: int, form: str) -> AwsChunkedDecoder:
    return AwsChunkedDecoder(size, verified(form), None if form == STREAMING_SIGNED else TRAILER)


def decode(raw: bytes, size: int, form: str, step: int | None = None) -> bytes:
    """Decode `step` bytes at a time, or the whole body at once if `step` is None."""
    decoder = decoder_for(size, form)
    if step is None:
        data = decoder.decode_whole(raw)
        assert decoder.done
        return data
    target = memoryview(bytearray(size))
    produced = 0
    for start in range(0, len(raw), step):
        piece = memoryview(raw)[start : start + step]
        used, written = decoder.decode_into(piece, target[produced:])
        assert used == len(piece)
        produced += written
    decoder.finish()
    assert produced == size
    return bytes(target)


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("size", [0, 1, 8191, 8192, 8193, 20_000])
@pytest.mark.parametrize("minio_style", [False, True])
def test_body_is_decoded_whole_and_byte_by_byte(form: str, size: int, minio_style: bool) -> None:
    data = DATA[:size]
    raw = encode(data, form, minio_style=minio_style)
    assert decode(raw, size, form) == data
    assert decode(raw, size, form, step=len(raw)) == data
    assert decode(raw, size, form, step=1) == data


@given(
    form=st.sampled_from(FORMS),
    size=st.integers(0, 20_000),
    chunk=st.integers(8192, 12_000),
    step=st.integers(1, 5000),
)
def test_body_is_decoded_for_any_split(form: str, size: int, chunk: int, step: int) -> None:
    assert decode(encode(DATA[:size], form, chunk), size, form, step) == DATA[:size]


@given(
    form=st.sampled_from(FORMS),
    at=st.integers(0),
    flip=st.integers(1, 255),
    step=st.sampled_from([None, 1, 1000]),
)
def test_any_flipped_byte_of_a_signed_body_is_detected(
    form: str, at: int, flip: int, step: int | None
) -> None:
    data = DATA[:300]
    raw = bytearray(encode(data, form))
    at %= len(raw)
    raw[at] ^= flip
    try:
        result = decode(bytes(raw), len(data), form, step)
    except S3Error:
        return
    if form == STREAMING_UNSIGNED_TRAILER:
        # Without signatures, the payload layer verifies the checksum.
        return
    # Equivalent framing is accepted. Changes to data, checksums or signatures never are.
    assert result == data


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("step", [None, 1])
def test_body_truncated_anywhere_is_incomplete(form: str, step: int | None) -> None:
    raw = encode(DATA[:100], form)
    assert decode(raw[:-2], 100, form, step) == DATA[:100], "the last line break may be missing"
    for end in (*range(len(raw) - 2), len(raw) - 1):
        with pytest.raises(S3Error) as caught:
            decode(raw[:end], 100, form, step)
        lacks_trailer = form == STREAMING_UNSIGNED_TRAILER and raw[:end].endswith(b"\r\n0\r\n")
        assert caught.value.code.code == (
            "MalformedTrailerError" if lacks_trailer else "IncompleteBody"
        )


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("step", [None, 1])
def test_bytes_after_the_end_are_ignored(form: str, step: int | None) -> None:
    for after in (b"\r\n", b"GET /", b"\r\nbonus: trailer\r\n", b"\0" * 3000):
        assert decode(encode(DATA[:100], form) + after, 100, form, step) == DATA[:100]


def error_of(raw: bytes, size: int, form: str) -> S3Error:
    with pytest.raises(S3Error) as caught:
        decode(raw, size, form)
    return caught.value


def code_of(raw: bytes, size: int, form: str) -> ErrorCode:
    return error_of(raw, size, form).code


def test_sizes_are_checked() -> None:
    form = STREAMING_UNSIGNED_TRAILER
    raw = encode(DATA[:100], form)
    assert code_of(raw, 101, form) is ErrorCode.INCOMPLETE_BODY
    assert code_of(raw, 99, form) is ErrorCode.INCOMPLETE_BODY
    small = encode(DATA[:100], form, chunk=10)
    error = error_of(small, 100, form)
    assert error.code is ErrorCode.INVALID_CHUNK_SIZE
    assert error.details == {"Chunk": "2", "BadChunkSize": "10"}
    for head in (
        b"f" * 13 + b"\r\n",
        b"64" * 600,
        b"-1\r\n",
        b"\r\n",
        b"64\n",
        b"64\r",
        b"0x1\r\n",
    ):
        assert code_of(head, 100, form) is ErrorCode.BODY_TERMINATED


@pytest.mark.parametrize(
    ("raw", "provided"),
    [
        (b"4\r\nabcd\r\n0\r\n\r\n", 4),
        (b"0\r\n\r\n", 0),
        (b"c8\r\n" + b"x" * 200 + b"\r\n0\r\n\r\n", 200),
    ],
)
def test_size_mismatch_reports_the_provided_size(raw: bytes, provided: int) -> None:
    error = error_of(raw, 100, STREAMING_UNSIGNED_TRAILER)
    assert error.code is ErrorCode.INCOMPLETE_BODY
    assert error.details == {
        "NumberBytesExpected": "100",
        "NumberBytesProvided": str(provided),
    }


def test_signed_chunk_extensions_are_validated() -> None:
    form = STREAMING_SIGNED
    raw = encode(b"abc", form)
    for old, new in (
        (b";chunk-signature=", b" ; chunk-signature="),
        (b";chunk-signature=", b"; chunk-signature = "),
    ):
        assert decode(raw.replace(old, new), 3, form) == b"abc"
    for old, new, code in (
        (b";chunk-signature=", b";chunk-signature=;", ErrorCode.BODY_TERMINATED),
        (b"\r\nabc", b";extra=parameter\r\nabc", ErrorCode.BODY_TERMINATED),
        (b"3;", b"3\r\n", ErrorCode.BODY_TERMINATED),
        (b";chunk", b";other", ErrorCode.SIGNATURE_DOES_NOT_MATCH),
        (b";chunk", b";extra=parameter;chunk", ErrorCode.SIGNATURE_DOES_NOT_MATCH),
        (b"signature=", b"signature=\xe9", ErrorCode.SIGNATURE_DOES_NOT_MATCH),
    ):
        assert code_of(raw.replace(old, new), 3, form) is code


def test_signatures_chain() -> None:
    raw = encode(DATA[:8192], STREAMING_SIGNED)
    swapped = raw.replace(DATA[:10], DATA[10:20])
    assert code_of(swapped, 8192, STREAMING_SIGNED) is ErrorCode.SIGNATURE_DOES_NOT_MATCH
    other = VerifiedSignature(STREAMING_SIGNED, True, KEY, "b" * 64, STAMP, SCOPE)
    decoder = AwsChunkedDecoder(8192, other, None)
    with pytest.raises(S3Error, match="signature"):
        decoder.decode_into(memoryview(raw), memoryview(bytearray(8192)))


def test_trailers_are_checked() -> None:
    form = STREAMING_UNSIGNED_TRAILER
    raw = encode(b"abc", form)
    missing = b"3\r\nabc\r\n0\r\n\r\n"
    assert code_of(missing, 3, form) is ErrorCode.MALFORMED_TRAILER
    other = raw.replace(b"crc32", b"crc64")
    assert code_of(other, 3, form) is ErrorCode.MALFORMED_TRAILER
    many = b"3\r\nabc\r\n0\r\n" + f"{TRAILER}:a\r\n".encode() * 9 + b"\r\n"
    assert code_of(many, 3, form) is ErrorCode.MALFORMED_TRAILER
    decoder = decoder_for(3, form)
    decoder.decode_whole(b"3\r\nabc\r\n0\r\n" + f"{TRAILER}:a\r\n{TRAILER}:b\r\n\r\n".encode())
    assert decoder.trailers == {TRAILER: "b"}, "the last trailer wins"
    signed = encode(b"abc", STREAMING_SIGNED_TRAILER, checksum="AAAAAA==")
    tampered = signed.replace(b"AAAAAA==", b"BAAAAA==")
    assert code_of(tampered, 3, STREAMING_SIGNED_TRAILER) is ErrorCode.SIGNATURE_DOES_NOT_MATCH


@given(st.binary(max_size=300), st.sampled_from(FORMS), st.integers(0, 100))
def test_random_bytes_end_in_an_s3_error(raw: bytes, form: str, size: int) -> None:
    with pytest.raises(S3Error):
        decode(raw, size, form)


@given(
    form=st.sampled_from(FORMS),
    size=st.integers(0, 20_000),
    chunk=st.integers(8192, 12_000),
    room=st.integers(1, 9000),
    minio_style=st.booleans(),
)
def test_payload_reads_in_place(
    form: str, size: int, chunk: int, room: int, minio_style: bool
) -> None:
    async def read() -> bytes:
        payload = payload_of(
            encode(DATA[:size], form, chunk, minio_style=minio_style), size, form, buffered=False
        )
        digests = payload.digests(ChecksumAlgorithm.CRC64NVME)
        received = b""
        buffer = memoryview(bytearray(room))
        while count := await payload.read_into(buffer):
            digests.update(buffer[:count])
            received += buffer[:count]
        payload.verify(digests)
        return received

    assert asyncio.run(read()) == DATA[:size]


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("buffered", [True, False])
def test_payload_is_read_in_one_call(form: str, buffered: bool) -> None:
    for size in (0, 5, 9000):
        payload = payload_of(encode(DATA[:size], form), size, form, buffered=buffered)
        assert asyncio.run(payload.read_document(10_000)) == DATA[:size]


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("size", [0, 5, 256 * 1024 - 20])
def test_data_after_the_last_chunk_is_not_read_to_the_end(form: str, size: int) -> None:
    data = bytes(size)
    raw = PendingBody(encode(data, form, chunk=size or 1) + bytes(2 * 1024 * 1024))
    payload = make_payload(headers_for(size, form), raw, verified(form))
    assert asyncio.run(payload.read_document(size)) == data
    rest = memoryview(bytearray(1024 * 1024))
    assert asyncio.run(raw.read_into(rest)) == len(rest)


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("buffered", [True, False])
def test_declared_size_alone_allocates_no_memory(form: str, buffered: bool) -> None:
    size = 4 * 1024 * 1024
    tracemalloc.start()
    try:
        for raw in (encode(b"abc", form), f"{size:x}\r\nabc".encode()):
            payload = payload_of(raw, size, form, buffered=buffered)
            with pytest.raises(S3Error) as caught:
                asyncio.run(payload.read_document(size))
            assert caught.value.code.code == "IncompleteBody"
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < size // 4


def test_a_wrong_trailing_checksum_is_a_bad_digest() -> None:
    for form, checksum, code in (
        (STREAMING_UNSIGNED_TRAILER, "AAAAAA==", ErrorCode.BAD_DIGEST),
        (STREAMING_SIGNED_TRAILER, "AAAAAA==", ErrorCode.BAD_DIGEST),
        (STREAMING_UNSIGNED_TRAILER, "nonsense", ErrorCode.INVALID_REQUEST),
    ):
        payload = payload_of(encode(b"abc", form, checksum=checksum), 3, form, buffered=True)
        with pytest.raises(S3Error) as caught:
            asyncio.run(payload.read_document(10))
        assert caught.value.code is code


def test_truncated_payload_is_incomplete() -> None:
    form = STREAMING_SIGNED
    raw = encode(DATA[:9000], form)
    for buffered in (True, False):
        for end in (
            0,
            10,
            100,
            600,
            8500,
            len(raw) - 1,
        ):  # stop before the last 2 bytes, because the final line break is optional
            payload = payload_of(raw[:end], 9000, form, buffered=buffered)
            with pytest.raises(S3Error) as caught:
                asyncio.run(payload.read_document(10_000))
            assert caught.value.code is ErrorCode.BODY_TERMINATED
