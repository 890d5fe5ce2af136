"""Snowball uploads store each entry of an archive as its own PutObject would."""

import gzip
import io
import os
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import httpx
import pytest
from botocore.exceptions import ClientError
from minio.commonconfig import SnowballObject

from gateway.s3.history_names import history_bucket_name
from ops.config.environment import CANARY_SECONDS
from tests.functional.conftest import error_of
from tests.functional.history_fixtures import kept, owner, reader, set_policy, statement
from tests.support.archives import tar_of
from tests.support.iam_clients import User
from tests.support.minio_process import Mc, minio_client, needs_minio, url_with_keys
from tests.support.store_process import StoreProcess, served
from tests.support.stored_shards import shard_keys
from tests.support.waiting import eventually

__all__ = ["kept", "owner", "reader"]

EXTRACT = {"snowball-auto-extract": "true"}
LARGE = os.urandom(3 << 20)


def extract(s3: Any, bucket: str, archive: bytes, *options: str, **arguments: Any) -> int:
    """Upload an archive with options such as "prefix=a", and return how many entries it skipped."""
    metadata = EXTRACT | dict(f"minio-snowball-{option}".split("=") for option in options)
    response = s3.put_object(
        Bucket=bucket, Key="archive.tar", Body=archive, Metadata=metadata, **arguments
    )
    return int(response["ResponseMetadata"]["HTTPHeaders"]["x-ostraka-skipped-entries"])


def contents(s3: Any, bucket: str) -> dict[str, bytes]:
    keys = [each["Key"] for each in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]
    return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}


@pytest.mark.parametrize("compression", [False, True])
def test_minio_py_uploads_files(
    store: StoreProcess, s3: Any, bucket: str, compression: bool
) -> None:
    files = {f"notes/{n}.txt": b"%d" % n for n in range(70)}
    files |= {"large": LARGE, "empty": b"", "Größe/" + "x" * 200: b"long name", "a.wav": b"1"}
    minio_client(store.endpoint, store.credentials).upload_snowball_objects(
        bucket,
        [
            SnowballObject(key, data=io.BytesIO(data), length=len(data))
            for key, data in files.items()
        ],
        compression=compression,
    )
    assert contents(s3, bucket) == files
    assert s3.head_object(Bucket=bucket, Key="notes/1.txt")["ContentType"] == "text/plain"
    assert s3.head_object(Bucket=bucket, Key="a.wav")["ContentType"] == "audio/x-wav"


@needs_minio
def test_mc_uploads_an_archive_under_a_prefix(
    store: StoreProcess, s3: Any, bucket: str, tmp_path: Path
) -> None:
    archive = tmp_path / "batch.tar"
    archive.write_bytes(tar_of(("./", None), ("./d", None), ("./d//a", b"1"), ("/b", LARGE)))
    mc = Mc(tmp_path, new=url_with_keys(store.endpoint, store.credentials))
    for options in ("Prefix=all", "Prefix=/files/;X-Amz-Meta-Minio-Snowball-Ignore-Dirs=true"):
        attributes = f"X-Amz-Meta-Snowball-Auto-Extract=true;X-Amz-Meta-Minio-Snowball-{options}"
        mc("cp", "--disable-multipart", "--attr", attributes, str(archive), f"new/{bucket}")
    assert contents(s3, bucket) == {
        "all/d/": b"",
        "all/d/a": b"1",
        "all/b": LARGE,
        "files/d/a": b"1",
        "files/b": LARGE,
    }


def test_an_archive_that_fails_a_check_stores_nothing(s3: Any, bucket: str) -> None:
    for data in (b"small", LARGE):
        first, whole = ("first", b"1"), tar_of(("first", b"1"), ("second", data))
        wrong_crc = gzip.compress(whole, 1)[:-8] + bytes(8)
        for archive, arguments, code in (
            (whole, {"ChecksumCRC32": "AAAAAA=="}, "BadDigest"),
            (whole, {"ContentMD5": "A" * 22 + "=="}, "BadDigest"),
            (whole, {"ExpectedBucketOwner": "1" * 12}, "AccessDenied"),
            (wrong_crc, {}, "InvalidRequest"),
            (whole[: 1536 + len(data) - 1], {}, "InvalidRequest"),
            (tar_of(first, ("../second", data)), {}, "InvalidRequest"),
            (tar_of(first, ("k" * 1025, data)), {}, "KeyTooLongError"),
        ):
            error = error_of(extract, s3=s3, bucket=bucket, archive=archive, **arguments)
            assert (error[0], contents(s3, bucket)) == (code, {})


