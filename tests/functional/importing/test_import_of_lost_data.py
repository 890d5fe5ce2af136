"""An import restores lost data under the same version ids, and can change nothing else."""

import os
import shutil
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from gateway.domain.imports import ImportedVersion, ImportRequest, format_import_header
from gateway.domain.replication import ReplicaVersionStamp, format_replica_header
from gateway.domain.versions import order_from_version_id, version_bytes
from tests.functional.conftest import error_of
from tests.functional.importing.import_command import ImportCommand, changes, reasons
from tests.support.minio_process import minio_server, needs_minio
from tests.support.replicated_buckets import create_remote
from tests.support.store_process import StoreProcess, served
from tests.support.waiting import eventually

pytestmark = pytest.mark.faults
BODY = os.urandom(40_000)
LOCK = {
    "ObjectLockMode": "COMPLIANCE",
    "ObjectLockRetainUntilDate": datetime.now(UTC).replace(microsecond=0) + timedelta(days=1),
}
KMS = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "key"}
REJECTED = ("PreconditionFailed", 412)


@pytest.fixture
def store(tmp_path) -> Iterator[StoreProcess]:
    constants = {
        "ops.keeper.gc.garbage.GRACE_SECONDS": 0.0,
        "gateway.operations.multipart.complete.INLINE_TABLE_SIZE_BYTES_MAX": 0,
        "gateway.operations.objects.lost_data.PAGE_SECONDS_MAX": 0.0,
    }
    with served(tmp_path / "store", ("--workers", "1"), constants=constants) as running:
        yield running


@pytest.fixture
def backup(tmp_path) -> Iterator[StoreProcess]:
    with served(tmp_path / "backup", ("--workers", "1", "--drives", "1")) as running:
        yield running


def lose_three_drives(store: StoreProcess) -> None:
    assert store.stop() == 0
    lost = [store.directory / f"drive{number}" for number in (4, 5, 6)]
    for drive in lost:
        shutil.rmtree(drive)
    done = store.run_admin_offline("drive", "out", "--dir", str(store.directory), *map(str, lost))
    assert done.exit_code == 0, done.output
    for drive in lost:
        drive.mkdir()
    store.start()


def read_versions(s3: Any, bucket: str) -> list[Any]:
    seen = []
    for version in s3.list_object_versions(Bucket=bucket)["Versions"]:
        named = {"Bucket": bucket, "Key": version["Key"], "VersionId": version["VersionId"]}
        response = s3.get_object(**named, ChecksumMode="ENABLED")
        del response["ResponseMetadata"]
        seen.append((version, hash(response.pop("Body").read()), response))
    return seen


def test_lost_versions_come_back_unchanged(store, backup, tmp_path):
    s3 = store.client()
    for each in (store, backup):
        each.admin("kms-key", "create", "key")
    s3.create_bucket(Bucket="plain")
    store.admin("bucket", "history", "plain", "--keep", "1d")
    s3.put_object(Bucket="plain", Key="empty")
    s3.put_object(Bucket="plain", Key="kms", Body=BODY, **KMS)
    s3.put_object(Bucket="plain", Key="k", Body=BODY)
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    named = {"Bucket": "locked", "Key": "k"}
    upload = {**named, "UploadId": s3.create_multipart_upload(**named, **LOCK)["UploadId"]}
    parts = [
        {"PartNumber": n, "ETag": s3.upload_part(**upload, PartNumber=n, Body=body)["ETag"]}
        for n, body in ((1, bytes(5 << 20)), (2, BODY))
    ]
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    for more in ({"ServerSideEncryption": "AES256"}, {**KMS, "ChecksumAlgorithm": "SHA256"}, {}):
        s3.put_object(**named, Body=os.urandom(40_000), Tagging="a=b", **LOCK, **more)
    s3.put_object(Bucket="locked", Key="on-the-next-page", Body=BODY)
    before = read_versions(s3, "plain"), read_versions(s3, "locked")
    ImportCommand(store, backup, tmp_path)()
    lose_three_drives(store)

    restore = ImportCommand(backup, store, tmp_path)
    planned = restore("--dry-run")
    assert error_of(s3.get_object, **named)[1] == 503
    done = restore()
    assert (changes(planned), changes(done), done["complete"]) == (7, 7, True)
    store.kill()
    store.start()
    assert (read_versions(s3, "plain"), read_versions(s3, "locked")) == before
    assert changes(restore()) == 0
    assert not store.admin("object", "lost")["objects"]


def test_replica_restores_an_object_from_before_versioning(store, backup, tmp_path):
    s3, named = store.client(), {"Bucket": "docs", "Key": "k"}
    for each in (s3, backup.client()):
        each.create_bucket(Bucket="docs")
        if each is s3:
            s3.put_object(**named, Body=BODY)
        each.put_bucket_versioning(Bucket="docs", VersioningConfiguration={"Status": "Enabled"})
    (secret := tmp_path / "secret").write_text(backup.credentials[1])
    keys = "--access-key", backup.credentials[0], "--secret-key-file", str(secret)
    store.admin("remote", "create", "far", backup.endpoint, *keys)
    rule = {
        "Status": "Enabled",
        "Priority": 1,
        "Filter": {},
        "DeleteMarkerReplication": {"Status": "Enabled"},
        "ExistingObjectReplication": {"Status": "Enabled"},
        "Destination": {"Bucket": "arn:aws:s3:::far/docs"},
    }
    s3.put_bucket_replication(
        Bucket="docs", ReplicationConfiguration={"Role": "a", "Rules": [rule]}
    )
    eventually(lambda: s3.head_object(**named).get("ReplicationStatus") == "COMPLETED", 30)
    before = read_versions(s3, "docs")
    lose_three_drives(store)
    assert ImportCommand(backup, store, tmp_path)()["complete"]
    assert read_versions(s3, "docs") == before


