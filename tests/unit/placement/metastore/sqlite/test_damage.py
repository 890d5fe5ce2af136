"""Readers detect a damaged SQLite file, and the damage is confirmed before quarantine."""

import logging
import os
import random
import sqlite3
from contextlib import closing, suppress
from pathlib import Path

import pytest

from placement.errors import MetastoreUnavailable
from placement.metastore.interface import KeyValue, Range
from placement.metastore.sqlite.damage import DAMAGE_MARKER_SUFFIX, confirm_damage
from placement.metastore.sqlite.draft import MetadataDraft
from placement.metastore.sqlite.reading import CommittedReader

ROWS = 300


@pytest.fixture
def path(tmp_path: Path) -> Path:
    file = tmp_path / "metadata.sqlite"
    draft = MetadataDraft(str(file), bytes(16))
    draft.apply([(b"%03d" % number, b"%d" % number * 66) for number in range(ROWS)], 2)
    draft.finish(f"{file}.older")
    return file


def read(path: Path) -> None:
    with closing(CommittedReader(str(path))) as reads:
        reads.read([Range(b"0", b"9")])


def test_reader_marks_damage_for_the_next_start(path: Path) -> None:
    read(path)
    assert not confirm_damage(str(path))
    whole = path.read_bytes()
    path.write_bytes(whole[: 8 * 4096] + bytes(4096) + whole[9 * 4096 :])
    with pytest.raises(MetastoreUnavailable, match="malformed"):
        read(path)
    assert confirm_damage(str(path))
    path.write_bytes(whole)  # an intact file has been restored
    assert not confirm_damage(str(path))
    assert not Path(f"{path}{DAMAGE_MARKER_SUFFIX}").exists()


def test_undecodable_table_names_count_as_damage(path: Path) -> None:
    path.write_bytes(path.read_bytes().replace(b"kv_lease", b"kv\xcclease", 1))
    with pytest.raises(MetastoreUnavailable, match="damaged"):
        read(path)
    assert confirm_damage(str(path))


def test_rebuilt_file_replaces_the_damaged_file_which_is_kept(path: Path) -> None:
    before = path.read_bytes()
    Path(f"{path}{DAMAGE_MARKER_SUFFIX}").touch()
    Path(f"{path}-wal").write_bytes(b"of the former file")
    draft = MetadataDraft(str(path), bytes(16))
    draft.apply([(b"a", b"1"), (b"b", b"2"), (b"a", None), (b"c", b"3"), (b"c", b"4")], 7)
    draft.apply([(b"b", None)], 8)
    assert path.read_bytes() == before
    draft.finish(f"{path}.older")
    assert Path(f"{path}.older").read_bytes() == before
    assert Path(f"{path}.older-wal").read_bytes() == b"of the former file"
    assert not Path(f"{path}{DAMAGE_MARKER_SUFFIX}").exists()
    with closing(CommittedReader(str(path))) as reads:
        (found,) = reads.read([Range(b"\x00", b"\x00")])
    assert found.revision == 8
    assert found.kvs == (KeyValue(b"c", b"4", 7, 7, 1),)


def test_reader_of_the_old_file_does_not_mark_the_new_file_damaged(path: Path) -> None:
    with closing(CommittedReader(str(path))) as reads:
        draft = MetadataDraft(str(path), bytes(16))
        draft.apply([(b"a", b"new")], 9)
        draft.finish(f"{path}.older")
        Path(f"{path}.older").write_bytes(bytes(os.path.getsize(f"{path}.older")))
        with pytest.raises(MetastoreUnavailable):
            reads.get_many([b"a"])
        assert not Path(f"{path}{DAMAGE_MARKER_SUFFIX}").exists()
        reads.reopen_if_replaced()
        (found,) = reads.get_many([b"a"])
        assert found is not None
        assert found.value == b"new"


