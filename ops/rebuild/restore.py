"""Restores the metadata from snapshot parts, using the newest readable plan.

A restore can be restarted at any time. It first deletes what an earlier attempt wrote, and it
writes `m/current`, the cluster map pointer that gateways wait for, last.
"""

import contextlib
import time
from collections.abc import Callable, Mapping, Sequence, Set
from dataclasses import dataclass, replace
from typing import Final

import msgspec

from gateway.metadata import keys
from gateway.metadata.records import CurrentMapEpochRecord, RecordError, decode, encode
from gateway.metadata.snapshots import (
    KeyChange,
    MetadataRebuiltRecord,
    SnapshotPart,
    decode_changes,
    is_included_in_snapshot,
)
from gateway.metadata.transactions.blob_groups import build_nested_txn
from ops.errors import OperationFailed, convert_errors
from ops.keeper.batches import chunks, run_concurrently
from ops.keeper.gc.orphan_ledger import accept_orphans_put
from ops.rebuild.drive_contents import (
    FoundSnapshotParts,
    UnreadableBlob,
    find_snapshot_parts,
    read_snapshot_part,
)
from ops.rebuild.plan import RestorePlan, candidate_plans
from ops.rebuild.scan_position import DELETE_SCAN_POSITION
from ops.store.metadata_age import read_metadata_state
from placement.cluster_map import ClusterMap
from placement.ids import DriveId, Epoch
from placement.membership.records import (
    CLUSTER,
    MEMBERSHIP_PREFIXES,
    ClusterRecord,
    MembershipError,
    cluster_record,
    matches_cluster_key,
)
from placement.membership.records import decode as decode_membership
from placement.membership.records import encode as encode_membership
from placement.metastore.interface import DeleteRange, Metastore, Put, Range, Txn, prefix_end
from placement.metastore.pages import iter_pages
from placement.metastore.transactions import EVERYTHING_AFTER
from placement.metastore.writes import split_by_weight
from placement.runtime.supervised_tasks import gather_all
from storage_node.interface import NodeInterface

BATCH_KEYS = 100
BATCH_SIZE_BYTES = 512 << 10
"""Batch limits, well below etcd's 128 operations and 1.5 MiB per request."""
BULK_KEYS = 1792
"""The most writes that `build_nested_txn` can fit into one transaction."""
BATCHES_AT_ONCE = 4
PARTS_AT_ONCE = 8
REPORT_INTERVAL_SECONDS = 5.0
RESERVED_KEYS = (CLUSTER, keys.METADATA_REBUILT, keys.MAP_CURRENT)
"""Keys that a restore writes itself. The current map comes last, because gateways wait for it."""

DELETION_HELD_MESSAGE: Final = (
    "nothing is deleted from the drives until you confirm: first recover the objects that exist "
    "only on the drives with `ostraka admin rebuild later --put-back`, then run `ostraka admin "
    "rebuild confirm`"
)


Reporter = Callable[[str], None]


@dataclass(frozen=True, slots=True)
class RebuildIdentity:
    """The cluster to rebuild, and the incarnation (generation number) of its new metadata."""

    cluster_id: bytes
    incarnation: int
    cluster_key: bytes


@dataclass(frozen=True, slots=True)
class RebuildResult:
    """The result of restoring metadata from the drives."""

    snapshot: int
    parts: int
    as_of_ms: int
    keys: int
    incarnation: int
    unreadable: int
    """The number of unreadable parts. If nonzero, recent changes may be lost."""

    def to_json(self) -> dict[str, int]:
        return {
            "snapshot": self.snapshot,
            "parts": self.parts,
            "as_of_ms": self.as_of_ms,
            "keys": self.keys,
            "incarnation": self.incarnation,
            "unreadable_parts": self.unreadable,
        }


async def supersede_outdated_metadata(
    metastore: Metastore, identity: RebuildIdentity
) -> RebuildIdentity:
    """Increase the metadata's generation number past any outdated one that drives may have seen."""
    state = await read_metadata_state(metastore)
    if state is None or state.rebuilt is None or not state.rebuilt.behind:
        return identity
    return replace(identity, incarnation=max(identity.incarnation, state.record.incarnation + 1))


