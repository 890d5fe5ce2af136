"""The native module computes the same digests as hashlib, for one body and for pairs."""

import asyncio
import hashlib
import itertools
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from gateway.s3 import checksums, payload
from gateway.s3.checksums import HAS_NATIVE_MD5, HAS_NATIVE_SHA256, ChecksumAlgorithm, Digests
from gateway.s3.errors import S3Error
from gateway.s3.signature import STREAMING_SIGNED, STREAMING_SIGNED_TRAILER
from tests.support.doubles.chunked_bodies import encode, payload_of
from tests.support.skips import MachineLimit

if HAS_NATIVE_MD5:
    from gateway.s3.native_md5 import Hasher

needs_md5 = pytest.mark.skipif(
    not HAS_NATIVE_MD5, reason="the native module is not built; `pip install -v -e .` shows why"
)
needs_sha256 = (
    pytest.mark.skipif(not HAS_NATIVE_SHA256, reason=MachineLimit.NO_SHA_INSTRUCTIONS)
    if HAS_NATIVE_MD5
    else needs_md5
)
with_and_without_sha256 = pytest.mark.parametrize(
    "sha256", [pytest.param(False, marks=needs_md5), pytest.param(True, marks=needs_sha256)]
)

DATA = memoryview(random.Random(0).randbytes(3 << 20))


