"""Searches the drives' metadata snapshot for newer objects that shards alone cannot restore.

A copied or renamed object has no shards of its own, and the shards of a multipart object describe
only its parts. Only a rebuild from the drives restores them, so an operator who keeps the older
metadata must be told which they are.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from gateway.metadata import keys
from gateway.metadata.content import SingleBlob, content_of
from gateway.metadata.records import ObjectRecord, RecordError, decode
from gateway.metadata.snapshots import (
    PART_KIND_CHANGES,
    KeyChange,
    MetadataRebuiltRecord,
    SnapshotPart,
    decode_changes,
)
from ops.keeper.batches import chunks
from ops.rebuild.drive_contents import (
    FoundSnapshotParts,
    UnreadableBlob,
    find_snapshot_parts,
    read_snapshot_part,
)
from ops.rebuild.newer_shards import CLOCK_SKEW_MARGIN_MS, read_bucket_names
from ops.rebuild.plan import candidate_plans, diverged_snapshot_parts
from ops.store.clients import Clients
from ops.store.metadata_age import MetadataState
from placement.metastore.interface import OPERATIONS_MAX, Metastore

_RECORDS_PER_LOOKUP = OPERATIONS_MAX // 2


@dataclass(frozen=True, slots=True)
class MissingRecord:
    """An object that only the drives' copy of the metadata has. `bucket` is "" if it is unknown."""

    bucket: str
    bucket_id: bytes
    key: str
    size_bytes: int
    created_ms: int

    def to_json(self) -> dict[str, object]:
        """Return the same fields as `UnrecordedWrite`, with the reason that it is not restored."""
        return {
            "kind": "record",
            "bucket": self.bucket,
            "bucket_id": self.bucket_id.hex(),
            "key": self.key,
            "size_bytes": self.size_bytes,
            "created_ms": self.created_ms,
            "readable": False,
            "blob": "",
            "refused": "only a rebuild restores a copied, renamed or multipart object",
        }


async def find_earlier_parts(clients: Clients, state: MetadataState) -> FoundSnapshotParts:
    """Find the snapshot parts. Read all shards only if the indexes list none from before the rebuild."""
    nodes, record = clients.nodes, state.record
    found = await find_snapshot_parts(nodes, record.cluster_id, lambda _: None)
    if any(part.incarnation < record.incarnation for part in found.parts.values()):
        return found
    return await find_snapshot_parts(nodes, record.cluster_id, lambda _: None, reads_all=True)


async def find_missing_records(
    clients: Clients, state: MetadataState, found: FoundSnapshotParts, report: Callable[[str], None]
) -> list[MissingRecord]:
    """Return copied, renamed and multipart objects that only the drives' metadata snapshot has.

    Memory use grows with the number of such objects. Raises MetastoreUnavailable.
    """
    earlier = [one for one in found.parts.values() if one.incarnation < state.record.incarnation]
    plan = next(candidate_plans(earlier), None)
    if plan is None or state.rebuilt is None:
        report(
            "the drives have no earlier copy of the metadata, so copied objects cannot be listed"
        )
        return []
    parts = [part for part in plan.parts if _may_be_newer_than_metadata(part, state.rebuilt)]
    missing = await _find_missing_in_snapshot_parts(clients, parts, found, report)
    if (diverged_ms := state.rebuilt.diverged_ms) is not None:
        # After a fork, the newest copy may be that of the metadata's own branch.
        parts = [
            one for one in diverged_snapshot_parts(earlier, plan) if one.as_of_ms >= diverged_ms
        ]
        missing |= await _find_missing_in_snapshot_parts(clients, parts, found, report)
    return list(missing.values())


async def _find_missing_in_snapshot_parts(
    clients: Clients,
    parts: Sequence[SnapshotPart],
    found: FoundSnapshotParts,
    report: Callable[[str], None],
) -> dict[bytes, MissingRecord]:
    names = await read_bucket_names(clients)
    missing: dict[bytes, MissingRecord] = {}
    for part in parts:
        try:
            data = await read_snapshot_part(part, found.holders[part.data.blob], clients.nodes)
            await update_missing_records(missing, decode_changes(data), clients.metastore, names)
        except (UnreadableBlob, RecordError) as error:
            report(
                f"the list may be incomplete, because part {part.part} of snapshot {part.number} cannot be compared: {error}"
            )
    return missing


async def update_missing_records(
    missing: dict[bytes, MissingRecord],
    changes: Sequence[KeyChange],
    metastore: Metastore,
    bucket_names: dict[bytes, str],
) -> None:
    """Update the `missing` objects with a batch of snapshot changes. Raises RecordError."""
    candidates = []
    for key, value in dict(changes).items():
        missing.pop(key, None)
        if value is not None and key.startswith((keys.OBJECTS, keys.VERSIONS)):
            record = decode(ObjectRecord, value)
            is_in_shards = isinstance(content_of(record), SingleBlob) and not record.group_owner
            if not record.delete_marker and not is_in_shards:
                candidates.append((key, keys.current_key_of_version(key), record))
    for batch in chunks(candidates, _RECORDS_PER_LOOKUP):
        # A version may be current on one side and noncurrent on the other.
        places = [
            place
            for _, current, record in batch
            for place in (current, keys.version(current, record.order))
        ]
        stored = await metastore.get_many(places)
        for index, (key, current, record) in enumerate(batch):
            present = [
                decode(ObjectRecord, kv.value) for kv in stored[2 * index : 2 * index + 2] if kv
            ]
            if not any(_is_same_version(one, record) for one in present):
                bucket_id, name = key[2:10], keys.s3_key_of_record_key(current).decode()
                missing[key] = MissingRecord(
                    bucket_names.get(bucket_id, ""),
                    bucket_id,
                    name,
                    record.size_bytes,
                    record.modified_ms,
                )


def _is_same_version(present: ObjectRecord, copied: ObjectRecord) -> bool:
    return (present.group, present.version_id) == (copied.group, copied.version_id)


def _may_be_newer_than_metadata(part: SnapshotPart, held: MetadataRebuiltRecord) -> bool:
    if part.number > held.number or (
        held.diverged_ms is not None and part.as_of_ms >= held.diverged_ms
    ):
        return True
    margin_ms = CLOCK_SKEW_MARGIN_MS if held.behind else 0
    return part.kind == PART_KIND_CHANGES and part.as_of_ms > held.as_of_ms - margin_ms
