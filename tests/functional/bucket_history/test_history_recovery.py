"""Data that only history retains survives lost drives and lost metadata, and is reclaimed."""

import shutil
from pathlib import Path
from typing import Any

import pytest

from ops.config.environment import CANARY_SECONDS
from ops.health.problems import KINDS, Code
from tests.functional.sample_objects import fill
from tests.support import warm_start
from tests.support.store_process import CLEAN_ENVIRONMENT, StoreProcess
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(600)]

FAST_COLLECTION = {
    "ops.keeper.gc.garbage.GRACE_SECONDS": 0.0,
    "ops.keeper.bucket_history.sequencer.PARTIAL_PAGE_WAIT_SECONDS": 0.0,
}


def contents(s3: Any, bucket: str) -> dict[str, bytes]:
    listed = s3.list_objects_v2(Bucket=bucket).get("Contents", ())
    return {
        item["Key"]: s3.get_object(Bucket=bucket, Key=item["Key"])["Body"].read() for item in listed
    }


def count_shards(store: StoreProcess) -> int:
    return sum(drive["shards"] for drive in store.admin("status")["drives"])


def rebuild(*arguments: str) -> None:
    done = warm_start.run(["admin", "rebuild", *arguments], CLEAN_ENVIRONMENT, 300)
    assert done.returncode == 0, done.stdout + done.stderr


def lose_drives(store: StoreProcess, *numbers: int) -> None:
    assert store.stop() == 0
    for number in numbers:
        shutil.rmtree(store.directory / f"drive{number}")


def await_repair(store: StoreProcess, *numbers: int, remaining: tuple[Code, ...] = ()) -> None:
    """Wait until repair has ended, and only the `remaining` problems keep the state from `ok`."""
    for number in numbers:
        (store.directory / f"drive{number}").mkdir(exist_ok=True)

    def is_repaired() -> bool:
        status = store.admin("status")
        codes = {one["code"] for one in status["health"]["problems"] if KINDS[one["code"]].effect}
        expected = ("degraded" if remaining else "ok", set(remaining), 0)
        return (status["state"], codes, status["repairs_pending"]) == expected

    eventually(is_repaired, 120)


def test_a_snapshot_survives_lost_drives_and_a_metadata_rebuild(tmp_path: Path) -> None:
    store = StoreProcess(
        tmp_path / "data", ("--workers", "1"), {CANARY_SECONDS: "0"}, constants=FAST_COLLECTION
    )
    try:
        s3 = store.start().client()
        fill(s3)
        before = contents(s3, "plain")
        store.admin("bucket", "history", "plain", "--keep", "1s")
        snapshot = store.admin("bucket", "snapshot", "create", "plain", "then")["s3_bucket"]
        ransom = b"encrypted by ransomware"
        for key in before:
            s3.put_object(Bucket="plain", Key=key, Body=ransom)
            s3.delete_object(Bucket="plain", Key=key)
        kept = [*before.values(), ransom]  # one key lost its tags, so its last state stays too

        def has_settled() -> bool:
            metrics = store.metrics()
            return (
                metrics["ostraka_history_expired_records_total"] == len(before) - 1
                and not metrics["ostraka_garbage_pending"]
            )

        eventually(has_settled, 60)
        retained = {"records": len(kept), "size_bytes": sum(map(len, kept)) - len(before["copy"])}
        eventually(lambda: store.admin("bucket", "show", "plain")["retained"] == retained, 60)
        shown = store.admin("bucket", "show", "plain")
        assert (shown["retained"], shown["held"]["size_bytes"]) == (retained, 0)
        assert store.admin("bucket", "list")[0]["retained"] == retained
        assert store.admin("account", "quota", "show", "root")["retained"] == retained
        assert "Largest: plain" in store.run_admin("status").output

        lose_drives(store, 1, 2)
        await_repair(store.start(), 1, 2)
        lose_drives(store, 3, 4)  # so every read needs the shards that were just rebuilt
        shutil.rmtree(store.directory / "metadata")
        rebuild("directory", str(store.directory), "--missing", "2")
        s3 = store.start().client()
        assert contents(s3, snapshot) == before
        await_repair(store, 3, 4, remaining=(Code.DELETION_HELD,))
        rebuild("confirm", "--dir", str(store.directory))
        await_repair(store)

        shards = count_shards(store)
        store.admin("bucket", "snapshot", "delete", "plain", "then")
        store.admin("bucket", "history", "plain", "--keep", "off", "--yes")
        eventually(lambda: not store.metrics()["ostraka_history_buckets"], 60)
        eventually(lambda: count_shards(store) <= shards - 3 * len(before), 60)
        s3.delete_bucket(Bucket="plain")
    finally:
        store.kill()
