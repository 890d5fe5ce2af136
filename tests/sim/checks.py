"""Checks of the operation history, and of a settled cluster's redundancy, orphans and records."""

import dataclasses
from contextlib import suppress
from typing import TYPE_CHECKING

from gateway.domain.storage.write_plan import scheme_for_blob_size
from gateway.domain.storage_classes import scheme_from_record
from gateway.metadata import keys
from gateway.metadata.records import BlobRef, ObjectRecord, UploadRecord
from gateway.metadata.records import decode as decode_record
from gateway.metadata.snapshots import is_included_in_snapshot
from ops.errors import OperationFailed
from ops.keeper.repair.shard_scan import scan_blob_pages
from ops.rebuild.restore import RebuildIdentity, restore
from placement.cluster_map import DriveState
from placement.drive_classes import SSD, drive_class_of
from placement.hashing import Placement
from placement.ids import BlobId, DriveId
from placement.membership.records import CLUSTER, ClusterRecord, decode
from placement.metastore.interface import Range, prefix_end
from placement.metastore.transactions import EVERYTHING_AFTER
from storage_node.drive.shard_verification import verify_shard
from storage_node.formats.segment_record import parse_shard_key
from storage_node.index.index import decode_entry
from tests.sim.disks import Inspection
from tests.sim.ledger import refs_in
from tests.sim.members import CLUSTER_KEY
from tests.sim.model import (
    FOREVER,
    InvariantViolation,
    KeyOperation,
    SearchLimitExceeded,
    linearize,
)
from tests.sim.workload import BUCKET, Client
from tests.support.doubles.memory_metastore import MemoryMetastore

if TYPE_CHECKING:
    from tests.sim.world import World

CONFLICT_CONTEXT_SECONDS = 15.0
UNSEEN = "?"
"""Stands for any value that no read or precondition observed. Such values are interchangeable."""
Held = dict[bytes, dict[int, list[DriveId]]]


async def used_blobs(world: World) -> dict[bytes, BlobRef]:
    """Return every blob that the metadata refers to, reading etcd without the simulated network."""
    found: dict[bytes, BlobRef] = {}
    async for page in scan_blob_pages(world.etcd.store, world.observer.objects):
        for _, error in page.unlisted:
            raise error
        assert not page.damaged
        found.update({ref.blob: ref for ref in page.refs})
    return found


def held_shards(world: World) -> Held:
    """Verify every shard on the running nodes. Return the drives of intact ones by blob and
    index.
    """
    held: Held = {}
    for instance in world.nodes.values():
        if instance.node is None or not instance.process.alive:
            continue
        for drive in instance.node._drives.values():
            for key, entry in all_entries(drive):
                shard = parse_shard_key(key)
                good = False
                with Inspection(), suppress(FileNotFoundError):  # being stored or removed right now
                    good = verify_shard(drive, shard, decode_entry(entry))
                if good:
                    held.setdefault(shard.blob, {}).setdefault(shard.index, []).append(drive.id)
    return held


def all_entries(drive: object) -> list[tuple[bytes, bytes]]:
    """Return all index entries that the drive has written back."""
    return list(drive.index.list_after(b"", 1 << 20))  # type: ignore[attr-defined]


async def unsettled_reason(world: World) -> str | None:
    """Return why the cluster has not settled yet, or None if it has."""
    etcd = world.etcd.store
    for prefix, what in (
        (keys.GARBAGE, "garbage"),
        (keys.DAMAGE_MARKS, "damage marks"),
        (keys.REDUCED_WIDTH, "reduced-width objects"),
    ):
        found = await etcd.range(Range(prefix, prefix_end(prefix), keys_only=True))
        if found.kvs and (prefix != keys.GARBAGE or world.waits_for_tombstones):
            return f"{len(found.kvs)} keys of {what}"
    for instance in world.nodes.values():
        if not world.mounts[instance.host]:
            continue
        if instance.node is None or not instance.process.alive:
            return f"{instance.host} is not up: {instance.ended} {instance.open_errors[-3:]}"
        for report in instance.node.reports():
            if report.condition.value != "up":
                return f"{instance.host} {report.path} is {report.condition}: {report.reason}"
        for drive in list(instance.node._drives.values()):
            await drive.index_writer.write_back()
    if reason := await _find_leftover_part(world) or await _find_reduced_width_object(world):
        return reason
    used, held = await used_blobs(world), held_shards(world)
    topology = world.observer.topology
    if topology.map.open_epochs:
        return "an epoch is still open"
    if out := [d.drive_id.hex() for d in topology.map.drives if d.state is DriveState.OUT]:
        return f"these drives are online but marked out: {', '.join(out)}"
    placement = topology.placement
    for blob, ref in used.items():
        reason = _missing_shard_reason(placement, ref, held.get(blob, {}))
        if reason:
            return reason
    for blob in held:
        if blob not in used:
            return f"blob {blob.hex()} is an orphan: shards {sorted(held[blob])}"
    return None


