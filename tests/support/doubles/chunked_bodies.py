"""An encoder for aws-chunked bodies, and payloads that read them."""

import hashlib
import hmac
import random
from base64 import b64encode

from gateway.s3.checksums import ChecksumAlgorithm, compute_checksum
from gateway.s3.payload import BytesBody, Payload, make_payload
from gateway.s3.signature import (
    STREAMING_SIGNED,
    STREAMING_SIGNED_TRAILER,
    STREAMING_UNSIGNED_TRAILER,
    VerifiedSignature,
)

FORMS = [STREAMING_SIGNED, STREAMING_SIGNED_TRAILER, STREAMING_UNSIGNED_TRAILER]
KEY = b"k" * 32
SCOPE = "20250101/us-east-1/s3/aws4_request"
STAMP = "20250101T000000Z"
SEED = "a" * 64
TRAILER = "x-amz-checksum-crc32"
EMPTY = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"


def encode(
    data: bytes,
    form: str,
    chunk: int = 8192,
    *,
    minio_style: bool = False,
    checksum: str | None = None,
) -> bytes:
    """Encode an aws-chunked body.

    With `minio_style`, imitate minio-go, which adds a newline to the trailer and a final line break.
    """
    signed = form != STREAMING_UNSIGNED_TRAILER
    previous = SEED
    out = b""
    pieces = [data[i : i + chunk] for i in range(0, len(data), chunk)]
    for piece in [*pieces, b""]:
        head = f"{len(piece):x}"
        if signed:
            text = "\n".join(
                [
                    "AWS4-HMAC-SHA256-PAYLOAD",
                    STAMP,
                    SCOPE,
                    previous,
                    EMPTY,
                    hashlib.sha256(piece).hexdigest(),
                ]
            )
            previous = hmac.new(KEY, text.encode(), "sha256").hexdigest()
            head += f";chunk-signature={previous}"
        out += head.encode() + b"\r\n" + piece + (b"\r\n" if piece else b"")
    if form == STREAMING_SIGNED:
        return out + b"\r\n"
    if checksum is None:
        checksum = b64encode(compute_checksum(ChecksumAlgorithm.CRC32, data)).decode()
    line = f"{TRAILER}:{checksum}"
    out += (line + ("\n" if minio_style else "")).encode() + b"\r\n"
    if signed:
        digest = hashlib.sha256(f"{line}\n".encode()).hexdigest()
        text = f"AWS4-HMAC-SHA256-TRAILER\n{STAMP}\n{SCOPE}\n{previous}\n{digest}"
        signature = hmac.new(KEY, text.encode(), "sha256").hexdigest()
        out += f"x-amz-trailer-signature:{signature}\r\n".encode()
    return out + b"\r\n"


def verified(form: str) -> VerifiedSignature:
    return VerifiedSignature(form, True, KEY, SEED, STAMP, SCOPE)


DATA = random.Random(1).randbytes(20_000)


class PendingBody:
    """A raw body that has not arrived yet."""

    is_paced = False

    def __init__(self, data: bytes) -> None:
        self.size_bytes: int | None = len(data)
        self._body = BytesBody(data)

    async def read_into(self, buffer: memoryview) -> int:
        return await self._body.read_into(buffer)

    def take_if_received(self) -> bytes | None:
        return None


def headers_for(size: int, form: str) -> dict[str, str]:
    headers = {"x-amz-decoded-content-length": str(size)}
    if form != STREAMING_SIGNED:
        headers["x-amz-trailer"] = TRAILER
    return headers


def payload_of(raw: bytes, size: int, form: str, *, buffered: bool) -> Payload:
    body = BytesBody(raw) if buffered else PendingBody(raw)
    return make_payload(headers_for(size, form), body, verified(form))
