"""The log of the embedded metadata, stored on the drives of one machine (decision 0058).

A log record is appended to the segments together with the shards that it makes visible, and shares
their flush. It is split into pieces, each an unindexed segment record of kind `RecordKind.LOG`.
Recovery searches the segments backward from their end. Because object data could imitate a piece,
each piece carries a MAC derived from the cluster key.
"""

import contextlib
import hashlib
import hmac
import os
import struct
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import NamedTuple

import msgspec

from placement.ids import Slot
from placement.key_chain import KeyChain, decode_keys
from placement.metastore.sqlite.commit_log import (
    AttachedShards,
    LogDamaged,
    LogRecord,
    TermId,
    decode_record,
    encode_record,
)
from storage_node.drive.appends import LogDrive, SegmentAppend, describe_puts
from storage_node.drive.segments import list_segments, segment_path
from storage_node.formats.bad_sectors import pread_skipping_bad_blocks
from storage_node.formats.layout import SEGMENTS
from storage_node.formats.log_keys import LogKey, decode_log_key, encode_log_key
from storage_node.formats.segment_record import (
    ALIGNMENT,
    HEADER_SIZE_BYTES,
    LOG_RECORD_PREFIX,
    MAGIC,
    OUT_OF_ORDER_LOG_TARGET,
    RECORD_SIZE_BYTES_MAX,
    RECORD_VERSION,
    SEGMENT_HEADER_SIZE_BYTES,
    RecordKind,
    ScannedRecord,
    parse_record,
)
from storage_node.formats.shard import decode_envelope
from storage_node.interface import PutShardRequest, ShardOutcome
from storage_node.io.files import FileLayer
from storage_node.managed_node import ManagedNode

PIECE_SIZE_BYTES = 96 << 10
WINDOW_SIZE_BYTES = 1 << 20
WINDOW_SIZE_BYTES_MAX = 16 << 20
TAIL_WINDOWS_MAX = 6
"""The most chunks that are read from the end of a drive's segments to find its last log records.
Every drive that receives log records has some within this range.
"""
_MAC_SIZE_BYTES = 16
_MAC_KEY_SIZE_BYTES = 32
_PUT_RECORD_PREFIX = MAGIC + bytes([RECORD_VERSION, RecordKind.PUT])
_STORED = ShardOutcome.STORED
_PIECE_NUMBER_AND_COUNT = struct.Struct(">II")
_SECRET_LABEL = b"ostraka metadata log"


class _LogPiece(NamedTuple):
    key: bytes
    is_copy: bool
    number: int
    total: int
    data: bytes
    key_age: int
    """How many rotations ago the key of its MAC was the newest."""


class _SegmentChunk(NamedTuple):
    """A chunk of a segment, read from offset `start`.

    `data` extends past `length`, so that every record that starts within `length` bytes is
    complete.
    """

    data: bytes
    segment: int
    start: int
    length: int


def derive_log_secret(cluster_key: bytes) -> bytes:
    """Return the log's MAC keys, joined: one for each cluster key, the newest first."""
    keys = reversed(decode_keys(cluster_key))
    return b"".join(hmac.digest(key, _SECRET_LABEL, hashlib.sha256) for key in keys)


class LogAttachedShards:
    """Shards that are flushed together with a metadata log record, and their outcomes."""

    __slots__ = ("appends", "blob", "is_stored", "outcomes", "size_bytes")

    def __init__(self, shards: Sequence[PutShardRequest], payload: memoryview) -> None:
        """Prepare one or more shards of a single blob. Raises ValueError for an invalid shard."""
        self.appends = describe_puts(shards, payload)
        self.blob: bytes = shards[0].blob
        self.size_bytes = len(payload)
        self.is_stored = False
        self.outcomes = [ShardOutcome.DRIVE_FAILED] * len(shards)