def test_data_that_stays_lost_is_reported(store, backup, tmp_path):
    s3 = store.client()
    for each in (store, backup):
        each.admin("kms-key", "create", "key")
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    s3.put_object(Bucket="locked", Key="only-crc", Body=BODY, **KMS, **LOCK)
    ImportCommand(store, backup, tmp_path)()
    s3.put_object(Bucket="locked", Key="later", Body=BODY)
    lose_three_drives(store)
    for options in (["--dry-run"], []):
        report = ImportCommand(backup, store, tmp_path)(*options, status=1)
        assert "no digest" in reasons(report)["locked/only-crc"]
        assert "does not list" in reasons(report)["locked/later"]
        assert (report["complete"], changes(report)) == (False, 0)


def test_data_on_offline_drives_is_neither_verified_nor_replaced(tmp_path, backup):
    with served(tmp_path / "store", ("--workers", "1")) as store:
        s3 = store.client()
        s3.create_bucket(Bucket="docs")
        store.admin("bucket", "scheme", "docs", "5+1")
        s3.put_object(Bucket="docs", Key="k", Body=BODY)
        ImportCommand(store, backup, tmp_path)()
        assert store.stop() == 0
        for name in ("drive5", "drive6"):
            (store.directory / name).rename(tmp_path / name)
        store.start()
        report = ImportCommand(backup, store, tmp_path)(status=1)
    assert "offline drives" in reasons(report, "unverified")["docs: data"]
    assert (report["complete"], changes(report)) == (False, 0)


def test_restore_accepts_only_the_same_bytes_for_a_lost_version(store):
    s3, restorer, named = store.client(), store.client(), {"Bucket": "locked", "Key": "k"}
    s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    version_id = version_bytes(s3.put_object(**named, Body=BODY, **LOCK)["VersionId"])
    before = read_versions(s3, "locked")

    def add_headers(request: Any, **_: Any) -> None:
        version = ImportedVersion(version_id, 1, order_from_version_id(version_id), False, "")
        wanted = ImportRequest(b"source-1", version, is_restore=True)
        request.headers["x-ostraka-import"] = format_import_header(wanted)
        stamp = ReplicaVersionStamp(version_id, 1)
        request.headers["x-ostraka-replica"] = format_replica_header(stamp)

    restorer.meta.events.register_first("before-sign.s3", add_headers)
    assert error_of(restorer.put_object, **named, Body=BODY) == REJECTED
    lose_three_drives(store)
    customer_key = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    assert error_of(restorer.put_object, **named, Body=BODY[::-1]) == REJECTED
    assert error_of(restorer.put_object, **named, Body=BODY, **customer_key) == REJECTED
    assert error_of(restorer.put_object, Bucket="locked", Key="other", Body=BODY) == REJECTED
    restorer.put_object(**named, Body=BODY, Metadata={"new": "value"}, Tagging="a=b")
    assert read_versions(s3, "locked") == before


def check_restore_from_replica(store: StoreProcess, replica: Any, directory: Path) -> None:
    s3, enabled = store.client(), {"Status": "Enabled"}
    replica.client().create_bucket(Bucket="docs", ObjectLockEnabledForBucket=True)
    s3.create_bucket(Bucket="docs")
    s3.put_object(Bucket="docs", Key="null", Body=BODY)
    s3.put_bucket_versioning(Bucket="docs", VersioningConfiguration=enabled)
    s3.put_object_lock_configuration(
        Bucket="docs", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"}
    )
    create_remote(store, "far", replica.endpoint, replica.credentials)
    rule = {"Prefix": "", **enabled, "Destination": {"Bucket": "arn:aws:s3:::far/docs"}}
    s3.put_bucket_replication(
        Bucket="docs", ReplicationConfiguration={"Role": "a", "Rules": [rule]}
    )
    store.admin("replication", "resync", "docs")
    eventually(lambda: "COMPLETED" in str(read_versions(s3, "docs")), 30)
    for key in ("twice", "twice", "undeleted"):
        s3.put_object(Bucket="docs", Key=key, Body=os.urandom(40_000), Tagging="a=b", **LOCK)
    marker = s3.delete_object(Bucket="docs", Key="undeleted")["VersionId"]
    list_replicas = partial(replica.client().list_object_versions, Bucket="docs")
    eventually(lambda: "DeleteMarkers" in list_replicas(), 30)
    s3.delete_object(Bucket="docs", Key="undeleted", VersionId=marker)
    eventually(lambda: "PENDING" not in str(read_versions(s3, "docs")), 30)
    before = read_versions(s3, "docs")
    lose_three_drives(store)
    ImportCommand(replica, store, directory)("--no-delete")
    assert read_versions(s3, "docs") == before


def test_replica_of_an_undeleted_object_is_no_conflict(store, backup, tmp_path):
    check_restore_from_replica(store, backup, tmp_path)


@needs_minio
def test_replica_with_its_own_version_ids_restores_data(store, tmp_path):
    with minio_server(tmp_path / "minio") as minio:
        check_restore_from_replica(store, minio, tmp_path)
