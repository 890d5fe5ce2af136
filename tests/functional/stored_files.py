"""The kinds of files that `serve` keeps, and the ways to damage them.

Every new kind of file needs a row in `KINDS`: a file without one fails the tests.
"""

import contextlib
import json
import os
import random
import re
import shutil
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from storage_node.formats.checked_fields import with_checksum
from storage_node.formats.layout import INDEX_NAME
from storage_node.formats.segment_record import (
    HEADER_SIZE_BYTES,
    RecordKind,
    ScannedRecord,
    scan_segment,
)
from storage_node.formats.shard import decode_envelope, decode_footer, shard_size_bytes
from storage_node.index.index import IndexDamaged, decode_entry
from storage_node.interface import SNAPSHOT_ID_SUFFIX
from storage_node.io.files import OsFileLayer

LASTING_PREFIX = b"size/"
"""The prefix of the sample objects that are never deleted."""

Regions = Callable[[Path], Iterator[tuple[str, int, int]]]
"""A function that yields the name, start and end of each region of a file."""


def fields_of(path: Path) -> Iterator[tuple[str, int, int]]:
    """Yield the regions of a JSON file's field names and values."""
    data = path.read_bytes()
    for name in json.loads(data):
        start = data.index(b'"%s"' % name.encode())
        value = data.index(b":", start) + 2
        yield f"name {name}", start + 1, start + 1 + len(name)
        yield name, value, min(end for end in (*_ends(data, value), len(data)))


def _ends(data: bytes, start: int) -> Iterator[int]:
    match = re.compile(rb"[,}\n]").search(data, start + 1)
    if match is not None:
        yield match.start()


def parts_of(path: Path) -> Iterator[tuple[str, int, int]]:
    """Yield a file's head, its end and the four quarters in between, ignoring trailing zeros."""
    size = len(path.read_bytes().rstrip(b"\0"))
    if size:
        head, end = min(64, size), max(size - 300, 0)
        yield "head", 0, head
        yield "end", end, size
        for quarter in range(4 if end > head + 4 else 0):
            step = (end - head) // 4
            yield f"quarter {quarter + 1}", head + quarter * step, head + (quarter + 1) * step


def database_parts_of(path: Path) -> Iterator[tuple[str, int, int]]:
    """Yield a database's regions. The signature is separate because SQLite checks it, but not every
    other header field.
    """
    yield "signature", 0, 16
    yield from parts_of(path)


def all_of(path: Path) -> Iterator[tuple[str, int, int]]:
    """Yield the whole file as one region, for files whose content no longer matters."""
    yield "all", 0, path.stat().st_size


def lasting_records(path: Path) -> list[ScannedRecord]:
    """Return a segment's live shards of the objects under `LASTING_PREFIX`.

    Other shards may belong to replaced snapshots or to objects that the canary or the health oracle
    has deleted. Those are collected instead of rebuilt, so status need not report their damage.
    """
    used, segment = _places_used(path.parent.parent / INDEX_NAME), int(path.stem, 16)
    data = path.read_bytes()
    with path.open("rb") as file:
        return [
            record
            for record in scan_segment(OsFileLayer(), file.fileno(), segment, 64, len(data))
            if record.kind == RecordKind.PUT
            and (not used or (segment, record.offset) in used)
            and not record.key[:-1].endswith(SNAPSHOT_ID_SUFFIX)
            and LASTING_PREFIX in data[record.offset : record.offset + record.size_bytes]
        ]


