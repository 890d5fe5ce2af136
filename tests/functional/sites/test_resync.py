"""A standby that was offline, a primary that was restored, and damage at either site."""

import asyncio
import random
import shutil
import time
from pathlib import Path

import pytest

from gateway.metadata import keys
from gateway.metadata.sites.journal import ENTRIES, read_journal
from placement.metastore.interface import DeleteRange, Put, Txn
from tests.functional.bucket_history.generator.stores import read_records
from tests.support.admin_callers import create_user_key
from tests.support.site_pair import SitePair, outcome, read_kept, two_sites
from tests.support.small_disks import DISK_SIZE_BYTES, fill, run
from tests.support.store_metadata import metadata_of
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually

LARGE = random.Random(1).randbytes(600_000)


async def forget_revisions(store: StoreProcess) -> None:
    """Wait until the journal has all changes so far, and then compact them."""
    async with metadata_of(store) as metastore, asyncio.timeout(30):
        present = (await read_journal(metastore)).present
        await metastore.txn(Txn((), (Put(keys.USAGE_WATCH_MARK, b""),)))
        while (head := (await read_journal(metastore)).head) and head.end <= present:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        await metastore.compact(present + 1)


def flip_bytes_of_large_shards(store: StoreProcess) -> None:
    files = [each for each in store.directory.rglob("*") if each.is_file()]
    shards = [f for f in files if f.stat().st_size < 1 << 20 and LARGE[:64] in f.read_bytes()]
    assert shards
    for shard in shards:
        shard.write_bytes(shard.read_bytes().replace(LARGE[:64], bytes(64)))


@pytest.mark.parametrize("journal_bytes", [1 << 20, 0])
def test_a_standby_that_was_away_copies_only_the_difference(
    tmp_path: Path, journal_bytes: int
) -> None:
    constants = {
        "ops.keeper.sites.journal_writer.SIZE_BYTES_MAX": float(journal_bytes),
        "ops.keeper.sites.journal_writer.KEYS_PER_ENTRY": 2,
    }
    with two_sites(tmp_path, constants) as sites:
        s3 = sites.first.client()
        s3.create_bucket(Bucket="data")
        for number in range(20):
            s3.put_object(Bucket="data", Key=f"{number}", Body=b"old")
        sites.connect()
        sites.catch_up()
        sites.second.kill()
        for number in range(15, 25):
            s3.put_object(Bucket="data", Key=f"{number}", Body=b"new")
        s3.delete_object(Bucket="data", Key="0")
        asyncio.run(forget_revisions(sites.first))
        eventually(lambda: bool(read_records(sites.first, ENTRIES)) == bool(journal_bytes), 30)
        sites.second.start()
        status = sites.catch_up()
        sites.assert_equal()
        assert (status["copied"], status["kept_bucket"]) == (30, "")
        sites.second.read(0)
        assert ("comparing all records" in sites.second.output) == (not journal_bytes)
        eventually(lambda: not read_records(sites.first, ENTRIES), 30)


def test_a_restored_primary_does_not_destroy_newer_copies(tmp_path: Path) -> None:
    with two_sites(tmp_path) as sites:
        first, s3 = sites.first, sites.first.client()
        s3.create_bucket(Bucket="data")
        sites.connect()
        revoked = first.admin("account", "create", "tenant")["access_key"]
        first.stop()
        shutil.copytree(first.directory, tmp_path / "backup", ignore=shutil.ignore_patterns("run"))
        first.start().client().put_object(Bucket="data", Key="newer", Body=b"only copy")
        first.admin("account", "delete", "tenant")
        sites.catch_up()
        first.kill()
        shutil.rmtree(first.directory)
        (tmp_path / "backup").rename(first.directory)
        with sites.partitioned():
            s3 = first.start().client()
            for number in range(100):  # the revisions pass the standby's position
                s3.put_object(Bucket="data", Key=f"{number // 20}", Body=b"x")
        sites.catch_up()
        sites.assert_equal()
        kept = read_kept(sites.second)
        assert kept.pop(f".settings/k/{revoked}.json")
        assert kept == {"data/newer": b"only copy"}