async def _find_leftover_part(world: World) -> str | None:
    """Describe a part whose upload has ended, if there is one. Nothing would ever delete it."""
    etcd = world.etcd.store
    uploads = await etcd.range(Range(keys.UPLOADS, prefix_end(keys.UPLOADS)))
    alive = {
        kv.key[-16:] for kv in uploads.kvs if decode_record(UploadRecord, kv.value).state != "done"
    }
    parts = await etcd.range(Range(keys.PARTS, prefix_end(keys.PARTS), keys_only=True))
    for kv in parts.kvs:
        if kv.key[2:18] not in alive:
            return f"part {kv.key[18:].hex()} of upload {kv.key[2:18].hex()} is left over"
    return None


async def _find_reduced_width_object(world: World) -> str | None:
    """Describe a reduced-width object, if there is one.

    The re-encoding queue is empty at this point, so the object would never be restored.
    """
    etcd, default = world.etcd.store, world.observer.topology.map.scheme
    for prefix in (keys.OBJECTS, keys.VERSIONS):
        found = await etcd.range(Range(prefix, prefix_end(prefix)))
        for kv in found.kvs:
            record = decode_record(ObjectRecord, kv.value)
            if record.linked_parts:
                continue  # appended objects keep their width
            wanted = scheme_from_record(record.scheme) or default
            for ref in refs_in(kv.key, kv.value):
                drive_class = drive_class_of(ref.blob)
                if wanted.drive_class not in ("", drive_class):
                    return f"blob {ref.blob.hex()} of {kv.key!r} is not on {wanted.drive_class}"
                if drive_class == SSD and not wanted.drive_class:
                    continue  # small objects are stored as copies there
                if ref.k < scheme_for_blob_size(wanted, ref.size_bytes).k:
                    return (
                        f"blob {ref.blob.hex()} of {kv.key!r} is {ref.k}+{ref.m} and is not queued"
                    )
    return None


def _missing_shard_reason(
    placement: Placement, ref: BlobRef, held: dict[int, list[DriveId]]
) -> str | None:
    order = placement.write_order(BlobId(ref.blob), ref.k + ref.m)
    for index in range(ref.k + ref.m):
        drives = held.get(index, [])
        if not drives:
            return f"shard {index} of blob {ref.blob.hex()} ({ref.k}+{ref.m}) is missing"
        # Another drive may hold a surplus copy until the next shard scan. Deletes are not flushed,
        # so a moved shard can reappear after a power cut that the keeper did not notice.
        if order[index].drive_id not in drives:
            places = {i: [d.hex()[:6] for d in at] for i, at in sorted(held.items())}
            preferred = [drive.drive_id.hex()[:6] for drive in order]
            return (
                f"shard {index} of blob {ref.blob.hex()} is not on its preferred drive: {places}, "
                f"expected {preferred}"
            )
        name = drive_class_of(ref.blob)
        fits = len(placement.map.drives_in_class(name)) >= ref.k + ref.m
        if name and fits and order[index].drive_class != name:
            return f"shard {index} of blob {ref.blob.hex()} is not on a drive of the class {name}"
    return None


async def rebuild_mismatch(world: World) -> str | None:
    """Rebuild the metadata from the drives. Describe how it differs from etcd, or return None."""
    etcd, rebuilt = world.etcd.store, MemoryMetastore(world.observer.clock)
    (cluster,) = await etcd.get_many([CLUSTER])
    assert cluster is not None
    record = decode(ClusterRecord, cluster.value)
    identity = RebuildIdentity(record.cluster_id, record.incarnation + 1, CLUSTER_KEY)
    try:
        await restore(rebuilt, world.observer.live_nodes, identity, lambda _: None)
    except OperationFailed as error:
        return str(error)
    actual, restored = await _snapshot_contents(etcd), await _snapshot_contents(rebuilt)
    wrong = sorted(
        key for key in actual.keys() | restored.keys() if actual.get(key) != restored.get(key)
    )
    return f"{len(wrong)} keys differ after a rebuild: {wrong[:3]}" if wrong else None


