"""Checks whether any metadata record still uses a blob, given one shard's header (envelope)."""

from enum import Enum

from gateway.metadata import keys
from gateway.metadata.multipart import uploads
from gateway.metadata.records import BlobRef, RecordError, decode
from gateway.metadata.snapshots import SnapshotPart, SnapshotState, has_reached_part, parse_part_key
from gateway.metadata.transactions.blob_groups import claim
from placement.ids import BlobId
from placement.metastore.interface import (
    Metastore,
    Put,
    Txn,
    key_unchanged_condition,
    key_unchanged_since_read_condition,
)
from storage_node.formats.shard import ShardEnvelope


def blob_ref_from_envelope(envelope: ShardEnvelope) -> BlobRef:
    return BlobRef(
        blob=BlobId(envelope.blob),
        k=envelope.k,
        m=envelope.m,
        stripe_size_bytes=envelope.stripe_size_bytes,
        size_bytes=envelope.size_bytes,
    )


class BlobUsage(Enum):
    """Whether a blob is used by a record, queued for garbage collection, or an orphan."""

    USED = "used"
    QUEUED = "queued"
    ORPHAN = "orphan"


async def look_up_blob_usage(
    metastore: Metastore,
    envelope: ShardEnvelope,
    *,
    now_ms: int,
    table_names: uploads.PartTableCheck | None = None,
) -> BlobUsage:
    """Look up a blob's usage linearizably. A blob whose record is damaged counts as used."""
    try:
        return await _read_blob_usage(metastore, envelope, now_ms, table_names)
    except RecordError:
        return BlobUsage.USED


async def _read_blob_usage(
    metastore: Metastore,
    envelope: ShardEnvelope,
    now_ms: int,
    table_names: uploads.PartTableCheck | None,
) -> BlobUsage:
    group, blob = keys.garbage(envelope.group), keys.garbage(envelope.blob)
    queued_group, queued_blob = await metastore.get_many([group, blob])
    if queued_blob is not None and blob != group:
        return BlobUsage.QUEUED
    if queued_group is not None:
        # The record that queued the group was deleted. If a copy still uses the group, the entry
        # will be dropped.
        claimable = await claim(metastore, envelope.group, envelope.owner_key, now_ms=now_ms)
        return BlobUsage.USED if claimable is None else BlobUsage.QUEUED
    if envelope.owner_key.startswith(keys.SNAPSHOT_PARTS):
        return await _snapshot_part_usage(metastore, envelope)
    if envelope.owner_key.startswith(keys.UPLOADS):
        used = await uploads.blob_in_use(
            metastore,
            envelope.owner_key,
            envelope.blob,
            record=envelope.record,
            table_names=table_names,
        )
        return BlobUsage.USED if used else BlobUsage.ORPHAN
    claimable = await claim(metastore, envelope.group, envelope.owner_key, now_ms=now_ms)
    return BlobUsage.USED if claimable is None else BlobUsage.ORPHAN


async def _snapshot_part_usage(metastore: Metastore, envelope: ShardEnvelope) -> BlobUsage:
    claimable = await _block_part_commit_txn(metastore, envelope)
    return BlobUsage.USED if claimable is None else BlobUsage.ORPHAN


async def claim_snapshot_part(metastore: Metastore, envelope: ShardEnvelope) -> bool:
    """Prevent an orphaned snapshot part from being committed. Return False if it may be in use."""
    claim = await _block_part_commit_txn(metastore, envelope)
    return claim is not None and (await metastore.txn(claim)).succeeded


async def _block_part_commit_txn(metastore: Metastore, envelope: ShardEnvelope) -> Txn | None:
    """Return a transaction that prevents a snapshot part from being committed, or None.

    The transaction modifies the snapshot state, so that the part's commit fails its compare. None
    means that the part must be kept: it is committed, or it is newer than the snapshot state.
    """
    named, stored_state = await metastore.get_many([envelope.owner_key, keys.SNAPSHOT])
    if stored_state is None:
        return None
    try:
        if named is not None and decode(SnapshotPart, named.value).data.blob == envelope.blob:
            return None
        state = decode(SnapshotState, stored_state.value)
        if not has_reached_part(state, *parse_part_key(envelope.owner_key)):
            return None
    except RecordError, ValueError:
        return None
    compares = (
        key_unchanged_since_read_condition(envelope.owner_key, named),
        key_unchanged_condition(keys.SNAPSHOT, stored_state.mod_revision),
    )
    return Txn(compares, (Put(keys.SNAPSHOT, stored_state.value),))
