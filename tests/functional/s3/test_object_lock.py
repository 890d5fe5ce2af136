"""Object lock through boto3."""

import hashlib
import itertools
from base64 import b64encode
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import httpx
import pytest

from tests.functional.conftest import empty_and_delete, error_of
from tests.support.store_process import StoreProcess

FAR = datetime(2140, 1, 1, tzinfo=UTC)
FARTHER = datetime(2141, 1, 1, tzinfo=UTC)
DENIED = ("AccessDenied", 403)
_numbers = itertools.count(1)


@pytest.fixture
def locking(s3: Any) -> Iterator[str]:
    """A bucket with object lock. Teardown removes legal holds and governance retention. A bucket
    with versions in compliance mode cannot be deleted and is left behind.
    """
    name = f"locking-{next(_numbers)}"
    s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True)
    yield name
    kept = False
    for page in s3.get_paginator("list_object_versions").paginate(Bucket=name):
        for item in page.get("Versions", []):
            where = {"Bucket": name, "Key": item["Key"], "VersionId": item["VersionId"]}
            s3.put_object_legal_hold(**where, LegalHold={"Status": "OFF"})
            kept |= s3.head_object(**where).get("ObjectLockMode") == "COMPLIANCE"
            if not kept:
                s3.delete_object(**where, BypassGovernanceRetention=True)
    if not kept:
        empty_and_delete(s3, name)


def put(s3: Any, bucket: str, **more: Any) -> dict[str, str]:
    """Write a version and return the boto3 arguments that identify it."""
    created = s3.put_object(Bucket=bucket, Key="key", Body=b"x", **more)
    return {"Bucket": bucket, "Key": "key", "VersionId": created["VersionId"]}


def retain(s3: Any, where: dict[str, str], mode: str, until: datetime, **more: Any) -> None:
    s3.put_object_retention(**where, Retention={"Mode": mode, "RetainUntilDate": until}, **more)


def test_object_lock_enables_versioning_permanently(s3: Any, locking: str) -> None:
    assert s3.get_bucket_versioning(Bucket=locking)["Status"] == "Enabled"
    found = s3.get_object_lock_configuration(Bucket=locking)["ObjectLockConfiguration"]
    assert found == {"ObjectLockEnabled": "Enabled"}
    suspended = {"Status": "Suspended"}
    assert error_of(
        s3.put_bucket_versioning, Bucket=locking, VersioningConfiguration=suspended
    ) == ("InvalidBucketState", 409)


def test_lock_operations_fail_on_a_bucket_without_object_lock(s3: Any, bucket: str) -> None:
    s3.put_object(Bucket=bucket, Key="key", Body=b"x")
    where = {"Bucket": bucket, "Key": "key"}
    invalid = ("InvalidRequest", 400)
    assert error_of(s3.get_object_lock_configuration, Bucket=bucket) == (
        "ObjectLockConfigurationNotFoundError",
        404,
    )
    retention = {"Mode": "GOVERNANCE", "RetainUntilDate": FAR}
    assert error_of(s3.put_object_retention, **where, Retention=retention) == invalid
    assert error_of(s3.get_object_retention, **where) == invalid
    assert error_of(s3.put_object_legal_hold, **where, LegalHold={"Status": "ON"}) == invalid
    assert error_of(s3.put_object, **where, ObjectLockLegalHoldStatus="ON") == invalid
    assert error_of(s3.create_multipart_upload, **where, ObjectLockLegalHoldStatus="ON") == invalid
    enable = {"ObjectLockEnabled": "Enabled"}
    assert error_of(
        s3.put_object_lock_configuration, Bucket=bucket, ObjectLockConfiguration=enable
    ) == ("InvalidBucketState", 409)