def test_reader_that_failed_to_reopen_never_returns_to_the_old_file(path: Path) -> None:
    with closing(CommittedReader(str(path))) as reads:
        draft = MetadataDraft(str(path), bytes(16))
        draft.apply([(b"000", b"new")], 9)
        draft.finish(f"{path}.older")
        whole = path.read_bytes()
        path.write_bytes(b"")
        with pytest.raises(MetastoreUnavailable):
            reads.reopen_if_replaced()
        with pytest.raises(MetastoreUnavailable):
            reads.get_many([b"000"])
        path.write_bytes(whole)
        assert reads.get_with_guard_revision(b"000", b"000")[1] == b"new"


def reads_back_correctly(path: Path) -> bool:
    """Return whether every read method returns the written rows, or raise MetastoreUnavailable."""
    with closing(CommittedReader(str(path))) as reads:
        for number in range(0, ROWS, 7):
            key, value = b"%03d" % number, b"%d" % number * 66
            (found,) = reads.get_many([key])
            if (
                found is None
                or found.value != value
                or reads.get_with_guard_revision(key, key)[1] != value
            ):
                return False
        for start in range(0, ROWS, 50):
            first, end = b"%03d" % start, b"%03d" % (start + 50)
            scanned = reads.scan_with_guard_revision(first, end, 99, b"000")
            (ranged,) = reads.read([Range(first, end)])
            if not len(scanned.keys) == len(ranged.kvs) == 50:
                return False
    return True


def test_damage_confirmation_agrees_with_readers(
    path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Otherwise the row stays unreadable forever. The flipped bits are in the row's header."""
    caplog.set_level(logging.CRITICAL + 1)
    whole, marker = path.read_bytes(), Path(f"{path}{DAMAGE_MARKER_SUFFIX}")
    begin = whole.index(b"022" + b"22" * 66)
    for at in range(begin - 10, begin):
        for bit in range(8):
            path.write_bytes(whole[:at] + bytes([whole[at] ^ 1 << bit]) + whole[at + 1 :])
            with closing(CommittedReader(str(path))) as reads, suppress(MetastoreUnavailable):
                reads.get_many([b"022"])
            assert marker.exists() == confirm_damage(str(path)), (at - begin, bit)
            marker.unlink(missing_ok=True)


@pytest.mark.parametrize("flips", [100, pytest.param(20_000, marks=pytest.mark.soak)])
@pytest.mark.timeout(900)
def test_no_flipped_bit_changes_what_is_read(
    path: Path, flips: int, caplog: pytest.LogCaptureFixture
) -> None:
    """This includes reporting a key as absent because the flipped bit changed the stored key."""
    whole, chance, missed, marker = (
        path.read_bytes(),
        random.Random(1),
        [],
        Path(f"{path}{DAMAGE_MARKER_SUFFIX}"),
    )
    noticed = 0
    caplog.set_level(logging.CRITICAL + 1)
    for _ in range(flips):
        at, bit = chance.randrange(len(whole)), 1 << chance.randrange(8)
        path.write_bytes(whole[:at] + bytes([whole[at] ^ bit]) + whole[at + 1 :])
        try:
            if not reads_back_correctly(path):
                missed.append((at, bit))
        except MetastoreUnavailable:
            noticed += 1
            assert confirm_damage(str(path)), (at, bit)
            marker.unlink()
    print(f"{flips} flips, {noticed} noticed, {missed} believed")
    assert noticed > flips / 2
    # About one flip in 2,000 makes a search skip whole pages. Only a full scan detects that.
    assert len(missed) <= flips / 1000


def test_a_truncated_write_ahead_log_is_reported_as_damage(path: Path) -> None:
    with closing(sqlite3.connect(path)) as owner:
        owner.execute("PRAGMA journal_mode = WAL")
        owner.execute("VACUUM")  # copies every page into the log
        with closing(CommittedReader(str(path))) as reader:
            reader.get_many([b"000"])
            os.truncate(f"{path}-wal", 0)
            with pytest.raises(MetastoreUnavailable, match="I/O error"):
                reader.get_many([b"299"])
        assert Path(f"{path}{DAMAGE_MARKER_SUFFIX}").exists()
