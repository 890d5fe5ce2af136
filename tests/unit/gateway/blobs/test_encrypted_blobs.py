"""Encrypted bodies: any chunking gives the same bytes, and tampering is detected."""

import asyncio
from collections.abc import AsyncIterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.blobs.content.encrypted import BlobCipher, EncryptingBody
from gateway.blobs.errors import BlobDamaged
from gateway.blobs.read.range_reads import BlobRange
from gateway.domain.storage.ciphertext import (
    BLOCK_PLAIN_SIZE_BYTES,
    BLOCK_STORED_SIZE_BYTES,
    ciphertext_range,
    plain_size,
    stored_size,
)
from gateway.s3.checksums import Digests
from tests.support.doubles.object_store import running, three_nodes

P, S = BLOCK_PLAIN_SIZE_BYTES, BLOCK_STORED_SIZE_BYTES
EDGES = [0, 1, P - 1, P, P + 1, 2 * P, 16 * P - 1, 16 * P, 16 * P + 1, 33 * P + 5]
KEY = b"d" * 32


def plain(size: int) -> bytes:
    return (b"0123456789abcdefghijklmnopqrstuvwxyz!" * (size // 37 + 1))[:size]


class PlaintextBody:
    """An in-memory plaintext body."""

    is_paced = False

    def __init__(self, data: bytes) -> None:
        self.size_bytes = len(data)
        self.trailers: dict[str, str] = {}
        self._rest = memoryview(data)

    async def read_into(self, buffer: memoryview) -> int:
        count = min(len(buffer), len(self._rest))
        buffer[:count] = self._rest[:count]
        self._rest = self._rest[count:]
        return count

    async def read_all(self, limit_bytes: int) -> bytes:
        return bytes(self._rest)


async def encrypt_body(data: bytes, cipher: BlobCipher, step: int) -> tuple[bytes, Digests]:
    """Encrypt the data, reading `step` bytes at a time. Return the ciphertext and digests."""
    digests = Digests()
    body = EncryptingBody(PlaintextBody(data), cipher, digests)
    whole, buffer = b"", memoryview(bytearray(step))
    while True:
        count = await body.read_into(buffer)
        whole += buffer[:count]
        if count < step:
            assert await body.read_into(buffer) == 0
            assert len(whole) == body.size_bytes
            return whole, digests


def decrypt_range(stored: bytes, cipher: BlobCipher, offset: int, length: int, step: int) -> bytes:
    """Decrypt a range whose blocks arrive in buffers of `step` bytes."""
    start, count = ciphertext_range(offset, length, len(stored))
    blocks = stored[start : start + count]
    buffers = [blocks[at : at + step] for at in range(0, count, step)]
    return bytes(cipher.decrypt_range(buffers, offset, length))


@given(st.one_of(st.integers(0, 1 << 40), st.sampled_from(EDGES)))
def test_plaintext_and_ciphertext_size_functions_are_inverses(size: int) -> None:
    assert plain_size(stored_size(size)) == size


@given(st.data())
def test_the_blocks_of_a_range_cover_it_and_nothing_else(data: st.DataObject) -> None:
    size = data.draw(st.integers(1, 5 * P))
    offset = data.draw(st.integers(0, size - 1))
    length = data.draw(st.integers(1, size - offset))
    start, stored_length = ciphertext_range(offset, length, stored_size(size))
    end = start + stored_length
    assert start % S == 0
    assert end % S == 0 or end == stored_size(size)
    assert 0 <= offset - plain_size(start) < P
    assert 0 <= plain_size(end) - (offset + length) < P


@pytest.mark.parametrize("step", [1 << 20, 1000, S, S + 1, 17 * S])
@pytest.mark.parametrize("size", EDGES)
def test_ciphertext_is_independent_of_the_read_size(size: int, step: int) -> None:
    data = plain(size)
    whole, digests = asyncio.run(encrypt_body(data, BlobCipher(KEY, b"s"), step))
    assert whole == BlobCipher(KEY, b"s").encrypt_blob(data)
    assert BlobCipher(KEY, b"s").decrypt_blob(whole) == data
    once = Digests()
    once.update(data)
    assert digests.md5 == once.md5


@pytest.mark.parametrize("step", [1 << 20, 1000, S, 87_382])
def test_ranges_are_decrypted_for_any_buffer_size(step: int) -> None:
    data, cipher = plain(5 * P + 77), BlobCipher(KEY, b"")
    stored = cipher.encrypt_blob(data)
    for offset in (0, 1, P - 1, P, 3 * P + 5, len(data) - 1):
        for length in (1, 2, P, 2 * P + 1, len(data)):
            end = min(offset + length, len(data))
            assert decrypt_range(stored, cipher, offset, end - offset, step) == data[offset:end]


async def test_parts_are_decrypted_in_sequence() -> None:
    first, second = BlobCipher(KEY, b"1"), BlobCipher(KEY, b"2")
    data = plain(P + 9)
    expected = data[5:] + data[: P + 2]
    async with running(three_nodes()) as f:
        refs = [(await f.write(cipher.encrypt_blob(data))).ref for cipher in (first, second)]

        async def list_ranges() -> AsyncIterator[BlobRange]:
            yield BlobRange(refs[0], 5, len(data) - 5, first)
            yield BlobRange(refs[0], 3, 0, first)
            yield BlobRange(refs[1], 0, P + 2, second)

        stream = await f.store.read_lazily(list_ranges, len(expected))
        assert b"".join([b"".join(group) async for group in stream.chunks()]) == expected


def test_misplaced_block_fails_to_decrypt() -> None:
    cipher, data = BlobCipher(KEY, b"a"), plain(3 * P)
    stored = cipher.encrypt_blob(data)
    swapped = stored[S : 2 * S] + stored[:S] + stored[2 * S :]
    flipped = bytes([stored[0] ^ 1]) + stored[1:]
    for wrong in (swapped, flipped, stored[: 2 * S] + stored[2 * S : -1]):
        with pytest.raises(BlobDamaged):
            cipher.decrypt_blob(wrong)
    for other in (BlobCipher(KEY, b"b"), BlobCipher(b"e" * 32, b"a")):
        with pytest.raises(BlobDamaged):
            other.decrypt_blob(stored)


@pytest.mark.parametrize("missing", [1, S, S + 1])
def test_truncated_stream_is_reported_as_damage(missing: int) -> None:
    cipher = BlobCipher(KEY, b"")
    stored = cipher.encrypt_blob(plain(3 * P))
    with pytest.raises(BlobDamaged):
        decrypt_range(stored[:-missing], cipher, 0, 3 * P, 1000)
