"""A single flipped bit in the write-ahead log is repaired. A torn tail is left unchanged."""

import random
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import pytest

from placement.metastore.sqlite.wal_repair import HEADER_SIZE_BYTES, WalRepairResult, repair_wal

FRAME = 24 + 4096


class DatabaseFiles(NamedTuple):
    """The contents of a database file and of its write-ahead log."""

    database: bytes
    log: bytes


@pytest.fixture(scope="module")
def written(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DatabaseFiles]:
    """Yield a database with 60 transactions in its write-ahead log."""
    path = tmp_path_factory.mktemp("log") / "db"
    connection = sqlite3.connect(path, isolation_level=None)
    connection.execute("PRAGMA journal_mode=WAL")
    connection.execute("PRAGMA wal_autocheckpoint=0")
    connection.execute("CREATE TABLE t(a BLOB PRIMARY KEY, b) WITHOUT ROWID")
    chance = random.Random(1)
    for _ in range(60):
        row = (chance.randbytes(9), chance.randbytes(700))
        connection.execute("INSERT INTO t VALUES (?, ?)", row)
    yield DatabaseFiles(path.read_bytes(), Path(f"{path}-wal").read_bytes())
    connection.close()


def rows_in(directory: Path, written: DatabaseFiles) -> list[tuple[bytes, bytes]]:
    """Return the rows that SQLite reads from the given database and log."""
    (directory / "read").write_bytes(written.database)
    (directory / "read-wal").write_bytes(written.log)
    with closing(sqlite3.connect(directory / "read")) as connection:
        assert connection.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        return connection.execute("SELECT a, b FROM t ORDER BY a").fetchall()


def run_repair(directory: Path, written: DatabaseFiles) -> tuple[WalRepairResult, bytes]:
    (directory / "db").write_bytes(written.database)
    path = directory / "db-wal"
    path.write_bytes(written.log)
    health = repair_wal(str(directory / "db"))
    return health, path.read_bytes()


def flip_bit(written: DatabaseFiles, at: int, bit: int = 0) -> DatabaseFiles:
    log = bytearray(written.log)
    log[at] ^= 1 << bit
    return written._replace(log=bytes(log))


def test_intact_log_is_unchanged(tmp_path: Path, written: DatabaseFiles) -> None:
    assert run_repair(tmp_path, written) == (WalRepairResult(), written.log)
    assert run_repair(tmp_path, written._replace(log=b"")) == (WalRepairResult(), b"")
    assert repair_wal(str(tmp_path / "none")) == WalRepairResult()


def test_single_flipped_bit_loses_no_row(tmp_path: Path, written: DatabaseFiles) -> None:
    """In rare cases repair is impossible: several bits fit and no other copy of the page exists."""
    rows, chance, cut = rows_in(tmp_path, written), random.Random(7), 0
    assert len(rows) == 60
    second, end = HEADER_SIZE_BYTES + 2 * FRAME, len(written.log)
    heads = [*range(HEADER_SIZE_BYTES), *range(second, second + 24), second + 24 + 4095]
    for at in [*heads, *(chance.randrange(HEADER_SIZE_BYTES, end) for _ in range(30))]:
        health, log = run_repair(tmp_path, flip_bit(written, at, chance.randrange(8)))
        if health.repaired_bits:
            assert rows_in(tmp_path, written._replace(log=log)) == rows, at
        cut += not health.repaired_bits
    assert cut <= 5


def test_one_flipped_bit_in_each_of_several_frames_is_repaired(
    tmp_path: Path, written: DatabaseFiles
) -> None:
    damaged = written
    for number in (1, 2, 3, 9, 20):
        damaged = flip_bit(damaged, HEADER_SIZE_BYTES + number * FRAME + 500 + 4 * number)
    assert run_repair(tmp_path, damaged) == (WalRepairResult(repaired_bits=5), written.log)


def test_unrepairable_damage_is_reported_if_commits_follow_it(
    tmp_path: Path, written: DatabaseFiles
) -> None:
    at = HEADER_SIZE_BYTES + 5 * FRAME + 1000
    damaged = written.log[:at] + b"damaged!" * 64 + written.log[at + 512 :]
    assert run_repair(tmp_path, written._replace(log=damaged)) == (
        WalRepairResult(has_lost_commits=True),
        damaged,
    )


def test_torn_tail_is_not_damage(tmp_path: Path, written: DatabaseFiles) -> None:
    whole = written.log
    ends = [whole[: len(whole) - cut] for cut in (100, FRAME)]
    ends.append(whole[: -FRAME + 600] + b"nothing!" * ((FRAME - 600) // 8))
    # Frames left from an earlier generation of the log have different salts.
    ends.append(whole + whole[HEADER_SIZE_BYTES:].replace(whole[16:24], b"earlier."))
    for log in ends:
        assert run_repair(tmp_path, written._replace(log=log)) == (WalRepairResult(), log)