class MetadataLog:
    """Implements `CommitLog` by appending records to the drives of a node, one record at a time."""

    def __init__(
        self, node: ManagedNode, secret: bytes, copies: int, drives: int, run: bytes = b""
    ) -> None:
        """Create a log that writes each record to `copies` drives. `drives` counts offline ones
        too.
        """
        self.copies = copies
        self.all_drives = drives
        self._node = node
        self._secret = secret
        self._run = run
        self._turn = 0
        self._members: list[Slot] = []
        self.flushed: dict[int, int] = {}
        """The revision of the last record that each drive has flushed, by slot."""

    def follow_keys(self, chain: KeyChain) -> None:
        """Write all further records with the chain's active key."""

        def switch() -> None:
            if chain.accepted:
                self._secret = derive_log_secret(chain.accepted[0])

        switch()
        chain.listeners.add(switch)

    @property
    def drives(self) -> int:
        return len(self._node.drives_for_metadata_log())

    def append(
        self,
        record: LogRecord | None,
        attached_shards: Sequence[AttachedShards],
        done: Callable[[bool], None],
        *,
        everywhere: bool = False,
        is_late: bool = False,
    ) -> None:
        target = OUT_OF_ORDER_LOG_TARGET if is_late else (0, 0)
        if record is not None:
            node = self._node
            members = [slot for slot, drive in node.slots.items() if drive not in node.leaving]
            if members != self._members:
                # Recovery trusts the last record's members, so all drives must learn of new ones.
                everywhere |= bool(self._members) and not set(members) <= set(self._members)
                self._members = members
            record = msgspec.structs.replace(
                record, drives=self.all_drives, members=members, flushed=self.flushed, run=self._run
            )
        self._turn += 1
        # A resent record may be older than records that the drive already holds.
        flushed = {} if is_late else self.flushed
        append = _LogAppend(
            self._node, self._secret, record, attached_shards, done, target, flushed
        )
        append.begin(None if everywhere else self._turn)


class _LogAppend:
    """The state of one log record while it is being written to the drives."""

    def __init__(
        self,
        node: ManagedNode,
        secret: bytes,
        record: LogRecord | None,
        attached_shards: Sequence[AttachedShards],
        done: Callable[[bool], None],
        target: tuple[int, int],
        flushed: dict[int, int],
    ) -> None:
        """Prepare the append. `flushed` is updated for each drive that stores the record."""
        self._flushed = flushed
        self._node = node
        self._target = target
        self._record = record
        self._cargo = [
            attached for attached in attached_shards if isinstance(attached, LogAttachedShards)
        ]
        self._done = done
        self._pieces = [] if record is None else split_into_pieces(record, secret)
        self._tried: set[bytes] = set()
        self._stored_copies = 0

    def begin(self, turn: int | None) -> None:
        """Submit the record and its shards in one commit group.

        The record goes to the required number of drives, rotated by `turn`, or to all drives if
        `turn` is None.
        """
        shards = [append for attached in self._cargo for append in attached.appends]
        drives = [] if self._record is None else self._node.drives_for_metadata_log()
        if self._record is not None and turn is not None and drives:
            # Prefer drives that are flushed anyway, and rotate so that every drive has recent
            # records.
            flushed, shift = {shard.drive for shard in shards}, turn % len(drives)
            drives = drives[shift:] + drives[:shift]
            drives.sort(key=lambda drive: (drive.is_full, drive.id not in flushed))
            drives = drives[: self._record.copies]
        self._submit(shards, drives)

    def _submit(self, shards: list[SegmentAppend], drives: Sequence[LogDrive]) -> None:
        self._tried.update([drive.id for drive in drives])
        pieces = [
            SegmentAppend(drive.id, RecordKind.LOG, key, b"", memoryview(payload), self._target)
            for drive in drives
            for key, payload in self._pieces
        ]
        self._node.append_group(shards + pieces, partial(self._on_appended, drives))

    def _on_appended(self, drives: Sequence[LogDrive], outcomes: list[ShardOutcome]) -> None:
        start, cargo, self._cargo = 0, self._cargo, []
        for attached in cargo:
            count = len(attached.appends)
            attached.outcomes[:] = outcomes[start : start + count]
            attached.is_stored = attached.outcomes.count(_STORED) == count
            start += count
        count = len(self._pieces)
        for drive in drives:
            if outcomes[start : start + count].count(_STORED) == count:
                assert self._record is not None
                self._stored_copies += 1
                self._flushed[drive.slot] = self._record.after
            start += count
        self._finish_or_retry()

    def _finish_or_retry(self) -> None:
        record = self._record
        if record is None or self._stored_copies >= record.copies:
            self._done(True)
            return
        others = [d for d in self._node.drives_for_metadata_log() if d.id not in self._tried]
        if self._stored_copies + len(others) < record.copies:
            self._done(False)
            return
        others.sort(key=lambda drive: drive.is_full)
        self._submit([], others[: record.copies - self._stored_copies])


