"""Mutations of the rules for buckets, blob groups and transactions with unknown outcomes."""

# Mutations replace attributes of modules and classes, which mypy rejects.
# mypy: disable-error-code="attr-defined,assignment,misc,method-assign,arg-type"

import asyncio
import contextvars
from collections.abc import Sequence
from typing import Any

import msgspec

import gateway.blobs.write.commit
import gateway.domain.storage.garbage_backlog
import gateway.metadata.identities.accounts
import gateway.metadata.multipart.upload_commits
import gateway.metadata.objects.commits
import gateway.metadata.objects.version_store
import gateway.metadata.objects.versions
import gateway.metadata.store
import gateway.metadata.transactions.blob_groups
import gateway.metadata.transactions.retry
import ops.keeper.blob_usage
import ops.keeper.gc.garbage
import ops.keeper.gc.orphan_search
from gateway.blobs.store import ObjectStore
from gateway.blobs.topology import Topology
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import Buckets
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import NoSuchBucket
from gateway.metadata.objects.commits import Commits
from gateway.metadata.records import ObjectRecord, decode, encode
from gateway.metadata.store import Metadata
from gateway.metadata.transactions.retry import Transactions, TxnOutcome
from ops.keeper.framework.steps import JobSteps
from ops.keeper.gc.orphan_candidates import OrphanPrefilter
from ops.keeper.gc.orphan_search import OrphanSearch
from ops.keeper.gc.write_windows import WriteWindowTracker
from ops.store.rollback_detector import RollbackStamps
from placement.errors import OutcomeUnknown
from placement.ids import BucketId
from placement.metastore.interface import KeyValue, Put, Range, Txn
from storage_node.formats.metadata_mark import MetadataMark
from storage_node.formats.shard import ShardEnvelope
from tests.sim.mutations.registry import ALWAYS, NeverRaised, always, mutation
from tests.sim.world import World

# -- reads check the bucket ----------------------------------------------------------------------


@mutation("GET and HEAD read the bucket's key with the object", "buckets")
def stale_buckets_are_read(world: World) -> None:
    """Make reads trust the cached bucket."""

    async def lookup(self: Any, bucket: str, key: str, principal: Any) -> Any:
        entry = await self.buckets.get_cached_or_read(bucket)
        record_key = keys.current_object_key(entry.bucket_id, key.encode())
        (found,) = await self.metastore.get_many((record_key,))
        return entry, gateway.metadata.store.entry_or_placeholder(record_key, found)

    Metadata.lookup = lookup


@mutation("LIST reads the bucket's key with its page", "buckets")
def stale_buckets_are_listed(world: World) -> None:
    """Make listings trust the cached bucket."""

    async def bucket(self: Any, name: str, principal: Any) -> BucketEntry:
        entry: BucketEntry = await self.buckets.get_cached_or_read(name)
        return entry

    async def snapshot(self: Any, entry: BucketEntry, requests: Sequence[Range]) -> Any:
        return await self.metastore.read(tuple(requests))

    Metadata.bucket, Metadata.snapshot = bucket, snapshot


@mutation("the absence of a bucket is never cached", "buckets")
def absent_buckets_are_cached(world: World) -> None:
    """Cache that a bucket does not exist until the watch reports a change."""
    remember, changed, read = Buckets.cache_entry, Buckets.invalidate, Buckets.read_unchecked
    absent: dict[int, set[str]] = {}

    def cache_entry(self: Buckets, name: str, found: Any) -> BucketEntry:
        if found is None:
            absent.setdefault(id(self), set()).add(name)
        else:
            absent.get(id(self), set()).discard(name)
        return remember(self, name, found)

    def invalidate(self: Buckets, key: bytes) -> None:
        absent.get(id(self), set()).discard(key[len(keys.BUCKETS) :].decode())
        changed(self, key)

    def unless_absent(method: Any) -> Any:
        async def get(self: Buckets, name: str) -> BucketEntry:
            if name in absent.get(id(self), ()):
                raise NoSuchBucket(name)
            entry: BucketEntry = await method(self, name)
            return entry

        return get

    Buckets.cache_entry, Buckets.invalidate = cache_entry, invalidate
    Buckets.get_cached_or_read, Buckets.read_unchecked = (
        unless_absent(Buckets.get_cached_or_read),
        unless_absent(read),
    )


@mutation("a commit requires that its bucket is unchanged", "buckets")
def commits_ignore_the_bucket(world: World) -> None:
    """Commit objects to a bucket that may have been deleted."""
    BucketEntry.unchanged_condition_for = always


# -- replaced records ----------------------------------------------------------------------------


@mutation("a commit requires that the record it replaces is unchanged", "lost responses")
def commits_ignore_what_they_replace(world: World) -> None:
    """Let both of two racing conditional writes succeed."""
    gateway.metadata.objects.commits.key_unchanged_condition = always


