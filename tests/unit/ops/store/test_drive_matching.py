"""`serve` finds its drives by identity, at any path and in any order. An error changes nothing."""

import os
import random
import shutil

import pytest

from ops.config.serve import drive_settings
from ops.store import drive_probe
from ops.store.directory import (
    StoreDirectoryError,
    load_directory,
    open_directory,
    write_marker,
    write_or_delete_drive_secrets,
)
from ops.store.drive_list import with_drive, without_drives
from placement.ids import Slot
from placement.runtime.clock import SystemRandomness
from storage_node.formats.identity import IDENTITY_NAME
from tests.support.doubles.drive_directories import format_drive


def open_store(path, drives=(), count=None):
    given = drive_settings(path, count, tuple(map(str, drives)))
    opened = open_directory(path, given, SystemRandomness())
    os.close(opened.lock)
    return opened


def names(directory):
    return [os.path.basename(drive.path) for drive in directory.drives]


class Store:
    """A store with the drives d0 to d3, which consist of their identity files."""

    def __init__(self, root):
        self.root, self.path = root, root / "store"
        mounts = [root / f"d{slot}" for slot in range(4)]
        for mount in mounts:
            mount.mkdir()
        made = open_store(self.path, mounts)
        write_marker(made)
        self.cluster_id = made.cluster_id
        for slot, mount in enumerate(mounts):
            format_drive(mount, made.cluster_id, slot)

    def open(self, drives=""):
        return open_store(self.path, [self.root / name for name in drives.split()])

    def move(self, **targets):
        for source in targets:
            (self.root / source).rename(self.root / f"{source}.moving")
        for source, target in targets.items():
            (self.root / f"{source}.moving").rename(self.root / target)

    def erase(self, name):
        (self.root / name / IDENTITY_NAME).unlink()

    def files(self):
        return {path: path.is_file() and path.read_bytes() for path in self.root.rglob("*")}

    def open_error(self, drives=""):
        before = self.files()
        with pytest.raises(StoreDirectoryError) as refused:
            self.open(drives)
        assert self.files() == before
        return str(refused.value).replace(f"{self.root}/", "")


@pytest.fixture
def store(tmp_path):
    return Store(tmp_path)


def test_drives_keep_their_slots_at_any_path_and_in_any_order(store):
    rng = random.Random(1)
    now = ["d0", "d1", "d2", "d3"]
    for _ in range(30):
        after = rng.sample([f"d{number}" for number in range(7)], 4)
        store.move(**dict(zip(now, after, strict=True)))
        opened = store.open(" ".join(rng.sample(after, 4)))
        assert names(opened) == after
        write_marker(opened)
        assert names(store.open()) == after
        now = after


def test_swapped_mounts_are_found_without_drive_options(store):
    store.move(d0="d1", d1="d2", d2="d0")
    assert names(store.open()) == ["d1", "d2", "d0", "d3"]


def test_a_dead_drive_is_expected_at_the_path_that_is_left(store):
    store.erase("d1")
    store.move(d0="d1", d1="d0")
    assert names(store.open()) == ["d1", "d0", "d2", "d3"]
    store.move(d0="a", d1="b", d2="c", d3="d")
    assert names(store.open("a b c d")) == ["b", "a", "c", "d"]
    assert "d1 is not among those given" in store.open_error("b c d")


def test_a_drive_can_be_added_while_the_others_move(store):
    store.move(d0="a", d1="b")
    (store.root / "new").mkdir()
    assert names(store.open("new d3 d2 b a")) == ["a", "b", "d2", "d3", "new"]


def test_empty_directory_does_not_replace_a_drive_that_still_exists(store):
    (store.root / "new").mkdir()
    assert "d3 is not among those given" in store.open_error("d0 d1 d2 new")


def test_directories_of_the_drives_option_do_not_replace_unmounted_drives(store):
    for slot in range(4):
        store.erase(f"d{slot}")
    with pytest.raises(StoreDirectoryError, match="d0 is not among those given"):
        open_store(store.path, count=4)


