"""`serve` comes back with all objects after its key, its credentials or all of DIR were lost."""

import os
import re
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.bucket_contents import contents
from tests.support.health_oracle import check_health
from tests.support.mounted_stores import fill, new_store, options
from tests.support.store_process import served
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

DAMAGES: dict[str, Callable[[Path], object]] = {
    "key gone": lambda directory: (directory / "cluster.key").unlink(),
    "key wrong": lambda directory: (directory / "cluster.key").write_bytes(bytes(32)),
    "directory gone": shutil.rmtree,
}


@pytest.fixture
def store(tmp_path):
    """A store with three drives outside DIR, which has not started yet."""
    created, _ = new_store(tmp_path, 3)
    created.constants = {"ops.keeper.metadata_snapshots.FIRST_RUN_DELAY_SECONDS_MAX": 0.1}
    yield created
    created.kill()


def fill_with_secrets(store):
    """Store objects, one of which needs the cluster key, and return them."""
    stored = fill(store) | {"sealed": os.urandom(50_000)}
    store.client().put_object(
        Bucket="bucket", Key="sealed", Body=stored["sealed"], ServerSideEncryption="AES256"
    )
    return stored


def create_backup(store, file):
    create = ("backup", "create", str(file), "--dir", str(store.directory))
    eventually(lambda: store.run_admin(*create).exit_code == 0, 60)
    assert store.run_admin_offline("backup", "check", str(file)).exit_code == 0


def startup_error(store):
    status, output = store.run_to_end(90)
    assert status == 1, output
    assert "Traceback" not in output
    return output


def flip_a_bit(file):
    content = bytearray(file.read_bytes())
    content[len(content) // 2] ^= 1
    file.write_bytes(content)


@pytest.mark.parametrize("damage", DAMAGES)
def test_the_recommended_restore_loses_nothing(store, tmp_path, damage):
    backup = str(tmp_path / "backup.tar")
    create_backup(store.start(), backup)
    credentials, stored = store.credentials, fill_with_secrets(store)
    store.kill()
    DAMAGES[damage](store.directory)
    refusal = startup_error(store)
    advice = re.search(r"`ostraka admin (backup restore FILE [^`]+)`", refusal)
    assert advice is not None, refusal
    result = store.run_admin_offline(*advice[1].replace("FILE", backup).split())
    assert result.exit_code == 0, result.output
    assert not (store.directory / "metadata" / "metadata.sqlite.older").exists()
    assert (store.directory / "cluster.key.replaced-1").exists() == (damage == "key wrong")
    assert contents(store.start().client(*credentials)) == stored
    check_health(store)


def test_backup_replaces_the_metadata_of_its_own_store_only(store, tmp_path):
    backup, metadata = tmp_path / "backup.tar", store.directory / "metadata" / "metadata.sqlite"
    stored = fill_with_secrets(store.start())

    def new_backup_has_the_last_object():
        """Restore without the drives, which would make up for an empty backup."""
        backup.unlink(missing_ok=True)
        create_backup(store, backup)
        empty = tempfile.mkdtemp(dir=tmp_path)
        assert store.run_admin_offline("backup", "restore", str(backup), empty).exit_code == 0
        return b"sealed" in Path(empty, "metadata", metadata.name).read_bytes()

    eventually(new_backup_has_the_last_object, 120)
    stored["later"] = b"newer than the backup"
    store.client().put_object(Bucket="bucket", Key="later", Body=stored["later"])
    store.stop()
    assert backup.stat().st_mode & 0o777 == 0o600

    other = tmp_path / "other"
    with served(other, ("--workers", "1", "--drives", "3")):
        other_key = (other / "cluster.key").read_bytes()
    refusal = store.run_admin_offline("backup", "restore", str(backup), str(other))
    assert refusal.exit_code == 1
    assert "belongs to a different store" in refusal.output
    assert (other / "cluster.key").read_bytes() == other_key

    result = store.run_admin_offline("backup", "restore", str(backup), str(store.directory))
    assert result.exit_code == 0, result.output
    assert metadata.with_suffix(".sqlite.older").exists()
    assert contents(store.start().client()) == stored

    backup.write_bytes(backup.read_bytes()[:1000])
    assert store.run_admin_offline("backup", "check", str(backup)).exit_code == 1


def test_lost_key_is_needed_only_at_the_next_start_and_a_copy_replaces_it(store):
    stored = fill_with_secrets(store.start())
    file = store.directory / "cluster.key"
    key = file.read_bytes()
    file.unlink()
    assert contents(store.client()) == stored
    assert check_health(store).writes_work
    store.kill()
    assert f"{file} is missing: restore it from a copy" in startup_error(store)
    assert not file.exists(), "a new key would hide the loss"
    file.write_bytes(key)
    assert contents(store.start().client()) == stored


def test_lost_dir_is_recovered_from_a_copy_of_the_key_and_drives_at_other_paths(store, tmp_path):
    create_backup(store.start(), tmp_path / "unused.tar")  # waits for the first snapshot
    stored = fill_with_secrets(store)
    account = store.admin("account", "create", "alice")
    credentials, key = store.credentials, (store.directory / "cluster.key").read_bytes()
    store.kill()
    shutil.rmtree(store.directory)
    store.options = options([(tmp_path / f"d{n}").rename(tmp_path / f"new{n}") for n in (3, 1, 2)])
    assert "cluster.key" in startup_error(store)

    store.directory.mkdir()
    (store.directory / "cluster.key").write_bytes(bytes(32))
    assert "use the store's newest key" in startup_error(store)
    (store.directory / "cluster.key").write_bytes(key)
    store.start()
    assert store.credentials != credentials
    assert store.credentials[1] in store.output
    assert contents(store.client()) == stored
    assert store.client(account["access_key"], account["secret_key"]).list_buckets()["Owner"]
    assert check_health(store).writes_work


@pytest.mark.parametrize("has_copies", [False, True], ids=["own copies", "key on drives"])
def test_damaged_key_and_credentials_are_restored(store, has_copies):
    store.options += ("--key-on-drives",) * has_copies
    stored = fill_with_secrets(store.start())
    s3 = store.client()
    files = [store.directory / name for name in ("cluster.key", "credentials.json")]
    intact = {file: file.read_bytes() for file in files}
    for file in files:
        flip_a_bit(file)
    assert contents(s3) == stored
    store.kill()
    if not has_copies:
        for file in reversed(files):
            assert re.search(f"{file} is .*restore it from a copy", startup_error(store))
            file.write_bytes(intact[file])
    store.start()
    assert {file: file.read_bytes() for file in files} == intact
    assert contents(store.client()) == stored
