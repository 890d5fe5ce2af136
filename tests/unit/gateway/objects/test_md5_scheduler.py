"""The MD5 of concurrent bodies is computed in order, and in pairs if the native module is built."""

import asyncio
import hashlib
import random
import threading
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

from gateway.objects.hashing import Md5Queue, Md5Scheduler
from gateway.s3.checksums import HAS_NATIVE_SHA256, Digests, Md5Lane
from gateway.s3.errors import S3Error
from gateway.s3.signature import STREAMING_SIGNED
from tests.support.doubles.chunked_bodies import encode, payload_of
from tests.support.skips import MachineLimit

DATA = random.Random(0).randbytes(1 << 20)


def test_interleaved_bodies_get_their_own_digests() -> None:
    rng = random.Random(1)
    queues = [Md5Queue(Digests(payload_sha256=number % 2 == 0)) for number in range(9)]
    expected = [hashlib.md5() for _ in queues]
    futures: list[Future[None]] = []
    with ThreadPoolExecutor(4) as threads:
        scheduler = Md5Scheduler(threads)
        for _ in range(600):
            number = rng.randrange(len(queues))
            piece = memoryview(DATA)[rng.randrange(99) : rng.randrange(100_000)]
            expected[number].update(piece)
            futures.append(scheduler.submit(queues[number], piece))
        for future in futures:
            future.result(20)
    for queue, md5 in zip(queues, expected, strict=True):
        assert isinstance(queue.digests, Digests)
        assert queue.digests.md5 == md5.digest()


@pytest.mark.skipif(not HAS_NATIVE_SHA256, reason=MachineLimit.NO_SHA_INSTRUCTIONS)
@pytest.mark.parametrize("forged", [0, 1])
def test_wrong_signature_fails_only_one_body_of_a_pair(
    forged: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    pairs, update_with = [], Md5Lane.update_with

    def record_pair(
        lane: Md5Lane, buffer: memoryview, other: Md5Lane, second: memoryview
    ) -> object:
        pairs.append((lane, other))
        return update_with(lane, buffer, other, second)

    monkeypatch.setattr(Md5Lane, "update_with", record_pair)
    raws = [bytearray(encode(DATA, STREAMING_SIGNED, 1 << 16)) for _ in range(2)]
    raws[forged][500_000] ^= 1
    bodies = [payload_of(bytes(raw), len(DATA), STREAMING_SIGNED, buffered=False) for raw in raws]
    digests, futures, are_queued = [body.digests() for body in bodies], [], threading.Event()
    with ThreadPoolExecutor(1) as threads:
        threads.submit(are_queued.wait, 20)
        scheduler = Md5Scheduler(threads)
        for body, one in zip(bodies, digests, strict=True):
            data = asyncio.run(body.read_all(len(DATA)))
            futures.append(scheduler.submit(Md5Queue(one), memoryview(data)))
        are_queued.set()
    assert len(pairs) == 1
    with pytest.raises(S3Error, match="signature"):
        futures[forged].result()
    futures[1 - forged].result()
    bodies[1 - forged].verify(digests[1 - forged])
    assert digests[1 - forged].md5 == hashlib.md5(DATA).digest()
