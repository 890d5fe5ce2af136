"""Stores and deletes single versions exactly as given, without events, quotas or lock checks."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from gateway.domain.versions import ENABLED
from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import CommitPreconditionFailed, NoSuchBucket
from gateway.metadata.objects import version_txns, versions
from gateway.metadata.objects.versions import KeyState
from gateway.metadata.records import ObjectRecord, encode
from gateway.metadata.transactions.stored_blob import ShardsAndTxnSender
from gateway.metadata.unreadable import entry_or_placeholder
from ops.keeper.sites.local import CAUSE, LocalSite
from placement.errors import OutcomeUnknown
from placement.metastore.interface import (
    Compare,
    Operation,
    Put,
    Range,
    Txn,
    key_absent_condition,
    key_unchanged_condition,
    prefix_end,
)
from placement.metastore.pages import get_all
from placement.metastore.transactions import matches


class DataCommit(NamedTuple):
    """The conditions and writes for the transaction that first names a version's data."""

    compares: tuple[Compare, ...] = ()
    writes: tuple[Operation, ...] = ()
    reduced_width: bool = False
    carrier: ShardsAndTxnSender | None = None


class LocalVersions(NamedTuple):
    """An object's current and null versions and some others, by their order."""

    bucket: BucketEntry
    state: KeyState
    by_order: dict[int, ObjectEntry]


class VersionWriter:
    """Changes the versions of one object. Methods raise NoSuchBucket and the errors of a commit."""

    def __init__(self, site: LocalSite, object_key: bytes) -> None:
        self._site = site
        self.object_key = object_key

    async def read(self, orders: Sequence[int]) -> LocalVersions:
        site, key = self._site, self.object_key
        name, own = site.bucket_names.get(key[2:10], ""), versions.state_keys(key)
        wanted = [keys.bucket(name), *own, *(keys.version(key, order) for order in orders)]
        stored, *found = await site.metastore.get_many(wanted)
        bucket = site.buckets.cache_entry(name, stored)
        if bucket.bucket_id != key[2:10] or keys.is_deleted_bucket(name):
            raise NoSuchBucket(name)
        state = versions.decode_key_state(key, found[: len(own)])
        if (pointer := found[len(own) - 1]) is not None:
            null_key = keys.version(key, int.from_bytes(pointer.value, "big"))
            (null,) = await site.metastore.get_many([null_key])
            state = replace(state, null=entry_or_placeholder(null_key, null))
        others = (kv and entry_or_placeholder(kv.key, kv) for kv in found[len(own) :])
        by_order = {one.record.order: one for one in (*others, state.null, state.present) if one}
        return LocalVersions(bucket, state, by_order)

    async def find_earlier(self, order: int) -> ObjectEntry | None:
        """Return the newest version up to this order."""
        if (state := (await self.read([])).state).order <= order:
            return state.present
        end = prefix_end(keys.noncurrent_versions_prefix(self.object_key))
        page = await self._site.metastore.range(Range(keys.version(self.object_key, order), end, 1))
        return next((entry_or_placeholder(kv.key, kv) for kv in page.kvs), None)

    async def put(
        self, record: ObjectRecord, data: DataCommit, known: LocalVersions | None = None
    ) -> None:
        """Store a version in place of the one with its order, and of any other null version.

        `known` saves a read if the object was absent. Raises CommitPreconditionFailed for `data`.
        """
        attempts = self._site.transactions.commit_attempts("write")
        while await attempts.next():
            local = known if known and not known.by_order else await self.read([record.order])
            known = None
            if (obstacle := _find_obstacle(local, record)) is not None:
                await self.delete(obstacle.record.order)
                continue
            txn = _put_txn(local, record, data, self._site.context.clock.now_ms())
            if await self._run(txn, local, data.carrier):
                return
            found = await get_all(self._site.metastore, [each.key for each in data.compares])
            for compare, kv in zip(data.compares, found, strict=True):
                if not matches(compare, kv):
                    raise CommitPreconditionFailed(compare.key)

    async def update(self, order: int, change: Callable[[ObjectRecord], ObjectRecord]) -> None:
        attempts = self._site.transactions.commit_attempts("write")
        while await attempts.next():
            local = await self.read([order])
            if (old := local.by_order.get(order)) is None:
                raise CommitPreconditionFailed(self.object_key)
            compares = (_bucket_for(local).unchanged_condition_for(CAUSE), _unchanged(old))
            write = Put(old.record_key, encode(change(old.record)))
            if await self._run(Txn(compares, (write,)), local):
                return

    async def delete(self, order: int) -> None:
        attempts = self._site.transactions.commit_attempts("delete")
        while await attempts.next():
            local = await self.read([order])
            old = local.by_order.get(order)
            if old is None or await self._run(await self._delete_txn(local, old), local):
                return

    async def _delete_txn(self, local: LocalVersions, old: ObjectEntry) -> Txn:
        metastore, now_ms = self._site.metastore, self._site.context.clock.now_ms()
        if old is not local.state.present:
            return version_txns.delete_txn(_bucket_for(local), (old,), CAUSE, now_ms)
        prefix = keys.noncurrent_versions_prefix(self.object_key)
        newest = marker = None
        for kv in (await metastore.range(Range(prefix, prefix_end(prefix), 1))).kvs:
            newest = entry_or_placeholder(kv.key, kv)
            (marker,) = await metastore.get_many([keys.reencode_marker_key(kv.key)])
        bucket = _bucket_for(local, newest.record if newest else None)
        return version_txns.delete_current_txn(
            bucket, local.state, newest, CAUSE, now_ms, reduced_width=marker is not None
        )

    async def _run(
        self, txn: Txn, local: LocalVersions, carrier: ShardsAndTxnSender | None = None
    ) -> bool:
        outcome = await self._site.transactions.run(txn, carrier, local.by_order.values())
        if not outcome.certain:
            raise OutcomeUnknown("it is unknown whether the version was committed")
        return outcome.succeeded


