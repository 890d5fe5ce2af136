"""Shards are deleted once no record and no download needs them, and not before."""

import asyncio
import os
import signal
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from gateway.metadata import keys
from ops.config.environment import CANARY_SECONDS, HUNG_SECONDS
from placement.metastore.interface import Range, prefix_end
from storage_node.formats.layout import FILES
from tests.functional.conftest import error_of
from tests.functional.sample_objects import MIB
from tests.support.signals import suspend
from tests.support.store_metadata import metadata_of
from tests.support.store_process import StoreProcess, processes_of, served
from tests.support.stored_shards import shard_keys
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

OPTIONS = ("--workers", "1", "--drives", "3")
SHARDS_PER_BLOB = 3
ENVIRONMENT = {CANARY_SECONDS: "0", HUNG_SECONDS: "600"}
"""The canary would add blobs, and a keeper that a test has paused must not be replaced."""
FAST_COLLECTION = {
    "ops.keeper.gc.garbage.GRACE_SECONDS": 0.0,
    "ops.keeper.gc.garbage_counts.COUNT_INTERVAL_SECONDS": 0.2,
    "gateway.metadata.objects.read_leases.REGISTER_AFTER_SECONDS": 0.0,
    "gateway.metadata.objects.read_leases.UPDATE_INTERVAL_SECONDS": 0.1,
}
BACKLOG_MAX = 6
SIZES = (40_000, 2 * MIB)
"""Shards in segments, and shards in files."""


@pytest.fixture
def store(directory: Path):
    with served(directory, OPTIONS, ENVIRONMENT, FAST_COLLECTION) as running:
        running.client().create_bucket(Bucket="pots")
        yield running


def await_blobs(store: StoreProcess, count: int) -> list[bytes]:
    """Wait until the drives hold exactly this many blobs, and return the keys of their shards."""

    def has_settled() -> bool:
        is_collected = not store.metrics()["ostraka_garbage_pending"]
        return is_collected and len(shard_keys(store)) == count * SHARDS_PER_BLOB

    eventually(has_settled, 60, f"the drives do not hold {count} blobs")
    return shard_keys(store)


def read(s3: Any, key: str) -> bytes:
    return bytes(s3.get_object(Bucket="pots", Key=key)["Body"].read())


def upload_parts(s3: Any, key: str, bodies: list[bytes]) -> tuple[dict[str, str], dict[str, Any]]:
    """Start a multipart upload, and return the arguments that name it and its list of parts."""
    upload = {"Bucket": "pots", "Key": key}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    parts = [
        {"PartNumber": n, "ETag": s3.upload_part(**upload, PartNumber=n, Body=body)["ETag"]}
        for n, body in enumerate(bodies, 1)
    ]
    return upload, {"Parts": parts}


def test_copies_and_renames_share_a_blob_until_its_last_record_is_deleted(store) -> None:
    s3, bodies = store.client(), {size: os.urandom(size) for size in SIZES}
    for size, body in bodies.items():
        s3.put_object(Bucket="pots", Key=f"first-{size}", Body=body)
    shards = await_blobs(store, len(SIZES))
    for size in SIZES:
        s3.copy_object(Bucket="pots", Key=f"copy-{size}", CopySource=f"pots/first-{size}")
        s3.rename_object(Bucket="pots", Key=f"renamed-{size}", RenameSource=f"copy-{size}")
        s3.put_object(Bucket="pots", Key=f"first-{size}", Body=b"replaced" * 5000)
    assert set(shards) < set(await_blobs(store, 2 * len(SIZES)))
    for size in SIZES:
        s3.delete_object(Bucket="pots", Key=f"first-{size}")
    assert await_blobs(store, len(SIZES)) == shards
    for size, body in bodies.items():
        assert read(s3, f"renamed-{size}") == body
        s3.delete_object(Bucket="pots", Key=f"renamed-{size}")
    await_blobs(store, 0)


