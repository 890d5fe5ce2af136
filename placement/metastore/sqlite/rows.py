"""Checksums for the rows of the embedded metastore, and the sums of those checksums.

SQLite trusts what it reads: one flipped bit turns a key into another, and a lookup then finds
nothing. Each row therefore has a checksum. The header row stores the sum of the checksums for each
kind of key (its first two bytes), so a full scan can detect a missing row.
"""

import sqlite3
import struct
from collections.abc import Iterable, Sequence
from itertools import groupby, islice, starmap
from operator import add, itemgetter
from typing import Any, Final, NoReturn

import msgspec
import xxhash

from placement.metastore.interface import KeyValue
from placement.metastore.recent_revisions import KeyChangeStates

COLUMNS: Final = "key, value, create_revision, mod_revision, version, lease, checksum"
SEED: Final = f"create_revision + mod_revision + version - min(lease, {(1 << 63) - 1})"
"""The SQL expression for the seed of a row's checksum, which covers the numeric columns.

Any flipped bit changes the seed; lease ids have 63 bits. `min` is needed because a flipped bit can
turn the number 0 into an empty blob, which SQLite adds as 0 but sorts above all numbers.
"""
PUT_ROW: Final = f"INSERT OR REPLACE INTO kv({COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?)"  # noqa: S608
KEY_PREFIX_SIZE_BYTES: Final = 2
SUM_MASK = (1 << 64) - 1

Row = tuple[bytes, bytes, int, int, int, int, bytes]

digest = xxhash.xxh3_64_digest


class RowDamaged(sqlite3.DatabaseError):
    """A row is corrupt or missing. The exception carries SQLite's error code for a corrupt file."""

    sqlite_errorcode = sqlite3.SQLITE_CORRUPT
    sqlite_errorname = "SQLITE_CORRUPT"


def load_schema(connection: sqlite3.Connection) -> None:
    """Make SQLite load the schema. Call this first on a new connection. Raises sqlite3.Error.

    SQLite's error message for a corrupt schema may not be UTF-8, which would raise an unexpected
    UnicodeDecodeError later.
    """
    try:
        connection.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchone()
    except UnicodeDecodeError as error:
        raise RowDamaged(f"the database schema is damaged: {error}") from error


def raise_on_text_value(data: bytes) -> NoReturn:
    """Raise RowDamaged. Used as `text_factory`, because only a corrupt row can contain text."""
    raise RowDamaged(f"a row contains unexpected text: {data[:80]!r}")


def checksum_seed(created: int, modified: int, version: int, lease: int) -> int:
    """Compute the seed of a row's checksum, matching the SQL expression `SEED`."""
    return created + modified + version - lease


def checksum_of(kv: KeyValue) -> bytes:
    seed = checksum_seed(kv.create_revision, kv.mod_revision, kv.version, kv.lease)
    return digest(kv.key + kv.value, seed)


def encode_row(kv: KeyValue) -> Row:
    key, value, created, modified, version, lease = msgspec.structs.astuple(kv)
    checksum = digest(key + value, created + modified + version - lease)
    return key, value, created, modified, version, lease, checksum


def decode_row(
    key: bytes, value: bytes, created: int, modified: int, version: int, lease: int, checksum: bytes
) -> KeyValue:
    """Verify a row selected with `COLUMNS` and return it as a KeyValue. Raises RowDamaged."""
    try:
        if digest(key + value, created + modified + version - lease) == checksum:
            return KeyValue(key, value, created, modified, version, lease)
    except TypeError:  # a column has the wrong type
        pass
    raise row_damaged_error(key)


def verify_rows(rows: Sequence[tuple[bytes, bytes, int, bytes]]) -> tuple[list[bytes], list[bytes]]:
    """Verify (key, value, seed, checksum) rows and return their keys and values. Raises RowDamaged.

    Working column by column takes half the time of working row by row.
    """
    if not rows:
        return [], []
    keys, values, seeds, checksums = map(list, zip(*rows, strict=True))
    try:
        computed = list(map(digest, map(add, keys, values, strict=True), seeds, strict=True))
    except TypeError:
        raise row_damaged_error(keys[0]) from None
    if computed != checksums:
        raise row_damaged_error(
            next(row[0] for row, checksum in zip(rows, computed, strict=True) if row[3] != checksum)
        )
    return keys, values


def row_damaged_error(key: object) -> RowDamaged:
    return RowDamaged(f"the row of key {key!r:.200} fails its checksum")


def checksum_fields(*data: bytes, numbers: Sequence[int] = ()) -> bytes:
    """Return the checksum of a row outside table `kv`. Raises RowDamaged for a mistyped field."""
    try:
        return digest(b" ".join([*[b"%d" % number for number in numbers], *data]))
    except TypeError as error:
        raise RowDamaged(f"a row is damaged: {error}") from error


Sums = dict[bytes, int]
"""The sum of the row checksums for each two-byte key prefix."""


class RowChecksumTotals:
    """The totals of all row checksums by key prefix, as committed and with the open transaction."""

    def __init__(self, encoded: bytes = b"\x80") -> None:
        """Load the checksum totals as encoded in the header row. Raises RowDamaged."""
        self._present = decode_sums(encoded)
        self.committed: Sums = self._present

    def apply(self, changes: Iterable[KeyChangeStates]) -> list[tuple[bytes, int]]:
        """Add changes to the totals. Return each key with the change of its checksum."""
        if self._present is self.committed:
            self._present = dict(self.committed)
        sums = self._present
        differences = [(change.key, sum_difference(change)) for change in changes]
        for key, difference in differences:
            kind = key[:KEY_PREFIX_SIZE_BYTES]
            sums[kind] = (sums.get(kind, 0) + difference) & SUM_MASK
        return differences

    def commit(self) -> None:
        self.committed = self._present

    def undo(self) -> None:
        self._present = self.committed

    def encode(self) -> bytes:
        return encode_sums(self._present)


def sum_difference(change: KeyChangeStates) -> int:
    """Return what a change adds to a sum of row checksums."""
    _, before, after = change
    step = 0 if after is None else _checksum_to_int(checksum_of(after))
    return step if before is None else step - _checksum_to_int(checksum_of(before))


def add_rows_to_sums(sums: Sums, keys: Sequence[bytes], checksums: Sequence[bytes]) -> None:
    numbers = iter(struct.unpack(f"<{len(keys)}Q", b"".join(checksums)))
    for kind, run in groupby(map(itemgetter(slice(KEY_PREFIX_SIZE_BYTES)), keys)):
        sums[kind] = (sums.get(kind, 0) + sum(islice(numbers, len(list(run))))) & SUM_MASK


def encode_sums(sums: Sums) -> bytes:
    return msgspec.msgpack.encode({kind: total for kind, total in sums.items() if total})


def decode_sums(encoded: bytes) -> Sums:
    """Decode the checksum sums from the header row. Raises RowDamaged."""
    try:
        return msgspec.msgpack.decode(encoded, type=Sums)
    except msgspec.MsgspecError as error:
        raise RowDamaged(f"the stored totals of the row checksums are damaged: {error}") from error


EMPTY_CHECKSUM_SUMS: Final = encode_sums({})


def _checksum_to_int(checksum: bytes) -> int:
    return int.from_bytes(checksum, "little")


def decode_rows(rows: Iterable[Any]) -> list[KeyValue]:
    """Verify rows selected with `COLUMNS` and return them as KeyValues. Raises RowDamaged."""
    return list(starmap(decode_row, rows))