def split_into_pieces(record: LogRecord, secret: bytes) -> list[tuple[bytes, bytes]]:
    """Split a log record into (key, payload) pieces.

    A payload holds a MAC over the key and the rest, the piece's number, the piece count, and a
    slice of the record.
    """
    data = encode_record(record)
    is_first = record.before == record.after
    key = encode_log_key(LogKey(record.before, record.term, record.after, is_first))
    count = -(-len(data) // PIECE_SIZE_BYTES)
    pieces = []
    for number in range(count):
        chunk = data[number * PIECE_SIZE_BYTES : (number + 1) * PIECE_SIZE_BYTES]
        body = _PIECE_NUMBER_AND_COUNT.pack(number, count) + chunk
        payload = _compute_mac(secret, key, body) + body
        pieces.append((key, payload))
    return pieces


def _compute_mac(secret: bytes, key: bytes, body: bytes) -> bytes:
    return hashlib.blake2b(
        key + body, key=secret[:_MAC_KEY_SIZE_BYTES], digest_size=_MAC_SIZE_BYTES
    ).digest()


def read_last_log_records(
    files: FileLayer,
    root: str,
    secret: bytes,
    incarnation: int,
    revision: int,
    on_bad_block: Callable[[], None] = lambda: None,
    *,
    windows_max: int | None = None,
) -> list[LogRecord]:
    """Return a drive's last log records, back to the first that starts at or before `revision`.

    `on_bad_block` is called when unreadable blocks are skipped. `windows_max` limits the number of
    chunks searched. Raises OSError.
    """

    def pread(fd: int, length: int, offset: int) -> bytes:
        try:
            return files.pread(fd, length, offset)
        except OSError:
            data = pread_skipping_bad_blocks(files, fd, length, offset)
            on_bad_block()
            return data

    pieces: dict[tuple[bytes, int], dict[int, _LogPiece]] = {}
    records: list[tuple[LogRecord, _LogPiece]] = []
    complete_ages: set[int] = set()
    for count, window in enumerate(
        islice(_read_chunks_backward(files, root, pread), windows_max), 1
    ):
        for piece in _find_log_pieces(window, secret):
            record_pieces = pieces.setdefault((piece.key, piece.key_age), {})
            record_pieces[piece.number] = piece
            if len(record_pieces) == piece.total:
                try:
                    record = decode_record(
                        b"".join([record_pieces[n].data for n in range(piece.total)])
                    )
                except LogDamaged, KeyError:
                    continue
                records.append((record, piece))
                if not piece.is_copy and (
                    record.before <= revision or record.incarnation < incarnation
                ):
                    complete_ages.add(piece.key_age)
        # A record with an old key may be forged, so look far enough to find one with a newer key.
        if 0 in complete_ages or (complete_ages and count >= TAIL_WINDOWS_MAX):
            break
    return _without_forged_records(records)


def _without_forged_records(found: Sequence[tuple[LogRecord, _LogPiece]]) -> list[LogRecord]:
    """Drop the records that claim to follow a record with a newer key.

    Somebody with a retired cluster key could have uploaded them as an object's data.
    """
    first_by_age: dict[int, tuple[TermId, int]] = {}
    for record, piece in found:
        if not piece.is_copy:
            position = record.place, record.after
            first_by_age[piece.key_age] = min(position, first_by_age.get(piece.key_age, position))
    return [
        record
        for record, piece in found
        if not any(
            age < piece.key_age and first < (record.place, record.after)
            for age, first in first_by_age.items()
        )
    ]


def read_newest_incarnation(files: FileLayer, root: str, secret: bytes) -> int:
    """Return the metadata generation of a drive's last log records, or 0. Raises OSError."""
    for window in islice(
        _read_chunks_backward(files, root, partial(pread_skipping_bad_blocks, files)),
        TAIL_WINDOWS_MAX,
    ):
        incarnations = [0]
        for piece in _find_log_pieces(window, secret):
            if piece.total == 1:
                with contextlib.suppress(LogDamaged):
                    incarnations.append(decode_record(piece.data).incarnation)
        if max(incarnations):
            return max(incarnations)
    return 0


def has_only_foreign_log(files: FileLayer, root: str, secret: bytes) -> bool:
    """Return whether a drive's last metadata log records were all written with another `secret`.

    Raises OSError.
    """
    has_pieces = False
    for window in islice(
        _read_chunks_backward(files, root, partial(pread_skipping_bad_blocks, files)),
        TAIL_WINDOWS_MAX,
    ):
        if _find_log_pieces(window, secret):
            return False
        has_pieces = has_pieces or any(_find_records(window, LOG_RECORD_PREFIX))
    return has_pieces


def find_shards_in_tail(
    files: FileLayer, root: str, secret: bytes, blobs: Collection[bytes], before: int
) -> Iterator[tuple[bytes, int, int]]:
    """Yield (blob, index, k) for the intact shards of `blobs` that were appended since log revision
    `before`.

    Unreadable blocks are skipped. Raises OSError.
    """
    for window in _read_chunks_backward(files, root, partial(pread_skipping_bad_blocks, files)):
        for at, record in _find_records(window, _PUT_RECORD_PREFIX):
            if record.key[:16] in blobs:
                start = at + HEADER_SIZE_BYTES
                with contextlib.suppress(ValueError):
                    envelope = decode_envelope(window.data[start : start + record.envelope_length])
                    yield record.key[:16], record.key[16], envelope.k
        pieces = [piece for piece in _find_log_pieces(window, secret) if not piece.is_copy]
        if any(decode_log_key(piece.key).before < before for piece in pieces):
            return


def _read_chunks_backward(
    files: FileLayer, root: str, pread: Callable[[int, int, int], bytes]
) -> Iterator[_SegmentChunk]:
    """Yield a drive's segments in chunks of growing size, starting from the end."""
    size = WINDOW_SIZE_BYTES
    for segment in reversed(list_segments(files, f"{root}/{SEGMENTS}")):
        fd = files.open(segment_path(root, segment), os.O_RDONLY)
        try:
            end = files.fstat(fd).st_size
            while end > SEGMENT_HEADER_SIZE_BYTES:
                start = max(0, end - size)
                # Read past the window, to complete the records that start inside it.
                data = pread(fd, end - start + RECORD_SIZE_BYTES_MAX, start)
                yield _SegmentChunk(data, segment, start, end - start)
                end, size = start, min(size * 2, WINDOW_SIZE_BYTES_MAX)
        finally:
            files.close(fd)


def _find_records(window: _SegmentChunk, prefix: bytes) -> Iterator[tuple[int, ScannedRecord]]:
    at = window.data.find(prefix)
    while 0 <= at < window.length:
        if (window.start + at) % ALIGNMENT == 0:
            record = parse_record(window.data, at, window.segment, window.start + at)
            if record is not None and record.intact:
                yield at, record
        at = window.data.find(prefix, at + 1)


def _find_log_pieces(window: _SegmentChunk, secret: bytes) -> list[_LogPiece]:
    pieces = []
    for at, record in _find_records(window, LOG_RECORD_PREFIX):
        body = at + HEADER_SIZE_BYTES + record.envelope_length
        mac = window.data[body : body + _MAC_SIZE_BYTES]
        rest = window.data[body + _MAC_SIZE_BYTES : body + record.payload_length]
        for age, start in enumerate(range(0, len(secret), _MAC_KEY_SIZE_BYTES)):
            if hmac.compare_digest(mac, _compute_mac(secret[start:], record.key, rest)):
                number, count = _PIECE_NUMBER_AND_COUNT.unpack_from(rest)
                is_copy = record.target == OUT_OF_ORDER_LOG_TARGET
                data = rest[_PIECE_NUMBER_AND_COUNT.size :]
                pieces.append(_LogPiece(record.key, is_copy, number, count, data, age))
                break
    return pieces
