"""An administrator undoes what a stolen key did, without knowing when, and loses no honest write."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from tests.functional.bucket_history.generator.stores import (
    FAST_KEEPER,
    SHORT_DAYS,
    history_cluster,
)
from tests.functional.history_fixtures import set_policy, statement
from tests.support.iam_clients import User, client_of, policy, session_clients
from tests.support.store_process import StoreProcess, served
from tests.support.waiting import eventually

EXPIRY = {"Status": "Enabled", "Filter": {}, "Expiration": {"Date": "2020-01-01T00:00:00Z"}}


@pytest.fixture(params=["serve", "etcd", "postgres"])
def any_store(request, tmp_path):
    if request.param == "serve":
        with served(tmp_path / "data", (), SHORT_DAYS, FAST_KEEPER) as store:
            yield store
        return
    with history_cluster(tmp_path, request.param, gateways=1) as cluster:
        yield StoreProcess(tmp_path, endpoint=cluster.endpoints[0], admin_url=cluster.admin_urls[0])


def bodies(s3, bucket):
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
    keys = [each["Key"] for page in pages for each in page.get("Contents", ())]
    return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read() for key in keys}


@contextmanager
def honest_client(s3, expected):
    """Keep writing new keys, and one that the thief writes too."""
    stop = threading.Event()

    def write():
        while not stop.wait(0.1):
            for key in (f"new/{len(expected)}", "old/0"):
                expected[key] = b"%d" % time.monotonic_ns()
                s3.put_object(Bucket="photos", Key=key, Body=expected[key])

    with ThreadPoolExecutor() as pool:
        writing = pool.submit(write)
        try:
            yield
        finally:
            stop.set()
        writing.result()


def prepare(store):
    """Fill the store, and return the user whose key is stolen and the objects in each bucket."""
    s3, iam = store.client(), client_of(store, "iam", *store.credentials)
    user = User(store, iam, "app")
    iam.put_user_policy(UserName="app", PolicyName="all", PolicyDocument=policy("Allow", "s3:*"))
    objects = {f"old/{number}": b"good %d" % number for number in range(12)}
    store.admin("settings", "set", "--default-keep", "1d")
    for bucket in ("photos", "papers"):
        s3.create_bucket(Bucket=bucket)
        for key, body in objects.items():
            s3.put_object(Bucket=bucket, Key=key, Body=body)
    return user, objects


def misuse(store, user):
    temporary, _ = session_clients(store, user.sts.get_session_token()["Credentials"])
    for number in range(4):
        user.s3.put_object(Bucket="photos", Key=f"old/{number}", Body=b"scrambled")
        temporary.delete_object(Bucket="photos", Key=f"old/{number + 4}")
    user.s3.put_object(Bucket="photos", Key="ransom", Body=b"pay")
    user.s3.delete_public_access_block(Bucket="photos")
    set_policy(user.s3, "photos", statement("Allow", "*", "s3:GetObject", "photos/*"))
    user.s3.put_bucket_lifecycle_configuration(
        Bucket="photos", LifecycleConfiguration={"Rules": [EXPIRY]}
    )
    user.s3.put_object(Bucket="papers", Key="old/0", Body=b"scrambled")
    everything = [{"Key": key} for key in bodies(user.s3, "papers")]
    user.s3.delete_objects(Bucket="papers", Delete={"Objects": everything})
    user.s3.delete_bucket(Bucket="papers")
    eventually(lambda: not user.s3.list_objects_v2(Bucket="photos", Prefix="old/9")["KeyCount"], 60)


def assert_restored(s3, expected):
    assert bodies(s3, "photos") == expected
    with pytest.raises(s3.exceptions.ClientError, match="NoSuchBucketPolicy"):
        s3.get_bucket_policy(Bucket="photos")
    with pytest.raises(s3.exceptions.ClientError, match="NoSuchLifecycleConfiguration"):
        s3.get_bucket_lifecycle_configuration(Bucket="photos")


@pytest.mark.faults
@pytest.mark.timeout(300)
def test_four_commands_undo_the_damage(any_store):
    store, s3 = any_store, any_store.client()
    user, objects = prepare(store)
    expected = dict(objects)
    with honest_client(s3, expected):
        misuse(store, user)
        summary = store.run_admin("bucket", "changes", "photos", "--summary").stdout
        (row,) = [line for line in summary.splitlines() if "policy" in line]
        when, key = row.split()[:2]
        assert key == user.key
        damage = ("--to", when, "--by", key, "--settings")
        store.admin("bucket", "rewind", "photos", *damage)
        (deleted,) = store.admin("bucket", "deleted")
        store.admin("bucket", "undelete", deleted["name"], *damage)
    assert_restored(s3, expected)
    assert bodies(s3, "papers") == objects