def test_each_entry_is_authorized(owner: Any, kept: str, reader: User) -> None:
    archive = tar_of(("team/a", b"1"), ("other", LARGE), ("link", "z"), ("z", b"2"))
    assert error_of(extract, s3=reader.s3, bucket=kept, archive=archive)[0] == "AccessDenied"
    set_policy(
        owner,
        kept,
        statement("Allow", reader.arn, "s3:PutObject", f"{kept}/in/*"),
        statement("Deny", reader.arn, "s3:PutObject", f"{kept}/in/other"),
    )
    with pytest.raises(ClientError, match=r"AccessDenied.*'in/other'"):
        extract(reader.s3, kept, tar_of(("other", b"")), "prefix=in")
    with pytest.raises(ClientError, match=r"AccessDenied.*'in/a'"):
        extract(reader.s3, kept, tar_of(("a", b"", {"X-Amz-Tagging": "a=1"})), "prefix=in")
    assert extract(reader.s3, kept, archive, "prefix=in", "ignore-errors=true") == 2
    assert contents(owner, kept) == {"in/team/a": b"1", "in/z": b"2"}


def test_entries_get_versions_locks_encryption_and_their_own_metadata(s3: Any) -> None:
    s3.create_bucket(Bucket="snowball-locks", ObjectLockEnabledForBucket=True)
    own = {"Content-Type": "a/b", "X-Amz-Meta-Title": "Größe", "X-Amz-Tagging": "own=1"}
    until = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    extract(
        s3,
        "snowball-locks",
        tar_of(("a", b"old"), ("a", b"new", own), ("b", LARGE)),
        ContentType="application/x-tar",
        ContentDisposition="attachment",
        Tagging="shared=1",
        ServerSideEncryption="AES256",
        ObjectLockMode="GOVERNANCE",
        ObjectLockRetainUntilDate=until,
    )
    assert contents(s3, "snowball-locks") == {"a": b"new", "b": LARGE}
    assert len(s3.list_object_versions(Bucket="snowball-locks")["Versions"]) == 3
    for key, content_type, metadata, tag in (
        ("a", "a/b", {"title": "=?UTF-8?B?R3LDtsOfZQ==?="}, "own"),
        ("b", "binary/octet-stream", {}, "shared"),
    ):
        head = s3.head_object(Bucket="snowball-locks", Key=key)
        assert (head["ContentType"], head["Metadata"]) == (content_type, metadata)
        assert head["ContentDisposition"] == "attachment"
        assert (head["ServerSideEncryption"], head["ObjectLockRetainUntilDate"]) == (
            "AES256",
            until,
        )
        tags = s3.get_object_tagging(Bucket="snowball-locks", Key=key)["TagSet"]
        assert tags == [{"Key": tag, "Value": "1"}]


def test_history_keeps_what_an_archive_replaces(store: StoreProcess, owner: Any, kept: str) -> None:
    owner.put_object(Bucket=kept, Key="a", Body=b"old")
    store.admin("bucket", "snapshot", "create", kept, "before")
    extract(owner, kept, tar_of(("a", b"new"), ("b", b"")))
    assert contents(owner, history_bucket_name(kept, "before")) == {"a": b"old"}


def test_a_quota_is_never_ignored(store: StoreProcess, s3: Any, bucket: str) -> None:
    store.admin("bucket", "quota", bucket, "--max-bytes", "1MB")
    archive = gzip.compress(tar_of(("a", bytes(2 << 20))))

    def is_rejected() -> bool:
        try:
            extract(s3, bucket, archive, "ignore-errors=true")
        except ClientError as error:
            return bool(error.response["Error"]["Code"] == "QuotaExceeded")
        return False

    eventually(is_rejected, 30, "the quota was not enforced")


def test_an_error_that_affects_every_entry_is_never_ignored(s3: Any, bucket: str) -> None:
    archive = tar_of(("a", b"1"), ("b", b"2"))
    for arguments in (
        {"StorageClass": "NONE"},
        {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "missing"},
    ):
        with pytest.raises(ClientError, match="Archive entry"):
            extract(s3, bucket, archive, "ignore-errors=true", **arguments)


def test_other_ways_to_upload_do_not_store_the_archive_instead(s3: Any, bucket: str) -> None:
    named = {"Bucket": bucket, "Key": "archive.tar", "Metadata": EXTRACT}
    assert error_of(s3.create_multipart_upload, **named) == ("NotImplemented", 501)
    presigned = httpx.put(
        s3.generate_presigned_url("put_object", named),
        content=tar_of(("a", b"1")),
        headers={"x-amz-meta-snowball-auto-extract": "true"},
        trust_env=False,
    )
    assert (presigned.status_code, contents(s3, bucket)) == (501, {})


def test_the_archive_leaves_no_shards(tmp_path: Path) -> None:
    with served(tmp_path / "data", (), {CANARY_SECONDS: "0"}) as store:
        s3 = store.client()
        s3.create_bucket(Bucket="pots")
        extract(s3, "pots", tar_of(("a", LARGE)))
        error_of(extract, s3=s3, bucket="pots", archive=tar_of(("../b", LARGE)))
        eventually(lambda: len(shard_keys(store)) == 6, 30, "shards of the archive remain")
