"""Writes objects to a store, and checks the state of its drives and of the objects' shards."""

import contextlib
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.support.bucket_contents import contents
from tests.support.health_oracle import check_health
from tests.support.local_cluster import descendants
from tests.support.signals import suspended
from tests.support.store_process import StoreProcess, processes_of
from tests.support.waiting import eventually

COPIED, IN_SEGMENTS, IN_FILES = SIZES = (100, 40_000, 2_500_000)
"""An object size for each way of storing data: as copies, as shards in segments, and in files."""
WAIT_SECONDS = 90
FAST_REOPEN = {"storage_node.drive.supervisor.REOPEN_SECONDS_MAX": 1.0}


@contextlib.contextmanager
def paused(store: StoreProcess, role: str) -> Iterator[None]:
    """Stop the store's process with this role, and its children, for the duration of the block."""
    (pid,) = processes_of(store, role)
    with suspended(pid, *descendants(pid)):
        yield


def put_objects(store: StoreProcess, prefix: str) -> dict[str, bytes]:
    """Write an object of each size in `SIZES` to the bucket "bucket", and return them by key."""
    s3 = store.client()
    if not s3.list_buckets()["Buckets"]:
        s3.create_bucket(Bucket="bucket")
    stored = {
        f"{prefix}/{size}": random.Random(f"{prefix}{size}").randbytes(size) for size in SIZES
    }
    for key, body in stored.items():
        s3.put_object(Bucket="bucket", Key=key, Body=body)
    return stored


def assert_contents(store: StoreProcess, stored: dict[str, bytes]) -> None:
    """Assert that the bucket holds exactly these objects. A failure names the keys that differ."""
    found = contents(store.client())
    wrong = [key for key in found | stored if found.get(key) != stored.get(key)]
    assert not wrong, f"missing, unexpected or changed objects: {wrong}"


def drive_status(store: StoreProcess, path: Path) -> dict[str, Any]:
    store.read(0)  # the store would block on a full output pipe
    drives: list[dict[str, Any]] = store.admin("status")["drives"]
    return next(drive for drive in drives if drive["path"] == str(path))


def await_drive_state(store: StoreProcess, path: Path, *states: str) -> None:
    eventually(
        lambda: drive_status(store, path)["state"] in states,
        WAIT_SECONDS,
        f"{path} does not become {states}",
    )


def await_problem(store: StoreProcess, code: str, *paths: Path) -> None:
    """Wait until status reports a problem that names at least these drives."""

    def is_reported() -> bool:
        return any(
            problem["code"] == code
            and {Path(drive["path"]) for drive in problem["drives"]}.issuperset(paths)
            for problem in store.admin("status")["health"]["problems"]
        )

    eventually(is_reported, WAIT_SECONDS, f"status does not report {code} for {paths}")


def locate(store: StoreProcess, key: str, bucket: str = "bucket") -> list[dict[str, Any]]:
    """Verify the shards of an object, and return its blobs."""
    blobs: list[dict[str, Any]] = store.admin("object", "locate", bucket, key)
    return blobs


def drives_holding(store: StoreProcess, key: str) -> list[Path]:
    """Return the drives that hold an intact shard of an object, in the order of the shards."""
    (blob,) = locate(store, key)
    return [Path(shard["path"]) for shard in blob["shards"] if shard["health"] == "whole"]


def shard_file(store: StoreProcess, key: str, index: int) -> Path:
    """Return the file of one shard of a large object."""
    (blob,) = locate(store, key)
    (path,) = Path(blob["shards"][index]["path"]).glob(f"files/*/{blob['blob']}.{index}")
    return path


def await_repaired(store: StoreProcess, bucket: str = "bucket") -> None:
    """Wait until the store is healthy, and then check that every object has all its shards."""

    def is_healthy() -> bool:
        store.read(0)
        status = store.admin("status")
        return bool(status["state"] == "ok" and status["repairs_pending"] == 0)

    def has_all_shards() -> bool:
        return all(
            blob["tolerance"] == 2
            for entry in store.client().list_objects_v2(Bucket=bucket)["Contents"]
            for blob in locate(store, entry["Key"], bucket)
        )

    eventually(is_healthy, WAIT_SECONDS, "the store does not become healthy")
    eventually(has_all_shards, WAIT_SECONDS, "an object lacks shards")
    check_health(store)
