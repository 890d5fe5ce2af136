"""Selects a drive's shards by their index entries, and reads the envelopes of only those."""

from functools import cache, partial

from storage_node.drive.drive import Drive
from storage_node.index.blob_lookup import IndexRows
from storage_node.index.index import IndexDamaged, decode_entry
from storage_node.interface import FoundShards, ShardSearch
from storage_node.node import Node

SUFFIX_PAGE_ENTRIES = 20_000
"""The index entries that one search by suffix passes. A hard disk may need 300 seeks for them."""
AGE_PAGE_ENTRIES = 4000
FOUND_SHARDS_MAX = 256


async def search_shards(node: Node, search: ShardSearch) -> FoundShards:
    """Return the next matching shards of a drive. Raises KeyError if the drive is offline."""
    drive = node.drives[search.drive]
    if drive.health.is_rebuilding:
        return FoundShards((), b"", 0, is_index_complete=False)
    try:
        rows, end, passed = await _select_rows(drive, search)
    except IndexDamaged as error:
        drive.health.handle_index_damage(error)
        raise KeyError(search.drive) from error
    return FoundShards(await node.describe_shards(drive, rows), end, passed)


async def _select_rows(drive: Drive, search: ShardSearch) -> tuple[IndexRows, bytes | None, int]:
    """Return the matching entries, the key to continue after, and the number of entries passed."""
    limit = SUFFIX_PAGE_ENTRIES if search.suffix else AGE_PAGE_ENTRIES
    rows, end, passed = await drive.lookup.page_after(search.after, limit, search.suffix)
    matching = rows
    if search.since_ms:
        find = drive.run_times.first_second_since
        first_second = cache(partial(find, since_ms=search.since_ms, now_ms=search.now_ms))
        entries = ((row, decode_entry(row[1])) for row in rows)
        matching = [row for row, one in entries if one.stored_seconds >= first_second(one.run)]
    if len(matching) > FOUND_SHARDS_MAX:
        matching = matching[:FOUND_SHARDS_MAX]
        end, passed = matching[-1][0], rows.index(matching[-1]) + 1
    return matching, end, passed
