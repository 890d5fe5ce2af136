"""S3 checksums: algorithms, headers, running digests and multipart checksums."""

import binascii
import hashlib
from base64 import b64encode
from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import StrEnum
from typing import Final, Protocol

import xxhash
from awscrt import checksums as crt
from isal import isal_zlib

from gateway.s3.chunked import UnverifiedChunks
from gateway.s3.errors import S3Error, invalid_request

try:
    from gateway.s3.native_md5 import HAS_SHA256, Hasher
except ImportError:  # the module is built only if a C compiler is available
    HAS_NATIVE_MD5 = HAS_NATIVE_SHA256 = False
else:
    HAS_NATIVE_MD5, HAS_NATIVE_SHA256 = True, HAS_SHA256

Update = Callable[[memoryview, int], int]
CombineCrcs = Callable[[int, int, int], int]


class Hash(Protocol):
    """The interface shared by hashlib and xxhash objects."""

    def update(self, data: memoryview | bytes, /) -> object:
        """Add bytes to the hash."""

    def digest(self) -> bytes:
        """Return the hash of the bytes added so far."""


_DIGEST_SIZES_BYTES: Final = {
    "CRC32": 4,
    "CRC32C": 4,
    "CRC64NVME": 8,
    "SHA1": 20,
    "SHA256": 32,
    "SHA512": 64,
    "MD5": 16,
    "XXHASH64": 8,
    "XXHASH3": 8,
    "XXHASH128": 16,
}


class ChecksumAlgorithm(StrEnum):
    """An S3 additional checksum algorithm, with S3's name as its value.

    Source: S3 User Guide, "Checking object integrity in Amazon S3".
    """

    CRC32 = "CRC32"
    CRC32C = "CRC32C"
    CRC64NVME = "CRC64NVME"
    SHA1 = "SHA1"
    SHA256 = "SHA256"
    SHA512 = "SHA512"
    MD5 = "MD5"
    XXHASH64 = "XXHASH64"
    XXHASH3 = "XXHASH3"
    XXHASH128 = "XXHASH128"

    def __init__(self, text: str) -> None:
        self.text = text
        self.header = f"x-amz-checksum-{text.lower()}"
        self.element = f"Checksum{text}"
        self.size_bytes = _DIGEST_SIZES_BYTES[text]
        self.is_crc = text.startswith("CRC")

    def decode(self, value: str) -> bytes:
        """Decode a base64 checksum of this algorithm. Raises InvalidRequest if it is invalid."""
        raw = decode_base64(value)
        if raw is None or len(raw) != self.size_bytes:
            raise invalid_request(f"Value for {self.header} header is invalid.")
        return raw


class ChecksumType(StrEnum):
    """Whether a multipart object's checksum covers the part checksums or the object's bytes."""

    COMPOSITE = "COMPOSITE"
    FULL_OBJECT = "FULL_OBJECT"


ALGORITHM_BY_HEADER: Final = {algorithm.header: algorithm for algorithm in ChecksumAlgorithm}
ALGORITHM_BY_ELEMENT: Final = {algorithm.element: algorithm for algorithm in ChecksumAlgorithm}
ALGORITHM_BY_NAME: Final = {algorithm.text: algorithm for algorithm in ChecksumAlgorithm}

_CRC_UPDATE: Final[dict[ChecksumAlgorithm, Update]] = {
    ChecksumAlgorithm.CRC32: isal_zlib.crc32,
    ChecksumAlgorithm.CRC32C: crt.crc32c,
    ChecksumAlgorithm.CRC64NVME: crt.crc64nvme,
}
_CRC_COMBINE: Final[dict[ChecksumAlgorithm, CombineCrcs]] = {
    ChecksumAlgorithm.CRC32: crt.combine_crc32,
    ChecksumAlgorithm.CRC32C: crt.combine_crc32c,
    ChecksumAlgorithm.CRC64NVME: crt.combine_crc64nvme,
}
_HASHES: Final[dict[ChecksumAlgorithm, Callable[[], Hash]]] = {
    ChecksumAlgorithm.SHA1: lambda: hashlib.sha1(usedforsecurity=False),
    ChecksumAlgorithm.SHA512: hashlib.sha512,
    ChecksumAlgorithm.MD5: lambda: hashlib.md5(usedforsecurity=False),
    ChecksumAlgorithm.XXHASH64: xxhash.xxh64,
    ChecksumAlgorithm.XXHASH3: xxhash.xxh3_64,
    ChecksumAlgorithm.XXHASH128: xxhash.xxh3_128,
}
"""Hash constructors, except for the CRCs and SHA-256. xxHash digests are big-endian (canonical)."""


def decode_base64(value: str) -> bytes | None:
    """Decode strict base64, or return None if it is invalid. As in AWS, unused bits must be 0."""
    try:
        raw = binascii.a2b_base64(value, strict_mode=True)
    except ValueError:
        return None
    return raw if encode_base64(raw) == value else None


