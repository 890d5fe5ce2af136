"""Builds storage nodes on temporary drives, and shards to store on them."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import xxhash

from placement.ids import BlobId, DriveId, Slot
from storage_node.drive.supervisor import DriveConfig, NodeConfig
from storage_node.formats.shard import ShardEnvelope, encode_envelope
from storage_node.interface import (
    PutShardRequest,
)

CLUSTER = bytes(16)


def body_of(*fragments: bytes) -> bytes:
    return b"".join(xxhash.xxh3_64_intdigest(f).to_bytes(8, "little") + f for f in fragments)


def envelope_of(blob: bytes, index: int, size: int, stripe: int = 1 << 20) -> bytes:
    return encode_envelope(ShardEnvelope(blob, blob, index, 1, 2, stripe, size, b"o/key", b"rec"))


def node_config(folder: Path, drives: int = 3, expected: list[DriveId] | None = None) -> NodeConfig:
    return NodeConfig(
        CLUSTER,
        1,
        tuple(
            DriveConfig(
                Slot(n), str(folder / f"drive{n + 1}"), True, expected[n] if expected else None
            )
            for n in range(drives)
        ),
        reserve_bytes=1 << 20,
        segment_size_bytes=1 << 20,
        prewrite_size_bytes=1 << 18,
        reserve_file_size_bytes=64 << 10,
    )


def copies(drives: list[DriveId], blob: bytes, body: bytes, size: int) -> list[PutShardRequest]:
    return [
        PutShardRequest(d, BlobId(blob), i, envelope_of(blob, i, size), 0, len(body))
        for i, d in enumerate(drives)
    ]


def write(path: str, data: bytes, at: int = 0) -> None:
    with open(path, "r+b") as file:
        file.seek(at)
        file.write(data)


async def until(holds: Callable[[], Awaitable[bool]]) -> None:
    """Wait up to 30 seconds until an asynchronous condition holds."""
    async with asyncio.timeout(30):
        while not await holds():  # noqa: ASYNC110 - there is no event to wait for
            await asyncio.sleep(0.02)
