"""Metadata backups are written atomically, can be restored, and are rejected if damaged."""

import dataclasses
import os
from pathlib import Path

import pytest
from typer.testing import CliRunner

from gateway.metadata import keys
from gateway.metadata.records import BlobRef, CurrentMapEpochRecord, encode
from gateway.metadata.snapshots import PART_KIND_PAGES, SnapshotPart, digest_of, encode_changes
from ops.cli.admin.backup import write_and_test_backup
from ops.cli.admin.main import admin
from ops.errors import OperationFailed
from ops.machine.directory import MachineDirectory, MachineSettings
from ops.rebuild.backup_file import KEY_NAME, BackupFile, BackupManifest, BackupPart, write_backup
from ops.rebuild.from_backup import restore_backup_to_metastore
from ops.store.directory import open_directory, write_marker
from placement.ids import Epoch
from placement.map_changes import first_map
from placement.membership.records import CLUSTER, cluster_record
from placement.membership.records import encode as encode_membership
from placement.runtime.clock import SystemClock, SystemRandomness
from placement.schemes import Scheme
from tests.support.doubles.cluster_maps import record
from tests.support.doubles.drive_directories import format_drive
from tests.support.doubles.memory_metastore import MemoryMetastore

KEY, CLUSTER_ID = b"k" * 32, b"c" * 16


def write_test_backup(directory: Path) -> Path:
    """Write a backup of a store that has one extra key, and return its path."""
    new = first_map([record(n) for n in range(3)], Scheme(2, 1), 4096)
    data = encode_changes(
        [
            (CLUSTER, encode_membership(cluster_record(CLUSTER_ID, 4, KEY))),
            (keys.map_epoch_key(Epoch(1)), new.encode()),
            (keys.MAP_CURRENT, encode(CurrentMapEpochRecord(epoch=Epoch(1)))),
            (b"b/bucket", b"its record"),
        ]
    )
    ref = BlobRef(blob=b"b" * 16, k=2, m=1, size_bytes=len(data), stripe_size_bytes=1 << 20)
    part = SnapshotPart(
        cluster_id=CLUSTER_ID, incarnation=4, chain=b"x", number=7, part=0, kind=PART_KIND_PAGES,
        first_revision=1, last_revision=9, whole=True, as_of_ms=5, keys=4, digest=digest_of(data),
        before=b"", changes_before=b"", data=ref,
    )  # fmt: skip
    named = BackupPart(7, 0, digest_of(data).hex(), encode(part).hex())
    about = BackupManifest(
        cluster_id=CLUSTER_ID.hex(), incarnation=4, revision=9, as_of_ms=5, parts=[named]
    )
    file = directory / "backup.tar"
    with pytest.raises(OperationFailed, match="damaged in transfer"):
        write_backup(file, about, [data + b"x"], {KEY_NAME: KEY})
    assert list(directory.iterdir()) == [], "a backup is complete or absent"
    write_backup(file, about, [data], {KEY_NAME: KEY})
    return file


async def test_a_cluster_gets_its_metadata_back_and_deletes_nothing(tmp_path: Path) -> None:
    metastore = MemoryMetastore(SystemClock())
    backup = BackupFile(write_test_backup(tmp_path))
    await restore_backup_to_metastore(backup, metastore, KEY)
    found = await metastore.get_many(
        [
            b"b/bucket",
            keys.MAP_CURRENT,
            keys.METADATA_REBUILT,
            keys.snapshot_part_key(7, 0),
            CLUSTER,
        ]
    )
    assert all(found)
    with pytest.raises(OperationFailed, match="already has metadata"):
        await restore_backup_to_metastore(backup, metastore, KEY)
    backup.close()


