"""Object change events that listeners receive from the metadata watch."""

import asyncio
from collections.abc import Awaitable, Callable

import msgspec
import pytest

from gateway.domain.notifications import EventCause
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.objects import object_changes
from gateway.metadata.objects.object_changes import TooManyChangeStreams
from gateway.metadata.records import BucketRecord, ObjectRecord
from tests.support.doubles.metadata_doubles import OWNER, Rig, stored


class Writer:
    """A second gateway on the same metadata store."""

    def __init__(self, rig: Rig) -> None:
        self.rig, self.metadata = rig, rig.gateway()

    async def lookup(self, key: str) -> tuple[BucketEntry, ObjectEntry | None]:
        return await self.metadata.lookup("bucket", key, OWNER)

    async def put(self, key: str, **fields: object) -> ObjectRecord:
        entry, previous = await self.lookup(key)
        record = msgspec.structs.replace(self.rig.record(), **fields)
        return await self.metadata.commits.commit(
            entry, entry.object_key(key), record, stored=stored(record), previous=previous
        )

    async def tag(self, key: str) -> None:
        entry, previous = await self.lookup(key)
        assert previous is not None
        record = msgspec.structs.replace(
            previous.record, tags=(("k", "v"),), commit_id=self.rig.randomness.token(8)
        )
        await self.metadata.commits.commit(
            entry,
            entry.object_key(key),
            record,
            previous=previous,
            cause=EventCause("ObjectTagging:Put"),
        )

    async def delete(self, key: str) -> None:
        entry, previous = await self.lookup(key)
        await self.metadata.commits.delete(entry, entry.object_key(key), previous=previous)

    async def version(self) -> None:
        def enable(record: BucketRecord) -> BucketRecord:
            return msgspec.structs.replace(record, versioning="Enabled")

        await self.metadata.change_bucket("bucket", OWNER, enable)


def collect_events(scenario: Callable[[Writer], Awaitable[None]]) -> list[tuple[str, str]]:
    """Run the scenario and return the event name and key of each change."""

    async def run() -> list[tuple[str, str]]:
        rig = Rig()
        await rig.ready()
        entry = await rig.metadata.bucket("bucket", OWNER)
        changes = rig.metadata.object_changes.follow(entry.bucket_id)
        assert await anext(changes) == []
        writer = Writer(rig)
        await scenario(writer)
        await writer.put("the last")
        found: list[tuple[str, str]] = []
        revisions: list[int] = []
        async with asyncio.timeout(5):
            while ("ObjectCreated:Put", "the last") not in found:
                batch = await anext(changes)
                found += [(each.event, each.key) for each in batch]
                revisions += [each.revision for each in batch]
        await changes.aclose()
        assert revisions == sorted(revisions)
        return found[:-1]

    return asyncio.run(run())


def test_writes_and_deletes_emit_events_but_settings_do_not() -> None:
    async def scenario(writer: Writer) -> None:
        await writer.put("a\x00b")
        await writer.put("parts", etag_parts=2)
        await writer.tag("parts")
        await writer.put("parts")
        await writer.delete("parts")
        await writer.delete("parts")

    assert collect_events(scenario) == [
        ("ObjectCreated:Put", "a\x00b"),
        ("ObjectCreated:CompleteMultipartUpload", "parts"),
        ("ObjectCreated:Put", "parts"),
        ("ObjectRemoved:Delete", "parts"),
    ]


def test_delete_markers_and_deletions_emit_different_events() -> None:
    async def scenario(writer: Writer) -> None:
        await writer.put("old")
        await writer.version()
        await writer.put("k")
        await writer.delete("k")
        await writer.put("k")
        await writer.put("k")
        await writer.delete("old")

    assert collect_events(scenario) == [
        ("ObjectCreated:Put", "old"),
        ("ObjectCreated:Put", "k"),
        ("ObjectRemoved:DeleteMarkerCreated", "k"),
        ("ObjectCreated:Put", "k"),
        ("ObjectCreated:Put", "k"),
        ("ObjectRemoved:DeleteMarkerCreated", "old"),
    ]


async def test_number_of_listeners_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(object_changes, "CHANGE_STREAMS_MAX", 1)
    changes = Rig().metadata.object_changes
    first = changes.follow(None)
    await anext(first)
    full = [changes.is_full]
    with pytest.raises(TooManyChangeStreams):
        await anext(changes.follow(None))
    await first.aclose()
    assert [*full, changes.is_full] == [True, False]
    second = changes.follow(None)
    await anext(second)
    await second.aclose()