# -- groups, references, garbage -----------------------------------------------------------------


@mutation("a copy writes its group reference in the transaction that commits it", "copies")
def copies_leave_no_references(world: World) -> None:
    """Omit the reference that shows the garbage collector that a copy uses the group."""
    replace = gateway.metadata.transactions.blob_groups.replace_record_writes

    def unreferenced(*arguments: Any) -> Any:
        return tuple(
            write
            for write in replace(*arguments)
            if not (isinstance(write, Put) and write.key.startswith(keys.BLOB_GROUP_REFERENCES))
        )

    gateway.metadata.transactions.blob_groups.replace_record_writes = unreferenced


@mutation("a copy requires that its source is unchanged", "copies")
def copies_ignore_their_source(world: World) -> None:
    """Commit a copy even if its source was deleted and its group claimed in the meantime."""
    commit, unchanged = Commits.commit, gateway.metadata.objects.commits.key_unchanged_condition
    sources: contextvars.ContextVar[bytes] = contextvars.ContextVar("source", default=b"")

    async def noting(self: Commits, *arguments: Any, **named: Any) -> ObjectRecord:
        source = named.get("source")
        token = sources.set(b"" if source is None else source.record_key)
        try:
            return await commit(self, *arguments, **named)
        finally:
            sources.reset(token)

    Commits.commit = noting
    gateway.metadata.objects.commits.key_unchanged_condition = lambda key, revision: (
        ALWAYS if key == sources.get() else unchanged(key, revision)
    )


@mutation("a group is claimed before it is deleted", "copies")
def garbage_is_not_claimed(world: World) -> None:
    """Delete a queued group without checking whether a copy uses it."""

    async def claim_unconditionally(metastore: Any, entries: Any, *, now_ms: int) -> list[Txn]:
        claimed = {kv.key: msgspec.structs.replace(entry, claimed=True) for kv, entry in entries}
        return [Txn((), (Put(key, encode(entry)),)) for key, entry in claimed.items()]

    ops.keeper.gc.garbage.claim_queued = claim_unconditionally


@mutation("the sweep claims a group before it deletes it", "late commits")
def the_sweep_does_not_claim(world: World) -> None:
    """Make the sweep delete groups without a record, even if their commit is in flight."""

    async def nothing(metastore: Any, group: bytes, owner_key: bytes, *, now_ms: int) -> Txn | None:
        txn = await claim(metastore, group, owner_key, now_ms=now_ms)
        return None if txn is None else Txn((), (Put(keys.SCRUB, b""),))

    claim = gateway.metadata.transactions.blob_groups.claim
    ops.keeper.gc.orphan_search.claim = nothing


@mutation("the transaction that removes a record queues its group as garbage", "power")
def garbage_is_not_queued(world: World) -> None:
    """Leave the shards of replaced and deleted objects to the sweep."""
    gateway.metadata.transactions.blob_groups.release_blob_group_writes = lambda *_, **__: ()
    gateway.metadata.objects.versions._release_blob_group = lambda *ignored, **named: None


@mutation("a shard's header names its group and owner record", "fair")
def shards_name_no_owner(world: World) -> None:
    """Write shards whose header names an owner record that does not exist."""
    envelopes = ObjectStore._build_envelope_encoder

    def unowned(self: ObjectStore, blob: Any, owner_key: bytes, record: bytes) -> Any:
        return envelopes(self, blob, keys.current_object_key(BucketId(bytes(8)), b"nobody"), record)

    ObjectStore._build_envelope_encoder = unowned


@mutation("the sweep keeps metadata snapshots", "power")
def snapshots_are_swept(world: World) -> None:
    """Treat every blob that no object refers to as an orphan, including metadata snapshots."""
    is_named = OrphanPrefilter._refers_to_blob

    async def only_objects_name(
        self: OrphanPrefilter, owner: KeyValue, envelope: ShardEnvelope
    ) -> bool:
        is_snapshot = owner.key.startswith(keys.SNAPSHOT_PARTS)
        return not is_snapshot and await is_named(self, owner, envelope)

    async def orphan(*ignored: Any) -> Any:
        return ops.keeper.blob_usage.BlobUsage.ORPHAN

    async def claimed(*ignored: Any) -> bool:
        return True

    OrphanPrefilter._refers_to_blob = only_objects_name
    ops.keeper.blob_usage._snapshot_part_usage = orphan
    ops.keeper.gc.orphan_search.claim_snapshot_part = claimed


