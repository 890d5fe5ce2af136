"""A store on a full disk starts, reads and deletes, and writes again once there is space."""

import itertools
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from tests.functional.drive_checks import paused
from tests.support.health_oracle import check_health, check_recovery
from tests.support.small_disks import DISK_SIZE_BYTES, fill, run
from tests.support.store_process import StoreProcess, served
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

BUCKET = "full-disk"


@pytest.fixture
def disk(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path]:
    """A small dedicated filesystem. Mounting it requires root."""
    mount = tmp_path / "disk"
    mount.mkdir()
    if request.param == "tmpfs":
        mounted = run("mount", "-t", "tmpfs", "-o", f"size={DISK_SIZE_BYTES}", "tmpfs", str(mount))
    else:
        image = tmp_path / "image"
        image.touch()
        os.truncate(image, DISK_SIZE_BYTES)
        mounted = run("mkfs.ext4", "-q", "-m", "0", str(image)) and run(
            "mount", "-o", "loop", str(image), str(mount)
        )
    if not mounted:
        pytest.skip("a filesystem cannot be mounted here")
    try:
        yield mount
    finally:
        run("umount", "-l", str(mount))


@pytest.mark.parametrize(
    "disk",
    [pytest.param("ext4", marks=pytest.mark.soak), pytest.param("tmpfs", marks=pytest.mark.faults)],
    indirect=True,
)
def test_a_store_on_a_disk_without_a_free_byte_starts_reads_and_deletes(disk: Path) -> None:
    store = StoreProcess(
        disk / "data",
        options=("--workers", "1", "--drives", "3"),
        constants={"ops.keeper.gc.garbage.GRACE_SECONDS": 1.0},
    )
    small, large = os.urandom(2_000), os.urandom(3 << 20)
    try:
        store.start()
        s3 = store.client()
        s3.create_bucket(Bucket=BUCKET)
        for number in range(30):
            s3.put_object(Bucket=BUCKET, Key=f"small{number}", Body=small)
        for number in range(10):
            s3.put_object(Bucket=BUCKET, Key=f"large{number}", Body=large)
        s3.close()
        store.stop()
        others = fill(disk)
        for ending in (store.stop, store.kill):  # a clean stop, then SIGKILL
            store.start()
            s3 = store.client()
            assert s3.get_object(Bucket=BUCKET, Key="small1")["Body"].read() == small
            assert s3.get_object(Bucket=BUCKET, Key="large1")["Body"].read() == large
            assert s3.list_objects_v2(Bucket=BUCKET)["KeyCount"] == 40
            for body in (small, large):
                with pytest.raises(ClientError) as raised:
                    s3.put_object(Bucket=BUCKET, Key="more", Body=body)
                assert raised.value.response["ResponseMetadata"]["HTTPStatusCode"] == 503
                assert "The store is full" in str(raised.value)
            assert not check_health(store).writes_work
            s3.close()
            ending()
        store.start()
        s3 = store.client()
        before = os.statvfs(disk).f_bavail
        for number in range(2, 10):
            s3.delete_object(Bucket=BUCKET, Key=f"large{number}")
        left = [entry["Key"] for entry in s3.list_objects_v2(Bucket=BUCKET)["Contents"]]
        assert len([key for key in left if key.startswith("large")]) == 2
        # The keeper reclaims the space of deleted objects automatically.
        freed = 7 * len(large) // os.statvfs(disk).f_frsize
        eventually(lambda: os.statvfs(disk).f_bavail > before + freed, 90)
        others.unlink()

        def writes() -> bool:
            try:
                s3.put_object(Bucket=BUCKET, Key="more", Body=large)
            except ClientError:
                return False
            return True

        eventually(writes, 60)
        check_recovery(store)
        assert s3.get_object(Bucket=BUCKET, Key="more")["Body"].read() == large
        assert s3.get_object(Bucket=BUCKET, Key="small1")["Body"].read() == small
        s3.close()
    finally:
        store.kill()