@pytest.mark.parametrize(
    ("rule", "code"),
    [
        ({"Mode": "GOVERNANCE", "Days": 1, "Years": 1}, "MalformedXML"),
        ({"Mode": "GOVERNANCE"}, "MalformedXML"),
        ({"Mode": "governance", "Days": 1}, "MalformedXML"),
        ({"Mode": "GOVERNANCE", "Days": 0}, "InvalidRetentionPeriod"),
        ({"Mode": "COMPLIANCE", "Years": -1}, "InvalidRetentionPeriod"),
        ({"Mode": "COMPLIANCE", "Years": 101}, "InvalidRetentionPeriod"),
    ],
)
def test_bad_default_retention_is_rejected(
    s3: Any, locking: str, rule: dict[str, Any], code: str
) -> None:
    configuration = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": rule}}
    assert error_of(
        s3.put_object_lock_configuration,
        Bucket=locking,
        ObjectLockConfiguration=configuration,
    ) == (code, 400)
    del configuration["ObjectLockEnabled"]
    assert error_of(
        s3.put_object_lock_configuration,
        Bucket=locking,
        ObjectLockConfiguration=configuration,
    ) == ("MalformedXML", 400)


def test_locked_writes_require_a_checksum(store: StoreProcess, locking: str) -> None:
    """A locked object that was corrupted in transit could not be replaced."""
    unsigned = {"addressing_style": "path", "payload_signing_enabled": False}
    plain = store.client(request_checksum_calculation="when_required", s3=unsigned)
    where = {"Bucket": locking, "Key": "k", "Body": b"x"}
    md5 = b64encode(hashlib.md5(b"x").digest()).decode()
    refused = ("InvalidRequest", 400)
    plain.put_object(**where)  # no lock applies
    assert error_of(plain.put_object, **where, ObjectLockLegalHoldStatus="ON") == refused
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}
    plain.put_object_lock_configuration(
        Bucket=locking, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
    )
    assert error_of(plain.put_object, **where) == refused
    plain.put_object(**where, ContentMD5=md5)
    plain.put_object(**where, ChecksumAlgorithm="CRC32")
    upload = plain.create_multipart_upload(Bucket=locking, Key="k")["UploadId"]
    part = {**where, "UploadId": upload, "PartNumber": 1}
    assert error_of(plain.upload_part, **part) == refused
    plain.upload_part(**part, ContentMD5=md5)
    form = plain.generate_presigned_post(
        locking, "k", Fields={"content-md5": md5}, Conditions=[{"content-md5": md5}]
    )
    assert httpx.post(form["url"], data=form["fields"], files={"file": b"x"}).status_code == 204
    form = plain.generate_presigned_post(locking, "k")
    response = httpx.post(form["url"], data=form["fields"], files={"file": b"x"})
    assert (response.status_code, "<Code>InvalidRequest" in response.text) == (400, True)


def test_a_lock_configuration_without_a_document_is_rejected(s3: Any, locking: str) -> None:
    empty = ("MissingRequestBodyError", 400)
    assert error_of(s3.put_object_lock_configuration, Bucket=locking) == empty


def test_default_retention_applies_only_to_later_writes(s3: Any, bucket: str) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    before = put(s3, bucket)
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 2}}
    configuration = {"ObjectLockEnabled": "Enabled", "Rule": rule}
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=configuration)
    found = s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"]
    assert found == configuration
    assert error_of(s3.get_object_retention, **before) == ("NoSuchObjectLockConfiguration", 404)
    source = {"Bucket": bucket, "Key": "key"}
    created = s3.copy_object(Bucket=bucket, Key="key", CopySource=before)
    for version in (put(s3, bucket)["VersionId"], created["VersionId"]):
        found = s3.head_object(**source, VersionId=version)
        assert found["ObjectLockMode"] == "GOVERNANCE"
        left = found["ObjectLockRetainUntilDate"] - datetime.now(UTC)
        assert timedelta(days=1, hours=23) < left <= timedelta(days=2)
        assert error_of(s3.delete_object, **source, VersionId=version) == DENIED
        s3.delete_object(**source, VersionId=version, BypassGovernanceRetention=True)
    s3.delete_object(**before)


