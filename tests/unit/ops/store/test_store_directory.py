"""The directory of `serve` and the drives that it lists."""

import contextlib
import errno
import os
from dataclasses import replace
from pathlib import Path

import pytest

from ops.config.errors import ConfigError
from ops.config.serve import DriveSetting
from ops.store.directory import (
    StoreDirectoryError,
    load_directory,
    open_directory,
    write_marker,
    write_or_delete_drive_secrets,
)
from ops.store.drive_secrets import SECRETS_NAME, delete_secrets
from ops.store.root_credentials import load_credentials, mark_credentials_printed, root_credentials
from placement.ids import DriveId, Slot
from placement.runtime.clock import SystemRandomness
from storage_node.formats.identity import IDENTITY_NAME, DriveIdentity
from storage_node.io.files import OsFileLayer

CLUSTER = b"\x01" * 16
IDENTITY = DriveIdentity(CLUSTER, DriveId(bytes(range(16))), Slot(0), 1, False)


def test_key_on_another_stores_drive_is_left_unchanged(tmp_path: Path) -> None:
    drives = []
    for number, cluster in enumerate((CLUSTER, b"\x02" * 16)):
        drive = tmp_path / f"drive{number}"
        drive.mkdir()
        (drive / IDENTITY_NAME).write_bytes(replace(IDENTITY, cluster_id=cluster).encode())
        (drive / SECRETS_NAME).touch()
        drives.append(DriveSetting(str(drive), may_adopt=False))
    assert delete_secrets(drives, CLUSTER) == []
    assert [Path(drive.path, SECRETS_NAME).exists() for drive in drives] == [False, True]


def test_new_root_key_stays_pending_until_a_start_has_printed_it(tmp_path: Path) -> None:
    directory = open_directory(tmp_path / "store", (), SystemRandomness())
    made, fresh = root_credentials(directory, None, SystemRandomness())
    assert fresh
    assert root_credentials(directory, None, SystemRandomness()) == (made, True)
    mark_credentials_printed(directory)
    assert root_credentials(directory, None, SystemRandomness()) == (made, False)


def test_existing_store_in_minio_directory_opens_even_without_its_marker(tmp_path: Path) -> None:
    created = open_directory(
        tmp_path, (DriveSetting(f"{tmp_path}/drive1", may_adopt=True),), SystemRandomness()
    )
    identity = replace(IDENTITY, cluster_id=created.cluster_id)
    (tmp_path / "drive1" / IDENTITY_NAME).write_bytes(identity.encode())
    write_marker(created)
    os.close(created.lock)
    (tmp_path / ".minio.sys").mkdir()
    for _ in range(2):
        opened = open_directory(tmp_path, (), SystemRandomness())
        os.close(opened.lock)
        assert opened.cluster_id == created.cluster_id
        (tmp_path / "ostraka.json").unlink(missing_ok=True)


def test_hidden_directory_can_share_a_disk_with_minio(tmp_path: Path) -> None:
    (tmp_path / ".minio.sys").mkdir()
    os.close(open_directory(tmp_path / ".ostraka", (), SystemRandomness()).lock)


def flip_digit(file: Path, name: str) -> None:
    """Flip one bit in the value of the named field."""
    data = bytearray(file.read_bytes())
    data[data.index(b":", data.index(name.encode())) + 5] ^= 1
    file.write_bytes(data)


def test_damaged_marker_is_rebuilt_from_the_drives(tmp_path: Path) -> None:
    path = tmp_path / "store"
    made = open_directory(path, (), SystemRandomness())
    write_marker(made)
    os.close(made.lock)
    flip_digit(path / "ostraka.json", "cluster_id")
    with pytest.raises(StoreDirectoryError, match=r"ostraka\.json is damaged"):
        load_directory(path)
    for slot, drive in enumerate(made.drives):
        identity = replace(
            IDENTITY, cluster_id=made.cluster_id, slot=Slot(slot), adopted_by_drives_flag=True
        )
        Path(drive.path, IDENTITY_NAME).write_bytes(identity.encode())
    again = open_directory(path, (), SystemRandomness())
    assert (again.cluster_id, again.drives) == (made.cluster_id, made.drives)
    assert not again.is_new
    assert not again.has_marker


