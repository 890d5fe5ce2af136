"""Decodes a request body of known length and verifies it against the declared checksums.

`Payload` does not hash streamed data itself. The consumer updates the object returned by
`digests()` and then calls `verify`.
"""

from collections.abc import Mapping
from typing import Final, Protocol

from gateway.s3.checksums import (
    HAS_NATIVE_SHA256,
    ChecksumAlgorithm,
    Digests,
    decode_base64,
    encode_base64,
    parse_checksum_header,
    trailer_algorithm,
)
from gateway.s3.chunked import AwsChunkedDecoder, UnverifiedChunks, incomplete_body_error
from gateway.s3.errors import ErrorCode, S3Error, invalid_request
from gateway.s3.headers import parse_digits
from gateway.s3.signature import (
    STREAMING_SIGNED_TRAILER,
    STREAMING_UNSIGNED_TRAILER,
    UNSIGNED_PAYLOAD,
    VerifiedSignature,
)

UNSIZED_BODY_LIMIT_BYTES: Final = 1024 * 1024
"""Maximum size of a chunked body without a declared length, which is buffered to measure it."""

_READ_AHEAD_BYTES: Final = 256 * 1024
"""How many raw bytes of an aws-chunked body are read at once and then copied out of the framing.

Many clients send 64 KiB chunks, and reading each chunk header and chunk separately takes several
times as many event loop iterations. Larger chunks are read directly into the consumer's buffer.
"""
_DEFERRED_VERIFICATION_BYTES_MIN: Final = 1 << 20
"""From this body size on, signed chunks are hashed together with MD5 instead of by the decoder."""
_MAX_SIZE_DIGITS: Final = 15
_BODY_HEADERS: Final = frozenset({"content-md5", "x-amz-sdk-checksum-algorithm", "x-amz-trailer"})
_MODES_WITH_TRAILERS: Final = (STREAMING_SIGNED_TRAILER, STREAMING_UNSIGNED_TRAILER)
_CHECKSUM_PREFIX: Final = "x-amz-checksum-"
_CHECKSUM_MODE_HEADER: Final = "x-amz-checksum-mode"
"""The header that requests a stored object's checksum. It does not describe the request body."""


class UndecodedBody(Protocol):
    """A request body as delivered by the HTTP layer (see `gateway.http.message.RawBody`)."""

    size_bytes: int | None

    @property
    def is_paced(self) -> bool: ...

    async def read_into(self, buffer: memoryview) -> int:
        """Fill the buffer and return the byte count, which is short only at the end of the body."""
        ...

    def take_if_received(self) -> bytes | None:
        """Return the rest of the body if all of it has been received, otherwise None."""
        ...


class BytesBody:
    """A raw request body that is held in memory."""

    is_paced = False

    def __init__(self, data: bytes) -> None:
        self.size_bytes: int | None = len(data)
        self._data = data
        self._read_bytes = 0

    async def read_into(self, buffer: memoryview) -> int:
        piece = memoryview(self._data)[self._read_bytes : self._read_bytes + len(buffer)]
        buffer[: len(piece)] = piece
        self._read_bytes += len(piece)
        return len(piece)

    def take_if_received(self) -> bytes | None:
        data = self._data[self._read_bytes :]
        self._read_bytes = len(self._data)
        return data


async def buffer_unsized_body(raw: UndecodedBody) -> UndecodedBody:
    """Return a body of known size, buffering a chunked body in memory if necessary.

    Raises MissingContentLength if a body without a declared length exceeds 1 MiB.
    """
    if raw.size_bytes is not None:
        return raw
    buffered = bytearray()
    piece = memoryview(bytearray(64 * 1024))
    while count := await raw.read_into(piece):
        buffered += piece[:count]
        if len(buffered) > UNSIZED_BODY_LIMIT_BYTES:
            raise S3Error(ErrorCode.MISSING_CONTENT_LENGTH)
    return BytesBody(bytes(buffered))


