"""A standby transfers and stores each part of a growing object once."""

import random
from pathlib import Path

from gateway.metadata import keys
from tests.functional.bucket_history.generator.stores import leftovers, read_records
from tests.support.site_pair import two_sites
from tests.support.waiting import eventually

START_BYTES = 2_000_000
CONSTANTS = {
    "ops.keeper.gc.garbage.GRACE_SECONDS": 0.0,
    "gateway.metadata.objects.appends.INLINE_PARTS_MAX": 3,
}


def test_appends_are_copied_alone_and_their_data_is_freed_in_the_end(tmp_path: Path) -> None:
    with two_sites(tmp_path, CONSTANTS) as sites:
        s3, choice, sizes = sites.first.client(), random.Random(1), {"plain": 0, "versioned": 0}

        def append(size_bytes: int) -> None:
            for bucket, offset in sizes.items():
                how = {"WriteOffsetBytes": offset} if offset else {"ServerSideEncryption": "AES256"}
                s3.put_object(Bucket=bucket, Key="log", Body=choice.randbytes(size_bytes), **how)
                sizes[bucket] += size_bytes

        for bucket in sizes:
            s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=bucket == "versioned")
        for size_bytes in (START_BYTES, 1000, 10):
            append(size_bytes)
        sites.second.admin("settings", "set", "--default-keep", "off")
        sites.connect()
        sites.catch_up()
        before = sites.to_first.forwarded_bytes
        for _ in range(6):
            with sites.partitioned():
                for _ in range(choice.randint(1, 4)):
                    append(choice.choice((10, 300, 9000)))
            sites.catch_up()
        assert sites.to_first.forwarded_bytes - before < START_BYTES

        newest, *older = s3.list_object_versions(Bucket="versioned")["Versions"]
        for version in older:
            s3.delete_object(Bucket="versioned", Key="log", VersionId=version["VersionId"])
        sites.catch_up()
        eventually(lambda: not sites.second.metrics()["ostraka_garbage_pending"], 60)
        sites.assert_equal()
        s3.delete_object(Bucket="versioned", Key="log", VersionId=newest["VersionId"])
        s3.delete_object(Bucket="plain", Key="log")
        eventually(lambda: not leftovers(sites.second), 90)
        assert not read_records(sites.second, keys.APPEND_BASES)
