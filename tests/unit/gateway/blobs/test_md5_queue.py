"""The MD5 of concurrent bodies is computed in order, and independently."""

import asyncio
import hashlib
import random
import threading
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from gateway.blobs.write.hashing import Md5Queue
from gateway.s3.checksums import HAS_NATIVE_SHA256, Digests
from gateway.s3.errors import S3Error
from gateway.s3.signature import STREAMING_SIGNED
from tests.support.doubles.chunked_bodies import encode, payload_of
from tests.support.skips import MachineLimit

DATA = random.Random(0).randbytes(1 << 20)


def test_interleaved_bodies_get_their_own_digests() -> None:
    rng = random.Random(1)
    digests = [Digests(payload_sha256=number % 2 == 0) for number in range(9)]
    expected = [hashlib.md5() for _ in digests]
    futures: list[Future[None]] = []
    with ThreadPoolExecutor(4) as threads:
        queues = [Md5Queue(one, threads) for one in digests]
        for _ in range(600):
            number = rng.randrange(len(queues))
            piece = memoryview(DATA)[rng.randrange(99) : rng.randrange(100_000)]
            expected[number].update(piece)
            futures.append(queues[number].submit(piece))
        for future in futures:
            future.result(20)
    for one, md5 in zip(digests, expected, strict=True):
        assert one.md5 == md5.digest()


@pytest.mark.skipif(not HAS_NATIVE_SHA256, reason=MachineLimit.NO_SHA_INSTRUCTIONS)
@pytest.mark.parametrize("forged", [0, 1])
def test_wrong_signature_fails_only_its_own_body(forged: int) -> None:
    raws = [bytearray(encode(DATA, STREAMING_SIGNED, 1 << 16)) for _ in range(2)]
    raws[forged][500_000] ^= 1
    bodies = [payload_of(bytes(raw), len(DATA), STREAMING_SIGNED, buffered=False) for raw in raws]
    digests, futures, are_queued = [body.digests() for body in bodies], [], threading.Event()
    with ThreadPoolExecutor(1) as threads:
        threads.submit(are_queued.wait, 20)
        for body, one in zip(bodies, digests, strict=True):
            data = asyncio.run(body.read_all(len(DATA)))
            futures.append(Md5Queue(one, threads).submit(memoryview(data)))
        are_queued.set()
    with pytest.raises(S3Error, match="signature"):
        futures[forged].result()
    futures[1 - forged].result()
    bodies[1 - forged].verify(digests[1 - forged])
    assert digests[1 - forged].md5 == hashlib.md5(DATA).digest()