class Payload:
    """A request body that is decoded and verified as it is read. Use `make_payload`."""

    def __init__(
        self,
        raw: UndecodedBody,
        size_bytes: int,
        decoder: AwsChunkedDecoder | None,
        *,
        content_sha256: str | None,
        content_md5: bytes | None,
        checksum: tuple[ChecksumAlgorithm, bytes | None] | None,
    ) -> None:
        self.size_bytes = size_bytes
        self._raw = raw
        self._left_bytes = size_bytes
        self._decoder = decoder
        self._chunks: UnverifiedChunks | None = None
        self._content_sha256 = content_sha256
        self._content_md5 = content_md5
        self._checksum = checksum
        self.is_protected = content_sha256 is not None or self.has_md5_or_checksum
        """Whether damage in transit would be detected."""
        self._scratch: memoryview | None = None
        self._buffered = memoryview(b"")
        self._trailers: dict[str, str] = {}

    @property
    def algorithm(self) -> ChecksumAlgorithm | None:
        """The algorithm of the additional checksum that the client sends in a header or trailer."""
        return None if self._checksum is None else self._checksum[0]

    @property
    def has_md5_or_checksum(self) -> bool:
        """Whether the client sent a Content-MD5 or an additional checksum."""
        return self._content_md5 is not None or self._checksum is not None

    @property
    def is_paced(self) -> bool:
        return self._raw.is_paced

    @property
    def is_unread(self) -> bool:
        """Whether the body is unread, or has been restored with `put_back`."""
        return self._left_bytes == self.size_bytes

    @property
    def trailers(self) -> dict[str, str]:
        """The trailing headers by lowercase name, complete once the whole body has been read."""
        return self._trailers if self._decoder is None else self._decoder.trailers

    def digests(self, default: ChecksumAlgorithm | None = None, *, md5: bool = True) -> Digests:
        """Return the digests that the consumer must update with the body's bytes.

        `default` is the checksum to compute if the client sends none. MD5 is always computed if the
        request has a Content-MD5. The digests of a large body may take over the verification of its
        signed chunks, so updating them can raise SignatureDoesNotMatch.
        """
        assert self._chunks is None, "other digests are verifying the chunks"
        md5 = md5 or self._content_md5 is not None
        if (
            self._decoder is not None
            and self.size_bytes >= _DEFERRED_VERIFICATION_BYTES_MIN
            and md5
            and HAS_NATIVE_SHA256
        ):
            self._chunks = self._decoder.defer_verification()
        return Digests(
            self.algorithm or default,
            md5=md5,
            payload_sha256=self._content_sha256 is not None,
            chunks=self._chunks,
        )

    def verify(self, digests: Digests, *, document: bool = False) -> None:
        """Compare the computed digests with the client's values after the last byte has been read.

        `document` is true if the body is not object data. Raises XAmzContentSHA256Mismatch,
        BadDigest, or InvalidRequest for a malformed trailing checksum.
        """
        assert self._left_bytes == 0, "the body has not been read to its end"
        assert self._decoder is None or self._decoder.done
        assert self._chunks is None or self._chunks.are_verified
        if self._content_sha256 is not None:
            computed = digests.payload_sha256
            assert computed is not None
            if computed.hex() != self._content_sha256.lower():
                raise S3Error(
                    ErrorCode.X_AMZ_CONTENT_SHA256_MISMATCH,
                    details={
                        "ClientComputedContentSHA256": self._content_sha256,
                        "S3ComputedContentSHA256": computed.hex(),
                    },
                )
        if self._content_md5 is not None:
            verify_body_md5(self._content_md5, digests, document=document)
        if self._checksum is not None:
            algorithm, expected = self._checksum
            if expected is None:
                expected = algorithm.decode(self.trailers[algorithm.header])
            verify_body_checksum(algorithm, expected, digests)

    async def read_into(self, buffer: memoryview) -> int:
        """Fill the buffer and return the byte count, which is short only at the end of the body.

        By the time the last byte is returned, the trailers have been read and all signatures
        checked, except for those that `digests()` has taken over.
        """
        size_bytes = min(len(buffer), self._left_bytes)
        if self._decoder is not None:
            return await self._read_decoded(self._decoder, buffer[:size_bytes])
        if size_bytes == 0:
            return 0
        count = await self._raw.read_into(buffer[:size_bytes])
        if count < size_bytes:
            raise S3Error(ErrorCode.INCOMPLETE_BODY)
        self._left_bytes -= count
        return count

    def take_if_received(self) -> bytes | None:
        """Return the whole body if it has already been received, or None without consuming any.

        The body must be unread.
        """
        assert self._left_bytes == self.size_bytes
        raw = self._raw.take_if_received()
        if raw is None:
            return None
        decoder = self._decoder
        if decoder is None:
            if len(raw) != self.size_bytes:
                raise S3Error(ErrorCode.INCOMPLETE_BODY)
            self._left_bytes = 0
            return raw
        data = decoder.decode_whole(raw)
        self._left_bytes = 0
        return data

    def put_back(self, data: bytes) -> None:
        """Restore a fully read body so that it can be read again. The trailers are kept."""
        assert self._left_bytes in (0, self.size_bytes)
        assert len(data) == self.size_bytes
        self._raw, self._left_bytes = BytesBody(data), self.size_bytes
        if self._decoder is not None:
            self._trailers, self._decoder = self._decoder.trailers, None

    async def read_all(self, limit_bytes: int) -> bytes:
        """Read the rest of a small body. Raises EntityTooLarge if it exceeds the limit."""
        if self._left_bytes > limit_bytes:
            raise S3Error(ErrorCode.ENTITY_TOO_LARGE)
        if self._left_bytes == self.size_bytes and (data := self.take_if_received()) is not None:
            return data
        room = self._left_bytes
        if self._raw.size_bytes is not None:
            # Do not allocate more than the raw body can supply, whatever size was declared.
            room = min(room, self._raw.size_bytes + 1)
        target = bytearray(room)
        count = await self.read_into(memoryview(target))
        assert count == len(target)
        return bytes(target)

    async def read_document(self, limit_bytes: int) -> bytes:
        """Read and verify the whole body. Raises MaxMessageLengthExceeded above the limit."""
        if self.size_bytes > limit_bytes:
            raise S3Error(
                ErrorCode.MAX_MESSAGE_LENGTH_EXCEEDED,
                details={"MaxMessageLengthBytes": str(limit_bytes)},
            )
        data = await self.read_all(limit_bytes)
        digests = self.digests(md5=False)
        digests.update(data)
        self.verify(digests, document=True)
        return data

    async def _read_decoded(self, decoder: AwsChunkedDecoder, buffer: memoryview) -> int:
        """Fill the buffer, reading large chunks in place and small ones via the scratch buffer."""
        filled = 0
        while filled < len(buffer):
            if self._buffered:
                consumed, produced = decoder.decode_into(self._buffered, buffer[filled:])
                self._buffered = self._buffered[consumed:]
                filled += produced
            elif decoder.chunk_left_bytes > _READ_AHEAD_BYTES:
                piece = buffer[filled : filled + decoder.chunk_left_bytes]
                count = await self._raw.read_into(piece)
                if count < len(piece):
                    raise S3Error(ErrorCode.BODY_TERMINATED)
                decoder.record_data_read_in_place(piece)
                filled += count
            else:
                await self._read_ahead()
        self._left_bytes -= filled
        if self._left_bytes == 0 and not decoder.done:
            await self._consume_final_framing(decoder)
        return filled

    async def _consume_final_framing(self, decoder: AwsChunkedDecoder) -> None:
        """Consume the framing after the last data byte, without draining any excess data."""
        nothing = memoryview(bytearray(0))
        while True:
            if self._buffered:
                consumed, _ = decoder.decode_into(self._buffered, nothing)
                # No data can follow, because the decoder rejects chunks beyond the declared size.
                assert consumed == len(self._buffered)
                self._buffered = self._buffered[consumed:]
                if decoder.done:
                    return
            if not await self._read_ahead(at_end=True):
                decoder.finish()
                return

    async def _read_ahead(self, *, at_end: bool = False) -> bool:
        """Fill the scratch buffer. If the body has ended, return False if `at_end`, else raise."""
        if self._scratch is None:
            size_bytes = self._raw.size_bytes
            room = _READ_AHEAD_BYTES if size_bytes is None else min(size_bytes, _READ_AHEAD_BYTES)
            self._scratch = memoryview(bytearray(room))
        count = await self._raw.read_into(self._scratch)
        if count == 0 and not at_end:
            raise S3Error(ErrorCode.BODY_TERMINATED)
        self._buffered = self._scratch[:count]
        return count > 0


