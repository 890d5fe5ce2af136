"""Compressed blobs return the bytes that were written, and their reads stay within the budget."""

import hashlib
import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
import zstandard

from gateway.blobs.content import compressed
from gateway.blobs.content.body_staging import StagedBody, stage_body
from gateway.blobs.content.encrypted import BlobCipher
from gateway.blobs.errors import BlobDamaged
from gateway.blobs.read import read_budget
from gateway.blobs.read.range_reads import BlobRange
from gateway.blobs.read.reader import BlobReader
from gateway.domain.storage.frames import FrameLayout, encode_index
from gateway.s3.checksums import ChecksumAlgorithm, Digests
from placement.buffer import Buffer
from placement.schemes import Scheme
from tests.support.compressible_data import compressible_bytes
from tests.support.doubles.object_store import BytesBody, Fixture, one_node, running, three_nodes
from tests.unit.gateway.blobs.test_read_budget import open_read, take

MIB = 1 << 20
TEXT = compressible_bytes(7 * MIB + 123)
CIPHERS = pytest.mark.parametrize(
    "cipher", [None, BlobCipher(b"k" * 32, b"")], ids=["plain", "encrypted"]
)


async def write(
    f: Fixture, data: bytes, cipher: BlobCipher | None = None, *, room_bytes: int = 0
) -> tuple[StagedBody, BlobRange]:
    """Store data with compression on, and return it with the range that covers all of it."""
    digests = Digests(ChecksumAlgorithm.CRC64NVME)
    staged = await stage_body(
        f.store,
        BytesBody(data),
        len(data) + room_bytes,
        digests,
        cipher,
        may_compress=True,
        may_end_early=room_bytes > 0,
    )
    assert (staged.size_bytes, digests.md5) == (len(data), hashlib.md5(data).digest())
    await f.store.commit(staged.blob, b"o/owner", b"record")
    compression = staged.compression
    frames = None if compression is None else FrameLayout(len(data), compression.frame_size_bytes)
    return staged, BlobRange(staged.blob.ref, 0, len(data), cipher, frames)


async def read(f: Fixture, wanted: BlobRange, **changes: Any) -> bytes:
    groups = await open_read(f, wanted._replace(**changes))
    return b"".join([b"".join(group) async for group in groups])