async def mark_rebuild_started(metastore: Metastore, identity: RebuildIdentity) -> None:
    """Write the cluster record, so that nodes accept the store, and mark the rebuild as running.

    Raises OperationFailed if the store already holds metadata.
    """
    await require_empty(metastore)
    record = cluster_record(identity.cluster_id, identity.incarnation, identity.cluster_key)
    running = MetadataRebuiltRecord(
        running=True,
        incarnation=identity.incarnation,
        diverged_ms=await read_divergence_ms(metastore),
    )
    await metastore.txn(
        Txn(
            (),
            (Put(CLUSTER, encode_membership(record)), Put(keys.METADATA_REBUILT, encode(running))),
        )
    )


async def read_divergence_ms(metastore: Metastore) -> int | None:
    """Return when the metadata and the drives diverged. A rebuild preserves this time."""
    state = await read_metadata_state(metastore)
    return state.rebuilt.diverged_ms if state and state.rebuilt else None


async def copy_cluster_record(metastore: Metastore, membership: Metastore) -> None:
    """Copy the cluster record from the metadata store to etcd, so that nodes can register."""
    (stored,) = await metastore.get_many([CLUSTER])
    (known,) = await membership.get_many([CLUSTER])
    if stored is not None and (known is None or known.value != stored.value):
        await membership.txn(Txn((), (Put(CLUSTER, stored.value),)))


async def require_empty(metastore: Metastore) -> None:
    """Raise OperationFailed if the metadata store holds metadata that a rebuild must not replace.

    An unfinished rebuild may be replaced, and so may metadata that is known to be older than the
    drives.
    """
    current, rebuilt = await metastore.get_many([keys.MAP_CURRENT, keys.METADATA_REBUILT])
    if current is None:
        return
    if rebuilt is not None:
        held = decode(MetadataRebuiltRecord, rebuilt.value)
        if held.running or held.behind:
            return
    raise OperationFailed("the store already has metadata: a rebuild needs an empty metadata store")


@dataclass(frozen=True, slots=True)
class NewestSnapshot:
    """The newest readable snapshot on the drives: its plan, and the number of unreadable parts."""

    found: FoundSnapshotParts
    nodes: Mapping[str, NodeInterface]
    plan: RestorePlan
    unreadable: int

    async def read(self, part: SnapshotPart) -> bytes:
        return await read_snapshot_part(part, self.found.holders[part.data.blob], self.nodes)


async def find_newest_snapshot(
    nodes: Mapping[str, NodeInterface],
    cluster_id: bytes,
    report: Reporter,
    trusted: Set[DriveId] | None = None,
) -> NewestSnapshot:
    """Find the newest readable snapshot on the drives. Raises OperationFailed.

    Parts are first looked up in the indexes, and all shards are read only if that fails. With
    `trusted`, only a snapshot with a shard on one of those drives counts.
    """

    async def search(*, reads_all: bool) -> NewestSnapshot:
        counted, reported_at = 0, time.monotonic()

        def seen(count: int) -> None:
            nonlocal counted, reported_at
            counted += count
            if time.monotonic() - reported_at >= REPORT_INTERVAL_SECONDS:
                reported_at = time.monotonic()
                report(f"{counted} shards scanned")

        found = await find_snapshot_parts(nodes, cluster_id, seen, reads_all=reads_all)
        report(f"{counted} shards scanned, {len(found.parts)} snapshot parts found")
        return await _choose_snapshot(found.reachable_from(trusted), nodes, report)

    with contextlib.suppress(OperationFailed):
        return await search(reads_all=False)
    report("the indexes list no complete snapshot, so the header of every shard is read")
    return await search(reads_all=True)