def make_payload(
    headers: Mapping[str, str],
    raw: UndecodedBody,
    verified: VerifiedSignature,
    *,
    length_required: bool = False,
    body_checksums: bool = True,
) -> Payload:
    """Create the payload of an authenticated request without reading any of it.

    With `length_required`, a missing Content-Length is an error rather than an empty body.
    `body_checksums` is false if the x-amz-checksum-* headers do not describe this body, as in
    CompleteMultipartUpload.

    Raises MissingContentLength, InvalidDigest, InvalidRequest, IncompleteBody or
    MalformedTrailerError.
    """
    form = verified.content_sha256
    decoder: AwsChunkedDecoder | None = None
    trailer = trailer_algorithm(headers)
    checksum = declared_checksum(headers, trailer) if body_checksums else None
    decoded_size_bytes = _decoded_size(headers) if form.startswith("STREAMING-") else None
    if verified.framed:
        assert decoded_size_bytes is not None
        size_bytes = decoded_size_bytes
        decoder = AwsChunkedDecoder(
            size_bytes, verified, None if trailer is None else trailer.header
        )
    else:
        if raw.size_bytes is None or (
            length_required and raw.size_bytes == 0 and "content-length" not in headers
        ):
            raise S3Error(ErrorCode.MISSING_CONTENT_LENGTH)
        size_bytes = raw.size_bytes
        if decoded_size_bytes is not None and decoded_size_bytes < size_bytes:
            raise incomplete_body_error(size_bytes, decoded_size_bytes)
    if trailer is not None and not (verified.framed and form in _MODES_WITH_TRAILERS):
        raise S3Error(ErrorCode.MALFORMED_TRAILER)
    skips_sha256 = decoder is not None or form == UNSIGNED_PAYLOAD
    payload = Payload(
        raw,
        size_bytes,
        decoder,
        content_sha256=None if skips_sha256 else form,
        content_md5=declared_md5(headers),
        checksum=checksum,
    )
    payload.is_protected |= verified.framed and form != STREAMING_UNSIGNED_TRAILER
    return payload


