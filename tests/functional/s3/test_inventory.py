"""S3 Inventory: configurations and reports."""

import base64
import csv
import gzip
import hashlib
import io
import json
import re
import time
from collections.abc import Iterator
from typing import Any
from urllib.parse import unquote

import pytest

from tests.functional.conftest import error_of
from tests.support.store_process import StoreProcess, served
from tests.support.waiting import eventually

DAY_SECONDS = 3
ALL_FIELDS = [
    *("Size", "LastModifiedDate", "ETag", "StorageClass", "IsMultipartUploaded"),
    *("ReplicationStatus", "EncryptionStatus", "ObjectLockRetainUntilDate", "ObjectLockMode"),
    *("ObjectLockLegalHoldStatus", "IntelligentTieringAccessTier", "BucketKeyStatus"),
    *("ChecksumAlgorithm", "ObjectAccessControlList", "ObjectOwner", "LifecycleExpirationDate"),
]


def configuration(name: str, target: str, **more: Any) -> dict[str, Any]:
    destination = {"Bucket": f"arn:aws:s3:::{target}", "Format": "CSV", **more.pop("to", {})}
    return {
        "Id": name,
        "IsEnabled": True,
        "IncludedObjectVersions": "Current",
        "Schedule": {"Frequency": "Daily"},
        "Destination": {"S3BucketDestination": destination},
        **more,
    }


def put(s3: Any, bucket: str, wanted: dict[str, Any], name: str = "") -> None:
    s3.put_bucket_inventory_configuration(
        Bucket=bucket, Id=name or wanted["Id"], InventoryConfiguration=wanted
    )


def test_configurations_are_kept_listed_and_deleted(s3: Any, bucket: str) -> None:
    whole = configuration(
        "whole",
        bucket,
        to={"Prefix": "reports", "Encryption": {"SSEKMS": {"KeyId": "a-key"}}},
        Filter={"Prefix": "a/"},
        OptionalFields=["ETag", "Size"],
        IncludedObjectVersions="All",
        Schedule={"Frequency": "Weekly"},
    )
    named = {"Bucket": bucket, "Id": "whole"}
    absent = error_of(s3.get_bucket_inventory_configuration, **named)
    assert absent == ("NoSuchConfiguration", 404)
    put(s3, bucket, whole)
    assert s3.get_bucket_inventory_configuration(**named)["InventoryConfiguration"] == whole
    for number in range(101):
        put(s3, bucket, configuration(f"many-{number:03}", bucket, IsEnabled=False))
    first = s3.list_bucket_inventory_configurations(Bucket=bucket)
    assert first["IsTruncated"]
    assert len(first["InventoryConfigurationList"]) == 100
    rest = s3.list_bucket_inventory_configurations(
        Bucket=bucket, ContinuationToken=first["NextContinuationToken"]
    )
    assert [each["Id"] for each in rest["InventoryConfigurationList"]] == ["many-100", "whole"]
    s3.delete_bucket_inventory_configuration(**named)
    assert error_of(s3.delete_bucket_inventory_configuration, **named) == absent


def test_invalid_configurations_are_rejected(s3: Any, bucket: str, other_s3: Any) -> None:
    other_s3.create_bucket(Bucket="inventories-of-another")
    good = configuration("one", bucket)
    foreign = "InvalidS3DestinationBucket"
    for wanted, code in (
        (configuration("two", bucket), "IdMismatch"),
        (configuration("one", "inventories-of-another"), foreign),
        (configuration("one", "no-such-bucket-anywhere"), foreign),
        (configuration("one", bucket, to={"Bucket": bucket}), foreign),
        (configuration("one", bucket, to={"AccountId": "123456789012"}), foreign),
        (configuration("one", bucket, to={"Format": "Parquet"}), "NotImplemented"),
        (configuration("one", bucket, to={"Format": "XLS"}), "MalformedXML"),
        ({**good, "Schedule": {"Frequency": "Hourly"}}, "MalformedXML"),
        ({**good, "OptionalFields": ["Weight"]}, "MalformedXML"),
    ):
        call = s3.put_bucket_inventory_configuration
        error = error_of(call, Bucket=bucket, Id="one", InventoryConfiguration=wanted)
        assert error[0] == code, wanted
    other_s3.delete_bucket(Bucket="inventories-of-another")
    unnamed = error_of(s3.delete_bucket_inventory_configuration, Bucket=bucket, Id="")
    assert unnamed == ("InvalidArgument", 400)