async def restore(
    metastore: Metastore,
    nodes: Mapping[str, NodeInterface],
    identity: RebuildIdentity,
    report: Reporter,
) -> RebuildResult:
    """Replace `metastore`'s content with the newest on the drives. Raises OperationFailed."""
    newest = await find_newest_snapshot(nodes, identity.cluster_id, report)
    found, plan = newest.found, newest.plan
    _require_newer_incarnation(found, identity)
    await clear_metadata(metastore)
    count, current = await _apply_restore_plan(metastore, newest, identity, report)
    await put_changes(metastore, build_snapshot_part_records(plan, found))
    await finish_rebuild(metastore, current, plan.describe_rebuild(identity.incarnation))
    return RebuildResult(
        snapshot=plan.parts[0].number,
        parts=len(plan.parts),
        as_of_ms=plan.end.as_of_ms,
        keys=count,
        incarnation=identity.incarnation,
        unreadable=newest.unreadable,
    )


async def finish_rebuild(
    metastore: Metastore, map_pointer: bytes, held: MetadataRebuiltRecord
) -> None:
    """Let the gateways use the restored metadata. Deletion waits for an operator's confirmation."""
    held = msgspec.structs.replace(held, diverged_ms=await read_divergence_ms(metastore))
    writes = Put(keys.MAP_CURRENT, map_pointer), Put(keys.METADATA_REBUILT, encode(held))
    await metastore.txn(Txn((), writes))


async def confirm_rebuild(metastore: Metastore) -> MetadataRebuiltRecord:
    """Confirm rebuilt metadata, so that garbage collection and the sweep may delete shards again.

    Raises OperationFailed if no rebuild awaits confirmation or the rebuild is unfinished.
    """
    (found,) = await metastore.get_many([keys.METADATA_REBUILT])
    if found is None:
        raise OperationFailed("no rebuild is waiting for confirmation")
    record = decode(MetadataRebuiltRecord, found.value)
    if record.running:
        raise OperationFailed("the rebuild is not finished: run it again")
    writes = DeleteRange(keys.METADATA_REBUILT), DELETE_SCAN_POSITION, accept_orphans_put()
    await metastore.txn(Txn((), writes))
    return record


async def _choose_snapshot(
    found: FoundSnapshotParts, nodes: Mapping[str, NodeInterface], report: Reporter
) -> NewestSnapshot:
    """Choose the best plan whose parts are all readable. Raises OperationFailed."""
    is_readable: dict[bytes, bool] = {}

    async def check(part: SnapshotPart) -> None:
        blob = part.data.blob
        try:
            decode_changes(await read_snapshot_part(part, found.holders[blob], nodes))
            is_readable[blob] = True
        except (UnreadableBlob, RecordError) as error:
            report(f"part {part.part} of snapshot {part.number} cannot be read: {error}")
            is_readable[blob] = False

    bad: set[bytes] = set()
    for plan in candidate_plans(found.parts.values()):
        usable: RestorePlan | None = plan
        for position, part in enumerate(plan.parts):
            if part.data.blob not in is_readable:
                ahead = plan.parts[position : position + PARTS_AT_ONCE]
                await gather_all(check(one) for one in ahead if one.data.blob not in is_readable)
            if not is_readable[part.data.blob]:
                bad.add(part.data.blob)
                usable = plan.drop_parts_from(position)
                break
        if usable is not None:
            return NewestSnapshot(found, nodes, usable, len(bad))
    raise OperationFailed("the drives hold no complete, readable snapshot of the metadata")


def _require_newer_incarnation(found: FoundSnapshotParts, identity: RebuildIdentity) -> None:
    newest = max(part.incarnation for part in found.parts.values())
    if newest >= identity.incarnation:
        raise OperationFailed(
            "the metadata was rebuilt, restored or moved since the named drive was last used (the "
            f"drives hold a snapshot of incarnation {newest}, but this rebuild would be "
            f"incarnation {identity.incarnation}): name a drive that was in use after that"
        )


