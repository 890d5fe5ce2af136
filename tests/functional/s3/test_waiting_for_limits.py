"""A limit on requests slows a client that never retries, and does not fail it."""

import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import httpx
import pytest
from botocore.exceptions import ReadTimeoutError

from tests.functional.s3.test_rate_limits import alice, bucket, iam, make_public, s3, set_limit
from tests.support.form_uploads import upload
from tests.support.iam_clients import User
from tests.support.local_cluster import free_ports
from tests.support.store_process import StoreProcess, served
from tests.support.waiting import eventually

__all__ = ["alice", "bucket", "iam", "s3"]


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StoreProcess]:
    options = ("--workers", "1", "--website-port", str(free_ports(1)[0]))
    with served(tmp_path_factory.mktemp("waiting") / "data", options) as running:
        yield running


@pytest.mark.parametrize(
    ("kind", "is_root"), [("user", False), ("bucket", False), ("bucket", True)]
)
def test_every_kind_of_request_waits_and_runs_once(
    store: StoreProcess, s3: Any, bucket: str, alice: User, kind: str, is_root: bool
) -> None:
    client, rate, jobs, steps = s3 if is_root else alice.s3, 20, 10, 10
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})

    def run_job(number: int) -> None:
        key, data = str(number), os.urandom(5**number)
        place = {"Bucket": bucket, "Key": key}
        assert upload(store, client, bucket, [("key", key)], data)[0] == 204
        client.put_object(**place, Body=data)
        parts = {**place, "UploadId": client.create_multipart_upload(**place)["UploadId"]}
        part = {
            "PartNumber": 1,
            "ETag": client.upload_part(**parts, PartNumber=1, Body=data)["ETag"],
        }
        client.complete_multipart_upload(**parts, MultipartUpload={"Parts": [part]})
        client.copy_object(**place, CopySource=place, MetadataDirective="REPLACE")
        client.put_object_tagging(**place, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
        assert client.get_object(**place)["Body"].read() == data
        client.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key}]})
        listed = client.list_object_versions(Bucket=bucket, Prefix=key)
        assert [each["Size"] for each in listed["Versions"]] == [len(data)] * 4
        assert len(listed["DeleteMarkers"]) == 1

    set_limit(store, "set", kind, alice.name if kind == "user" else bucket, "--requests", str(rate))
    began = time.monotonic()
    with ThreadPoolExecutor(jobs) as pool:
        list(pool.map(run_job, range(jobs)))
    assert jobs * steps <= rate * (time.monotonic() - began + 1.2)


def test_a_websites_readers_wait(store: StoreProcess, s3: Any, bucket: str) -> None:
    make_public(s3, bucket)
    s3.put_bucket_website(
        Bucket=bucket, WebsiteConfiguration={"IndexDocument": {"Suffix": "small"}}
    )
    set_limit(store, "set", "bucket", bucket, "--requests", "4")
    with httpx.Client(headers={"host": bucket}, trust_env=False, timeout=30) as browser:
        pages = {browser.get(f"http://127.0.0.1:{store.options[-1]}/").text for _ in range(8)}
    assert pages == {"small"}


def test_a_waiting_request_whose_client_has_left_does_not_run(
    store: StoreProcess, s3: Any, bucket: str, alice: User
) -> None:
    place, client = {"Bucket": bucket, "Key": "small"}, alice.s3
    impatient = store.client(alice.key, alice.secret, read_timeout=0.2)
    set_limit(store, "set", "user", alice.name, "--requests", "1")
    with ThreadPoolExecutor(10) as pool:
        reads = [pool.submit(client.head_object, **place) for _ in range(10)]
        eventually(lambda: sum(each.done() for each in reads) >= 3, 30)
        with pytest.raises(ReadTimeoutError):
            impatient.delete_object(**place)
        set_limit(store, "clear", "user", alice.name)
    eventually(lambda: store.metrics()["ostraka_requests_inflight"] == 0, 30)
    assert s3.get_object(**place)["Body"].read() == b"small"


@pytest.mark.parametrize(
    ("change", "is_form"),
    [("key", False), ("policy", False), ("another user", False), ("key", True)],
)
def test_waiting_requests_lose_the_rights_that_are_revoked(
    store: StoreProcess, iam: Any, bucket: str, alice: User, change: str, is_form: bool
) -> None:
    client = alice.s3

    def write(key: str) -> None:
        if is_form:
            assert upload(store, client, bucket, [("key", key)], b"")[0] == 204
        else:
            client.put_object(Bucket=bucket, Key=key)

    set_limit(store, "set", "user", alice.name, "--requests", "1")
    with ThreadPoolExecutor(10) as pool:
        writes = [pool.submit(write, str(n)) for n in range(10)]
        eventually(lambda: sum(each.done() for each in writes) >= 3, 30)
        if change == "key":
            iam.delete_access_key(UserName=alice.name, AccessKeyId=alice.key)
        elif change == "policy":
            iam.delete_user_policy(UserName=alice.name, PolicyName="all")
        else:
            iam.create_user(UserName="unrelated")
        time.sleep(0.5)
        set_limit(store, "clear", "user", alice.name)
    assert any(each.exception() for each in writes) == (change != "another user")
