"""`ostraka admin bucket reencode` on a real store."""

import os

import pytest

from tests.support.appended_logs import Log
from tests.support.store_process import served
from tests.support.waiting import eventually

ENCRYPTIONS = {
    "plain": {},
    "sse-s3": {"ServerSideEncryption": "AES256"},
    "sse-c": {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32},
}
QUICK = {
    "ops.keeper.gc.garbage.GRACE_SECONDS": 0.5,
    "ops.keeper.repair.tolerance_counts.RECOUNT_INTERVAL_SECONDS": 0.5,
    "ops.keeper.repair.tolerance_counts.TIME_SHARE": 0.5,
    "ops.keeper.metadata_snapshots.FIRST_RUN_DELAY_SECONDS_MAX": 0.2,
    "ops.keeper.metadata_snapshots.FLUSH_DELAY_SECONDS_MAX": 0.5,
    "ops.keeper.metadata_snapshots.POLL_SECONDS_MAX": 0.2,
    "gateway.domain.storage.write_plan.FULL_COPY_SIZE_BYTES_MAX": 100,  # snapshots get the full width
    "gateway.blobs.drives.write_plans.FULL_COPY_SIZE_BYTES_MAX": 100,
}


def read_everything(s3):
    seen = []
    for version in s3.list_object_versions(Bucket="logs")["Versions"]:
        key = ENCRYPTIONS["sse-c"] if version["Key"].startswith("sse-c") else {}
        named = {"Bucket": "logs", "Key": version["Key"], "VersionId": version["VersionId"], **key}
        for more in ({"ChecksumMode": "ENABLED"}, {"PartNumber": 1}):
            response = s3.get_object(**named, **more)
            del response["ResponseMetadata"]
            seen.append((version, hash(response.pop("Body").read()), response))
    return seen


@pytest.mark.faults
def test_objects_are_unchanged_for_clients_and_the_store_can_shrink(tmp_path):
    with served(tmp_path / "store", ("--workers", "1"), constants=QUICK) as store:
        s3 = store.client()
        s3.create_bucket(Bucket="logs", ObjectLockEnabledForBucket=True)
        store.admin("bucket", "history", "logs", "--keep", "1d")
        for name, encryption in ENCRYPTIONS.items():
            log = Log(s3, "logs", f"{name}/log", encryption, is_text=True)
            for size in (700_000, 30_000, 10):
                log.append(size, ObjectLockLegalHoldStatus="ON")
            for key, body in (("empty", b""), ("noise", os.urandom(50_000))):
                s3.put_object(Bucket="logs", Key=f"{name}/{key}", Body=body, **encryption)
        before = read_everything(s3)
        assert store.admin("bucket", "reencode", "logs")["objects"] == 0
        drive = store.admin("status")["drives"][0]["id"]

        assert store.stop() == 0
        store.options += ("--scheme", "3+2")
        store.start()
        store.admin("bucket", "compression", "logs", "on-with-encryption")
        assert "bucket reencode" in store.refused("drive", "drain", drive)
        planned = store.admin("bucket", "reencode", "logs", "--dry-run")
        done = store.admin("bucket", "reencode", "logs")
        assert (done["state"], done["objects"], planned["objects"]) == ("done", 18, 18)
        assert store.admin("bucket", "reencode", "logs", "--show") == done

        def read_saved_bytes():
            return (store.admin("bucket", "show", "logs")["held"] or {}).get("saved_bytes", 0)

        eventually(lambda: 6 * 300_000 < read_saved_bytes() < 6 * 400_000, 60)
        eventually(lambda: store.run_admin("drive", "drain", drive).exit_code == 0, 90)
        store.kill()
        store.start()
        assert read_everything(s3) == before


@pytest.mark.faults
def test_a_bucket_scheme_and_its_reencoding_start_no_shard_scan(tmp_path):
    with served(tmp_path / "store", ("--workers", "1"), constants=QUICK) as store:

        def wait_for_checked_blobs(epoch):
            def is_verified():
                status = store.admin("status")
                return status["state"] == "ok" and status["duties"]["repair"]["epoch"] >= epoch

            eventually(is_verified, 60)
            return store.admin("status")["duties"]["repair"]["walked"]

        before, s3 = wait_for_checked_blobs(epoch=1), store.client()
        s3.create_bucket(Bucket="logs")
        for number in range(30):
            s3.put_object(Bucket="logs", Key=str(number), Body=bytes(1000))
        store.admin("bucket", "scheme", "logs", "3+3")
        assert store.admin("bucket", "reencode", "logs")["objects"] == 30
        assert wait_for_checked_blobs(epoch=2) == before
        store.admin("bucket", "scheme", "logs", "default")
        assert store.admin("bucket", "reencode", "logs")["objects"] == 30
        # The next count removes 3+3 from the map.
        assert wait_for_checked_blobs(epoch=3) == before