def has_body_headers(headers: Mapping[str, str], verified: VerifiedSignature) -> bool:
    """Return whether a request may have headers about its body that `make_payload` must validate."""
    if verified.framed or not _BODY_HEADERS.isdisjoint(headers):
        return True
    checksum_headers = "\n".join(headers).count(_CHECKSUM_PREFIX)
    return checksum_headers > (1 if _CHECKSUM_MODE_HEADER in headers else 0)


def verify_body_md5(expected: bytes, digests: Digests, *, document: bool = False) -> None:
    """Raise BadDigest unless the body's MD5 equals the one that the client declared.

    As in AWS, the error shows the expected digest in hex for an object and in base64 for a
    document.
    """
    if digests.md5 != expected:
        raise S3Error(
            ErrorCode.BAD_DIGEST,
            details={
                "ExpectedDigest": encode_base64(expected) if document else expected.hex(),
                "CalculatedDigest": encode_base64(digests.md5),
            },
        )


def verify_body_checksum(algorithm: ChecksumAlgorithm, expected: bytes, digests: Digests) -> None:
    """Raise BadDigest unless the body's additional checksum equals the declared one."""
    if digests.checksum != expected:
        raise S3Error(
            ErrorCode.BAD_DIGEST,
            f"The {algorithm.text} you specified did not match the calculated checksum.",
        )


def _decoded_size(headers: Mapping[str, str]) -> int:
    text = headers.get("x-amz-decoded-content-length")
    size_bytes = None if text is None else parse_digits(text, _MAX_SIZE_DIGITS)
    if size_bytes is None:
        raise S3Error(ErrorCode.MISSING_CONTENT_LENGTH)
    return size_bytes


def declared_md5(headers: Mapping[str, str]) -> bytes | None:
    """Return the decoded Content-MD5 header, or None. Raises InvalidDigest."""
    text = headers.get("content-md5")
    if text is None:
        return None
    value = decode_base64(text)
    if value is None or len(value) != 16:
        raise S3Error(ErrorCode.INVALID_DIGEST, details={"Content-MD5": text})
    return value


def declared_checksum(
    headers: Mapping[str, str], trailer: ChecksumAlgorithm | None = None
) -> tuple[ChecksumAlgorithm, bytes | None] | None:
    """Return the (algorithm, checksum) that the client declares, if any.

    The checksum is None if it will arrive in a trailer.
    """
    in_header = parse_checksum_header(headers)
    if in_header is not None and trailer is not None:
        raise invalid_request("Expecting a single x-amz-checksum- header")
    expected: tuple[ChecksumAlgorithm, bytes | None] | None = None
    if in_header is not None:
        expected = in_header[0], in_header[0].decode(in_header[1])
    elif trailer is not None:
        expected = trailer, None
    sdk_algorithm = headers.get("x-amz-sdk-checksum-algorithm")
    if sdk_algorithm is not None:
        if expected is None:
            raise invalid_request(
                "x-amz-sdk-checksum-algorithm specified, but no corresponding x-amz-checksum-* or "
                "x-amz-trailer headers were found."
            )
        if expected[0].text != sdk_algorithm.strip().upper():
            raise invalid_request("Value for x-amz-sdk-checksum-algorithm header is invalid.")
    return expected