async def clear_metadata(metastore: Metastore, kept: Sequence[bytes] = ()) -> None:
    """Delete all metadata except membership, the cluster and rebuild records, and `kept`."""
    start = b"\x00"
    bounds = sorted(
        [(key, key + b"\x00") for key in (CLUSTER, keys.METADATA_REBUILT, *kept)]
        + [(prefix, prefix_end(prefix)) for prefix in MEMBERSHIP_PREFIXES]
    )
    for end, after in [*bounds, (EVERYTHING_AFTER, b"")]:
        async for page in iter_pages(metastore, Range(start, end, BULK_KEYS, keys_only=True)):
            if page.kvs:
                last = page.kvs[-1].key + b"\x00"
                await metastore.txn(Txn((), (DeleteRange(start, last),)))
                start = last  # etcd would walk over the deleted keys again
        start = after


async def _apply_restore_plan(
    metastore: Metastore, newest: NewestSnapshot, identity: RebuildIdentity, report: Reporter
) -> tuple[int, bytes]:
    """Restore all but `RESERVED_KEYS`. Return the write count and the cluster map pointer."""
    reserved: dict[bytes, bytes | None] = {}
    count, plan = 0, newest.plan
    position = 0
    for parts in chunks(plan.parts, PARTS_AT_ONCE):
        read = await gather_all(map(newest.read, parts))
        changes = [change for data in read for change in decode_changes(data)]
        reserved.update((key, value) for key, value in changes if key in RESERVED_KEYS)
        own = [c for c in changes if c[0] not in RESERVED_KEYS and is_included_in_snapshot(c[0])]
        await put_changes(metastore, own)
        count, position = count + len(own), position + len(parts)
        if position % (12 * PARTS_AT_ONCE) == 0 or position == len(plan.parts):
            report(f"{position} of {len(plan.parts)} parts applied, {count} writes")
    require_cluster_key(reserved.get(CLUSTER), identity.cluster_key)
    current = reserved.get(keys.MAP_CURRENT)
    if current is None:
        raise OperationFailed("the snapshot holds no cluster map")
    epoch = Epoch(decode(CurrentMapEpochRecord, current).epoch)
    (stored,) = await metastore.get_many([keys.map_epoch_key(epoch)])
    if stored is None:
        raise OperationFailed(f"the snapshot lacks the cluster map of epoch {epoch}")
    ClusterMap.decode(stored.value)
    return count, current


def require_cluster_key(value: bytes | None, cluster_key: bytes) -> None:
    """Raise OperationFailed unless `cluster_key` matches the encoded cluster record `value`."""
    if value is None:
        return
    with convert_errors(MembershipError, to=OperationFailed):
        record = decode_membership(ClusterRecord, value)
    if not matches_cluster_key(record, cluster_key):
        raise OperationFailed(
            "the cluster key is not the one that encrypted the secrets in the snapshot: use the "
            "store's newest key"
        )


def build_snapshot_part_records(plan: RestorePlan, found: FoundSnapshotParts) -> list[KeyChange]:
    """Return metadata records for the snapshot parts found, so that repair maintains their shards.

    Abandoned duplicates of a part get no record, and are left to the sweep.
    """
    named: dict[bytes, SnapshotPart] = {}
    for part in [*plan.parts, *found.parts.values()]:
        named.setdefault(keys.snapshot_part_key(part.number, part.part), part)
    return [(key, encode(part)) for key, part in named.items()]


async def put_changes(metastore: Metastore, changes: Sequence[KeyChange]) -> None:
    """Apply the last change of each key, in large concurrent transactions."""

    async def commit(batch: Sequence[KeyChange]) -> None:
        writes = [DeleteRange(key) if value is None else Put(key, value) for key, value in batch]
        await metastore.txn(build_nested_txn((), writes))

    batches = [
        batch
        for some in chunks(list(dict(changes).items()), BULK_KEYS)
        for batch in split_by_weight(some, lambda c: len(c[0]) + len(c[1] or b""), BATCH_SIZE_BYTES)
    ]
    await run_concurrently(commit, iter(batches), BATCHES_AT_ONCE)