@mutation("a claim checks that the group has no references", "copies")
def claims_ignore_references(world: World) -> None:
    """Treat a group as unused as soon as its original owner record is removed."""
    build = gateway.metadata.transactions.blob_groups._build_claim

    async def claim_without_references(metastore: Any, state: Any, now_ms: int) -> Txn | None:
        txn = await build(metastore, state._replace(is_referenced=False), now_ms)
        if txn is None:
            return None
        compares = [c for c in txn.compares if not c.key.startswith(keys.BLOB_GROUP_REFERENCES)]
        return Txn(tuple(compares), txn.success)

    gateway.metadata.transactions.blob_groups._build_claim = claim_without_references


@mutation("a claim requires that the records it read are unchanged", "late commits")
def claims_compare_nothing(world: World) -> None:
    """Let a claim succeed although the group came into use after the claim read its records."""
    build = gateway.metadata.transactions.blob_groups._build_claim

    async def claim_without_compares(metastore: Any, state: Any, now_ms: int) -> Txn | None:
        txn = await build(metastore, state, now_ms)
        return None if txn is None else Txn((), txn.success)

    gateway.metadata.transactions.blob_groups._build_claim = claim_without_compares


@mutation("a group's first commit requires that the group is unclaimed", "late commits")
def first_commits_ignore_claims(world: World) -> None:
    """Let a slow write commit although the sweep has claimed its group."""
    gateway.metadata.transactions.blob_groups.group_unclaimed_compare = always


# -- restored metadata ---------------------------------------------------------------------------


@mutation(
    "garbage collection and the sweep stay off until an operator confirms restored metadata",
    "power",
)
def restored_metadata_needs_no_confirmation(world: World) -> None:
    """Delete blobs that restored metadata does not refer to, without waiting for confirmation."""
    JobSteps._may_delete = lambda self: asyncio.sleep(0, True)
    OrphanSearch._is_deletion_held = lambda self: asyncio.sleep(0, False)


@mutation("nothing is deleted if the metadata is older than metadata seen earlier", "power")
def metadata_rollback_is_ignored(world: World) -> None:
    """Ignore that etcd was rolled back, and delete the blobs that it no longer refers to."""
    MetadataMark.is_newer_than = lambda self, present: False


@mutation("nothing is deleted if the metadata lacks a stamp that a drive has", "power")
def metadata_fork_is_ignored(world: World) -> None:
    """Trust restored metadata as soon as its counters have passed those on the drives."""
    RollbackStamps._needs_deletion_hold = lambda self, drive, recorded, state: False


# -- unknown outcomes ----------------------------------------------------------------------------


@mutation("after an unknown outcome a gateway deletes no shard", "lost responses")
def shards_are_discarded_after_unknown_outcomes(world: World) -> None:
    """Delete the shards of a write that may have been committed."""
    gateway.blobs.write.commit.OutcomeUnknown = NeverRaised
    gateway.metadata.transactions.retry.UNKNOWN_OUTCOME_ATTEMPTS_MAX = 2


@mutation("a retry that fails after a lost response leaves the outcome unknown", "lost responses")
def failed_retries_are_treated_as_certain(world: World) -> None:
    """Treat a failed retry as a lost race, although the first attempt may have been applied."""
    run = Transactions.run

    async def certain(self: Transactions, *arguments: Any) -> TxnOutcome:
        applied = await run(self, *arguments)
        return TxnOutcome(applied.succeeded, True, applied.revision)

    Transactions.run = certain


@mutation("only the identical transaction is retried", "lost responses")
def lost_responses_count_as_failures(world: World) -> None:
    """Treat a lost response as a failure, so that the transaction is rebuilt from current state."""

    async def once(self: Transactions, txn: Txn, *ignored: Any) -> TxnOutcome:
        try:
            result = await self._metastore.txn(txn)
        except OutcomeUnknown:
            return TxnOutcome(False, True, 0)
        return TxnOutcome(result.succeeded, True, result.revision)

    Transactions.run = once


@mutation(
    "a garbage entry with the write's commit ID proves that the write was committed",
    "lost responses",
)
def replaced_commits_are_not_recognized(world: World) -> None:
    """Treat a first attempt that was applied and then replaced as not applied."""

    async def was_committed(
        self: Commits, record_key: bytes, record: ObjectRecord, *ignored: Any
    ) -> bool:
        (found,) = await self._metastore.get_many([record_key])
        return found is not None and decode(ObjectRecord, found.value).group == record.group

    Commits._was_committed = was_committed


@mutation(
    "a group that is in use, or that any record has released, was committed", "lost responses"
)
def shared_groups_do_not_prove_commits(world: World) -> None:
    """Accept only the record itself, or its own garbage entry, as proof of a commit."""
    gateway.metadata.transactions.blob_groups.garbage_entry_proves_commit = (
        lambda ended, record, is_new: ended.commit_id == record.commit_id
    )


