"""Compressed blobs stay readable, and so does the description of them in a table of parts.

Another version of zstd may write other frames, so only the index is compared byte by byte.
"""

from gateway.blobs.content.compressed import decompress_frame
from gateway.blobs.content.manifest import decode_parts
from gateway.domain.storage.frames import FrameLayout, decode_frame_offsets, encode_index
from gateway.metadata.records import BlobCompression

PLAIN = b"ostraka " * 10
BLOB = bytes.fromhex(
    "28b52ffd2440750000406f737472616b61200100dd59b834fa549a28b52ffd24108100006f737472616b61206f"
    "737472616b6120ed623ad55e2a4d18190000001b000000400000001d000000100000000200000000b1ea928f"
)
MANIFEST = bytes.fromhex(
    "0191960195c410626262626262626262626262626262620102ce0010000059c400c400509140"
)


def test_a_stored_compressed_part_is_readable() -> None:
    (part,) = decode_parts(MANIFEST)
    assert part.compression == BlobCompression(frame_size_bytes=64)
    assert (part.size_bytes, part.data.size_bytes) == (len(PLAIN), len(BLOB))
    layout = FrameLayout(part.size_bytes, part.compression.frame_size_bytes)
    index_offset = len(BLOB) - layout.index_size_bytes
    start, middle, end = decode_frame_offsets(layout, BLOB[index_offset:], index_offset)
    assert (
        decompress_frame(BLOB[start:middle], 64) + decompress_frame(BLOB[middle:end], 16) == PLAIN
    )
    assert encode_index(layout, [middle - start, end - middle]) == BLOB[index_offset:]