def encode_base64(value: bytes) -> str:
    return b64encode(value).decode("ascii")


class Digests:
    """The running digests of one body, in two groups that two threads may update concurrently.

    `update_md5` updates MD5, and also SHA-256 if the native module computes both in one loop.
    `update_other_digests` updates all other digests. Each method must see all bytes in order.
    """

    __slots__ = (
        "_chunks",
        "_crc",
        "_crc_update",
        "_hash",
        "_md5",
        "_native",
        "_sha256",
        "algorithm",
    )

    def __init__(
        self,
        algorithm: ChecksumAlgorithm | None = None,
        *,
        md5: bool = True,
        payload_sha256: bool = False,
        chunks: UnverifiedChunks | None = None,
    ) -> None:
        """Start the digests. `update_md5` also verifies the aws-chunked signatures in `chunks`.

        `chunks` requires `md5` and `HAS_NATIVE_SHA256`.
        """
        assert chunks is None or (md5 and HAS_NATIVE_SHA256)
        self.algorithm = algorithm
        self._chunks = chunks
        needs_sha256 = payload_sha256 or algorithm is ChecksumAlgorithm.SHA256
        self._md5: Hash | None = None
        self._native: Hasher | None = None
        """The MD5 hasher, if it also computes the SHA-256 of the body or of its chunks."""
        if md5 and HAS_NATIVE_SHA256 and (needs_sha256 or chunks is not None):
            self._md5 = self._native = Hasher(True)
        elif md5:
            self._md5 = Hasher(False) if HAS_NATIVE_MD5 else hashlib.md5(usedforsecurity=False)
        has_native_sha256 = self._native is not None and chunks is None
        self._sha256 = hashlib.sha256() if needs_sha256 and not has_native_sha256 else None
        self._crc = 0
        self._crc_update = _CRC_UPDATE.get(algorithm) if algorithm is not None else None
        hash_maker = _HASHES.get(algorithm) if algorithm is not None else None
        if algorithm is ChecksumAlgorithm.MD5 and md5:
            hash_maker = None  # The ETag's MD5 doubles as the checksum.
        self._hash = hash_maker() if hash_maker is not None else None

    def update(self, buffer: memoryview | bytes) -> None:
        """Update all digests in the calling thread. This is meant for small bodies."""
        self.update_md5(buffer)
        self.update_other_digests(buffer)

    def update_md5(self, buffer: memoryview | bytes) -> None:
        """Update MD5. Raises SignatureDoesNotMatch if a pending chunk has a wrong signature."""
        if self._chunks is not None:
            assert self._native is not None
            self._chunks.verify(self._native.update(buffer, self._chunks.advance(len(buffer))))
        elif self._md5 is not None:
            self._md5.update(buffer)

    def update_other_digests(self, buffer: memoryview | bytes) -> None:
        """Update the digests that `update_md5` does not."""
        if self._sha256 is not None:
            self._sha256.update(buffer)
        if self._crc_update is not None:
            self._crc = self._crc_update(buffer, self._crc)  # type: ignore[arg-type]
        elif self._hash is not None:
            self._hash.update(buffer)

    @property
    def md5(self) -> bytes:
        """The MD5 of the bytes so far, which is the ETag of an unencrypted single-part object."""
        assert self._md5 is not None, "MD5 was not requested"
        return self._md5.digest()

    @property
    def payload_sha256(self) -> bytes | None:
        """The SHA-256 of the bytes so far, or None if it was not requested."""
        if self._native is not None and self._chunks is None:
            return self._native.sha256_digest()
        return None if self._sha256 is None else self._sha256.digest()

    @property
    def checksum(self) -> bytes | None:
        """The raw additional checksum of the bytes so far, or None if there is no algorithm."""
        if self.algorithm is None:
            return None
        if self._crc_update is not None:
            return self._crc.to_bytes(self.algorithm.size_bytes, "big")
        if self._hash is not None:
            return self._hash.digest()
        if self.algorithm is ChecksumAlgorithm.MD5:
            return self.md5
        return self.payload_sha256


def describe_md5_implementation() -> str:
    """Return a description of the code that hashes uploads, for the log."""
    if HAS_NATIVE_SHA256:
        return "the native module (MD5 and SHA-256)"
    if HAS_NATIVE_MD5:
        return "the native module (MD5) and hashlib (SHA-256)"
    return "hashlib; large uploads need less CPU if Ostraka is installed with a C compiler"


def compute_checksum(algorithm: ChecksumAlgorithm, data: bytes) -> bytes:
    digests = Digests(algorithm, md5=False)
    digests.update_other_digests(data)
    result = digests.checksum
    assert result is not None
    return result


def composite_checksum(algorithm: ChecksumAlgorithm, parts: Iterable[bytes]) -> bytes:
    """Return the composite checksum of a multipart object, computed over its part checksums."""
    return compute_checksum(algorithm, b"".join(parts))