@mutation("garbage entries outlive the longest retry", "late commits")
def garbage_entries_expire_at_once(world: World) -> None:
    """Remove a garbage entry as soon as its shards are deleted."""
    ops.keeper.gc.garbage.RETENTION_SECONDS = 0.0
    WriteWindowTracker.are_windows_closed_since = lambda self, revision: True


@mutation(
    "a first commit requires that the write window of its shards is still open", "late commits"
)
def commits_ignore_their_window(world: World) -> None:
    """Let a write commit after the sweep has deleted its shards and its claim has expired."""
    Topology.window_compare = property(always)
    Topology.is_open = lambda self, window: True


@mutation(
    "a claim stays until all write windows that were open at its creation are closed",
    "late commits",
)
def claims_expire_in_open_windows(world: World) -> None:
    """Remove a claim after the retention time, even if a write window is still open."""
    WriteWindowTracker.are_windows_closed_since = lambda self, revision: True


@mutation("a copy to a new key requires that its group's garbage entry is unchanged", "copies")
def duplicate_copies_are_applied(world: World) -> None:
    """Let a copy apply whenever its source is unchanged and its target does not exist."""

    async def nothing(*ignored: Any) -> tuple[()]:
        return ()

    gateway.metadata.transactions.blob_groups.build_replay_guard_compares = nothing


@mutation(
    "a transaction that creates a record cannot be replayed after the record is deleted", "buckets"
)
def duplicates_recreate_deleted_records(world: World) -> None:
    """Let a duplicate transaction recreate a deleted bucket, upload or account."""

    async def nothing(*ignored: Any) -> Any:
        return ALWAYS, ALWAYS

    gateway.metadata.transactions.blob_groups.build_replay_guard_compares = nothing
    absent = gateway.metadata.multipart.upload_commits.key_absent_condition
    gateway.metadata.multipart.upload_commits.key_absent_condition = lambda key: (
        ALWAYS if key.startswith(keys.GARBAGE) else absent(key)
    )


@mutation("a copy requires that its write window is open, because garbage entries expire", "copies")
def copies_ignore_the_window(world: World) -> None:
    """Let a duplicate recreate a deleted copy once the copy's garbage entry has expired."""
    for_once = gateway.metadata.transactions.blob_groups.build_replay_guard_compares

    async def whenever(*arguments: Any) -> Any:
        return (await for_once(*arguments))[:1]

    gateway.metadata.transactions.blob_groups.build_replay_guard_compares = whenever


@mutation(
    "after its write window closes, a commit that left no trace has an unknown outcome",
    "lost responses",
)
def closed_windows_are_treated_as_open(world: World) -> None:
    """Assume that a commit that left no trace was never applied, and apply it again."""
    gateway.metadata.transactions.blob_groups.is_window_open = lambda window, found: True


@mutation(
    "a delete with a lost response counts as applied only if the object is absent", "lost responses"
)
def overwrites_count_as_deletes(world: World) -> None:
    """Treat a delete with a lost response as applied if the object was overwritten."""

    async def settle(self: Any, target: Any) -> bool:
        (found,) = await self._metastore.get_many([target.record_key])
        return found is None or found.mod_revision != target.mod_revision

    Commits._was_deleted = settle


@mutation(
    "a failure is not reported while an earlier attempt may still be applied", "lost responses"
)
def failures_are_reported_with_an_attempt_in_flight(world: World) -> None:
    """Report a write as rejected although its first attempt may still be applied."""
    gateway.metadata.transactions.retry._is_permanent = always


# -- identities ----------------------------------------------------------------------------------


@mutation("cached identities expire", "buckets")
def cached_identities_never_expire(world: World) -> None:
    """Cache an identity until the watch reports a change."""
    gateway.metadata.identities.accounts.IDENTITY_AGE_SECONDS_MAX = float("inf")


# -- order ---------------------------------------------------------------------------------------


@mutation("versions of a key are ordered by sequence, not by clock", "versions")
def versions_are_ordered_by_the_clock(world: World) -> None:
    """Order versions by the wall clocks of the gateways that wrote them."""
    stamp = gateway.metadata.objects.version_store.new_version_stamp

    def by_clock(versioning: str, *, above: int, now_ns: int, random: bytes) -> Any:
        return stamp(versioning, above=-1, now_ns=now_ns, random=random)

    gateway.metadata.objects.version_store.new_version_stamp = by_clock
    gateway.metadata.objects.commits.is_valid_stamp = lambda *ignored, **named: True


@mutation("the backlog of garbage is bounded", "copies")
def garbage_grows_without_bound(world: World) -> None:
    """Never throttle overwrites, however long the garbage backlog is."""
    gateway.domain.storage.garbage_backlog.commit_delay_seconds = lambda waiting, slowed, most: 0.0