def test_unreadable_backup_is_rejected(tmp_path: Path) -> None:
    file = write_test_backup(tmp_path)
    target = str(tmp_path / "metadata.sqlite")
    backup = BackupFile(file)
    assert backup.restore(target, KEY, keep=False) == 5
    with pytest.raises(OperationFailed, match="cluster key is not the one"):
        backup.restore(target, b"o" * 32, keep=False)
    backup.close()
    assert [path.name for path in tmp_path.iterdir()] == ["backup.tar"]
    content = bytearray(file.read_bytes())
    content[content.index(b"\x78\x01", 1500) + 20] ^= 1  # within the compressed part
    file.write_bytes(content)
    backup = BackupFile(file)
    with pytest.raises(OperationFailed, match="damaged"):
        backup.restore(target, KEY, keep=True)
    backup.close()
    file.write_bytes(b"no archive")
    with pytest.raises(OperationFailed, match=r"not an Ostraka backup[^\n]+$"):
        BackupFile(file)


def test_backup_that_cannot_be_restored_is_deleted(tmp_path: Path) -> None:
    backup = BackupFile(write_test_backup(tmp_path))
    about, parts = backup.manifest, [backup.read("parts/0")]
    backup.close()
    file = tmp_path / "new.tar"
    with pytest.raises(OperationFailed, match="cluster key is not the one"):
        write_and_test_backup(file, about, parts, {KEY_NAME: b"o" * 32})
    assert not file.exists()
    assert write_and_test_backup(file, about, parts, {KEY_NAME: KEY}) == 5
    assert file.exists()


def restore(file, directory):
    return CliRunner().invoke(admin, ["backup", "restore", str(file), str(directory)])


def store_without_key(path, cluster_id=CLUSTER_ID):
    made = open_directory(path, (), SystemRandomness())
    os.close(made.lock)
    write_marker(dataclasses.replace(made, cluster_id=cluster_id))
    (path / "cluster.key").unlink()
    (path / "metadata" / "metadata.sqlite").write_bytes(b"newer")
    return path


def test_a_lost_or_damaged_key_is_restored_and_the_metadata_stays(tmp_path):
    file, store = write_test_backup(tmp_path), store_without_key(tmp_path / "store")
    for number, damaged in enumerate((None, b"short", b"j" + KEY[1:])):
        if damaged:
            (store / "cluster.key").write_bytes(damaged)
        done = restore(file, store)
        assert done.exit_code == 0, done.output
        assert (store / "cluster.key").read_bytes() == KEY
        assert (store / "cluster.key").stat().st_mode & 0o777 == 0o600
        assert (store / "metadata" / "metadata.sqlite").read_bytes() == b"newer"
        if damaged:
            assert f"cluster.key.replaced-{number}" in done.output
            assert (store / f"cluster.key.replaced-{number}").read_bytes() == damaged


def test_a_key_that_may_be_another_stores_is_not_overwritten(tmp_path):
    file, store = write_test_backup(tmp_path), store_without_key(tmp_path / "store", b"o" * 16)
    (store / "cluster.key").write_bytes(b"o" * 32)
    assert "belongs to a different store" in restore(file, store).stderr
    (store / "ostraka.json").unlink()
    assert "move it away" in restore(file, store).stderr
    assert (store / "cluster.key").read_bytes() == b"o" * 32


def test_a_key_that_was_damaged_in_the_backup_is_not_restored(tmp_path):
    file, store = write_test_backup(tmp_path), store_without_key(tmp_path / "store")
    file.write_bytes(file.read_bytes().replace(KEY, b"j" + KEY[1:]))
    assert "cluster key is not the one" in restore(file, store).stderr
    assert not (store / "cluster.key").exists()


def test_a_machine_of_a_cluster_gets_only_its_key_back(tmp_path):
    file, directory, drive = (
        write_test_backup(tmp_path),
        MachineDirectory(tmp_path / "machine"),
        tmp_path / "drive",
    )
    directory.create()
    directory.write_settings(MachineSettings(name="m", address="127.0.0.1", drives=[str(drive)]))
    format_drive(drive, b"o" * 16, 0)
    assert "a different store" in restore(file, directory.path).stderr
    format_drive(drive, CLUSTER_ID, 0)
    assert "start `ostraka up" in restore(file, directory.path).stdout
    assert directory.cluster_key.read_bytes() == KEY
    assert "up --restore" in restore(file, directory.path).stderr
    assert not (directory.path / "metadata").exists()
