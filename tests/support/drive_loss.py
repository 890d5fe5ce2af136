"""Helpers for tests that take drives of a running store offline."""

import random
import time
from typing import Any

from tests.support.store_process import StoreProcess


def fill(s3: Any) -> None:
    """Fill two buckets with replicated and erasure-coded objects, several versions of a key, a
    multipart object, an empty object and a delete marker.
    """
    rng = random.Random(7)
    s3.create_bucket(Bucket="pots")
    s3.create_bucket(Bucket="sherds")
    for number in range(40):
        s3.put_object(Bucket="pots", Key=f"small/{number}", Body=rng.randbytes(2_000))
    for number in range(5):
        s3.put_object(Bucket="pots", Key=f"large/{number}", Body=rng.randbytes(200_000))
    s3.put_object(Bucket="pots", Key="nothing", Body=b"")
    s3.put_bucket_versioning(Bucket="sherds", VersioningConfiguration={"Status": "Enabled"})
    for _ in range(6):
        s3.put_object(Bucket="sherds", Key="a/versioned \x07", Body=rng.randbytes(1_000))
    s3.put_object(Bucket="sherds", Key="a/deleted", Body=rng.randbytes(300_000))
    s3.delete_object(Bucket="sherds", Key="a/deleted")
    upload = s3.create_multipart_upload(Bucket="sherds", Key="parts")["UploadId"]
    parts = [rng.randbytes(5 << 20), rng.randbytes(70_000)]
    done = [
        s3.upload_part(Bucket="sherds", Key="parts", UploadId=upload, PartNumber=n, Body=part)
        for n, part in enumerate(parts, 1)
    ]
    s3.complete_multipart_upload(
        Bucket="sherds", Key="parts", UploadId=upload,
        MultipartUpload={
            "Parts": [{"PartNumber": n, "ETag": d["ETag"]} for n, d in enumerate(done, 1)]
        },
    )  # fmt: skip


def await_drives_up(store: StoreProcess, drives: int) -> None:
    end = time.monotonic() + 60
    while sum(d["state"] == "up" for d in store.admin("status")["drives"]) != drives:
        assert time.monotonic() < end, store.admin("status")
        time.sleep(0.2)