@pytest.fixture(scope="module")
def quick(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StoreProcess]:
    """A store whose days are short."""
    environment = {"OSTRAKA_LIFECYCLE_DAY_SECONDS": str(DAY_SECONDS)}
    options = ("--workers", "1", "--drives", "3")
    folder = tmp_path_factory.mktemp("inventory") / "data"
    with served(folder, options, environment) as running:
        yield running


def manifests(s3: Any, bucket: str, prefix: str) -> list[str]:
    """Return the keys of the complete manifests, oldest first."""
    found = s3.list_objects_v2(Bucket=bucket, Prefix=prefix).get("Contents", [])
    keys = [each["Key"] for each in found if each["Key"].endswith("/manifest.checksum")]
    return [key.replace(".checksum", ".json") for key in keys]


def report(s3: Any, bucket: str, prefix: str) -> tuple[dict[str, Any], list[dict[str, str]]]:
    """Wait for a report, and return its manifest and its rows."""
    eventually(lambda: bool(manifests(s3, bucket, prefix)), 60)
    key = manifests(s3, bucket, prefix)[0]

    def body(key: str) -> bytes:
        read: bytes = s3.get_object(Bucket=bucket, Key=key)["Body"].read()
        return read

    text = body(key)
    assert body(key.replace(".json", ".checksum")).decode() == hashlib.md5(text).hexdigest()
    manifest = json.loads(text)
    columns = manifest["fileSchema"].split(", ")
    lines: list[dict[str, str]] = []
    for file in manifest["files"]:
        data = body(file["key"])
        assert (len(data), hashlib.md5(data).hexdigest()) == (file["size"], file["MD5checksum"])
        rows = csv.reader(io.StringIO(gzip.decompress(data).decode()))
        lines += [dict(zip(columns, row, strict=True)) for row in rows]
    return manifest, lines