def _find_obstacle(local: LocalVersions, record: ObjectRecord) -> ObjectEntry | None:
    """Return a version that must be deleted first, because one transaction cannot replace it."""
    state, same_order = local.state, local.by_order.get(record.order)
    null = versions.replaced_null_version(state, record)
    if state.is_damaged:
        return state.present
    if record.order < state.order:
        return same_order or null
    return None if same_order is state.present else same_order


def _put_txn(local: LocalVersions, record: ObjectRecord, data: DataCommit, now_ms: int) -> Txn:
    state, target = local.state, local.state.object_key
    compares = [_bucket_for(local, record).unchanged_condition_for(CAUSE), *state.compares]
    if state.null is not None:
        compares.append(_unchanged(state.null))
    if record.order < state.order:
        target, writes = versions.insert_noncurrent_writes(state, record)
        compares.append(key_absent_condition(target))
    else:
        writes = versions.make_current_writes(
            state, record, encode(record), now_ms, replaces=record.order == state.order
        )
    if data.reduced_width:
        writes.put(keys.reencode_marker_key(target), b"")
    return Txn((*compares, *data.compares), writes.operations(data.writes))


def _bucket_for(local: LocalVersions, other: ObjectRecord | None = None) -> BucketEntry:
    """Return the bucket without replication, and versioned if a version has arrived before that."""
    bucket = local.bucket._replace(replication=None)
    records = (other, *(each.record for each in local.by_order.values()))
    if bucket.record.versioning or not any(
        each and (each.version_id or each.delete_marker) for each in records
    ):
        return bucket
    return bucket._replace(record=replace(bucket.record, versioning=ENABLED))


def _unchanged(version: ObjectEntry) -> Compare:
    return key_unchanged_condition(version.record_key, version.mod_revision)