@pytest.mark.faults
@pytest.mark.parametrize("disk", ["tmpfs"], indirect=True)
def test_the_delete_that_first_finds_the_disk_full_succeeds(disk: Path) -> None:
    with served(disk / "data", ("--workers", "1", "--drives", "3")) as store:
        s3, target = store.client(), {"Bucket": BUCKET, "Key": "k"}
        s3.create_bucket(Bucket=BUCKET)
        uploads = [s3.create_multipart_upload(**target)["UploadId"] for _ in range(20)]
        # A background write could release the reserve early, and `fill` would take that space too.
        with paused(store, "storage"):
            fill(disk)
        for upload in uploads:
            s3.abort_multipart_upload(**target, UploadId=upload)
        assert "Uploads" not in s3.list_multipart_uploads(Bucket=BUCKET)


@pytest.mark.soak
@pytest.mark.parametrize("disk", ["ext4", "tmpfs"], indirect=True)
def test_history_is_kept_on_a_full_disk_until_an_operator_shortens_it(disk: Path) -> None:
    store = StoreProcess(
        disk / "data",
        options=("--workers", "1", "--drives", "3"),
        constants={"ops.keeper.gc.garbage.GRACE_SECONDS": 1.0},
    )
    large = os.urandom(3 << 20)
    try:
        s3 = store.start().client()
        s3.create_bucket(Bucket=BUCKET)
        store.admin("bucket", "history", BUCKET, "--keep", "7d")
        for number in range(6):
            s3.put_object(Bucket=BUCKET, Key=f"large{number}", Body=large)
        snapshot = store.admin("bucket", "snapshot", "create", BUCKET, "then")["s3_bucket"]
        store.stop()
        fill(disk)
        s3 = store.start().client()
        for number in range(6):
            s3.delete_object(Bucket=BUCKET, Key=f"large{number}")

        def is_warned() -> bool:
            problems = store.admin("status")["health"]["problems"]
            return "history_fills_drives" in {problem["code"] for problem in problems}

        eventually(is_warned, 60)
        assert s3.get_object(Bucket=snapshot, Key="large0")["Body"].read() == large
        before = os.statvfs(disk)
        store.admin("bucket", "snapshot", "delete", BUCKET, "then")
        store.admin("bucket", "history", BUCKET, "--keep", "1s", "--yes")
        wanted = before.f_bavail + 5 * len(large) // before.f_frsize
        eventually(lambda: os.statvfs(disk).f_bavail > wanted, 90)
    finally:
        store.kill()


@pytest.mark.faults
@pytest.mark.parametrize("disk", ["tmpfs"], indirect=True)
def test_a_rewind_works_after_a_client_has_filled_the_metadata_disk(disk, tmp_path):
    (tmp_path / "drive").mkdir()
    with served(disk / "data", ("--workers", "1", "--drive", str(tmp_path / "drive"))) as store:
        s3, target = store.client(), {"Bucket": BUCKET, "Key": "k" * 1000}
        s3.create_bucket(Bucket=BUCKET)
        store.admin("bucket", "history", BUCKET, "--keep", "1d")
        s3.put_object(**target, Body=b"good")
        store.admin("bucket", "snapshot", "create", BUCKET, "good")
        s3.put_object(**target, Body=b"bad")
        with (disk / "others").open("wb") as others:
            os.posix_fallocate(others.fileno(), 0, shutil.disk_usage(disk).free - (44 << 20))

        def retag_forever():
            for count in itertools.count():
                tags = [{"Key": f"{n:0120}", "Value": f"{count:0250}"} for n in range(10)]
                s3.put_object_tagging(**target, Tagging={"TagSet": tags})

        with pytest.raises(ClientError, match="full"):
            retag_forever()
        store.admin("bucket", "rewind", BUCKET, "--to", "good")
        assert s3.get_object(**target)["Body"].read() == b"good"
