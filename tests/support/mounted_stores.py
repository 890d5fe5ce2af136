"""Builds stores whose drives are separate directories."""

from tests.support.store_process import StoreProcess


def options(mounts):
    return ("--workers", "1", *(word for mount in mounts for word in ("--drive", str(mount))))


def new_store(root, count):
    mounts = [root / f"d{number}" for number in range(1, count + 1)]
    for mount in mounts:
        mount.mkdir()
    return StoreProcess(root / "store", options(mounts), {"OSTRAKA_SNAPSHOT_SECONDS": "20"}), mounts


def fill(store):
    s3 = store.client()
    s3.create_bucket(Bucket="bucket")
    stored = {f"k{n}": bytes([n]) * (1000, 300_000)[n % 2] for n in range(8)}
    for key, body in stored.items():
        s3.put_object(Bucket="bucket", Key=key, Body=body)
    return stored
