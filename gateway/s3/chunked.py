"""Decodes aws-chunked bodies (chunk sizes, signatures and trailers) without I/O.

aws-chunked is distinct from HTTP's chunked transfer coding, which has already been removed. The
decoder is as lenient as AWS: the final line break may be missing, data after it is ignored, and the
last of several trailers with the same name wins. Malformed framing raises IncompleteBody.

Source: S3 API Reference, "Signature Calculations for the Authorization Header: Transferring Payload
in Multiple Chunks" and "… including trailing headers".
"""

import hashlib
import re
from collections import deque
from collections.abc import Callable
from typing import Final

from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.signature import (
    STREAMING_SIGNED,
    STREAMING_SIGNED_TRAILER,
    STREAMING_UNSIGNED_TRAILER,
    VerifiedSignature,
    cached_signer,
    signature_mismatch_error,
    signatures_equal,
)

MIN_CHUNK_BYTES: Final = 8192
"""Every chunk but the last must have at least this size."""
MAX_LINE_BYTES: Final = 1024
MAX_TRAILER_LINES: Final = 8
SIGNATURE_TRAILER: Final = "x-amz-trailer-signature"

_EMPTY_SHA256: Final = hashlib.sha256().hexdigest()
_SIGNED_CHUNK_HEADER_PATTERN: Final = re.compile(
    rb"([0-9a-fA-F]{1,12});chunk-signature=([0-9a-f]{64})\r\n"
)
_SIGNED_FINAL_CHUNK_PATTERN: Final = re.compile(rb"\r\n0;chunk-signature=([0-9a-f]{64})\r\n\r\n")
_CHUNK_SIZE_PATTERN: Final = re.compile(rb"[ \t]*([0-9a-fA-F]{1,12})[ \t]*")
_SIGNATURE_PARAMETER: Final = "chunk-signature"
_SHA256_BYTES: Final = 32


class _ChunkVerifier:
    """Verifies the signatures in the body of one request."""

    __slots__ = ("_signer", "_string_head", "_verified")

    def __init__(self, verified: VerifiedSignature) -> None:
        self._verified = verified
        self._signer = cached_signer(verified.signing_key)
        self._string_head = f"AWS4-HMAC-SHA256-PAYLOAD\n{verified.timestamp}\n{verified.scope}\n"

    def chunk_string_to_sign(self, previous: str, digest: str) -> str:
        return f"{self._string_head}{previous}\n{_EMPTY_SHA256}\n{digest}"

    def verify_chunk(self, previous: str, digest: str, given: str) -> None:
        self._verify(self.chunk_string_to_sign(previous, digest), given)

    def verify_trailers(self, previous: str, digest: str, given: str) -> None:
        head = f"AWS4-HMAC-SHA256-TRAILER\n{self._verified.timestamp}\n{self._verified.scope}\n"
        self._verify(f"{head}{previous}\n{digest}", given)

    def _verify(self, string_to_sign: str, given: str) -> None:
        if not signatures_equal(self._signer.sign(string_to_sign.encode("latin-1")), given):
            raise self.mismatch_error(string_to_sign, given)

    def mismatch_error(self, string_to_sign: str, given: str) -> S3Error:
        verified = self._verified
        return signature_mismatch_error(
            verified.access_key, string_to_sign, given, verified.canonical_request
        )