async def _snapshot_contents(metastore: MemoryMetastore) -> dict[bytes, bytes]:
    own = (CLUSTER, keys.METADATA_REBUILT)
    found = await metastore.range(Range(b"\x00", EVERYTHING_AFTER))
    return {
        kv.key: kv.value
        for kv in found.kvs
        if is_included_in_snapshot(kv.key) and kv.key not in own
    }


def check_history(world: World) -> None:
    """Check that each key's history so far is linearizable. Raise InvariantViolation otherwise."""
    for key in world.history.keys:
        operations = _resolve_uncertain_writes(_without_pending(world.history.of_key(key)))
        try:
            order = linearize(operations)
        except SearchLimitExceeded as error:
            raise InvariantViolation(
                f"{key}: the search for a valid order hit its limit ({error})"
            ) from error
        if order is None:
            raise InvariantViolation(
                f"{key}: these operations are not linearizable:\n{_format_conflict(operations)}"
            )


def _without_pending(operations: list[KeyOperation]) -> list[KeyOperation]:
    """Mark pending writes and deletes as uncertain, and drop pending reads."""
    return [
        dataclasses.replace(operation, is_uncertain=True)
        if operation.returned_at == FOREVER
        else operation
        for operation in operations
        if operation.kind != "read" or operation.returned_at != FOREVER
    ]


def _format_conflict(operations: list[KeyOperation]) -> str:
    """Format the first operation that cannot be linearized, with the operations shortly before
    it.
    """
    ends = sorted(operation.returned_at for operation in operations if not operation.is_uncertain)
    for end in ends:
        begun = [
            dataclasses.replace(operation, is_uncertain=True)
            if operation.returned_at > end
            else operation
            for operation in operations
            if operation.called_at < end
            and (operation.returned_at <= end or operation.kind != "read")
        ]
        if linearize(begun) is None:
            last = [
                operation
                for operation in begun
                if operation.is_uncertain or operation.returned_at > end - CONFLICT_CONTEXT_SECONDS
            ]
            return "\n".join(map(str, last))
    return "?"


def _resolve_uncertain_writes(operations: list[KeyOperation]) -> list[KeyOperation]:
    """Prepare uncertain writes for the search. A copy with an unknown value may have written any
    observed value.
    """
    operations = [
        dataclasses.replace(operation, choices=(UNSEEN,))
        if operation.kind == "write" and operation.is_uncertain and operation.value is None
        else operation
        for operation in operations
    ]
    seen = {
        operation.value for operation in operations if operation.kind == "read" and operation.value
    }
    seen |= {
        choice
        for operation in operations
        if operation.kind == "read"
        for choice in operation.choices
    }
    seen |= {operation.precondition for operation in operations if operation.precondition}
    choices = (*sorted(seen), UNSEEN)
    operations = [
        dataclasses.replace(operation, value=UNSEEN)
        if operation.kind == "write"
        and operation.is_uncertain
        and not operation.choices
        and operation.value not in seen
        else operation
        for operation in operations
    ]
    if not any(operation.is_rejected or operation.precondition for operation in operations):
        # Without preconditions, an uncertain write that no read observed can be left out.
        operations = [
            a
            for a in operations
            if a.kind != "write" or not a.is_uncertain or a.choices or a.value in seen
        ]
    return [
        dataclasses.replace(operation, choices=choices)
        if operation.choices and operation.kind != "read"
        else operation
        for operation in operations
    ]


async def final_reads(world: World) -> None:
    """Read and list every key through every gateway, and write once. Reads and the write must
    succeed.
    """
    reader = Client(world, world.process("reader"))
    everyone = world.gateways
    for gateway in list(everyone):
        world.gateways = [gateway]
        for key in world.keys:
            response = await reader.get(key)
            if response.status not in (200, 404):
                raise InvariantViolation(
                    f"{key}: a read returned {response.status} {response.code} without faults"
                )
        await reader.list()
    world.gateways = everyone
    response = await reader.send("PUT", f"/{BUCKET}/last", b"last")
    if response.status != 200:
        raise InvariantViolation(
            f"a write returned {response.status} {response.code} without faults"
        )
    await reader.send("DELETE", f"/{BUCKET}/last")
