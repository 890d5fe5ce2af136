"""Reads of the history are exact, and their cost does not grow with what is stored."""

from unittest.mock import AsyncMock

from msgspec.structs import replace

from gateway.metadata.bucket_history import history_keys
from gateway.metadata.bucket_history.instants import Instant
from gateway.metadata.bucket_history.last_records import find_last_records
from gateway.metadata.records import encode
from placement.metastore.interface import Put
from tests.support.doubles.metadata_doubles import Rig
from tests.support.doubles.versioned_bucket import run
from tests.unit.gateway.metadata.bucket_history.test_recording import start, write


def test_last_records_are_found_among_many_states() -> None:
    rig = Rig()

    async def main() -> None:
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
            found = await find_last_records(counted, key, first, Instant(0, 0))
            assert [each.record for each in found] == [records[count - 1], records[-1]], count
            assert counted.range.await_count < (8 if count < 32 else 200), count

    run(main)