class UnverifiedChunks:
    """A queue of decoded chunks whose signatures are verified later, when the data is hashed.

    The decoder adds a chunk before it returns any of the chunk's data. One other thread may call
    `advance` and `verify` in turn.
    """

    def __init__(self, verifier: _ChunkVerifier) -> None:
        self._verifier = verifier
        self._ends: deque[int] = deque()
        """The offset in the decoded body at which each chunk ends."""
        self._signatures: deque[tuple[str, str]] = deque()
        """The previous signature and the given signature of each unverified chunk."""
        self._hashed_bytes = 0

    @property
    def are_verified(self) -> bool:
        return not self._signatures

    def add(self, end: int, previous: str, given: str) -> None:
        self._signatures.append((previous, given))
        self._ends.append(end)

    def advance(self, size_bytes: int) -> tuple[int, ...]:
        """Return the offsets at which chunks end within the next `size_bytes` of the body."""
        start, ends = self._hashed_bytes, []
        self._hashed_bytes += size_bytes
        while self._ends and self._ends[0] <= self._hashed_bytes:
            ends.append(self._ends.popleft() - start)
        return tuple(ends)

    def verify(self, digests: bytes) -> None:
        """Verify the next chunks, given their concatenated SHA-256. Raises SignatureDoesNotMatch."""
        for start in range(0, len(digests), _SHA256_BYTES):
            previous, given = self._signatures[0]
            self._verifier.verify_chunk(
                previous, digests[start : start + _SHA256_BYTES].hex(), given
            )
            self._signatures.popleft()


