"""The store finds and repairs damage to a drive's own files, to shard owners and to the metadata."""

import asyncio
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
import pytest
from botocore.exceptions import BotoCoreError, ClientError

from gateway.metadata import keys
from placement.metastore.interface import Put, Range, Txn, prefix_end
from storage_node.formats.shard import (
    ShardFooter,
    decode_envelope,
    decode_footer,
    encode_envelope,
    encode_footer,
)
from storage_node.interface import IDENTITY_REPAIRED, INDEX_REBUILT
from tests.functional.conftest import error_of
from tests.functional.damaged_store import FAST_SWEEP, status_of
from tests.functional.drive_checks import (
    FAST_REOPEN,
    IN_FILES,
    SIZES,
    WAIT_SECONDS,
    assert_contents,
    await_drive_state,
    await_problem,
    await_repaired,
    drive_status,
    paused,
    put_objects,
    shard_file,
)
from tests.functional.stored_files import zero_fill
from tests.support.mounted_stores import new_store
from tests.support.store_metadata import metadata_of
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

LARGE = f"before/{IN_FILES}"
LEAF_PAGE_TYPE = 10
"""The first byte of an SQLite page that holds the rows of a table without row ids."""


@pytest.fixture
def store(tmp_path: Path) -> Iterator[StoreProcess]:
    """A store with the drives d1 to d6 and frequent checks, not yet started."""
    made, _ = new_store(tmp_path, 6)
    made.constants = FAST_REOPEN | {
        "ops.keeper.repair.scan_job.RETRY_SECONDS": 1.0,
        "storage_node.drive.supervisor.IDENTITY_CHECK_SECONDS": 1.0,
        "placement.metastore.sqlite.check.VERIFICATION_TTL_SECONDS": 1.0,
        "ops.keeper.repair.tolerance_counts.RECOUNT_INTERVAL_SECONDS": 1.0,
    }
    yield made
    made.kill()


def files_under(folder: Path) -> dict[Path, tuple[int, int]]:
    """Return the size and modification time of everything in a directory."""
    return {path: (path.stat().st_size, path.stat().st_mtime_ns) for path in folder.rglob("*")}


def footer_of(path: Path) -> ShardFooter:
    data = path.read_bytes()
    footer = decode_footer(data, len(data))
    assert footer is not None
    return footer


def test_a_shard_that_names_another_owner_is_rewritten(store: StoreProcess) -> None:
    stored = put_objects(store.start(), "before")
    path = shard_file(store, LARGE, 1)
    assert store.stop() == 0
    footer = footer_of(path)
    right = decode_envelope(footer.envelope)
    wrong = msgspec.structs.replace(right, owner_key=right.owner_key.replace(b"before", b"nobody"))
    with path.open("r+b") as file:
        file.seek(footer.body_length)
        file.write(encode_footer(footer.shard, encode_envelope(wrong), footer.body_length))
    assert decode_envelope(footer_of(path).envelope).owner_key != right.owner_key

    store.constants |= FAST_SWEEP
    store.start()
    eventually(lambda: status_of(store)["duties"]["sweep"]["corrected"] == 1, WAIT_SECONDS)
    assert decode_envelope(footer_of(path).envelope).owner_key == right.owner_key
    assert len(list(path.parents[3].glob(f"d?/files/*/{path.stem}.*"))) == 6
    assert_contents(store, stored)
    await_repaired(store)


def test_a_damaged_or_missing_identity_file_is_rewritten(
    store: StoreProcess, tmp_path: Path
) -> None:
    stored = put_objects(store.start(), "before")
    drives = [tmp_path / name for name in ("d1", "d2")]
    damaged, missing = (drive / "ostraka.drive" for drive in drives)
    identities = {path: path.read_bytes() for path in (damaged, missing)}
    for moment in ("running", "stopped"):
        if moment == "stopped":
            assert store.stop() == 0
        zero_fill(damaged)
        missing.unlink()
        if moment == "stopped":
            store.start()
        assert_contents(store, stored)
        eventually(
            lambda: all(IDENTITY_REPAIRED in drive_status(store, d)["mended"] for d in drives),
            WAIT_SECONDS,
        )
        await_repaired(store)
        assert {path: path.read_bytes() for path in identities} == identities

    # Without segments, nothing identifies the drive.
    assert store.stop() == 0
    zero_fill(damaged)
    shutil.rmtree(drives[0] / "segments")
    await_drive_state(store.start(), drives[0], "failed")
    assert not any(damaged.read_bytes())
    assert_contents(store, stored | put_objects(store, "after"))


def test_a_damaged_or_missing_index_is_rebuilt_from_the_shards(
    store: StoreProcess, tmp_path: Path
) -> None:
    stored = put_objects(store.start(), "before")
    assert store.stop() == 0
    # With more than m such drives, the objects cannot be repaired from the other drives.
    drives = [tmp_path / name for name in ("d1", "d2", "d3", "d4")]
    for drive in drives[:2]:
        zero_fill(drive / "index.sqlite")
    for drive in drives[2:]:
        (drive / "index.sqlite").unlink()
    await_repaired(store.start())
    assert_contents(store, stored)
    assert [drive_status(store, drive)["mended"] for drive in drives] == [INDEX_REBUILT] * 4
    assert store.stop() == 0
    store.start()
    assert [drive_status(store, drive)["mended"] for drive in drives] == [""] * 4


