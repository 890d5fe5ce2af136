"""A store whose metadata is damaged or older than its drives."""

import asyncio
import contextlib
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from ops.config.environment import SNAPSHOT_SECONDS
from placement.metastore.interface import Range
from storage_node.formats.metadata_mark import MARK_FILE_NAME, decode_marks
from tests.functional.damaged_store import status_of
from tests.support.store_metadata import metadata_of
from tests.support.store_process import StoreProcess, served_until_killed
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

RARE_SNAPSHOTS = {SNAPSHOT_SECONDS: str(366 * 86_400)}
"""With this setting, metadata changes reach the drives only on a clean stop."""


@pytest.fixture
def store(tmp_path: Path) -> Iterator[StoreProcess]:
    with served_until_killed(tmp_path / "data", environment=RARE_SNAPSHOTS) as running:
        yield running


async def current_revision(store: StoreProcess) -> int:
    async with metadata_of(store) as metastore:
        return (await metastore.range(Range(b"none"))).revision


def marked_revision(store: StoreProcess) -> int:
    """Return the newest revision of the metadata that a drive remembers."""
    files = store.directory.glob(f"drive*/{MARK_FILE_NAME}")
    return max(mark.revision for path in files for mark in decode_marks(path.read_bytes()))


def test_restoring_old_metadata_loses_nothing(store: StoreProcess) -> None:
    expected: dict[str, bytes] = {}

    def put(s3: Any, when: str, *keys: str) -> None:
        for key in keys:
            expected[key] = f"{key} {when}".encode() * 50
            s3.put_object(Bucket="bucket", Key=key, Body=expected[key])

    metadata, backup = store.directory / "metadata", store.directory / "backup"
    s3 = store.client()
    s3.create_bucket(Bucket="bucket")
    put(s3, "before", "a", "b", "c")
    store.stop()
    shutil.copytree(metadata, backup)
    put(store.start().client(), "since", "b", "d", "e")
    store.stop()  # the snapshot on the drives now includes these
    put(store.start().client(), "at last", "c", "e", "f")
    revision = asyncio.run(current_revision(store))
    eventually(lambda: marked_revision(store) >= revision, 60, "the drives are not marked")
    store.kill()
    shutil.rmtree(metadata)
    backup.rename(metadata)

    s3 = store.start().client()
    found = {key: s3.get_object(Bucket="bucket", Key=key)["Body"].read() for key in expected}
    assert found == expected
    assert store.metrics()["ostraka_rebuild_unconfirmed"] == 0  # the log has every change


def test_damaged_records_of_every_kind_lose_nothing(store: StoreProcess) -> None:
    s3 = store.client()
    for bucket in ("bucket", "other"):
        s3.create_bucket(Bucket=bucket)
        for number in range(3):
            s3.put_object(Bucket=bucket, Key=str(number), Body=b"x" * 5000)
    store.admin("account", "create", "alice")
    store.stop()
    flipped = set()
    with closing(sqlite3.connect(store.directory / "metadata" / "metadata.sqlite")) as metadata:
        for key, value in metadata.execute("SELECT key, value FROM kv ORDER BY key").fetchall():
            kind = key[:9] if key.startswith(b"m/") else key[:2]
            if value and kind not in flipped:
                flipped.add(kind)
                damaged = bytes([value[0] ^ 2]) + value[1:]
                metadata.execute("UPDATE kv SET value = ? WHERE key = ?", (damaged, key))
        metadata.commit()
    assert {
        b"a/",
        b"b/",
        b"k/",
        b"o/",
        b"w/",
        b"m/cluster",
        b"m/current",
        b"m/epoch/\x00",
    } <= flipped

    s3 = store.start().client()
    assert "the metadata is damaged" in store.output
    output = store.run_admin("status").output
    assert "The metadata was damaged or outdated, and was read from the drives" in output
    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["bucket", "other"]
    for bucket in ("bucket", "other"):
        for number in range(3):
            found = s3.get_object(Bucket=bucket, Key=str(number))["Body"].read()
            assert found == b"x" * 5000
        assert s3.list_objects_v2(Bucket=bucket)["KeyCount"] == 3
    assert store.metrics()["ostraka_metadata_records_damaged"] == 0


