"""The rows of the embedded metastore, each with a checksum, and what all checksums add up to.

SQLite believes what it reads. One flipped bit makes a key another one, and whoever looks for it finds nothing.
So each row has a checksum over all of it, and the row about the store has the sum of all checksums for each
kind of key (its first two bytes): who has read every row of a kind knows whether one is missing.
"""

import sqlite3
from collections.abc import Iterable, Sequence
from itertools import starmap
from operator import add
from typing import Any, Final, NoReturn

import msgspec
import xxhash

from placement.metastore.history import Change
from placement.metastore.interface import KeyValue

COLUMNS: Final = "key, value, create_revision, mod_revision, version, lease, checksum"
SEED: Final = f"create_revision + mod_revision + version - min(lease, {(1 << 63) - 1})"
"""What a checksum covers beside key and value. No flipped bit leaves it as it was; leases take 63 bits. `min`: a
flipped bit may turn the number 0 into an empty blob, which SQLite adds like 0, but which is greater than any number."""
PUT_ROW: Final = f"INSERT OR REPLACE INTO kv({COLUMNS}) VALUES (?, ?, ?, ?, ?, ?, ?)"  # noqa: S608
KIND_SIZE_BYTES: Final = 2
_SUM_MASK = (1 << 64) - 1

Row = tuple[bytes, bytes, int, int, int, int, bytes]

digest = xxhash.xxh3_64_digest


class RowDamaged(sqlite3.DatabaseError):
    """A row is not what was written, or one is missing. It bears SQLite's own code for a damaged file."""

    sqlite_errorcode = sqlite3.SQLITE_CORRUPT
    sqlite_errorname = "SQLITE_CORRUPT"


def load_schema(connection: sqlite3.Connection) -> None:
    """To be done first: SQLite reads which tables there are. What it then says of a damaged one may be no text,
    and Python raises what nobody expects. Raises sqlite3.Error."""
    try:
        connection.execute("SELECT 1 FROM sqlite_master LIMIT 1").fetchone()
    except UnicodeDecodeError as error:
        raise RowDamaged(f"the names of the tables are damaged: {error}") from error


def reject_text(data: bytes) -> NoReturn:
    """As `text_factory`: no row holds text, but where a bit has flipped."""
    raise RowDamaged(f"text where there is none: {data[:80]!r}")


def checksum_seed(created: int, modified: int, version: int, lease: int) -> int:
    """The same as `SEED`."""
    return created + modified + version - lease


def checksum_of(kv: KeyValue) -> bytes:
    """Of a row."""
    seed = checksum_seed(kv.create_revision, kv.mod_revision, kv.version, kv.lease)
    return digest(kv.key + kv.value, seed)


def encode_row(kv: KeyValue) -> Row:
    """What `PUT_ROW` takes."""
    key, value, created, modified, version, lease = msgspec.structs.astuple(kv)
    checksum = digest(key + value, created + modified + version - lease)
    return key, value, created, modified, version, lease, checksum


def decode_row(
    key: bytes,
    value: bytes,
    created: int,
    modified: int,
    version: int,
    lease: int,
    checksum: bytes,
) -> KeyValue:
    """A row as read (`COLUMNS`). Raises RowDamaged."""
    try:
        if digest(key + value, created + modified + version - lease) == checksum:
            return KeyValue(key, value, created, modified, version, lease)
    except TypeError:  # a number where bytes were, or the reverse
        pass
    raise row_damaged_error(key)


def verify_rows(rows: Sequence[tuple[bytes, bytes, int, bytes]]) -> tuple[list[bytes], list[bytes]]:
    """Keys and values of rows as read: key, value, `SEED` and checksum. Column by column, which takes half the
    time. Raises RowDamaged."""
    if not rows:
        return [], []
    keys, values, seeds, checksums = map(list, zip(*rows, strict=True))
    try:
        found = list(map(digest, map(add, keys, values), seeds))
    except TypeError:
        raise row_damaged_error(keys[0]) from None
    if found != checksums:
        raise row_damaged_error(
            next(row[0] for row, checksum in zip(rows, found, strict=True) if row[3] != checksum)
        )
    return keys, values


def row_damaged_error(key: object) -> RowDamaged:
    """What to raise for a row that is not as it was written."""
    return RowDamaged(f"the row of key {key!r:.200} fails its checksum")


def checksum_fields(*data: bytes, numbers: Sequence[int] = ()) -> bytes:
    """The checksum of a row of any other table. Raises RowDamaged for what no row can hold."""
    try:
        return digest(b" ".join([*[b"%d" % number for number in numbers], *data]))
    except TypeError as error:
        raise RowDamaged(f"a row is damaged: {error}") from error


Sums = dict[bytes, int]
"""What the checksums of rows add up to, by kind of key."""


class RowSums:
    """The sums of all rows, as they are after the running transaction."""

    def __init__(self, encoded: bytes = b"\x80") -> None:
        """Raises RowDamaged."""
        self._present = decode_sums(encoded)
        self.committed: Sums = self._present

    def apply(self, changes: Iterable[Change]) -> None:
        """The running transaction makes these."""
        if self._present is self.committed:
            self._present = dict(self.committed)
        for change in changes:
            add_change(self._present, change)

    def commit(self) -> None:
        """It is committed."""
        self.committed = self._present

    def undo(self) -> None:
        """It was rolled back."""
        self._present = self.committed

    def encode(self) -> bytes:
        """As the row about the store keeps them."""
        return encode_sums(self._present)


def add_change(sums: Sums, change: Change) -> None:
    """A row has taken another's place."""
    key, before, after = change
    step = 0 if after is None else _checksum_to_int(checksum_of(after))
    if before is not None:
        step -= _checksum_to_int(checksum_of(before))
    kind = key[:KIND_SIZE_BYTES]
    sums[kind] = (sums.get(kind, 0) + step) & _SUM_MASK


def add_rows(sums: Sums, keys: Iterable[bytes], checksums: Iterable[bytes]) -> None:
    """Rows that were read."""
    for key, checksum in zip(keys, checksums, strict=True):
        kind = key[:KIND_SIZE_BYTES]
        sums[kind] = (sums.get(kind, 0) + _checksum_to_int(checksum)) & _SUM_MASK


def encode_sums(sums: Sums) -> bytes:
    """As the row about the store keeps them."""
    return msgspec.msgpack.encode({kind: total for kind, total in sums.items() if total})


def decode_sums(encoded: bytes) -> Sums:
    """Raises RowDamaged."""
    try:
        return msgspec.msgpack.decode(encoded, type=Sums)
    except msgspec.MsgspecError as error:
        raise RowDamaged(f"the sums of checksums cannot be read: {error}") from error


NO_SUMS: Final = encode_sums({})


def _checksum_to_int(checksum: bytes) -> int:
    return int.from_bytes(checksum, "little")


def decode_rows(found: Iterable[Any]) -> list[KeyValue]:
    """Rows as read (`COLUMNS`). Raises RowDamaged."""
    return list(starmap(decode_row, found))