@pytest.fixture
def fetches(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The number of stored bytes in each step that is read from the drives."""
    sizes, read_step = [], BlobReader.read

    async def record(self: BlobReader, step: Any, ahead: Any) -> Sequence[Buffer]:
        sizes.append(step.take)
        return await read_step(self, step, ahead)

    monkeypatch.setattr(BlobReader, "read", record)
    return sizes


@CIPHERS
async def test_ranges_of_every_size_are_read_back(
    tmp_path: Path, cipher: BlobCipher | None
) -> None:
    choices = random.Random(1)
    async with running(one_node(tmp_path, scheme=Scheme(4, 2))) as f:
        for size in (1024, 70_000, MIB // 2, MIB // 2 + 1, MIB, MIB + 1, 2 * MIB, len(TEXT)):
            for room_bytes in (0, 3 * MIB):
                data = TEXT[:size]
                staged, whole = await write(f, data, cipher, room_bytes=room_bytes)
                assert size // 3 < staged.saved_bytes < size // 2, size
                assert await read(f, whole) == data, size
                for offset in (0, size - 1, min(MIB - 1, size - 2), choices.randrange(size)):
                    length = choices.randint(1, size - offset)
                    found = await read(f, whole, offset=offset, length=length)
                    assert found == data[offset : offset + length], (size, offset, length)
        assert (f.store.read_budget.open_reads, f.store.read_budget.retained_bytes) == (0, 0)


async def test_data_that_would_not_gain_is_stored_as_it_is() -> None:
    noise = random.Random(2).randbytes(MIB + 5)
    copied_if_compressed = TEXT[:20_000]
    async with running(three_nodes()) as f:
        for data in (b"", bytes(1000), noise[:5000], noise[:300_000], noise, copied_if_compressed):
            staged, _ = await write(f, data)
            assert (staged.compression, staged.saved_bytes) == (None, 0), len(data)
            assert await f.store.read_bytes(staged.blob.ref) == data


async def test_a_blob_is_a_zstd_file_whose_scheme_follows_its_stored_size() -> None:
    mixed = TEXT[:MIB] + random.Random(3).randbytes(3 * MIB)
    async with running(three_nodes()) as f:
        for data, k, size_max in ((bytes(20 * MIB), 1, 2000), (mixed, 4, 3.55 * MIB)):
            staged, _ = await write(f, data)
            stored = await f.store.read_bytes(staged.blob.ref)
            assert (staged.blob.ref.k, staged.saved_bytes) == (k, len(data) - len(stored))
            assert len(stored) < size_max
            reader = zstandard.ZstdDecompressor().stream_reader(stored, read_across_frames=True)
            assert reader.readall() == data


async def test_reads_fetch_only_what_they_need(fetches: list[int]) -> None:
    async with running(three_nodes()) as f:
        _, large = await write(f, TEXT)
        await read(f, large, offset=3 * MIB + 5, length=10)
        assert len(fetches) == 2, "the index and one frame"
        assert sum(fetches) < 0.6 * MIB
        fetches.clear()
        await read(f, large)
        assert sum(fetches) == large.ref.size_bytes
        for size in (100_000, 3 * MIB):
            _, small = await write(f, TEXT[:size])
            fetches.clear()
            await read(f, small)
            assert fetches == [small.ref.size_bytes]


@CIPHERS
async def test_discarded_reads_continue_at_the_right_byte(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cipher: BlobCipher | None
) -> None:
    for name in ("FETCHING_BYTES_MAX", "RETAINED_BYTES_MAX", "READS_WITH_READ_AHEAD_MAX"):
        monkeypatch.setattr(read_budget, name, 1)
    choices = random.Random(4)
    async with running(one_node(tmp_path, scheme=Scheme(3, 2))) as f:
        _, whole = await write(f, TEXT, cipher)
        for failed in (0, 2):
            f.fail(*f.all_drives()[:failed])
            ranges = (whole, whole._replace(offset=70_001, length=3 * MIB))
            reads = [(await open_read(f, wanted), wanted, bytearray()) for wanted in ranges]
            while any(len(received) < wanted.length for _, wanted, received in reads):
                groups, _, received = choices.choice(reads)
                received += await take(groups, choices.choice([0, 1, 300_000, MIB]))
            for groups, wanted, received in reads:
                assert received + await take(groups) == TEXT[wanted.offset :][: wanted.length]
        assert (f.store.read_budget.open_reads, f.store.read_budget.retained_bytes) == (0, 0)


async def test_zeros_are_decompressed_one_frame_at_a_time_within_the_budget() -> None:
    async with running(three_nodes()) as f:
        _, whole = await write(f, bytes(30 * MIB))
        budget, stalled = f.store.read_budget, []
        for count in range(1, 61):
            stalled.append(await open_read(f, whole))
            assert len(await take(stalled[-1], 30 * MIB)) == MIB
            assert min(count, 40) * MIB <= budget.retained_bytes <= read_budget.RETAINED_BYTES_MAX


async def test_wrong_frames_and_indexes_are_reported_as_damage() -> None:
    layout = FrameLayout(3000, 2000)
    first, second = compressed.compress_frame(TEXT[:2000]), compressed.compress_frame(TEXT[:1000])

    def blob(*frames: bytes) -> bytes:
        return b"".join(frames) + encode_index(layout, list(map(len, frames)))

    intact = blob(first, second)
    unsized = zstandard.ZstdCompressor(write_content_size=False).compress(bytes(50 * MIB))
    cases = {
        "swapped": blob(second, first),
        "too large": blob(first, compressed.compress_frame(bytes(50 * MIB))),
        "no size": blob(first, unsized),
        "trailing bytes": blob(first, second + b"x"),
        "empty frame": blob(first, b""),
        "truncated": intact[:-1],
        "shorter than the index": intact[:10],
        "shifted": b"x" + intact,
        "flipped": intact[:500] + bytes([intact[500] ^ 1]) + intact[501:],
    }
    async with running(three_nodes()) as f:
        whole = BlobRange((await f.write(intact)).ref, 0, 3000, None, layout)
        assert await read(f, whole) == TEXT[:2000] + TEXT[:1000]
        for name, stored in cases.items():
            ref = (await f.write(stored)).ref
            with pytest.raises(BlobDamaged):  # noqa: PT012 - the failure names the case
                await read(f, whole, ref=ref)
                pytest.fail(name)
        assert (f.store.read_budget.open_reads, f.store.read_budget.retained_bytes) == (0, 0)