def flip(path: Path) -> None:
    """Damage the middle of a file."""
    with path.open("r+b") as file:
        file.seek(path.stat().st_size // 2)
        file.write(bytes(range(256)) * 64)


def destroy_database_and_identities(path: Path) -> None:
    """Destroy the database and damage every drive's identity file."""
    path.write_bytes(b"x" * 99_999)
    for identity in path.parents[1].glob("drive*/ostraka.drive"):
        identity.write_bytes(identity.read_bytes().replace(b"drive_id", b"drive_if"))


def delete_directory(path: Path) -> None:
    shutil.rmtree(path.parent)


def test_lost_or_damaged_metadata_is_read_from_the_drives(store: StoreProcess) -> None:
    s3 = store.client()
    s3.create_bucket(Bucket="bucket")
    for key in ("a", "b", "gone"):
        s3.put_object(Bucket="bucket", Key=key, Body=key.encode() * 999)
    s3.delete_object(Bucket="bucket", Key="gone")
    account = store.admin("account", "create", "alice")
    names = {path: path.read_bytes() for path in store.directory.glob("drive*/ostraka.drive")}
    for number, lose in enumerate((delete_directory, destroy_database_and_identities, flip)):
        store.stop()
        lose(store.directory / "metadata" / "metadata.sqlite")
        s3 = store.start().client()
        listed = s3.list_objects_v2(Bucket="bucket")["Contents"]
        assert [each["Key"] for each in listed] == [*map(str, range(number)), "a", "b"]
        assert s3.get_object(Bucket="bucket", Key="b")["Body"].read() == b"b" * 999
        alice = store.client(account["access_key"], account["secret_key"])
        assert alice.list_buckets()["Buckets"] == []
        s3.put_object(Bucket="bucket", Key=str(number), Body=b"later")
        assert {path: path.read_bytes() for path in names} == names


def test_running_store_repairs_its_metadata_automatically(tmp_path: Path) -> None:
    running = StoreProcess(tmp_path / "data", environment={SNAPSHOT_SECONDS: "2"})

    def snapshot_count() -> int:
        """Return the number of metadata snapshots started so far."""
        return int(status_of(running)["duties"]["snapshot"].get("number", 0))

    def uses(bucket: str) -> bool:
        try:
            running.client().create_bucket(Bucket=bucket)
        except ClientError:  # until the metadata is rebuilt
            return False
        return True

    try:
        running.start()
        # A second snapshot is written only if something changes after the first has begun.
        eventually(lambda: snapshot_count() > 0, 60)
        assert uses("before")
        eventually(lambda: snapshot_count() > 1, 60)
        for name in ("metadata.sqlite", "metadata.sqlite-wal"):
            path = running.directory / "metadata" / name
            with path.open("r+b") as file:
                for start in range(200, path.stat().st_size, 50):
                    file.seek(start)
                    file.write(b"x")
        eventually(lambda: "former_metadata" in status_of(running)["duties"]["repair"], 60)
        copies = snapshot_count()
        eventually(lambda: uses("since"), 60)
        eventually(
            lambda: snapshot_count() > copies, 60
        )  # snapshots pause while a rebuild is unconfirmed
        assert not running.metrics()["ostraka_rebuild_unconfirmed"]
        # Another worker may get this request, and may not have reconnected yet.
        s3 = running.client(retries={"total_max_attempts": 12, "mode": "standard"})
        assert [each["Name"] for each in s3.list_buckets()["Buckets"]] == ["before", "since"]
    finally:
        running.kill()


def test_store_is_recovered_from_its_drives_alone(tmp_path: Path) -> None:
    drives = [tmp_path / f"mount{number}" for number in range(4)]
    for drive in drives:
        drive.mkdir()
    options = tuple(word for drive in drives for word in ("--drive", str(drive)))
    store = StoreProcess(tmp_path / "data", (*options, "--key-on-drives"), RARE_SNAPSHOTS)
    try:
        s3 = store.start().client()
        s3.create_bucket(Bucket="bucket")
        s3.put_object(Bucket="bucket", Key="a", Body=b"a" * 999)
        credentials = store.credentials
        store.stop()
        shutil.rmtree(store.directory)
        # Restart with the drives in reverse order and without --key-on-drives.
        store.options = tuple(word for drive in drives[::-1] for word in ("--drive", str(drive)))
        s3 = store.start().client(*credentials)
        assert s3.get_object(Bucket="bucket", Key="a")["Body"].read() == b"a" * 999
        store.stop()
        key = (store.directory / "cluster.key").read_bytes()
        shutil.rmtree(store.directory)
        status, output = store.run_to_end()
        assert status == 1
        assert "directory is lost, including" in output
        assert "cluster.key" in output
        store.directory.mkdir()
        (store.directory / "cluster.key").write_bytes(key)
        s3 = store.start().client()  # root has new credentials
        assert s3.get_object(Bucket="bucket", Key="a")["Body"].read() == b"a" * 999
    finally:
        store.kill()


def test_store_starts_although_its_oldest_changes_are_damaged(store: StoreProcess) -> None:
    s3 = store.client()
    s3.create_bucket(Bucket="bucket")
    for number in range(30):
        s3.put_object(Bucket="bucket", Key=f"{number:0500}", Body=b"kept")
    store.stop()
    path = store.directory / "metadata" / "metadata.sqlite"
    with contextlib.closing(sqlite3.connect(path)) as database:
        offset, size = database.execute(
            "SELECT pgoffset, pgsize FROM dbstat"
            " WHERE name = 'changes' AND pagetype = 'leaf' ORDER BY path"
        ).fetchone()
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(b"x" * size)

    s3 = store.start().client()

    for number in range(30):
        assert s3.get_object(Bucket="bucket", Key=f"{number:0500}")["Body"].read() == b"kept"
