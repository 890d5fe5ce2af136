"""One drive of a running store returns errors, hangs, is busy, is unmounted or is full."""

import errno
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.functional.drive_checks import (
    FAST_REOPEN,
    IN_FILES,
    WAIT_SECONDS,
    assert_contents,
    await_drive_state,
    await_problem,
    await_repaired,
    drive_status,
    drives_holding,
    paused,
    put_objects,
    shard_file,
)
from tests.functional.faulty_disk import DELAY, HANG, OBSERVE, FaultyDisk
from tests.support import small_disks
from tests.support.health_oracle import check_health, taken_away
from tests.support.mounted_stores import new_store
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

LARGE = f"before/{IN_FILES}"


@pytest.fixture
def disk(tmp_path: Path) -> FaultyDisk:
    return FaultyDisk(tmp_path)


@pytest.fixture
def store(disk: FaultyDisk, tmp_path: Path) -> Iterator[StoreProcess]:
    """A store with the drives d1 to d6 on the faulty disk, not yet started."""
    made, _ = new_store(tmp_path, 6)
    made.environment |= disk.environment
    made.constants = FAST_REOPEN | {
        "ops.keeper.gc.garbage.GRACE_SECONDS": 1.0,
        "storage_node.drive.space.SPACE_PROBE_SECONDS": 1.0,
    }
    yield made
    made.kill()


@pytest.fixture
def filesystem(tmp_path: Path) -> Iterator[Path]:
    """A small filesystem, which the test may also mount at d1."""
    path = tmp_path / "filesystem"
    path.mkdir()
    if not small_disks.run("mount", "-t", "tmpfs", "-o", "size=256m", "tmpfs", str(path)):
        pytest.skip("a filesystem cannot be mounted here")
    yield path
    for mount_point in (tmp_path / "d1", path):
        small_disks.run("umount", "--lazy", str(mount_point))


def mount(filesystem: Path, drive: Path) -> None:
    subprocess.run(["mount", "--bind", filesystem, drive], check=True)


def unmount(drive: Path) -> None:
    subprocess.run(["umount", "--lazy", drive], check=True)


def test_a_drive_that_returns_errors_fails_no_request_and_is_repaired(
    store: StoreProcess, disk: FaultyDisk
) -> None:
    stored = put_objects(store.start(), "before")
    drive = drives_holding(store, LARGE)[0]
    with disk.rule("read write flush", errno.EIO, drive / "*"):
        assert_contents(store, stored)
        stored |= put_objects(store, "during")
        await_problem(store, "drive_offline", drive)
        assert drive not in drives_holding(store, f"during/{IN_FILES}")
        assert_contents(store, stored)
        assert check_health(store).state == "degraded"
    await_repaired(store)
    assert_contents(store, stored)


def test_an_unreadable_sector_is_repaired_and_its_drive_stays_in_use(
    store: StoreProcess, disk: FaultyDisk
) -> None:
    stored = put_objects(store.start(), "before")
    path = shard_file(store, LARGE, 0)

    def is_repaired_after_reads() -> bool:
        """A read may skip the shard, if its drive has recently been slow."""
        assert_contents(store, stored)
        return store.metrics()["ostraka_repairs_total"] > 0

    with disk.rule("read", errno.EIO, path):
        eventually(is_repaired_after_reads, WAIT_SECONDS)
    await_repaired(store)
    assert "has failed" not in store.output
    assert_contents(store, stored)