class AwsChunkedDecoder:
    """An incremental decoder for an aws-chunked body.

    Pass raw bytes to `decode_into`, or receive the current chunk's data in place and report it with
    `record_data_read_in_place`. Chunks can be of any size and are not buffered, so data is returned before its
    signature is checked. A body is valid only once `done` is true and, after
    `defer_verification`, no chunk is pending.

    Raises S3Error: SignatureDoesNotMatch, IncompleteBody, InvalidChunkSizeError or
    MalformedTrailerError.
    """

    def __init__(
        self, decoded_size_bytes: int, verified: VerifiedSignature, trailer: str | None
    ) -> None:
        form = verified.content_sha256
        assert form in (STREAMING_SIGNED, STREAMING_SIGNED_TRAILER, STREAMING_UNSIGNED_TRAILER)
        self.trailers: dict[str, str] = {}
        self.chunk_left_bytes = 0
        """Data bytes remaining in the current chunk. When 0, the decoder expects a framing line."""
        self.done = False
        """True once the final empty line has been read and all checks have passed."""
        self._signed = form != STREAMING_UNSIGNED_TRAILER
        self._trailer_signed = form == STREAMING_SIGNED_TRAILER
        self._trailer = trailer
        self._verifier = _ChunkVerifier(verified)
        self._hashes_chunks = self._signed
        self._pending: UnverifiedChunks | None = None
        self._previous = verified.seed_signature
        self._decoded_size_bytes = self._undeclared_bytes = decoded_size_bytes
        self._handle_line: Callable[[AwsChunkedDecoder, bytes], None] = (
            AwsChunkedDecoder._start_chunk
        )
        # `_handle_line` is unbound to avoid a reference cycle, which would delay freeing the
        # decoder.
        self._partial = b""
        self._chunk_signature = ""
        self._chunks = 0
        self._last_size_bytes = MIN_CHUNK_BYTES
        self._trailer_signature: str | None = None
        self._trailer_lines = 0

    def defer_verification(self) -> UnverifiedChunks | None:
        """Leave it to the caller to hash and verify the data chunks.

        Return None, and change nothing, if the chunks are unsigned or decoding has begun.
        """
        if not self._hashes_chunks or self._chunks or self.done:
            return None
        self._hashes_chunks = False
        self._pending = UnverifiedChunks(self._verifier)
        return self._pending

    def decode_whole(self, raw: bytes) -> bytes:
        """Decode a complete raw body in one call. The decoder must not have been used yet."""
        data = self._try_decode_single_chunk(raw)
        if data is None:
            target = bytearray(min(self._undeclared_bytes, len(raw)))
            _, produced = self.decode_into(memoryview(raw), memoryview(target))
            self.finish()
            assert produced == len(target)
            data = bytes(target)
        return data

    def _try_decode_single_chunk(self, raw: bytes) -> bytes | None:
        """Decode the usual small body: one signed data chunk, the final chunk and no trailers.

        Return None if the body has any other form.
        """
        if not self._hashes_chunks or self._trailer_signed:
            return None
        head = _SIGNED_CHUNK_HEADER_PATTERN.match(raw)
        if head is None or int(head[1], 16) != self._undeclared_bytes or not self._undeclared_bytes:
            return None
        end = head.end() + self._undeclared_bytes
        tail = _SIGNED_FINAL_CHUNK_PATTERN.fullmatch(raw, end)
        if tail is None:
            return None
        data = raw[head.end() : end]
        self._chunk_signature = head[2].decode("ascii")
        self._verify_chunk_signature(hashlib.sha256(data).hexdigest())
        self._chunk_signature = tail[1].decode("ascii")
        self._verify_chunk_signature(_EMPTY_SHA256)
        self._undeclared_bytes = 0
        self.done = True
        return data

    def decode_into(self, source: memoryview, target: memoryview) -> tuple[int, int]:
        """Decode as much as possible, and return (bytes consumed, bytes produced).

        Decoding stops when the source is exhausted, or when data remains and the target is full.
        Framing and anything after the last chunk are consumed even if the target is full.
        """
        position = produced = 0
        size_bytes = len(source)
        while position < size_bytes:
            if self.done:
                return size_bytes, produced
            if self.chunk_left_bytes:
                count = min(self.chunk_left_bytes, size_bytes - position, len(target) - produced)
                if count == 0:
                    break
                piece = source[position : position + count]
                target[produced : produced + count] = piece
                self.record_data_read_in_place(piece)
                position += count
                produced += count
            else:
                line, position = self._take_line(source, position)
                if line is not None:
                    self._handle_line(self, line)
        return position, produced

    def record_data_read_in_place(self, piece: memoryview) -> None:
        """Record data of the current chunk (at most `chunk_left_bytes`) that was read in place."""
        assert len(piece) <= self.chunk_left_bytes
        if self._hashes_chunks:
            self._chunk_hash.update(piece)
        self.chunk_left_bytes -= len(piece)
        if self.chunk_left_bytes == 0:
            if self._hashes_chunks:
                self._verify_chunk_signature(self._chunk_hash.hexdigest())
            self._handle_line = AwsChunkedDecoder._end_chunk

    def finish(self) -> None:
        """Signal the end of the raw body.

        Raises IncompleteBody if more than the final line break is missing.
        """
        if self.done:
            return
        if self._partial or self._handle_line is not AwsChunkedDecoder._handle_trailer_line:
            raise S3Error(ErrorCode.BODY_TERMINATED)
        self._finish_trailers()

    def _take_line(self, source: memoryview, position: int) -> tuple[bytes | None, int]:
        """Return the next line (None if incomplete), without CRLF, and the new source position."""
        held_bytes = len(self._partial)
        room = MAX_LINE_BYTES - held_bytes
        window = self._partial + bytes(source[position : position + room])
        end = window.find(b"\r\n")
        if end < 0:
            if len(window) == MAX_LINE_BYTES:
                raise S3Error(ErrorCode.BODY_TERMINATED)
            self._partial = window
            return None, position + len(window) - held_bytes
        self._partial = b""
        return window[:end], position + end + 2 - held_bytes

    def _start_chunk(self, line: bytes) -> None:
        size, _, parameter = line.partition(b";")
        match = _CHUNK_SIZE_PATTERN.fullmatch(size)
        if match is None:
            raise S3Error(ErrorCode.BODY_TERMINATED)
        size_bytes = int(match[1], 16)
        self._chunks += 1
        if self._signed:
            self._chunk_signature = self._parse_signature(parameter.decode("latin-1"))
        if size_bytes == 0:
            if self._signed:
                self._verify_chunk_signature(_EMPTY_SHA256)
            self._handle_line = AwsChunkedDecoder._handle_trailer_line
            return
        if self._last_size_bytes < MIN_CHUNK_BYTES:
            # AWS reports the number of this chunk and the size of the previous one.
            raise S3Error(
                ErrorCode.INVALID_CHUNK_SIZE,
                details={"Chunk": str(self._chunks), "BadChunkSize": str(self._last_size_bytes)},
            )
        if size_bytes > self._undeclared_bytes:
            raise self._length_error(size_bytes)
        self._last_size_bytes = size_bytes
        self._undeclared_bytes -= size_bytes
        self.chunk_left_bytes = size_bytes
        if self._pending is not None:
            end = self._decoded_size_bytes - self._undeclared_bytes
            self._pending.add(end, self._previous, self._chunk_signature)
            self._previous = self._chunk_signature
        elif self._signed:
            self._chunk_hash = hashlib.sha256()

    def _parse_signature(self, parameter: str) -> str:
        """Extract the signature from a chunk header's only parameter."""
        name, _, signature = parameter.partition("=")
        signature = signature.strip(" \t")
        if signature and name.strip(" \t") != _SIGNATURE_PARAMETER:
            string_to_sign = self._verifier.chunk_string_to_sign(self._previous, _EMPTY_SHA256)
            raise self._verifier.mismatch_error(string_to_sign, signature)
        if not signature or ";" in signature:
            raise S3Error(ErrorCode.BODY_TERMINATED)
        return signature

    def _end_chunk(self, line: bytes) -> None:
        if line:
            raise S3Error(ErrorCode.BODY_TERMINATED)
        self._handle_line = AwsChunkedDecoder._start_chunk

    def _length_error(self, size_bytes: int) -> S3Error:
        """Return the error for a length mismatch, counting one more chunk of `size_bytes`."""
        provided = self._decoded_size_bytes - self._undeclared_bytes + size_bytes
        return incomplete_body_error(provided, self._decoded_size_bytes)

    def _verify_chunk_signature(self, digest: str) -> None:
        self._verifier.verify_chunk(self._previous, digest, self._chunk_signature)
        self._previous = self._chunk_signature

    def _handle_trailer_line(self, line: bytes) -> None:
        if not line:
            self._finish_trailers()
            return
        self._trailer_lines += 1
        name, colon, value = line.decode("latin-1").partition(":")
        name = name.strip(" \t").lower()
        value = value.strip(" \t\n")  # Some encoders end a trailer with one more "\n".
        if not colon or self._trailer_lines > MAX_TRAILER_LINES:
            raise S3Error(ErrorCode.MALFORMED_TRAILER)
        if name == SIGNATURE_TRAILER and self._trailer_signed:
            self._trailer_signature = value
        elif name == self._trailer and self._trailer_signature is None:
            self.trailers[name] = value
        else:
            raise S3Error(ErrorCode.MALFORMED_TRAILER)

    def _finish_trailers(self) -> None:
        if self._trailer_signed and (self._trailer is None or self._trailer_signature is None):
            raise S3Error(ErrorCode.BODY_TERMINATED)
        if self._undeclared_bytes:
            raise self._length_error(0)
        if self._trailer is not None and self._trailer not in self.trailers:
            raise S3Error(ErrorCode.MALFORMED_TRAILER)
        if self._trailer_signature is not None:
            canonical = "".join(f"{name}:{value}\n" for name, value in self.trailers.items())
            digest = hashlib.sha256(canonical.encode("latin-1")).hexdigest()
            self._verifier.verify_trailers(self._previous, digest, self._trailer_signature)
        self.done = True


def incomplete_body_error(provided_bytes: int, expected_bytes: int) -> S3Error:
    """Return an IncompleteBody error that reports the received and the declared size."""
    return S3Error(
        ErrorCode.INCOMPLETE_BODY,
        details={
            "NumberBytesExpected": str(expected_bytes),
            "NumberBytesProvided": str(provided_bytes),
        },
    )