def test_governance_retention_can_only_be_overridden_with_bypass(s3: Any, locking: str) -> None:
    where = put(s3, locking, ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=FAR)
    assert error_of(s3.delete_object, **where) == DENIED
    retain(s3, where, "GOVERNANCE", FARTHER)
    found = s3.get_object_retention(**where)["Retention"]
    assert found == {"Mode": "GOVERNANCE", "RetainUntilDate": FARTHER}
    for mode, until in (("GOVERNANCE", FAR), ("COMPLIANCE", FARTHER)):
        retention = {"Mode": mode, "RetainUntilDate": until}
        assert error_of(s3.put_object_retention, **where, Retention=retention) == DENIED
    assert error_of(s3.put_object_retention, **where, Retention={}) == DENIED
    retain(s3, where, "GOVERNANCE", FAR, BypassGovernanceRetention=True)
    s3.put_object_retention(**where, Retention={}, BypassGovernanceRetention=True)
    s3.delete_object(**where)


def test_compliance_retention_cannot_be_overridden(s3: Any, locking: str) -> None:
    where = put(s3, locking, ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=FAR)
    assert error_of(s3.delete_object, **where, BypassGovernanceRetention=True) == DENIED
    for mode, until in (("GOVERNANCE", FARTHER), ("COMPLIANCE", FAR - timedelta(days=1))):
        retention = {"Mode": mode, "RetainUntilDate": until}
        assert (
            error_of(
                s3.put_object_retention,
                **where,
                Retention=retention,
                BypassGovernanceRetention=True,
            )
            == DENIED
        )
    retain(s3, where, "COMPLIANCE", FARTHER)
    # No operation on the key removes the version.
    put(s3, locking)
    s3.delete_object(Bucket=locking, Key="key")
    response = s3.delete_objects(
        Bucket=locking,
        Delete={"Objects": [{"Key": "key", "VersionId": where["VersionId"]}]},
        BypassGovernanceRetention=True,
    )
    assert [error["Code"] for error in response["Errors"]] == ["AccessDenied"]
    assert error_of(s3.delete_bucket, Bucket=locking) == ("BucketNotEmpty", 409)
    assert s3.get_object(**where)["Body"].read() == b"x"


def test_expired_retention_allows_deletion(s3: Any, locking: str) -> None:
    until = datetime.now(UTC) + timedelta(seconds=3)
    where = put(s3, locking, ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=until)
    assert error_of(s3.delete_object, **where) == DENIED
    while datetime.now(UTC) <= until:
        s3.head_object(**where)
    s3.delete_object(**where)


NO_LOCK = ("NoSuchObjectLockConfiguration", 404)