def test_unrelated_files_and_a_drive_of_another_store_are_left_untouched(
    store: StoreProcess, tmp_path: Path
) -> None:
    (tmp_path / "other").mkdir()
    other, other_drives = new_store(tmp_path / "other", 2)
    try:
        assert other.start().stop() == 0
    finally:
        other.kill()
    stored = put_objects(store.start(), "before")
    assert store.stop() == 0
    unrelated, foreign = drives = [tmp_path / "d1", tmp_path / "d2"]
    for drive in drives:
        shutil.rmtree(drive)
    unrelated.mkdir()
    (unrelated / "notes.txt").write_text("not a shard")
    other_drives[1].rename(foreign)
    before = [files_under(drive) for drive in drives]

    store.start()
    assert_contents(store, stored | put_objects(store, "after"))
    for drive in drives:
        assert f"drive {drive} " in store.output.partition("ready http")[0]
        await_problem(store, "drive_offline", drive)
    assert store.stop() == 0
    assert [files_under(drive) for drive in drives] == before


def flip_row_count(database: Path, key_part: bytes) -> None:
    """Flip a bit in the row count of the page that holds a key. The rows keep valid checksums."""
    data = database.read_bytes()
    size = int.from_bytes(data[16:18])
    for start in range(size, len(data), size):
        page = data[start : start + size]
        count = int.from_bytes(page[3:5]) if page[0] == LEAF_PAGE_TYPE else 0
        rows = [int.from_bytes(page[8 + 2 * row : 10 + 2 * row]) for row in range(count)]
        if any(key_part in page[row : row + 40] for row in rows):
            with database.open("r+b") as file:
                file.seek(start + 3)
                file.write((count & (count - 1)).to_bytes(2))
            return
    raise AssertionError(f"no page holds {key_part!r}")


def test_rows_hidden_by_a_flipped_bit_are_recovered_from_the_drives(store: StoreProcess) -> None:
    stored = put_objects(store.start(), "before")
    s3 = store.client()
    for number in range(100):
        key = f"row/{number:03}/{'x' * 100}"
        stored[key] = key.encode()
        s3.put_object(Bucket="bucket", Key=key, Body=stored[key])
    assert store.stop() == 0  # moves all rows from SQLite's log into the database file
    store.start()
    # The page is in the middle of these keys, so the store has no reason to rewrite it.
    flip_row_count(store.directory / "metadata" / "metadata.sqlite", b"row/050/")

    # No client reads the page, so only the periodic scan can find the damage.
    eventually(lambda: "former_metadata" in status_of(store)["duties"]["repair"], WAIT_SECONDS)

    def is_served() -> bool:
        try:
            assert_contents(store, stored)
        except ClientError, BotoCoreError:
            return False
        return True

    eventually(is_served, WAIT_SECONDS)
    assert "was read from the drives" in store.run_admin("status").output


def rewrite_record(store: StoreProcess, key: str, change: Callable[[bytes], bytes]) -> None:
    """Commit a changed record of an object, so that the checksum of its row is valid."""

    async def rewrite() -> None:
        async with metadata_of(store) as metastore:
            found = await metastore.range(Range(keys.OBJECTS, prefix_end(keys.OBJECTS)))
            (kv,) = [kv for kv in found.kvs if keys.s3_key_of_record_key(kv.key) == key.encode()]
            await metastore.txn(Txn((), (Put(kv.key, change(kv.value)),)))

    asyncio.run(rewrite())


def test_a_damaged_record_is_repaired_from_the_drives_or_reported(store: StoreProcess) -> None:
    stored = put_objects(store.start(), "before")
    s3 = store.client()
    intact, destroyed, truncated = (f"before/{size}" for size in SIZES)
    with paused(store, "keeper"):  # otherwise it could repair the record before it is read
        rewrite_record(store, truncated, lambda value: value[:-1])
        # Only the owner is left, which the access check needs. Nothing identifies the shards.
        rewrite_record(store, destroyed, lambda value: value[:20])
        for key in (truncated, destroyed):
            assert error_of(s3.get_object, Bucket="bucket", Key=key) == ("InternalError", 500)
        listed = {
            entry["Key"]: (entry["Size"], entry["LastModified"].year > 1970)
            for entry in s3.list_objects_v2(Bucket="bucket")["Contents"]
        }
        assert listed == {intact: (SIZES[0], True), destroyed: (0, False), truncated: (0, False)}

    await_problem(store, "records_damaged")
    assert s3.get_object(Bucket="bucket", Key=truncated)["Body"].read() == stored[truncated]
    assert destroyed in store.run_admin("status").output
    s3.put_object(Bucket="bucket", Key=destroyed, Body=stored[destroyed])
    await_repaired(store)
    assert_contents(store, stored)