def test_flipped_bit_in_the_root_credentials_is_detected(tmp_path: Path) -> None:
    directory = open_directory(tmp_path / "store", (), SystemRandomness())
    root_credentials(directory, None, SystemRandomness())
    flip_digit(directory.path / "credentials.json", "secret_key")
    with pytest.raises(StoreDirectoryError, match=r"credentials\.json is damaged"):
        root_credentials(directory, None, SystemRandomness())
    with pytest.raises(ConfigError, match=r"credentials\.json holds no credentials"):
        load_credentials(directory.path)


def test_keys_of_an_earlier_version_get_a_checksum(tmp_path: Path) -> None:
    directory = open_directory(tmp_path / "store", (), SystemRandomness())
    file = directory.path / "credentials.json"
    file.write_text('{"access_key": "ROOTKEY", "secret_key": "long-enough", "chdcksum": "1"}')
    stored, _ = root_credentials(directory, None, SystemRandomness())
    assert (stored.access_key, str(stored.secret_key)) == ("ROOTKEY", "long-enough")
    flip_digit(file, "checksum")
    with pytest.raises(StoreDirectoryError, match=r"credentials\.json is damaged"):
        root_credentials(directory, None, SystemRandomness())


def test_missing_or_damaged_cluster_key_error_suggests_restoring_a_copy(tmp_path: Path) -> None:
    made = open_directory(tmp_path / "store", (), SystemRandomness())
    write_marker(made)
    key = made.path / "cluster.key"
    key.write_bytes(made.cluster_key[:20])
    with pytest.raises(
        StoreDirectoryError, match=r"cluster\.key is damaged.*restore it from a copy"
    ):
        load_directory(made.path)
    key.unlink()
    with pytest.raises(
        StoreDirectoryError, match=r"cluster\.key is missing: restore it from a copy"
    ):
        load_directory(made.path)


def test_damaged_keys_are_restored_from_the_copies_on_the_drives(tmp_path: Path) -> None:
    path = tmp_path / "store"
    made = open_directory(path, (), SystemRandomness())
    root, _ = root_credentials(made, None, SystemRandomness())
    write_marker(made)
    for slot, drive in enumerate(made.drives):
        identity = replace(IDENTITY, cluster_id=made.cluster_id, slot=Slot(slot))
        Path(drive.path, IDENTITY_NAME).write_bytes(identity.encode())
    assert write_or_delete_drive_secrets(made, wanted=True) == []
    os.close(made.lock)
    key, credentials = path / "cluster.key", path / "credentials.json"
    for damaged in (b"", bytes([made.cluster_key[0] ^ 1]) + made.cluster_key[1:]):
        key.write_bytes(damaged)
        flip_digit(credentials, "secret_key")
        (Path(made.drives[0].path) / SECRETS_NAME).write_bytes(damaged)
        again = open_directory(path, (), SystemRandomness())
        assert again.cluster_key == key.read_bytes() == made.cluster_key
        assert root_credentials(again, None, SystemRandomness())[0] == root
        os.close(again.lock)
    credentials.unlink()  # an operator deletes the file to get new credentials
    again = open_directory(path, (), SystemRandomness())
    assert root_credentials(again, None, SystemRandomness())[0] != root
    os.close(again.lock)


def test_drives_of_a_running_store_are_reported_as_in_use(tmp_path: Path) -> None:
    drive = tmp_path / "drive"
    drive.mkdir()
    (drive / IDENTITY_NAME).write_bytes(IDENTITY.encode())
    drives, files = (DriveSetting(str(drive), may_adopt=False),), OsFileLayer()
    lock = files.lock(str(drive / IDENTITY_NAME))
    with pytest.raises(StoreDirectoryError, match=f"{drive} is in use by another ostraka process"):
        open_directory(tmp_path / "store", drives, SystemRandomness())
    files.close(lock)
    with pytest.raises(StoreDirectoryError, match="whose directory is lost"):
        open_directory(tmp_path / "other", drives, SystemRandomness())


def test_a_key_that_cannot_be_examined_is_not_replaced(tmp_path, monkeypatch):
    key, stat = tmp_path / "cluster.key", os.stat
    key.write_bytes(b"k" * 32)

    def stat_on_a_failing_disk(path, **options):
        if str(path) == str(key):
            raise OSError(errno.EIO, os.strerror(errno.EIO), str(path))
        return stat(path, **options)

    with monkeypatch.context() as patch, contextlib.suppress(OSError, StoreDirectoryError):
        patch.setattr(os, "stat", stat_on_a_failing_disk)
        os.close(open_directory(tmp_path, (), SystemRandomness()).lock)
    assert key.read_bytes() == b"k" * 32
