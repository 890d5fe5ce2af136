"""Lists the shards of all drives at once, without any metadata (decision 0099)."""

import asyncio
from collections.abc import AsyncGenerator, Mapping
from typing import NamedTuple

import msgspec

from placement.ids import DriveId
from placement.runtime.clock import Clock
from placement.runtime.supervised_tasks import cancel_and_wait
from storage_node.formats.segment_record import parse_shard_key, shard_key
from storage_node.interface import (
    LOST,
    FoundShards,
    NodeInterface,
    NodeTooOld,
    ShardInfo,
    ShardSearch,
)

PAGE_SHARDS = 256
INDEX_POLL_SECONDS = 1.0

Cursors = Mapping[DriveId, bytes | None]
"""The shard key after which each drive's scan continues, or None if it is complete."""


class ShardFilter(NamedTuple):
    """Selects shards by the end of their blob id and by age. A drive may return others too."""

    suffix: bytes = b""
    since_ms: int = 0
    clock: Clock | None = None
    """The clock that `since_ms` refers to."""


class ShardPage(NamedTuple):
    """The next selected shards of one drive, out of `passed` shards. `cursor` is as in `Cursors`."""

    node: str
    drive: DriveId
    shards: tuple[ShardInfo, ...]
    cursor: bytes | None
    passed: int


async def scan_drives(
    nodes: Mapping[str, NodeInterface], wanted: ShardFilter, cursors: Cursors | None = None
) -> AsyncGenerator[ShardPage]:
    """Yield pages from all readable drives, in order for each drive. Raises PeerUnavailable."""
    pages: asyncio.Queue[ShardPage | Exception] = asyncio.Queue(1)

    async def scan(name: str, node: NodeInterface, search: ShardSearch) -> None:
        try:
            while True:
                if wanted.clock is not None:
                    search = msgspec.structs.replace(search, now_ms=wanted.clock.now_ms())
                found = await _read_page(node, search)
                page = ShardPage(name, search.drive, found.shards, found.after, found.passed)
                await pages.put(page)
                if found.after is None:
                    return
                search = msgspec.structs.replace(search, after=found.after)
        except Exception as error:
            await pages.put(error)

    searches = [
        (name, node, ShardSearch(report.drive, after, wanted.suffix, wanted.since_ms))
        for name, node in sorted(nodes.items())
        for report in await node.reports()
        if report.condition not in LOST
        and (after := (cursors or {}).get(report.drive, b"")) is not None
    ]
    tasks = [asyncio.create_task(scan(*each)) for each in searches]
    try:
        unfinished = len(tasks)
        while unfinished:
            if isinstance(page := await pages.get(), Exception):
                raise page
            unfinished -= page.cursor is None
            yield page
    finally:
        for task in tasks:
            await cancel_and_wait(task)


async def _read_page(node: NodeInterface, search: ShardSearch) -> FoundShards:
    """Search a drive's index once it is complete. A node of an earlier release lists all shards."""
    try:
        while not (found := await node.search(search)).is_index_complete:
            # The index may have lacked entries before the position, too.
            search = msgspec.structs.replace(search, after=b"")
            await asyncio.sleep(INDEX_POLL_SECONDS)
        return found
    except NodeTooOld:
        after = parse_shard_key(search.after) if search.after else None
        shards = await node.list(search.drive, after, PAGE_SHARDS)
        last = shard_key(shards[-1].shard.blob, shards[-1].shard.index) if shards else None
        return FoundShards(shards, last, len(shards))