@pytest.mark.parametrize("processes", ["1", "6"])
def test_a_drive_that_hangs_is_not_used_until_it_responds(
    store: StoreProcess, disk: FaultyDisk, tmp_path: Path, processes: str
) -> None:
    """With a process for each drive, no group of flushes has a second drive to compare with."""
    store.environment |= {"OSTRAKA_NODE_PROCESSES": processes}
    stored, drive = put_objects(store.start(), "before"), tmp_path / "d1"
    with disk.rule("flush", HANG, drive / "*"):
        stored |= put_objects(store, "waiting")
        await_problem(store, "drive_offline", drive)
        # Later writes cannot wait for the drive, because nothing is sent to it.
        with disk.rule("write", OBSERVE, drive / "segments" / "*"):
            stored |= put_objects(store, "later")
        assert [event for event in disk.events() if event.name == "write"] == []
        assert drive_status(store, drive)["state"] == "failed"
        assert_contents(store, stored)
    await_repaired(store)


def test_a_drive_that_is_busy_with_reads_stays_in_use(
    store: StoreProcess, disk: FaultyDisk
) -> None:
    stored = put_objects(store.start(), "before")
    drive, s3 = drives_holding(store, LARGE)[0], store.client()

    def read_large() -> bool:
        return bool(s3.get_object(Bucket="bucket", Key=LARGE)["Body"].read() == stored[LARGE])

    with disk.rule("read", DELAY, drive / "files" / "*"), ThreadPoolExecutor(8) as readers:
        eventually(lambda: read_large() and disk.count_faults() > 0, WAIT_SECONDS)
        reads = [readers.submit(read_large) for _ in range(24)]
        put_objects(store, "during")
        assert all(read.result() for read in reads)
        assert drive_status(store, drive)["state"] == "up"
    assert drive in drives_holding(store, f"during/{IN_FILES}")
    assert "has failed" not in store.output


def test_an_unmounted_drive_is_left_alone_and_used_again_once_it_is_mounted(
    filesystem: Path, store: StoreProcess, tmp_path: Path
) -> None:
    drive = tmp_path / "d1"
    mount(filesystem, drive)
    stored = put_objects(store.start(), "before")
    (shard,) = drive.glob("files/*/*")
    inode = shard.stat().st_ino
    for moment in ("running", "stopped"):
        if moment == "stopped":
            assert store.stop() == 0
        unmount(drive)
        if moment == "stopped":
            store.start()
        stored |= put_objects(store, moment)
        await_problem(store, "drive_unmounted", drive)
        assert_contents(store, stored)
        assert list(drive.iterdir()) == []
        mount(filesystem, drive)
        await_repaired(store)
        assert drive in drives_holding(store, f"{moment}/{IN_FILES}")
        assert shard.stat().st_ino == inode, "a shard that the drive had kept was rebuilt"


@pytest.mark.parametrize("limit", ["space", "quota"])
def test_a_full_drive_takes_no_shards_but_serves_reads_and_deletes(
    filesystem: Path, store: StoreProcess, disk: FaultyDisk, tmp_path: Path, limit: str
) -> None:
    drive = tmp_path / "d1"
    mount(filesystem, drive)
    stored = put_objects(store.start(), "before")
    (shard,) = drive.glob("files/*/*")
    with disk.rule("write", errno.EDQUOT if limit == "quota" else OBSERVE, drive / "tmp" / "*"):
        if limit == "space":
            with paused(store, "storage"):  # otherwise the file could take the released reserve
                small_disks.fill(filesystem)
            await_drive_state(store, drive, "full")  # only a write shows an exhausted quota
        stored |= put_objects(store, "during")
        await_drive_state(store, drive, "full")
        await_problem(store, "drives_full", drive)
        assert drive not in drives_holding(store, f"during/{IN_FILES}")
        assert_contents(store, stored)
        s3 = store.client()
        with taken_away([tmp_path / "d2", tmp_path / "d3"]):
            for away in ("d2", "d3"):
                await_drive_state(store, tmp_path / away, "missing", "failed")
            assert s3.get_object(Bucket="bucket", Key=LARGE)["Body"].read() == stored[LARGE]
        s3.delete_object(Bucket="bucket", Key=LARGE)
        eventually(lambda: not shard.exists(), WAIT_SECONDS, "the deleted shard stays")
        assert drive_status(store, drive)["state"] == "full"