def records_of(path: Path) -> Iterator[tuple[str, int, int]]:
    """Yield a segment's header and the regions of one shard that is in use."""
    yield "header", 0, 64
    puts = lasting_records(path)
    if not puts:
        return
    record = puts[len(puts) // 2]
    envelope = record.offset + HEADER_SIZE_BYTES
    payload = envelope + record.envelope_length
    yield "record header", record.offset, envelope
    yield "envelope", envelope, payload
    yield "payload", payload, payload + max(record.payload_length, 1)


def _places_used(index: Path) -> set[tuple[int, int]]:
    """Return the segments and offsets in a drive's index, or an empty set if the index is
    damaged.
    """
    in_use = index.with_name(f"{INDEX_NAME}-wal").exists()
    # Without `immutable`, reading the index would create a write-ahead log.
    name = f"{index.as_uri()}?{'mode=ro' if in_use else 'immutable=1'}"
    with (
        contextlib.suppress(sqlite3.Error, IndexDamaged),
        closing(sqlite3.connect(name, uri=True)) as file,
    ):
        entries = [decode_entry(entry) for (entry,) in file.execute("SELECT entry FROM shards")]
        return {(entry.segment, entry.offset) for entry in entries}
    return set()


def _leave_quarantined_shard(directory: Path) -> None:
    """Quarantine a shard without updating the index. The largest shard belongs to an object; others
    may be garbage, which is not rebuilt.
    """
    path = max(directory.glob("drive1/files/*/*"), key=lambda path: path.stat().st_size)
    path.rename(directory / "drive1" / "quarantine" / path.name)


def _leave_old_metadata(directory: Path) -> None:
    shutil.copy(
        directory / "metadata/metadata.sqlite", directory / "metadata/metadata.sqlite.older"
    )


def _leave_unfinished_shard(directory: Path) -> None:
    shutil.copy(next(directory.glob("drive1/files/*/*")), directory / "drive1/tmp/100000001")


def _leave_temporary_file(directory: Path) -> None:
    shutil.copy(directory / "drive1/ostraka.drive", directory / "drive1/ostraka.drive.new")


def _leave_key_copy(directory: Path) -> None:
    """Leave the key file that an earlier start with --key-on-drives would have written."""
    shutil.copy(directory / "credentials.json", directory / "drive1/ostraka.key")


def _leave_choice(directory: Path) -> None:
    (directory / "run/keep.json").write_text(json.dumps(with_checksum({"path": str(directory)})))


def _leave_unshown_key_mark(directory: Path) -> None:
    (directory / "run/root-key-unshown").touch()


@dataclass(frozen=True)
class Kind:
    """A kind of file in a store.

    `pattern` matches the file's path relative to DIR. `startup_error` matches the error with which the
    store may fail to start until the file is restored, if DIR holds the only copy. `restarts` means
    that a running store returns 503 until it has reopened the damaged file. `reported` matches the
    names of the damages that `ostraka admin status` must report; other damages may hit unused
    bytes. `reported_at_start` matches further damages that must be reported if the store was not
    running; a running store caches the file's pages and may overwrite the damage. `create` creates a
    file that usually exists only after the store was killed.
    """

    name: str
    pattern: str
    regions: Regions = parts_of
    startup_error: str = field(default="", compare=False)
    restarts: bool = False
    reported: str = "(?!)"
    reported_at_start: str = ""
    create: Callable[[Path], None] | None = None

    @property
    def is_on_drive(self) -> bool:
        return self.pattern.startswith(DRIVE)


DRIVE = r"drive\d+/"
KINDS = (
    Kind("marker", r"ostraka\.json", fields_of, startup_error=r"ostraka\.json|another cluster"),
    Kind("credentials", r"credentials\.json", fields_of, startup_error=r"credentials\.json"),
    Kind("cluster key", r"cluster\.key", startup_error=r"cluster\.key is .*restore it from a copy"),
    Kind("ports", r"run/ports\.json", fields_of),
    Kind("operator's choice", r"run/keep\.json", all_of, create=_leave_choice),
    Kind("lock of DIR", r"run/lock"),
    Kind("mark of keys not shown", r"run/root-key-unshown", create=_leave_unshown_key_mark),
    Kind("metadata", r"metadata/metadata\.sqlite", restarts=True, reported="zeros|empty"),
    Kind("metadata's log", r"metadata/metadata\.sqlite-wal", restarts=True),
    Kind("metadata's index of the log", r"metadata/metadata\.sqlite-shm", restarts=True),
    Kind("metadata's lock", r"metadata/metadata\.sqlite\.lock"),
    Kind("metadata's reserve", r"metadata/metadata\.sqlite\.reserve"),
    Kind(
        "metadata set aside",
        r"metadata/metadata\.sqlite\.(?!lock$|reserve$).+",
        all_of,
        create=_leave_old_metadata,
    ),
    Kind("identity", DRIVE + r"ostraka\.drive", fields_of, reported="(?!bit in name checksum).*"),
    Kind("copy of the keys", DRIVE + r"ostraka\.key", create=_leave_key_copy),
    Kind("lineage", DRIVE + r"ostraka\.lineage"),
    Kind("age of the metadata", DRIVE + r"ostraka\.metadata"),
    Kind(
        "index",
        DRIVE + r"index\.sqlite",
        database_parts_of,
        reported="zeros|empty",
        reported_at_start="bit in signature|another drive's|gone",
    ),
    Kind("index's log", DRIVE + r"index\.sqlite-wal"),
    Kind("index's index of the log", DRIVE + r"index\.sqlite-shm"),
    Kind("index's clean mark", DRIVE + r"index\.clean"),
    Kind("drive's reserve", DRIVE + r"reserve"),
    Kind(
        "segment",
        DRIVE + r"segments/[0-9a-f]+\.seg",
        records_of,
        reported="bit in (envelope|payload)|zeros",
    ),
    Kind("shard file", DRIVE + r"files/../[0-9a-f]{32}\.\d+", reported=".*"),
    Kind(
        "shard set aside",
        DRIVE + r"quarantine/[0-9a-f]{32}\.\d+",
        reported=".*",
        create=_leave_quarantined_shard,
    ),
    Kind("unfinished shard", DRIVE + r"tmp/.*", all_of, create=_leave_unfinished_shard),
    Kind(
        "unfinished small file",
        r"(drive\d+/|run/)?[a-z.]+\.(new|tmp)",
        all_of,
        create=_leave_temporary_file,
    ),
)


def kind_of(path: str) -> Kind:
    """Return the kind of a path relative to DIR. Raise AssertionError unless exactly one row
    matches.
    """
    found = [kind for kind in KINDS if re.fullmatch(kind.pattern, path)]
    assert len(found) == 1, f"{path} needs a row of its own in stored_files.KINDS, has {found}"
    return found[0]


def files_of(directory: Path) -> dict[Kind, list[Path]]:
    """Return all files of a store, grouped by kind."""
    files: dict[Kind, list[Path]] = {}
    for path in sorted(directory.rglob("*")):
        if path.is_file():
            files.setdefault(kind_of(str(path.relative_to(directory))), []).append(path)
    return files


Damage = Callable[[Path], None]


def flipped(start: int, end: int, chance: random.Random) -> Damage:
    """Return a damage that flips one bit between two offsets, in place because the file may be
    open.
    """

    def flip(path: Path) -> None:
        at, bit = chance.randrange(start, end), 1 << chance.randrange(8)
        with path.open("r+b") as file:
            file.seek(at)
            byte = file.read(1)
            file.seek(at)
            file.write(bytes([byte[0] ^ bit]))

    return flip


def cut(path: Path) -> None:
    """Remove the last third of a file."""
    os.truncate(path, path.stat().st_size * 2 // 3)


def zero_fill(path: Path) -> None:
    """Overwrite a file with zeros, keeping its size."""
    with path.open("r+b") as file:
        file.write(bytes(path.stat().st_size))


def truncate_to_zero(path: Path) -> None:
    os.truncate(path, 0)


def delete(path: Path) -> None:
    path.unlink()


def swapped_stripes(path: Path) -> Damage | None:
    """Return a damage that swaps the first two stripes of a shard file, or None if the file has
    fewer than two full stripes.
    """
    data = path.read_bytes()
    footer = decode_footer(data, len(data))
    if footer is None:
        return None
    envelope = decode_envelope(footer.envelope)
    size = shard_size_bytes(envelope.stripe_size_bytes, envelope.k, envelope.stripe_size_bytes)
    if envelope.size_bytes < 2 * envelope.stripe_size_bytes:
        return None

    def swap(path: Path) -> None:
        with path.open("r+b") as file:
            file.write(data[size : 2 * size] + data[:size])

    return swap


def overwritten_by(other: Path) -> Damage:
    """Return a damage that overwrites a file in place with the content of `other`."""

    def overwrite(path: Path) -> None:
        with path.open("r+b") as file, other.open("rb") as source:
            shutil.copyfileobj(source, file)
            file.truncate()

    return overwrite


def damages(kind: Kind, path: Path, directory: Path, older: Path) -> dict[str, Damage]:
    """Return every damage that applies to this file, by name. `older` is an earlier state of
    DIR.
    """
    found: dict[str, Damage] = {}
    if path.stat().st_size:
        for name, start, end in kind.regions(path):
            if end > start:
                found[f"bit in {name}"] = flipped(start, end, random.Random(f"{path} {name}"))
        found |= {"cut": cut, "zeros": zero_fill, "empty": truncate_to_zero}
    found["gone"] = delete
    if kind.name == "shard file" and (swap := swapped_stripes(path)) is not None:
        found["stripes swapped"] = swap
    place = path.relative_to(directory)
    if (older / place).is_file() and (older / place).read_bytes() != path.read_bytes():
        found["older copy"] = overwritten_by(older / place)
    if kind.is_on_drive:
        for other in files_of(directory)[kind]:
            if other.relative_to(directory).parts[0] != place.parts[0] and (
                other.read_bytes() != path.read_bytes()
            ):
                found["another drive's"] = overwritten_by(other)
    return found