def test_the_comparison_finds_what_the_journal_cannot(tmp_path: Path) -> None:
    async def lose_record(store: StoreProcess, key: bytes) -> None:
        async with metadata_of(store) as metastore:
            await metastore.txn(Txn((), (DeleteRange(key),)))

    with two_sites(tmp_path) as sites:
        s3 = sites.first.client()
        s3.create_bucket(Bucket="data", ObjectLockEnabledForBucket=True)
        s3.put_object(Bucket="data", Key="a-missing", Body=b"x")
        s3.put_object(Bucket="data", Key="damaged", Body=LARGE)
        lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": "2099-01-01"}
        s3.put_object(Bucket="data", Key="locked", Body=b"locked", **lock)
        sites.connect()
        sites.await_status(sites.second, lambda site: site["last_comparison"])
        missing, _, locked = read_records(sites.second, keys.OBJECTS)
        asyncio.run(lose_record(sites.second, missing))
        asyncio.run(lose_record(sites.first, locked))
        flip_bytes_of_large_shards(sites.second)
        found = sites.second.admin("site", "compare")
        assert (found["different"], found["unreadable"]) == (1, 1)
        sites.assert_equal()
        assert read_kept(sites.second) == {"data/locked": b"locked"}


def test_an_unreadable_object_stops_the_reported_time_but_no_other_key(tmp_path: Path) -> None:
    with two_sites(tmp_path) as pair:
        sites = SitePair(pair.second, pair.first, pair.to_second, pair.to_first)  # without parity
        s3 = sites.first.client()
        s3.create_bucket(Bucket="data")
        s3.put_object(Bucket="data", Key="lost", Body=LARGE)
        flip_bytes_of_large_shards(sites.first)
        sites.connect()
        s3.put_object(Bucket="data", Key="later", Body=b"x")
        status = sites.await_status(sites.first, lambda site: site["failed"] and site["copied"])
        assert (status["phase"], status["complete_ms"]) == ("first-copy", None)
        assert status["failure"].startswith("data/lost: the primary cannot read it")
        assert sites.second.admin("bucket", "history", "data")["keep_seconds"]
        assert "not finished" in sites.second.refused("site", "promote", "--force", "--yes")
        s3.delete_object(Bucket="data", Key="lost")
        sites.catch_up()
        sites.assert_equal()


def test_pairing_needs_consent_to_replace_anything(tmp_path: Path) -> None:
    with two_sites(tmp_path) as sites:
        first, second, address = sites.first, sites.second, ("--address", sites.to_second.url)
        for store in (first, second):
            store.client().create_bucket(Bucket="data")
            store.client().put_object(Bucket="data", Key="k", Body=store.directory.name.encode())
        token = first.admin("site", "invite", "--address", sites.to_first.url)["token"]
        assert "not valid" in second.refused("site", "join", token[:-9], *address)
        assert "--replace" in second.refused("site", "join", token, *address)
        used = sites.connect("--replace")
        assert "used or expired" in second.refused("site", "join", used, *address, "--replace")
        assert "--replace" in first.refused("site", "invite", "--address", sites.to_first.url)
        sites.catch_up()
        assert read_kept(second)["data/k"] == b"second"
        sites.connect("--replace")  # a new secret
        assert sites.catch_up()["copied"] == 1
        sites.assert_equal()


def test_a_full_standby_stops_its_time_but_still_revokes_access(tmp_path: Path) -> None:
    (disk := tmp_path / "second").mkdir()
    if not run("mount", "-t", "tmpfs", "-o", f"size={DISK_SIZE_BYTES}", "tmpfs", str(disk)):
        pytest.skip("a filesystem cannot be mounted here")
    try:
        with two_sites(tmp_path) as sites:
            s3 = sites.first.client()
            s3.create_bucket(Bucket="data")
            sites.first.admin("user", "create", "app")
            key = create_user_key(sites.first, "app")
            sites.connect()
            sites.catch_up()
            others, there = fill(disk), sites.second.client(*key)
            for number in range(10):
                s3.put_object(Bucket="data", Key=f"{number}", Body=LARGE)
            written_ms = time.time() * 1000
            sites.await_status(sites.second, lambda site: site["failed"])
            sites.first.admin("access-key", "disable", key[0], "--user", "app")
            eventually(lambda: outcome(there.list_buckets) == "InvalidAccessKeyId", 30)
            assert sites.second.admin("site", "status")["complete_ms"] < written_ms
            others.unlink()
            sites.catch_up()
            sites.assert_equal()
    finally:
        run("umount", "-l", str(disk))
