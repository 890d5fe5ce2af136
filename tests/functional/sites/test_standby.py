"""A standby site copies the primary's records, keeps its own, and refuses changes."""

import random
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.support.admin_callers import create_administrator, create_user_key, rights_of
from tests.support.iam_clients import User, client_of, policy
from tests.support.site_pair import (
    CUSTOMER_KEY,
    SitePair,
    outcome,
    read_store,
    read_versions,
    two_sites,
)
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually

ENCRYPTIONS = {
    "plain": {},
    "s3": {"ServerSideEncryption": "AES256"},
    "kms": {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "own"},
    "customer": CUSTOMER_KEY,
}


def upload_parts(s3: Any, count: int, encryption: dict[str, str], **named: str) -> None:
    named["UploadId"] = s3.create_multipart_upload(**named, **encryption)["UploadId"]
    key = encryption if encryption is CUSTOMER_KEY else {}
    parts = [
        {
            "PartNumber": n,
            "ETag": s3.upload_part(**named, **key, PartNumber=n, Body=b"%200d" % n)["ETag"],
        }
        for n in range(1, count + 1)
    ]
    s3.complete_multipart_upload(**named, **key, MultipartUpload={"Parts": parts})


def fill(store: StoreProcess, name: str) -> None:
    s3 = store.client()
    s3.create_bucket(Bucket=name)
    store.admin("bucket", "compression", name, "on")
    for kind, encryption in ENCRYPTIONS.items():
        for size in (0, 10, 200_000):
            s3.put_object(Bucket=name, Key=f"{kind}/{size}", Body=bytes(size), **encryption)
        upload_parts(s3, 40 if kind == "s3" else 2, encryption, Bucket=name, Key=f"{kind}/parts")
    s3.put_object(Bucket=name, Key="large", Body=random.Random(1).randbytes(11_000_000))
    s3.put_object(Bucket=name, Key="plain/10", Body=b"more", WriteOffsetBytes=10)
    s3.put_bucket_tagging(Bucket=name, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    s3.create_bucket(Bucket=f"{name}-locked", ObjectLockEnabledForBucket=True)
    until = datetime.now(UTC) + timedelta(days=1)
    for mode in ("COMPLIANCE", "GOVERNANCE"):
        lock = {"ObjectLockMode": mode, "ObjectLockRetainUntilDate": until}
        s3.put_object(Bucket=f"{name}-locked", Key="k", Body=mode.encode(), Tagging="a=b", **lock)
    s3.delete_object(Bucket=f"{name}-locked", Key="k")


@pytest.fixture(scope="module")
def sites(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SitePair]:
    with two_sites(tmp_path_factory.mktemp("sites")) as pair:
        pair.first.admin("kms-key", "create", "own")
        fill(pair.first, "before")
        pair.connect()
        pair.catch_up()
        yield pair


def test_every_kind_of_object_follows_from_before_and_after_the_pairing(sites: SitePair) -> None:
    fill(sites.first, "after")
    sites.catch_up()
    sites.assert_equal()
    found = sites.second.admin("site", "compare", "--read-data")
    assert (found["records"] > 40, found["different"], found["unreadable"]) == (True, 0, 0)
    assert not sites.second.admin("site", "status")["kept_bucket"]


def test_deletions_and_changed_attributes_follow(sites: SitePair) -> None:
    s3, named = sites.first.client(), {"Bucket": "changes", "Key": "k"}
    s3.create_bucket(Bucket="changes", ObjectLockEnabledForBucket=True)
    until = datetime.now(UTC) + timedelta(days=1)
    lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": until}
    ids = [s3.put_object(**named, Body=b"%d" % n, **lock)["VersionId"] for n in range(4)]
    sites.catch_up()
    with sites.partitioned():
        s3.put_object_legal_hold(**named, VersionId=ids[0], LegalHold={"Status": "ON"})
        for deleted in ids[1::2]:
            s3.delete_object(**named, VersionId=deleted, BypassGovernanceRetention=True)
    sites.catch_up()
    assert read_versions(sites.second.client(), "changes") == read_versions(s3, "changes")


def test_identities_follow_and_so_does_their_revocation(sites: SitePair) -> None:
    iam = client_of(sites.first, "iam", *sites.first.credentials)
    user = User(sites.first, iam, "app")
    iam.put_user_policy(UserName="app", PolicyName="p", PolicyDocument=policy("Allow", "s3:Get*"))
    account = sites.first.admin("account", "create", "tenant")
    tenant = account["access_key"], account["secret_key"]
    sites.first.client(*tenant).create_bucket(Bucket="tenants")
    sites.catch_up()
    there = sites.second.client(user.key, user.secret)
    assert there.get_object(Bucket="before", Key="kms/10")["Body"].read() == bytes(10)
    assert outcome(there.list_buckets) == "AccessDenied"
    assert read_store(sites.second, *tenant) == read_store(sites.first, *tenant) != {}
    iam.delete_access_key(UserName="app", AccessKeyId=user.key)
    sites.catch_up()
    assert outcome(there.get_object, Bucket="before", Key="kms/10") == "InvalidAccessKeyId"


def test_the_standby_refuses_changes(sites: SitePair) -> None:
    standby, s3 = sites.second, sites.second.client()
    iam = client_of(standby, "iam", *standby.credentials)
    assert {
        outcome(s3.put_object, Bucket="before", Key="new", Body=b"x"),
        outcome(s3.delete_object, Bucket="before", Key="absent"),
        outcome(s3.create_bucket, Bucket="new"),
        outcome(iam.create_user, UserName="new"),
    } == {"SiteIsReadOnly"}
    standby.admin("bucket", "snapshot", "create", "before", "own")
    for command in ("account create new", "user create new", "bucket rewind before --to own"):
        assert "is a standby" in standby.refused(*command.split())


def test_root_administrators_and_history_are_each_sites_own(sites: SitePair) -> None:
    first, second = sites.first, sites.second
    of_first = create_administrator(first, "alice")
    first.admin("user", "create", "bob")
    sites.catch_up()
    second.admin("administrator", "add", "--user", "bob")
    of_second, planted = create_user_key(second, "bob"), create_user_key(first, "bob")
    second.admin("bucket", "history", "before-locked", "--keep", "30d")
    first.admin("bucket", "history", "before-locked", "--keep", "1s")
    sites.catch_up()
    assert second.admin("site", "compare")["different"] == 0
    assert rights_of(second, of_second) == "administrator"
    for stolen in (first.credentials, of_first, planted):
        assert rights_of(second, stolen) not in ("administrator", "observer")
    assert second.admin("bucket", "history", "before-locked")["keep_seconds"] == 30 * 86_400


def test_both_sites_report_the_time_and_a_broken_link(sites: SitePair) -> None:
    def problems(store: Any) -> set[str]:
        return {each["code"] for each in store.admin("status")["health"]["problems"]}

    with sites.partitioned():
        cut_ms = time.time() * 1000
        eventually(
            lambda: "sites_disconnected" in problems(sites.first) & problems(sites.second), 30
        )
        for store in (sites.first, sites.second):
            assert "standby site is complete up to 2" in store.run_admin("status").output
            assert store.admin("site", "status")["complete_ms"] <= cut_ms
            assert 0 < store.metrics()["ostraka_standby_lag_seconds"] < 300
    eventually(lambda: "sites_disconnected" not in problems(sites.first), 30)


def test_the_link_needs_the_secret_and_shows_nothing(sites: SitePair) -> None:
    with sites.to_first.recording() as traffic:
        sites.first.client().put_object(Bucket="before", Key="confidential", Body=b"confidential")
        sites.catch_up()
    assert b"x-ostraka-site" in traffic
    assert b"confidential" not in traffic
    forged = {"x-ostraka-site": f"{time.time() * 1000:.0f}.00.{'0' * 64}"}
    with pytest.raises(urllib.error.HTTPError, match="403") as refused:
        urllib.request.urlopen(urllib.request.Request(sites.first.endpoint, b"x", forged))
    refused.value.close()
