"""Checks every replication destination periodically, even if nothing is queued for it.

A check notices a destination that is unreachable, rebuilt or without versioning, and counts the
objects that are not replicated because of their encryption.
"""

import asyncio
import logging
import math
from hashlib import sha256
from typing import Final

import msgspec
from msgspec.structs import replace

from gateway.context import Context
from gateway.domain.replication import ReplicationStatus, ResyncScope
from gateway.http_client.s3_client import RemoteRequestError
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import decode_bucket_entry
from gateway.metadata.buckets.replica_state import read_replica_state
from gateway.metadata.buckets.replication import is_skipped_for_encryption, start_backfill
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import BucketRecord, ObjectRecord, encode
from ops.keeper.job_status import ReplicationCounts, ReplicationJobStatus
from ops.keeper.replication.destination_state import (
    DestinationIdentity,
    DestinationRecord,
    SkippedCount,
    evaluate_identity,
    is_same_bucket,
)
from ops.keeper.replication.remote_bucket import RemoteBucket
from ops.keeper.replication.replicator import SOURCE_READ_ERRORS, RemoteClientFactory, Replicator
from ops.keeper.tolerant_reads import try_decode
from placement.metastore.interface import (
    DeleteRange,
    Put,
    Range,
    Txn,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.pages import iter_keys_with_prefix
from placement.metastore.writes import write_all
from placement.runtime.supervised_tasks import cancel_all

CHECK_SECONDS: Final = 60.0
FOREIGN_CHECK_SECONDS: Final = 300.0
"""The interval for a healthy destination that is not Ostraka, which may charge for requests."""
_CHECKS_PER_STORE_MAX: Final = 8
_PAGE_RECORDS: Final = 500
_COUNTED_PAGES_PER_CHECK: Final = 40
_SAMPLE_OBJECTS: Final = 4

log = logging.getLogger("ostraka.keeper.replication")


class _Destination(msgspec.Struct):
    """A destination of a bucket, with the findings of its last check."""

    entry: BucketEntry
    name: str
    due_at: float = -math.inf
    stored: DestinationRecord = DestinationRecord()
    error: str = ""
    lacks_objects: bool = False


class ReplicationJob:
    """Runs a `Replicator`, and checks its destinations in the background."""

    def __init__(self, context: Context, dial: RemoteClientFactory) -> None:
        self._context = context
        self._metastore = context.metadata.metastore
        self.replicator = Replicator(context, dial, self._check_now)
        self._destinations: dict[bytes, _Destination] = {}
        self._checks: dict[bytes, asyncio.Task[None]] = {}
        self._check_turns: dict[str, asyncio.Semaphore] = {}
        self._listed_at = -math.inf

    async def work(self) -> bool:
        for queue in [queue for queue, check in self._checks.items() if check.done()]:
            self._checks.pop(queue).result()
        if (now := self._context.clock.monotonic()) - self._listed_at >= CHECK_SECONDS:
            await self._list_destinations()
            self._listed_at = now
        for queue in self._destinations:
            self._start_check_if_due(queue)
        return await self.replicator.work()

    async def close(self) -> None:
        await self.replicator.close()  # first, because its rounds start checks
        checks, self._checks = self._checks, {}
        await cancel_all(tuple(checks.values()))
        self._destinations, self._listed_at = {}, -math.inf

    def status(self) -> ReplicationJobStatus:
        rows = {
            (each.bucket, each.destination): each for each in self.replicator.status().replicated
        }
        for each in self._destinations.values():
            names = each.entry.name, each.name
            row = rows.setdefault(names, ReplicationCounts(*names))
            row.check_error, row.lacks_objects = each.error, each.lacks_objects
            row.lacks_versioning = each.stored.lacks_versioning
            row.skipped = each.stored.skipped.objects
        return ReplicationJobStatus(replicated=list(rows.values()))

    def _check_now(self, queue: bytes, entry: BucketEntry) -> None:
        running = self._checks.get(queue)
        if running is not asyncio.current_task() and (destination := self._track(queue, entry)):
            destination.due_at = -math.inf
            self._start_check_if_due(queue)

    def _track(self, queue: bytes, entry: BucketEntry) -> _Destination | None:
        """Return a queue's destination with the bucket's latest rules, unless they are disabled."""
        assert entry.replication is not None
        name = entry.replication.enabled_destinations.get(keys.destination_of_queue(queue))
        if name is None:
            return None
        destination = self._destinations.setdefault(queue, _Destination(entry, name))
        destination.entry = entry
        return destination

    async def _list_destinations(self) -> None:
        """Find the destinations of all buckets, and delete the records of buckets that are gone."""
        store, prefix = self._metastore, keys.REPLICATION_DESTINATIONS
        records = iter_keys_with_prefix(store, prefix, page_keys=_PAGE_RECORDS, keys_only=True)
        stored = [kv.key async for kv in records]
        remotes = await store.range(Range(keys.REMOTES, prefix_end(keys.REMOTES), limit=1))
        if not (stored or remotes.kvs or self._destinations):
            return
        unused, bucket_ids, is_complete = set(self._destinations), set(), True
        async for kv in iter_keys_with_prefix(store, keys.BUCKETS, page_keys=_PAGE_RECORDS):
            if (record := try_decode(BucketRecord, kv)) is None:
                is_complete = False  # The scan of the records reports the damage.
                continue
            bucket_ids.add(record.bucket_id)
            name = kv.key[len(keys.BUCKETS) :].decode()
            if record.replication and not keys.is_deleted_bucket(name):
                entry = decode_bucket_entry(name, kv)
                for each in entry.replication.enabled_destinations if entry.replication else ():
                    queue = keys.replication_queue_prefix(entry.bucket_id, each)
                    self._track(queue, entry)
                    unused.discard(queue)
        for queue in unused:
            del self._destinations[queue]
            self.replicator.forget_traits(queue)
        if is_complete:
            gone = [key for key in stored if keys.bucket_of_destination_key(key) not in bucket_ids]
            await write_all(store, [DeleteRange(key) for key in gone])

    def _start_check_if_due(self, queue: bytes) -> None:
        destination, now = self._destinations[queue], self._context.clock.monotonic()
        is_first_skip = queue in self.replicator.skipping and not destination.stored.skipped.objects
        if queue not in self._checks and (now >= destination.due_at or is_first_skip):
            destination.due_at = now + CHECK_SECONDS
            self._checks[queue] = asyncio.create_task(self._check(queue, destination))

    async def _check(self, queue: bytes, destination: _Destination) -> None:
        remote, key = destination.name.rpartition("/")[0], keys.replication_destination_key(queue)
        async with self._check_turns.setdefault(remote, asyncio.Semaphore(_CHECKS_PER_STORE_MAX)):
            (kv,) = await self._metastore.get_many([key])
            # A damaged record leaves the identity unknown, so a sample of objects is checked.
            before = record = try_decode(DestinationRecord, kv) or DestinationRecord()
            try:
                sender = await self.replicator.sender_for_destination(
                    destination.entry, destination.name
                )
                record = await self._probe(queue, destination, sender.remote, record)
                destination.error = ""
            except (RemoteRequestError, *SOURCE_READ_ERRORS) as error:
                destination.error = str(error)
            skipped = await self._count_skipped(queue, destination.entry, record.skipped)
            destination.stored = record = replace(record, skipped=skipped)
            if record != before:
                unchanged = key_unchanged_condition(key, kv.mod_revision if kv else 0)
                await self._metastore.txn(Txn((unchanged,), (Put(key, encode(record)),)))

    async def _probe(
        self,
        queue: bytes,
        destination: _Destination,
        remote: RemoteBucket,
        known: DestinationRecord,
    ) -> DestinationRecord:
        """Ask the destination what it is, start a resync if it needs one, and return its record."""
        entry, found = destination.entry, await remote.describe()
        is_versioned = await remote.is_versioned()
        created = "" if found.bucket_id else await remote.creation_date() or ""
        seen, sample = DestinationIdentity(bucket_id=found.bucket_id, created=created), []
        if not is_same_bucket(known.identity, seen):
            sample = [await remote.has_key(key) for key in await self._sample_keys(queue, entry)]
        verdict = evaluate_identity(known.identity, seen, sample)
        destination.lacks_objects = verdict.lacks_objects
        scope = known.interrupted
        if verdict.needs_resync or (found.is_ostraka and known.lacks_versioning and is_versioned):
            log.warning(
                "replication destination %s was rebuilt or got versioning, resyncing bucket %s",
                *(destination.name, entry.name),
            )
            self.replicator.forget_traits(queue)
            # Only another Ostraka can be the site that the replicas came from.
            with_replicas = found.is_ostraka and verdict.needs_resync
            scope = max(
                scope, ResyncScope.WITH_REPLICAS if with_replicas else ResyncScope.COMPLETED
            )
        if scope:
            now_ms = self._context.clock.now_ms()
            await start_backfill(self._metastore, queue, entry.name, now_ms, scope)
        if not (found.is_ostraka or verdict.lacks_objects):
            destination.due_at += FOREIGN_CHECK_SECONDS - CHECK_SECONDS
        return DestinationRecord(
            skipped=known.skipped, identity=verdict.identity, lacks_versioning=is_versioned is False
        )

    async def _sample_keys(self, queue: bytes, entry: BucketEntry) -> list[str]:
        """Return a few COMPLETED keys. The oldest ones are the likeliest to predate a rebuild."""
        prefix = keys.current_objects_prefix(entry.bucket_id)
        page = await self._metastore.range(Range(prefix, prefix_end(prefix), limit=_PAGE_RECORDS))
        completed = []
        for kv in page.kvs:
            if (record := try_decode(ObjectRecord, kv)) is not None:
                statuses = read_replica_state(record, entry.replication).statuses
                if statuses.get(keys.destination_of_queue(queue)) == ReplicationStatus.COMPLETED:
                    completed.append((record.order, keys.s3_key_of_record_key(kv.key).decode()))
        return [key for _, key in sorted(completed)[:_SAMPLE_OBJECTS]]

    async def _count_skipped(
        self, queue: bytes, entry: BucketEntry, count: SkippedCount
    ) -> SkippedCount:
        """Continue counting skipped objects. A bucket without any is read once for its rules."""
        rules = sha256(entry.record.replication).digest()[:8]
        has_new = queue in self.replicator.skipping
        self.replicator.skipping.discard(queue)
        if count.rules != rules:
            count = SkippedCount(rules=rules, objects=count.objects)
        elif not (has_new or count.objects or count.after):
            return count
        prefix, after = keys.current_objects_prefix(entry.bucket_id), count.after
        # The new object may lie before the position.
        found = max(count.found, int(has_new and bool(after)))
        destination = keys.destination_of_queue(queue)
        for _ in range(_COUNTED_PAGES_PER_CHECK):
            wanted = Range(after + b"\x00" if after else prefix, prefix_end(prefix), _PAGE_RECORDS)
            page = await self._metastore.range(wanted)
            for kv in page.kvs:
                if (record := try_decode(ObjectRecord, kv)) is not None:
                    found += is_skipped_for_encryption(entry, destination, kv.key, record)
            if not page.more:
                return SkippedCount(rules=rules, objects=found)
            after = page.kvs[-1].key
            await asyncio.sleep(0)
        objects = max(count.objects, found, int(has_new))
        return SkippedCount(rules=rules, objects=objects, after=after, found=found)