def test_mount_that_replaced_a_directory_is_never_reformatted(tmp_path):
    made = open_store(tmp_path / "store", count=2)
    write_marker(made)
    format_drive(tmp_path / "store/drive2", made.cluster_id, 1)
    format_drive(tmp_path / "mount", made.cluster_id, 0)
    opened = open_store(made.path, [tmp_path / "mount", tmp_path / "store/drive2"])
    assert [drive.may_adopt for drive in opened.drives] == [False, True]


def test_dir_moves_together_with_the_drives_inside_it(tmp_path):
    mounts = [tmp_path / "old" / name for name in "ab"]
    for mount in mounts:
        mount.mkdir(parents=True)
    write_marker(open_store(tmp_path / "old", mounts))
    (tmp_path / "old").rename(tmp_path / "new")
    found = [drive.path for drive in open_store(tmp_path / "new").drives]
    assert found == [str(tmp_path / "new" / name) for name in "ab"]


def test_drive_given_twice_or_with_its_copy_is_rejected(store):
    (store.root / "link").symlink_to("d1")
    assert "d1 and link are the same directory" in store.open_error("d0 d1 d2 d3 link")
    shutil.copytree(store.root / "d1", store.root / "copy")
    assert "d1 and copy are two copies of drive 2" in store.open_error("d0 d1 d2 d3 copy")
    shutil.copytree(store.root / "d1", store.root / "d2", dirs_exist_ok=True)
    assert "d1 and d2 are two copies of drive 2" in store.open_error()


def test_another_stores_drive_is_rejected_unless_it_hides_a_known_mount(store):
    format_drive(store.root / "other", b"o" * 16, 0)
    assert "other belongs to another store" in store.open_error("d0 d1 d2 d3 other")
    format_drive(store.root / "d2", b"o" * 16, 0)
    assert names(store.open()) == ["d0", "d1", "d2", "d3"]  # the storage process leaves d2 out
    shutil.rmtree(store.path)
    assert "different stores (d0, d1, d3; d2)" in store.open_error("d0 d1 d2 d3")


def test_a_replaced_drive_does_not_win_against_its_successor(store):
    format_drive(store.root / "new", store.cluster_id, 1, drive=b"n" * 16, replaces=b"\1" * 16)
    assert "d1 no longer holds a drive" in store.open_error("d0 d1 d2 d3 new")
    assert names(store.open("d0 d2 d3 new")) == ["d0", "new", "d2", "d3"]


def test_a_removed_drive_is_skipped_at_any_path(store):
    write_marker(without_drives(load_directory(store.path), [Slot(1)]))
    store.move(d1="elsewhere", d2="d1")
    opened = store.open("d0 d1 d3 elsewhere")
    assert names(opened) == ["d0", "d1", "d3"]
    assert opened.skipped_paths == (str(store.root / "elsewhere"),)


def test_a_drive_added_by_command_may_be_named_at_a_new_path(store):
    (store.root / "d4").mkdir()
    write_marker(with_drive(load_directory(store.path), store.root / "d4"))
    format_drive(store.root / "d4", store.cluster_id, 4)
    assert names(store.open("d0 d1 d2 d3"))[4:] == ["d4"]
    store.move(d4="e")
    assert names(store.open("e d0 d1 d2 d3"))[4:] == ["e"]


def test_drives_that_an_older_marker_does_not_list_keep_their_slots(store):
    format_drive(store.root / "a", store.cluster_id, 5)
    format_drive(store.root / "b", store.cluster_id, 4)
    assert names(store.open("a b d0 d1 d2 d3"))[4:] == ["b", "a"]


def test_a_hung_drive_does_not_block_finding_the_others(store, monkeypatch):
    monkeypatch.setattr(drive_probe, "TIMEOUT_SECONDS", 1.0)
    store.move(d0="d1", d1="d0")
    store.erase("d2")
    os.mkfifo(store.root / "d2" / IDENTITY_NAME)  # opening it blocks until there is a writer
    try:
        opened = store.open()
        assert names(opened) == ["d1", "d0", "d2", "d3"]
        assert opened.unresponsive == {str(store.root / "d2")}
        assert write_or_delete_drive_secrets(opened, wanted=True) == []
    finally:
        os.close(os.open(store.root / "d2" / IDENTITY_NAME, os.O_RDWR))