def full_object_checksum(algorithm: ChecksumAlgorithm, parts: Sequence[tuple[bytes, int]]) -> bytes:
    """Compute a multipart object's full-object CRC from each part's (CRC, size in bytes)."""
    combine = _CRC_COMBINE[algorithm]
    total = 0
    for value, size_bytes in parts:
        assert len(value) == algorithm.size_bytes
        total = combine(total, int.from_bytes(value, "big"), size_bytes)
    return total.to_bytes(algorithm.size_bytes, "big")


def format_checksum(value: bytes, parts: int = 0) -> str:
    """Format a checksum as base64, with the suffix "-N" for a composite checksum of N parts."""
    text = encode_base64(value)
    return f"{text}-{parts}" if parts else text


def parse_algorithm(name: str) -> ChecksumAlgorithm:
    """Return the algorithm with this case-insensitive name. Raises InvalidRequest if unknown."""
    algorithm = ALGORITHM_BY_NAME.get(name.strip().upper())
    if algorithm is None:
        raise invalid_request(
            "Checksum algorithm provided is unsupported. Please try again with any of the valid "
            f"types: [{', '.join(sorted(ALGORITHM_BY_NAME))}]"
        )
    return algorithm


def parse_upload_checksum_headers(
    headers: Mapping[str, str],
) -> tuple[ChecksumAlgorithm, ChecksumType] | None:
    """Return the checksum algorithm and type that CreateMultipartUpload requests, if any.

    CRC64NVME supports only FULL_OBJECT. Other CRCs default to COMPOSITE, and hashes support only
    COMPOSITE.
    """
    kind = headers.get("x-amz-checksum-type")
    name = headers.get("x-amz-checksum-algorithm")
    if name is None:
        if kind is not None:
            raise invalid_request(
                "The x-amz-checksum-type header can only be used with the "
                "x-amz-checksum-algorithm header."
            )
        return None
    algorithm = parse_algorithm(name)
    if kind is None:
        full = algorithm is ChecksumAlgorithm.CRC64NVME
        return algorithm, ChecksumType.FULL_OBJECT if full else ChecksumType.COMPOSITE
    chosen = parse_checksum_type(kind)
    assert chosen is not None
    if (chosen is ChecksumType.FULL_OBJECT and not algorithm.is_crc) or (
        chosen is ChecksumType.COMPOSITE and algorithm is ChecksumAlgorithm.CRC64NVME
    ):
        raise invalid_request(
            f"The {chosen.value} checksum type cannot be used with the "
            f"{algorithm.text.lower()} checksum algorithm."
        )
    return algorithm, chosen


def parse_checksum_type(value: str | None) -> ChecksumType | None:
    """Parse an x-amz-checksum-type header. Raises InvalidRequest for an unknown type."""
    if value is None:
        return None
    try:
        return ChecksumType(value.strip().upper())
    except ValueError:
        raise invalid_request("Value for x-amz-checksum-type header is invalid.") from None


def parse_checksum_header(headers: Mapping[str, str]) -> tuple[ChecksumAlgorithm, str] | None:
    """Return (algorithm, base64 value) of the request's x-amz-checksum-* header, if it has one.

    Raises InvalidRequest if there are several or the algorithm is unknown.
    """
    checksum_headers = [name for name in headers if name.startswith("x-amz-checksum-")]
    if not checksum_headers:
        return None
    values = [name for name in checksum_headers if name not in _OTHER_CHECKSUM_HEADERS]
    if not ALGORITHM_BY_HEADER.keys() >= set(values):
        raise invalid_request(
            "The algorithm type you specified in x-amz-checksum- header is invalid."
        )
    if len(values) > 1:
        raise _multiple_checksums_error()
    return (ALGORITHM_BY_HEADER[values[0]], headers[values[0]]) if values else None


_OTHER_CHECKSUM_HEADERS: Final = frozenset(
    {"x-amz-checksum-algorithm", "x-amz-checksum-type", "x-amz-checksum-mode"}
)


def trailer_algorithm(headers: Mapping[str, str]) -> ChecksumAlgorithm | None:
    """Return the checksum algorithm that x-amz-trailer declares, if any.

    As in AWS, trailing commas are allowed. Raises InvalidRequest for other or multiple trailers.
    """
    announced = headers.get("x-amz-trailer")
    if announced is None:
        return None
    names = announced.strip().lower().rstrip(",").split(",")
    algorithms = [ALGORITHM_BY_HEADER.get(name.strip()) for name in names]
    if None in algorithms:
        raise invalid_request("The value specified in the x-amz-trailer header is not supported")
    if len(algorithms) > 1:
        raise _multiple_checksums_error()
    return algorithms[0]


def _multiple_checksums_error() -> S3Error:
    return invalid_request(
        "Expecting a single x-amz-checksum- header. Multiple checksum Types are not allowed."
    )