def test_overwrites_deletes_and_aborted_uploads_free_their_space_despite_a_kill(store) -> None:
    s3 = store.client()
    s3.put_object(Bucket="pots", Key="kept", Body=b"kept" * 10_000)
    kept = await_blobs(store, 1)
    (keeper,) = processes_of(store, "keeper")
    suspend(keeper)
    for size in (100, *SIZES):
        s3.put_object(Bucket="pots", Key="overwritten", Body=os.urandom(size))
    s3.delete_object(Bucket="pots", Key="overwritten")
    aborted, _ = upload_parts(s3, "aborted", [os.urandom(size) for size in SIZES])
    s3.abort_multipart_upload(**aborted)
    completed, parts = upload_parts(s3, "completed", [os.urandom(size) for size in SIZES])
    s3.complete_multipart_upload(**completed, MultipartUpload={"Parts": parts["Parts"][:1]})
    s3.delete_object(Bucket="pots", Key="completed")
    assert shard_files(store)
    store.kill()  # only the transactions themselves can have queued the garbage
    assert await_blobs(store.start(), 1) == kept
    eventually(lambda: not shard_files(store), 60)
    assert read(store.client(), "kept") == b"kept" * 10_000


def shard_files(store: StoreProcess) -> list[str]:
    return [
        name
        for folder in store.directory.glob(f"drive*/{FILES}")
        for _, _, names in os.walk(folder)
        for name in names
    ]


def count_protected_reads(store: StoreProcess) -> int:
    async def count() -> int:
        async with metadata_of(store) as metastore:
            found = await metastore.range(Range(keys.LONG_READS, prefix_end(keys.LONG_READS)))
            return len(found.kvs)

    return asyncio.run(count())


def test_downloads_continue_with_the_old_data_after_an_overwrite_and_a_delete(store) -> None:
    # The last parts are beyond all socket buffers, so their files are opened after the change.
    s3, bodies = store.client(), [os.urandom(5 * MIB) for _ in range(5)]
    whole = b"".join(bodies)
    for key in ("overwritten", "deleted"):
        upload, parts = upload_parts(s3, key, bodies)
        s3.complete_multipart_upload(**upload, MultipartUpload=parts)
    s3.put_object(Bucket="pots", Key="unread", Body=os.urandom(SIZES[0]))
    old = set(await_blobs(store, 2 * len(bodies) + 1))
    downloads = [s3.get_object(Bucket="pots", Key=k)["Body"] for k in ("overwritten", "deleted")]
    eventually(lambda: count_protected_reads(store) == 2, 60)
    s3.put_object(Bucket="pots", Key="overwritten", Body=b"new" * 20_000)
    for key in ("deleted", "unread"):
        s3.delete_object(Bucket="pots", Key=key)
    eventually(lambda: len(old - set(shard_keys(store))) == SHARDS_PER_BLOB, 60)
    eventually(lambda: store.metrics()["ostraka_garbage_read_bytes"] == 2 * len(whole), 60)
    assert read(s3, "overwritten") == b"new" * 20_000
    for download in downloads:
        is_old_data = download.read() == whole
        assert is_old_data
    assert old.isdisjoint(await_blobs(store, 1))


def test_a_garbage_backlog_slows_and_then_rejects_only_overwrites_and_deletes(directory) -> None:
    def overwrite() -> bool:
        try:
            s3.put_object(Bucket="pots", Key="key", Body=b"again")
        except ClientError as error:
            if error.response["Error"]["Code"] != "SlowDown":
                raise
            return False
        return True

    limits = {
        "gateway.domain.storage.garbage_backlog.ENTRIES_BEFORE_SLOWDOWN": BACKLOG_MAX // 2,
        "gateway.domain.storage.garbage_backlog.ENTRIES_MAX": BACKLOG_MAX,
        "gateway.domain.storage.garbage_backlog.DELAY_SECONDS_MAX": 0.1,
    }
    with served(directory, OPTIONS, ENVIRONMENT, FAST_COLLECTION | limits) as store:
        s3 = store.client()
        s3.create_bucket(Bucket="pots")
        s3.put_object(Bucket="pots", Key="key", Body=b"first")
        (keeper,) = processes_of(store, "keeper")
        suspend(keeper)
        assert [overwrite() for _ in range(BACKLOG_MAX + 1)] == [True] * BACKLOG_MAX + [False]
        assert error_of(s3.delete_object, Bucket="pots", Key="key") == ("SlowDown", 503)
        s3.put_object(Bucket="pots", Key="new", Body=b"new")
        assert (read(s3, "key"), read(s3, "new")) == (b"again", b"new")

        os.kill(keeper, signal.SIGCONT)
        counts = {"slowed": BACKLOG_MAX // 2, "refused": 2}
        samples = {f"ostraka_garbage_{name}_commits_total": n for name, n in counts.items()}
        eventually(lambda: samples.items() <= store.metrics().items(), 60)
        eventually(overwrite, 60)
