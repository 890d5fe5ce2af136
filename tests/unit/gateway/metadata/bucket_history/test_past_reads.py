"""Reads of the history are exact, and their cost does not grow with what is stored."""

import itertools
import random
from unittest.mock import AsyncMock

from msgspec.structs import replace

from gateway.domain.listing import ListingQuery, common_prefix, list_keys
from gateway.metadata.bucket_history.last_records import find_latest_metadata
from gateway.metadata.bucket_history.past_states import PastReader
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.instants import Instant
from gateway.metadata.records import encode
from placement.metastore.interface import Put
from tests.support.doubles.metadata_doubles import Rig
from tests.support.doubles.versioned_bucket import delete, put
from tests.unit.gateway.metadata.bucket_history.test_recording import snapshot, start, write


async def test_last_records_are_found_among_many_states() -> None:
    rig = Rig()
    entry, first = await start(rig), rig.record()
    second = replace(first, modified_ms=first.modified_ms + 1)
    for count in (1, 31, 32, 33, 64, 65, 5000):
        key = entry.object_key(str(count))
        records = [
            replace(each, tags=(("n", str(number)),))
            for each in (first, second)
            for number in range(count)
        ]
        states = [
            Put(history_keys.past_object_key(key, Instant(at // 700, 2**50 + at)), encode(each))
            for at, each in enumerate(records)
        ]
        await write(rig, states)
        counted = AsyncMock(wraps=rig.memory)
        found = await find_latest_metadata(counted, ObjectEntry(states[0].key, first, 1))
        assert [each.record for each in found] == [records[count - 1], records[-1]], count
        assert counted.range.await_count < (8 if count < 32 else 200), count


async def test_a_listing_with_a_small_budget_is_complete() -> None:
    rig, choices = Rig(), random.Random(1)
    names = [f"{head}{tail}" for head in ("a", "b/", "c\0", "d/e/") for tail in range(25)]
    entry, kept = await start(rig), sorted(choices.sample(names, 8))
    for name in choices.sample(names, 20) * 6:
        await put(rig, name)
        await delete(rig, name)
    for name in kept:
        await put(rig, name)
    point = await snapshot(rig, "then")
    for name in choices.choices(names, k=200):
        await choices.choice((put, put, delete))(rig, name)
    for delimiter, keys_max in itertools.product((b"", b"/"), (1, 2, 5, 1000)):
        found, after = [], None
        for _ in range(2 * len(names)):
            counted = AsyncMock(wraps=rig.memory)
            pages = PastReader(counted, rig.metadata.buckets, entry, point, records_max=1)
            page = await list_keys(pages, ListingQuery(b"", delimiter, after, keys_max))
            assert counted.read.await_count <= 2
            found += sorted(page.keys + page.prefixes)
            if (after := page.next) is None:
                break
        expected = {
            (delimiter and common_prefix(key, b"", delimiter)) or key
            for key in map(str.encode, kept)
        }
        assert (found, after) == (sorted(expected), None), (delimiter, keys_max)
