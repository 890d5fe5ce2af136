"""An in-memory bucket that replicates to fake stores, which record the requests."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from types import SimpleNamespace
from typing import Any

import msgspec

from gateway.domain.notifications import EventCause
from gateway.domain.replication import (
    Replication,
    ReplicationRule,
    destination_id,
    parse_replica_header,
)
from gateway.domain.versions import format_version_id
from gateway.http_client.s3_client import RemoteRequestError, RemoteResponse
from gateway.metadata import keys
from gateway.metadata.buckets.replication import BackfillRecord, pack_replication
from gateway.metadata.records import BucketRecord, ObjectRecord, encode
from ops.keeper.job_status import ReplicationCounts
from ops.keeper.replication.replicator import Replicator
from placement.buffer import Buffer
from placement.metastore.interface import Put, Range, Txn, prefix_end
from tests.support.doubles.metadata_doubles import OWNER, Rig, stored

RULE = ReplicationRule(
    id="all",
    is_enabled=True,
    arn="arn:aws:s3:::far/copies",
    priority=1,
    prefix="",
    replicates_markers=True,
)


class FakeRemoteStore:
    """A fake destination store that records the requests that it accepts."""

    def __init__(self) -> None:
        self.taken: list[tuple[str, str, str]] = []
        self.is_down = False
        self.refused: set[str] = set()
        self.failing: set[str] = set()
        self.response: RemoteResponse | None = None
        self.unseen: dict[str, RemoteResponse] = {}
        """The response to every request for a key. HEAD requests get it without the body."""
        self.server = "Ostraka"
        self.is_versioned = True
        self.kept: dict[str, str] = {}
        """The retention headers that are returned for every object."""
        self.known: set[str] = set()
        """Keys whose versions all exist here already."""
        self.tags: dict[str, str] = {}
        """The tagging header with which each key arrived."""
        self.before: Callable[[], Awaitable[None]] | None = None

    async def request(
        self,
        method: str,
        bucket: str,
        key: str = "",
        query: tuple[tuple[str, str], ...] = (),
        headers: Mapping[str, str] | None = None,
        body: bytes | AsyncIterator[Buffer] = b"",
        size_bytes: int = 0,
    ) -> RemoteResponse:
        assert bucket == "copies"
        await asyncio.sleep(0)
        if self.is_down:
            raise RemoteRequestError("down")
        if self.before is not None:
            before, self.before = self.before, None
            await before()
        if key in self.refused:
            return RemoteResponse(403, {}, b"<Error><Code>AccessDenied</Code></Error>")
        if key in self.failing:
            return RemoteResponse(500, {}, b"")
        if self.response is not None:
            return self.response
        if key in self.unseen:
            response = self.unseen[key]
            return response._replace(body=b"") if method == "HEAD" else response
        if method == "PUT" and not query and key in self.known:
            return RemoteResponse(412, {}, b"")
        if method != "HEAD":
            self.tags[key] = (headers or {}).get("x-amz-tagging", "")
            replica = parse_replica_header((headers or {}).get("x-ostraka-replica", ""))
            version = "" if replica is None else format_version_id(replica.version_id)
            self.taken.append((method + "".join(f"?{name}" for name, _ in query), key, version))
        status = 204 if method == "DELETE" else 200
        found = {"server": self.server, "etag": '"e"', **self.kept}
        if method != "HEAD" and version and self.is_versioned:
            found["x-amz-version-id"] = version
        return RemoteResponse(status, found, b"")

    def close(self) -> None: ...

    def methods_and_keys(self) -> list[tuple[str, str]]:
        return [(method, key) for method, key, _ in self.taken]


class ReplicatedBucket:
    """A replicated bucket, the replication job and two destination stores."""

    def __init__(self) -> None:
        self.rig, self.far, self.other = Rig(), FakeRemoteStore(), FakeRemoteStore()
        stores = {"far": self.far, "other": self.other}
        context: Any = SimpleNamespace(
            metadata=self.rig.metadata, clock=self.rig.clock, objects=None, encryption=None
        )
        self.duty = Replicator(context, lambda remote, _: stores[remote.name])

    async def ready(self, rule: ReplicationRule | None = RULE) -> ReplicatedBucket:
        await self.rig.ready()
        for name in ("far", "other"):
            await self.rig.metadata.remotes.create(name, f"http://{name}", "AKIA", "secret")
        await self.configure(rule)
        return self

    async def configure(self, *rules: ReplicationRule | None, earlier: str = "") -> None:
        given = tuple(rule for rule in rules if rule is not None)
        replication = Replication(role="r", rules=given, earlier=earlier)
        packed = pack_replication(replication) if given else b""

        def change(record: BucketRecord) -> BucketRecord:
            return msgspec.structs.replace(record, versioning="Enabled", replication=packed)

        await self.rig.metadata.change_bucket("bucket", OWNER, change)

    async def put(self, key: str, bucket: str = "bucket") -> ObjectRecord:
        record = msgspec.structs.replace(self.rig.record(), size_bytes=0)
        entry, previous = await self.rig.metadata.lookup(bucket, key, OWNER)
        return await self.rig.metadata.commits.commit(
            entry,
            entry.object_key(key),
            record,
            stored=stored(record),
            previous=previous,
            cause=EventCause("ObjectCreated:Put"),
        )

    async def delete(self, key: str, event: str = "ObjectRemoved") -> None:
        entry = await self.rig.metadata.bucket("bucket", OWNER)
        await self.rig.metadata.commits.delete(
            entry, entry.object_key(key), previous=None, cause=EventCause(event)
        )

    async def tag(self, key: str) -> None:
        entry, current = await self.rig.metadata.lookup("bucket", key, OWNER)
        assert current is not None
        changed = msgspec.structs.replace(
            current.record, tags=(("a", "b"),), commit_id=self.rig.randomness.token(8)
        )
        assert await self.rig.metadata.versions.update(entry, current, changed)

    async def status(self, key: str) -> str:
        _, current = await self.rig.metadata.lookup("bucket", key, OWNER)
        assert current is not None
        return current.record.replication

    async def later(self, seconds: float = 0.0) -> None:
        self.rig.clock.seconds += seconds
        self.rig.clock.wall_ms += int(seconds * 1000)
        while await self.duty.work():
            pass

    async def start_backfill(self, rule: ReplicationRule = RULE) -> None:
        """Start a backfill, as a rule that replicates existing objects does."""
        entry = await self.rig.metadata.bucket("bucket", OWNER)
        queue = keys.replication_queue_prefix(entry.bucket_id, destination_id(rule.destination))
        begun = Put(keys.backfill_progress_key(queue), encode(BackfillRecord(bucket="bucket")))
        await self.rig.memory.txn(Txn((), (begun,)))

    def progress(self, rule: ReplicationRule = RULE) -> ReplicationCounts:
        return self.duty.counts["bucket", rule.destination]

    async def waiting(self) -> int:
        every = Range(keys.REPLICATIONS, prefix_end(keys.REPLICATIONS))
        return (await self.rig.memory.range(every)).count