def test_legal_hold_is_absent_until_it_is_set(s3: Any, locking: str) -> None:
    where = put(s3, locking)
    assert "ObjectLockLegalHoldStatus" not in s3.head_object(**where)
    assert error_of(s3.get_object_legal_hold, **where) == NO_LOCK
    s3.put_object_tagging(**where, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    retain(s3, where, "GOVERNANCE", FAR)
    assert error_of(s3.get_object_legal_hold, **where) == NO_LOCK
    for status in ("OFF", "ON", "OFF"):
        s3.put_object_legal_hold(**where, LegalHold={"Status": status})
        assert s3.get_object_legal_hold(**where)["LegalHold"] == {"Status": status}
        assert s3.head_object(**where)["ObjectLockLegalHoldStatus"] == status
        assert s3.get_object(**where)["ObjectLockLegalHoldStatus"] == status
    copy = s3.copy_object(Bucket=locking, Key="copy", CopySource=f"{locking}/key")
    copied = {"Bucket": locking, "Key": "copy", "VersionId": copy["VersionId"]}
    assert error_of(s3.get_object_legal_hold, **copied) == NO_LOCK


@pytest.mark.parametrize("status", [None, "OFF", "ON"])
def test_every_kind_of_write_stores_the_requested_legal_hold(
    s3: Any, locking: str, status: str | None
) -> None:
    arguments = {} if status is None else {"ObjectLockLegalHoldStatus": status}
    put(s3, locking, **arguments)
    s3.copy_object(Bucket=locking, Key="copy", CopySource=f"{locking}/key", **arguments)
    upload = s3.create_multipart_upload(Bucket=locking, Key="parts", **arguments)["UploadId"]
    where = {"Bucket": locking, "Key": "parts", "UploadId": upload}
    tag = s3.upload_part(**where, PartNumber=1, Body=b"x")["ETag"]
    s3.complete_multipart_upload(
        **where, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": tag}]}
    )
    for key in ("key", "copy", "parts"):
        assert s3.head_object(Bucket=locking, Key=key).get("ObjectLockLegalHoldStatus") == status
        if status is None:
            assert error_of(s3.get_object_legal_hold, Bucket=locking, Key=key) == NO_LOCK
        else:
            hold = s3.get_object_legal_hold(Bucket=locking, Key=key)["LegalHold"]
            assert hold == {"Status": status}


def test_a_legal_hold_stays_until_it_is_lifted(s3: Any, locking: str) -> None:
    where = put(s3, locking, ObjectLockLegalHoldStatus="ON")
    assert s3.head_object(**where)["ObjectLockLegalHoldStatus"] == "ON"
    assert error_of(s3.delete_object, **where, BypassGovernanceRetention=True) == DENIED
    s3.put_object_legal_hold(**where, LegalHold={"Status": "OFF"})
    assert s3.get_object_legal_hold(**where)["LegalHold"] == {"Status": "OFF"}
    s3.put_object_legal_hold(**where, LegalHold={"Status": "ON"})
    assert s3.get_object_legal_hold(**where)["LegalHold"] == {"Status": "ON"}
    marker = s3.delete_object(Bucket=locking, Key="key")  # hides the version without deleting it
    s3.delete_object(Bucket=locking, Key="key", VersionId=marker["VersionId"])
    assert s3.get_object(Bucket=locking, Key="key")["Body"].read() == b"x"
    assert error_of(s3.put_object_legal_hold, **where, LegalHold={"Status": "on"}) == (
        "MalformedXML",
        400,
    )


def test_an_upload_gives_its_lock_to_the_version(s3: Any, locking: str) -> None:
    where = {"Bucket": locking, "Key": "key"}
    upload = s3.create_multipart_upload(
        **where,
        ObjectLockMode="GOVERNANCE",
        ObjectLockRetainUntilDate=FAR,
        ObjectLockLegalHoldStatus="ON",
    )["UploadId"]
    part = s3.upload_part(**where, UploadId=upload, PartNumber=1, Body=b"x")
    parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    done = s3.complete_multipart_upload(**where, UploadId=upload, MultipartUpload=parts)
    found = s3.head_object(**where, VersionId=done["VersionId"])
    assert (found["ObjectLockMode"], found["ObjectLockLegalHoldStatus"]) == ("GOVERNANCE", "ON")
    assert found["ObjectLockRetainUntilDate"] == FAR


def test_invalid_lock_headers_are_rejected(s3: Any, locking: str) -> None:
    where = {"Bucket": locking, "Key": "key", "Body": b"x"}
    past = datetime(2020, 1, 1, tzinfo=UTC)
    for wrong in (
        {"ObjectLockMode": "GOVERNANCE"},
        {"ObjectLockRetainUntilDate": FAR},
        {"ObjectLockMode": "NEVER", "ObjectLockRetainUntilDate": FAR},
        {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": past},
        {"ObjectLockLegalHoldStatus": "MAYBE"},
    ):
        assert error_of(s3.put_object, **where, **wrong) == ("InvalidArgument", 400), wrong
    version = put(s3, locking)
    retention = {"Mode": "GOVERNANCE", "RetainUntilDate": past}
    assert error_of(s3.put_object_retention, **version, Retention=retention) == (
        "InvalidArgument",
        400,
    )