@pytest.fixture(params=["as installed", "hashlib"])
def each_implementation(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "hashlib":
        monkeypatch.setattr(checksums, "HAS_NATIVE_MD5", False)
        monkeypatch.setattr(checksums, "HAS_NATIVE_SHA256", False)
        monkeypatch.setattr(payload, "HAS_NATIVE_SHA256", False)


class CheckedHasher:
    """A native hasher that gets random slices of `DATA`, with hashlib as its reference."""

    def __init__(self, rng: random.Random, *, sha256: bool) -> None:
        self._rng, self._has_sha256 = rng, sha256
        self._hasher, self._md5, self._chunk = Hasher(sha256), hashlib.md5(), hashlib.sha256()
        self._unit = rng.choice((1, 64))  # the hashes share a loop only if chunks are whole blocks
        self._expected = b""

    def next_update(self, size_max: int) -> tuple[Hasher, memoryview, tuple[int, ...]]:
        rng, unit = self._rng, self._unit
        piece = DATA[rng.randrange(100) :][: rng.randrange(size_max) // unit * unit]
        offsets = range(unit, len(piece) + 1, unit) if self._has_sha256 else range(0)
        ends = sorted(rng.sample(offsets, min(len(offsets), rng.choice((0, 0, 1, 5)))))
        self._expected = b""
        for begin, end in itertools.pairwise([0, *ends]):
            self._chunk.update(piece[begin:end])
            self._expected += self._chunk.digest()
            self._chunk = hashlib.sha256()
        self._chunk.update(piece[max(ends, default=0) :])
        self._md5.update(piece)
        return self._hasher, piece, tuple(ends)

    def matches(self, chunk_digests: bytes) -> bool:
        return (
            chunk_digests == self._expected
            and self._hasher.digest() == self._md5.digest()
            and (not self._has_sha256 or self._hasher.sha256_digest() == self._chunk.digest())
        )


@with_and_without_sha256
def test_digests_match_hashlib(sha256: bool) -> None:
    for seed in range(500):
        rng, size_max = random.Random(seed), 100_000 if seed % 25 == 0 else 400
        first, second = CheckedHasher(rng, sha256=sha256), CheckedHasher(rng, sha256=sha256)
        for checked in (first, second, first) * 3:
            hasher, piece, ends = checked.next_update(size_max)
            assert checked.matches(hasher.update(piece, ends)), seed


@needs_sha256
@pytest.mark.soak
def test_sizes_above_32_bits_are_hashed_correctly() -> None:
    hasher, md5, sha256 = Hasher(True), hashlib.md5(), hashlib.sha256()
    for _ in range((1 << 32) // len(DATA) + 1):
        for one in (hasher, md5, sha256):
            one.update(DATA)
    assert (hasher.digest(), hasher.sha256_digest()) == (md5.digest(), sha256.digest())


@needs_sha256
@pytest.mark.parametrize("ends", [(0,), (-1,), (11,), (5, 5), (6, 5), (1 << 70,), ("1",)])
def test_invalid_chunk_ends_are_rejected_before_hashing(ends: tuple[int, ...]) -> None:
    hasher = Hasher(True)
    with pytest.raises((ValueError, OverflowError, TypeError)):
        hasher.update(bytes(10), ends)
    assert hasher.digest() == hashlib.md5().digest()


@needs_md5
def test_hasher_without_sha256_rejects_requests_for_it() -> None:
    with pytest.raises(ValueError, match="does not compute SHA-256"):
        Hasher(False).update(b"x", (1,))
    with pytest.raises(ValueError, match="does not compute SHA-256"):
        Hasher(False).sha256_digest()


@needs_md5
def test_hasher_releases_the_gil_and_rejects_a_second_thread() -> None:
    hasher, stop = Hasher(False), threading.Event()

    def update() -> None:
        while not stop.is_set():
            hasher.update(DATA)

    def read_digests() -> None:
        while True:
            hasher.digest()

    with ThreadPoolExecutor(1) as threads:
        threads.submit(update)
        try:
            with pytest.raises(RuntimeError, match="another thread"):
                read_digests()
        finally:
            stop.set()


@pytest.mark.usefixtures("each_implementation")
@pytest.mark.parametrize("algorithm", [None, ChecksumAlgorithm.SHA256, ChecksumAlgorithm.MD5])
def test_digests_of_a_signed_payload(algorithm: ChecksumAlgorithm | None) -> None:
    data, digests = DATA[:1000], Digests(algorithm, payload_sha256=True)
    digests.update(data)
    assert digests.md5 == hashlib.md5(data).digest()
    assert digests.payload_sha256 == hashlib.sha256(data).digest()
    assert digests.checksum == (algorithm and hashlib.new(algorithm.text, data).digest())


BODY = bytes(DATA[: (1 << 20) + 77])


def receive(raw: bytes, form: str, step: int) -> Digests:
    """Read, hash and verify a signed aws-chunked body as a PUT does."""

    async def scenario() -> Digests:
        body = payload_of(raw, len(BODY), form, buffered=False)
        digests, buffer = body.digests(ChecksumAlgorithm.SHA256), memoryview(bytearray(step))
        while count := await body.read_into(buffer):
            digests.update(buffer[:count])
        body.verify(digests)
        return digests

    return asyncio.run(scenario())


@pytest.mark.usefixtures("each_implementation")
@pytest.mark.parametrize("chunk", [65_536, 50_001, 400_000, len(BODY)])
@pytest.mark.parametrize("step", [65_536, 300_001])
def test_large_body_with_signed_chunks_is_accepted(chunk: int, step: int) -> None:
    digests = receive(encode(BODY, STREAMING_SIGNED, chunk), STREAMING_SIGNED, step)
    assert digests.md5 == hashlib.md5(BODY).digest()
    assert digests.checksum == hashlib.sha256(BODY).digest()


@pytest.mark.usefixtures("each_implementation")
@pytest.mark.parametrize("form", [STREAMING_SIGNED, STREAMING_SIGNED_TRAILER])
def test_change_to_any_chunk_of_a_large_body_is_detected(form: str) -> None:
    raw, marker = encode(BODY, form, 1 << 18), b"chunk-signature="
    receive(raw, form, 1 << 19)
    signatures = list(itertools.accumulate(len(part + marker) for part in raw.split(marker)[:-1]))
    first_data_bytes = [at + 66 for at in signatures[:-1]]
    for at in (*signatures, *first_data_bytes):
        changed = raw[:at] + (b"1" if raw[at : at + 1] == b"0" else b"0") + raw[at + 1 :]
        with pytest.raises(S3Error) as caught:
            receive(changed, form, 1 << 19)
        assert caught.value.code.code == "SignatureDoesNotMatch"