def test_report_lists_every_version_with_all_fields(quick: StoreProcess) -> None:
    s3 = quick.client()
    for name in ("stock", "reports"):
        s3.create_bucket(Bucket=name)
    versioning = {"Status": "Enabled"}
    s3.put_bucket_versioning(Bucket="stock", VersioningConfiguration=versioning)
    key = 'a/räksmörgås, "+" & 100%\n'
    old = s3.put_object(Bucket="stock", Key=key, Body=b"old")
    new = s3.put_object(
        Bucket="stock", Key=key, Body=b"newer", ServerSideEncryption="AES256", Tagging="a=b"
    )
    s3.put_object(Bucket="stock", Key="a/gone", Body=b"1")
    marker = s3.delete_object(Bucket="stock", Key="a/gone")
    s3.put_object(Bucket="stock", Key="b/elsewhere", Body=b"1")
    wanted = configuration(
        "all",
        "reports",
        to={"Prefix": "of", "Encryption": {"SSES3": {}}},
        Filter={"Prefix": "a/"},
        IncludedObjectVersions="All",
        OptionalFields=ALL_FIELDS,
    )
    put(s3, "stock", wanted)
    manifest, lines = report(s3, "reports", "of/stock/all/")
    assert manifest["sourceBucket"] == "stock"
    assert manifest["destinationBucket"] == "arn:aws:s3:::reports"
    assert abs(int(manifest["creationTimestamp"]) / 1000 - time.time()) < 300
    assert {unquote(line["Key"]) for line in lines} == {key, "a/gone"}
    by_version = {line["VersionId"]: line for line in lines}
    assert len(by_version) == len(lines) == 4
    newest, oldest = by_version[new["VersionId"]], by_version[old["VersionId"]]
    owner = s3.list_buckets()["Owner"]["ID"]
    grants = json.loads(base64.b64decode(newest.pop("ObjectAccessControlList")))["grants"]
    assert grants == [{"canonicalId": owner, "type": "CanonicalUser", "permission": "FULL_CONTROL"}]
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", newest.pop("LastModifiedDate"))
    assert {name: value for name, value in newest.items() if value} == {
        "Bucket": "stock",
        "Key": newest["Key"],
        "VersionId": new["VersionId"],
        "IsLatest": "true",
        "IsDeleteMarker": "false",
        "Size": "5",
        "ETag": new["ETag"].strip('"'),
        "StorageClass": "STANDARD",
        "IsMultipartUploaded": "false",
        "EncryptionStatus": "SSE-S3",
        "ObjectLockLegalHoldStatus": "Off",
        "ChecksumAlgorithm": "CRC32",
        "ObjectOwner": owner,
    }
    assert (oldest["IsLatest"], oldest["Size"], oldest["EncryptionStatus"]) == (
        *("false", "3", "NOT-SSE"),
    )
    gone = by_version[marker["VersionId"]]
    assert (gone["IsLatest"], gone["IsDeleteMarker"], gone["Size"]) == ("true", "true", "")
    file = s3.head_object(Bucket="reports", Key=manifest["files"][0]["key"])
    assert file["ServerSideEncryption"] == "AES256"


def test_reports_are_written_daily_until_the_configuration_is_deleted(quick: StoreProcess) -> None:
    s3 = quick.client()
    s3.create_bucket(Bucket="daily")
    s3.put_object(Bucket="daily", Key="k", Body=b"1")
    put(s3, "daily", configuration("every-day", "daily", OptionalFields=["Size"]))
    manifest, lines = report(s3, "daily", "daily/every-day/")
    assert manifest["fileSchema"] == "Bucket, Key, Size"
    assert {"Bucket": "daily", "Key": "k", "Size": "1"} in lines

    def symlinks() -> list[str]:
        response = s3.list_objects_v2(Bucket="daily", Prefix="daily/every-day/data/")
        return [each["Key"] for each in response["Contents"]]

    eventually(
        lambda: len(symlinks()) > 1, 60
    )  # reports within the same minute overwrite each other's manifest
    s3.delete_bucket_inventory_configuration(Bucket="daily", Id="every-day")
    before = symlinks()
    time.sleep(2 * DAY_SECONDS + 1)
    assert len(symlinks()) <= len(before) + 1  # one report may have been in progress


def test_doctor_names_a_report_for_as_long_as_it_fails(quick: StoreProcess) -> None:
    s3 = quick.client()
    for name in ("listed", "lists"):
        s3.create_bucket(Bucket=name)
    to = {"Encryption": {"SSEKMS": {"KeyId": "missing"}}}
    put(s3, "listed", configuration("nightly", "lists", to=to))

    def is_reported() -> bool:
        output = " ".join(quick.run_admin("doctor").output.split())
        return "report nightly of bucket listed was not written" in output

    eventually(is_reported, 60)
    put(s3, "listed", configuration("nightly", "lists"))
    eventually(lambda: not is_reported(), 60)


def test_doctor_counts_the_failed_reports_that_it_does_not_name(quick: StoreProcess) -> None:
    s3 = quick.client()
    s3.create_bucket(Bucket="failing")
    to = {"Encryption": {"SSEKMS": {"KeyId": "missing"}}}
    for number in range(12):
        put(s3, "failing", configuration(f"report-{number}", "failing", to=to))
    eventually(lambda: "reports: 2 more" in " ".join(quick.run_admin("doctor").output.split()), 60)
    s3.delete_bucket(Bucket="failing")
