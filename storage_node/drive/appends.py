"""Describes records for the drives' segments in a form that can be sent to another process."""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

import msgspec
import xxhash

from placement.ids import DriveId, Slot
from storage_node.drive.committer import PendingRecord, WriteOutcomeCollector
from storage_node.drive.drive import Drive
from storage_node.formats.segment_record import RecordKind, record_size_bytes, shard_key
from storage_node.formats.shard import ENVELOPE_SIZE_BYTES_MAX
from storage_node.interface import SEGMENT_SHARD_SIZE_BYTES_MAX, PutShardRequest, ShardOutcome

_checksum = xxhash.xxh3_64_intdigest
_PUT = RecordKind.PUT


class SegmentAppend(msgspec.Struct, array_like=True, gc=False):
    """A small shard, or a piece of a metadata log record, to append to one drive."""

    drive: DriveId
    kind: RecordKind
    key: bytes
    envelope: bytes
    data: memoryview
    target: tuple[int, int] = (0, 0)


class LogDrive(NamedTuple):
    """A drive that can take metadata log records."""

    id: DriveId
    slot: Slot
    is_full: bool


def describe_puts(shards: Sequence[PutShardRequest], payload: memoryview) -> list[SegmentAppend]:
    """Return an append for each shard. Raises ValueError for an invalid shard."""
    appends = []
    known_offset = known_length = -1
    for shard in shards:
        offset, length = shard.offset, shard.length
        if offset != known_offset or length != known_length:
            data = payload[offset : offset + length]
            if len(data) != length or length > SEGMENT_SHARD_SIZE_BYTES_MAX:
                raise ValueError(f"a shard of {length} bytes exceeds the payload or the size limit")
            known_offset, known_length = offset, length
        if len(shard.blob) != 16 or len(shard.envelope) > ENVELOPE_SIZE_BYTES_MAX:
            raise ValueError("the shard has an invalid blob ID or an oversized header")
        key = shard_key(shard.blob, shard.index)
        appends.append(SegmentAppend(shard.drive, _PUT, key, shard.envelope, data))
    return appends


def submit_appends(
    appends: Sequence[SegmentAppend],
    drives: Mapping[DriveId, Drive],
    submit: Callable[[Sequence[PendingRecord]], None],
    done: Callable[[list[ShardOutcome]], None],
) -> None:
    """Submit the appends together, and call `done` once each is durable or has failed."""
    ticket = WriteOutcomeCollector(len(appends), done)
    records, offline, data, checksum = [], [], None, 0
    for position, append in enumerate(appends):
        drive = drives.get(append.drive)
        if drive is None:
            offline.append(position)
            continue
        if append.data is not data:  # copies of a blob share their data
            data = append.data
            checksum = _checksum(data)
        envelope = append.envelope
        size = record_size_bytes(len(envelope), len(append.data))
        records.append(
            PendingRecord(
                drive,
                append.kind,
                append.key,
                ticket,
                position,
                size,
                envelope,
                append.data,
                checksum,
                append.target,
            )
        )
    if records:
        submit(records)
    for position in offline:
        ticket.record_outcome(position, ShardOutcome.DRIVE_FAILED)
    if not appends:
        done([])
