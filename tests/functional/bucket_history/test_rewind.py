"""The commands for bucket history, against a running store."""

import asyncio
import itertools
import json
import shlex
import sys
import time
from datetime import UTC, datetime

import pytest

from ops.cli.admin.client import AdminRequestError, call
from tests.functional.conftest import error_of
from tests.support.cluster_clients import admin, reopen_upgrade, run_as_member
from tests.support.cluster_clients import client_of as cluster_client
from tests.support.iam_clients import User, client_of, policy
from tests.support.local_cluster import OSTRAKA, ClusterFailed, LocalCluster
from tests.support.minio_admin import AdminApi
from tests.support.store_process import PROGRAM, StoreProcess, served
from tests.support.waiting import eventually

QUICK = {"ops.keeper.bucket_history.rewind.POLL_SECONDS": 0.05}
_numbers = itertools.count()


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    folder = tmp_path_factory.mktemp("history")
    options = ("--drives", "1", "--workers", "1", "--audit-log", str(folder / "audit.log"))
    with served(folder / "data", options, constants=QUICK) as running:
        running.client().create_bucket(Bucket="oldest")
        running.admin("bucket", "history", "oldest", "--keep", "7d")
        yield running


@pytest.fixture(scope="module")
def s3(store):
    return store.client()


@pytest.fixture
def bucket(store, s3):
    name = f"rewound-{next(_numbers)}"
    s3.create_bucket(Bucket=name)
    assert store.admin("bucket", "history", name, "--keep", "7d")["keep_seconds"] == 7 * 86_400
    return name


def contents(s3, bucket):
    """Return everything that a client can see of a bucket's objects."""
    found = {}
    for one in s3.list_objects_v2(Bucket=bucket).get("Contents", []):
        got = s3.get_object(Bucket=bucket, Key=one["Key"])
        tags = s3.get_object_tagging(Bucket=bucket, Key=one["Key"])["TagSet"]
        encryption = got.get("ServerSideEncryption")
        found[one["Key"]] = (one, got["Body"].read(), got["Metadata"], encryption, tags)
    return found


def now():
    return datetime.now(UTC).isoformat()


def audit_lines(store, bucket):
    lines = map(json.loads, (store.directory.parent / "audit.log").read_text().splitlines())
    return [
        (line["operation"].replace(f"/api/v1/buckets/{bucket}/", ""), line.get("identity"))
        for line in lines
        if line["source"] == "admin" and f"/{bucket}/" in line["operation"]
    ]


def test_a_rewind_undoes_mistakes_and_prints_the_command_that_undoes_it(store, s3, bucket):
    s3.put_object(Bucket=bucket, Key="plain", Body=b"1", Metadata={"m": "1"}, Tagging="t=1")
    s3.put_object(Bucket=bucket, Key="secret", Body=b"2", ServerSideEncryption="AES256")
    upload = {"Bucket": bucket, "Key": "parts"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"3")["ETag"]}
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    before, then = contents(s3, bucket), now()
    s3.delete_object_tagging(Bucket=bucket, Key="plain")
    s3.delete_object(Bucket=bucket, Key="parts")
    s3.put_object(Bucket=bucket, Key="secret", Body=b"scrambled")
    s3.put_object(Bucket=bucket, Key="ransom note", Body=b"pay")
    after = contents(s3, bucket)

    plan = store.admin("bucket", "rewind", bucket, "--to", then, "--dry-run")
    assert {one["key"]: one["action"] for one in plan["changes"]} == {
        "plain": "update",
        "parts": "restore",
        "secret": "replace",
        "ransom note": "delete",
    }
    s3.create_bucket(Bucket=f"{bucket}-copy")
    store.admin("bucket", "rewind", bucket, "--to", then, "--into", f"{bucket}-copy")
    assert (contents(s3, f"{bucket}-copy"), contents(s3, bucket)) == (before, after)

    done = store.run_admin("bucket", "rewind", bucket, "--to", then)
    assert "done: 3 objects restored (3 B), 1 deleted" in done.stdout, done.output
    assert contents(s3, bucket) == before
    assert store.admin("bucket", "rewind", bucket)["totals"] == plan["totals"]
    assert store.admin(*shlex.split(done.stdout.splitlines()[-1])[2:])["state"] == "done"
    assert contents(s3, bucket) == after


def test_damaged_logs_and_unmatched_requesters_are_named(store, s3, bucket):
    iam, log = client_of(store, "iam", *store.credentials), {"Bucket": bucket, "Key": "app.log"}
    user = User(store, iam, "other")
    iam.put_user_policy(UserName="other", PolicyName="all", PolicyDocument=policy("Allow", "s3:*"))
    s3.put_object(**log, Body=b"1")
    command = ("bucket", "rewind", bucket, "--to", now(), "--by", user.key, "--by", "typo")
    user.s3.put_object(**log, Body=b"X", WriteOffsetBytes=1)
    s3.put_object(**log, Body=b"2", WriteOffsetBytes=2)
    s3.copy_object(**log, CopySource=log, MetadataDirective="REPLACE")
    s3.put_object(**log, Body=b"3", WriteOffsetBytes=3)

    plan = store.admin(*command, "--dry-run")
    assert (plan["totals"]["appended"], plan["unmatched_requesters"]) == (1, ["typo"])
    for options, status in ((("--dry-run",), 0), ((), 1)):
        result = store.run_admin(*command, *options)
        assert result.exit_code == status
        for expected in ("app.log", "without --by", "--by typo matched no change"):
            assert expected in result.output
    assert s3.get_object(**log)["Body"].read() == b"1X23"


@pytest.mark.parametrize("versioning", ["", "Enabled", "Suspended"])
def test_the_summary_counts_appends_apart_from_overwrites(store, s3, bucket, versioning):
    if versioning:
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": versioning})
    for key, size in (("short", 1), ("long", 2), ("merged", 6)):
        for offset in range(size):
            s3.put_object(Bucket=bucket, Key=key, Body=b"1", WriteOffsetBytes=offset)
    summary = store.run_admin("bucket", "changes", bucket, "--summary").stdout
    assert "6 appended" in summary
    assert "first loss" not in summary
    if not versioning:
        s3.rename_object(Bucket=bucket, Key="short", RenameSource="long")
        (burst,) = store.admin("bucket", "changes", bucket, "--summary")
        assert (burst["appended"], burst["overwritten"]) == (6, 1)


def test_past_changes_are_listed_by_time_with_their_requesters(store, s3, bucket):
    s3.put_object(Bucket=bucket, Key="early")
    since = now()
    s3.put_object_tagging(
        Bucket=bucket, Key="early", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]}
    )
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "early"}]})
    until, root = now(), store.credentials[0]
    s3.put_object(Bucket=bucket, Key="late")

    listed = store.run_admin("bucket", "changes", bucket, "--since", since, "--until", until)
    assert [(*line.split()[1:3], line.split()[-1]) for line in listed.stdout.splitlines()] == [
        ("Update", "early", root),
        ("Settings", "versioning", root),
        ("Delete", "early", root),
    ]
    (burst,) = store.admin("bucket", "changes", bucket, "--summary")
    assert (burst["created"], burst["deleted"], burst["settings"]) == (2, 1, ["versioning"])
    assert store.admin("bucket", "changes", bucket, "--summary", "--by", "other") == []
    assert (
        "--since is not a time" in store.run_admin("bucket", "changes", bucket, "--since=x").output
    )
    assert (
        "--by needs" in store.run_admin("bucket", "rewind", bucket, "--to", since, "--by=").output
    )
    rewound = store.run_admin("bucket", "rewind", bucket, "--to", since)
    assert "settings changed since then: versioning" in rewound.stdout


def test_snapshots_and_purges_are_audited(store, s3, bucket):
    s3.put_object(Bucket=bucket, Key="a", Body=b"a")
    s3.put_object(Bucket=bucket, Key="b", Body=b"b")
    created = store.admin("bucket", "snapshot", "create", bucket, "2026-01-31")
    assert store.admin("bucket", "snapshot", "list", bucket) == [created]
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "a"}, {"Key": "b"}]})
    assert "--yes" in store.refused("bucket", "purge", bucket, "a")
    assert store.admin("bucket", "purge", bucket, "a", "--yes")["records"] == 1
    listed = s3.list_objects_v2(Bucket=created["s3_bucket"])["Contents"]
    assert [one["Key"] for one in listed] == ["b"]
    store.admin("bucket", "rewind", bucket, "--to", "2026-01-31")
    assert list(contents(s3, bucket)) == ["b"]
    store.admin("bucket", "snapshot", "delete", bucket, "2026-01-31")
    eventually(lambda: len(audit_lines(store, bucket)) == 5, 10)
    assert audit_lines(store, bucket) == [
        ("PUT history", "keep_seconds=604800"),
        ("POST snapshots", "name=2026-01-31"),
        ("POST history/purge", "key=a"),
        ("POST rewinds", "snapshot=2026-01-31"),
        ("DELETE snapshots/2026-01-31", None),
    ]


def test_a_name_that_matches_nothing_is_pointed_out(store, bucket):
    purge = store.run_admin("bucket", "purge", bucket, "typo", "--yes")
    assert "nothing was purged" in purge.stdout
    rewind = store.run_admin("bucket", "rewind", bucket, "--to", "0s", "--prefix", "/docs/")
    assert "do not start with /" in rewind.stdout


def test_losing_history_needs_a_confirmation(store):
    bucket = "oldest"
    history = ("bucket", "history", bucket, "--keep")
    store.admin(*history, "1h")  # nothing is that old yet
    store.admin("bucket", "snapshot", "create", bucket, "mine")
    store.admin("bucket", "rewind", bucket, "--to", "mine")
    assert "history: mine. Delete" in store.refused(*history, "off", "--yes")
    store.admin("bucket", "snapshot", "delete", bucket, "mine")
    assert "whole history" in store.refused(*history, "off")
    age = store.admin("bucket", "history", bucket)
    time.sleep(max(1.01 - (age["now_us"] - age["earliest_us"]) / 1e6, 0))
    assert "no longer be rewound to those times" in store.refused(*history, "1s")
    assert store.admin("bucket", "history", bucket)["keep_seconds"] == 3600
    assert store.admin(*history, "off", "--yes")["keep_seconds"] == 0
    assert "--keep 7d" in store.refused("bucket", "rewind", bucket, "--to", "1s ago")


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("history {} --keep 7", "with a unit"),
        ("history {} --keep inf", "with a unit"),
        ("history missing --keep 7d", "no bucket missing"),
        ("snapshot create {} Bad_Name", "lowercase"),
        ("snapshot delete {} missing", "no snapshot"),
        ("rewind {}", "--to"),
        ("rewind s3://{} --to 0s", "without s3://"),
        ("rewind {} --cancel", "no rewind"),
        ("rewind {} --to nightly", "no snapshot nightly"),
        ("rewind {} --to '2h ago'", "begins at"),
        ("rewind {} --to 2999-01-01", "future"),
        ("rewind {} --to 0s --prefix ''", "empty"),
        ("rewind {} --to 0s --prefix a --key b", "not both"),
        ("rewind {0} --to 0s --into {0}", "different"),
        ("rewind {} --to 0s --into missing", "no bucket missing"),
        ("purge {} \udcff --yes", "key"),
        ("rewind {} --to 0s --prefix \udcff --dry-run", "prefix"),
    ],
)
def test_mistakes_are_explained(store, bucket, arguments, message):
    done = store.run_admin("bucket", *shlex.split(arguments.format(bucket)))
    assert done.exit_code in (1, 2)
    assert message in done.stderr, done.output


def test_only_the_root_of_the_store_can_destroy_history(store, s3, bucket, monkeypatch):
    iam = client_of(store, "iam", *store.credentials)
    iam.create_user(UserName="almighty")
    iam.put_user_policy(UserName="almighty", PolicyName="all", PolicyDocument=policy("Allow", "*"))
    user = iam.create_access_key(UserName="almighty")["AccessKey"]
    account = store.admin("account", "create", "tenant")
    minio = AdminApi(store.endpoint, *store.credentials)
    service = minio("PUT", "add-service-account", {})["credentials"]
    path = f"/api/v1/buckets/{bucket}"
    for access_key, secret_key in (
        (user["AccessKeyId"], user["SecretAccessKey"]),
        (account["access_key"], account["secret_key"]),
        (service["accessKey"], service["secretKey"]),
    ):
        monkeypatch.setenv("OSTRAKA_ROOT_ACCESS_KEY", access_key)
        monkeypatch.setenv("OSTRAKA_ROOT_SECRET_KEY", secret_key)
        for method, resource, body in (
            ("PUT", "history", {"keep_seconds": 0, "discard": True}),
            ("POST", "history/purge", {"key": "a"}),
            ("DELETE", "snapshots/any", None),
        ):
            with pytest.raises(AdminRequestError, match="Only root"):
                call(store.admin_url, None, method, f"{path}/{resource}", body)
    assert error_of(s3.delete_bucket, Bucket=bucket) == ("BucketNotEmpty", 409)
    assert store.admin("bucket", "history", bucket)["keep_seconds"]


@pytest.mark.soak
def test_a_rewind_resumes_after_the_store_is_killed(tmp_path, monkeypatch):
    slow: dict[str, float] = {"ops.keeper.bucket_history.rewind_walk.ITEMS_PER_STEP": 1}
    store = StoreProcess(tmp_path / "data", ("--drives", "3", "--workers", "1"), constants=slow)
    try:
        s3, names = store.start().client(), [f"{number:04}" for number in range(300)]
        s3.create_bucket(Bucket="bucket")
        for name in names:
            s3.put_object(Bucket="bucket", Key=name, Body=name.encode())
        store.admin("bucket", "history", "bucket", "--keep", "1d")
        before, then_us = contents(s3, "bucket"), time.time_ns() // 1000
        s3.delete_objects(Bucket="bucket", Delete={"Objects": [{"Key": name} for name in names]})
        monkeypatch.setenv("OSTRAKA_ROOT_ACCESS_KEY", store.credentials[0])
        monkeypatch.setenv("OSTRAKA_ROOT_SECRET_KEY", store.credentials[1])
        path = "/api/v1/buckets/bucket/rewinds"
        call(store.admin_url, None, "POST", path, {"time_us": then_us})
        restored = 0
        for _ in range(3):
            last = restored
            while restored <= last:
                (rewind,) = call(store.admin_url, None, "GET", path)
                assert rewind["state"] == "running"
                restored = rewind["totals"]["restored"]
                assert restored >= last
            store.kill()
            store.start()
        done = store.admin("bucket", "rewind", "bucket")
        assert (done["state"], done["totals"]["restored"], done["totals"]["kept"]) == (
            "done",
            300,
            0,
        )
        assert contents(store.client(), "bucket") == before
    finally:
        store.kill()


def undo_deletes_of_wide_objects(cluster, s3):
    """Rewind objects whose keys and metadata are so long that transactions reach their limits."""
    s3.create_bucket(Bucket="wide")
    s3.put_bucket_versioning(Bucket="wide", VersioningConfiguration={"Status": "Enabled"})
    admin(cluster, "bucket", "history", "wide", "--keep", "1d", "--url", cluster.admin_urls[0])
    for number in [*range(40), *range(40)]:
        key, metadata = f"{number:01024}", {"m": "m" * 2000}
        s3.put_object(Bucket="wide", Key=key, Body=b"data", Metadata=metadata)
    before, then = s3.list_object_versions(Bucket="wide")["Versions"], now()
    named = [{"Key": one["Key"], "VersionId": one["VersionId"]} for one in before]
    s3.delete_objects(Bucket="wide", Delete={"Objects": named})
    admin(cluster, "bucket", "rewind", "wide", "--to", then, "--url", cluster.admin_urls[0])
    assert s3.list_object_versions(Bucket="wide")["Versions"] == before
    assert s3.get_object(Bucket="wide", **named[-1])["Body"].read() == b"data"


@pytest.mark.soak
def test_a_cluster_rewinds_once_every_process_supports_history(tmp_path):
    cluster = LocalCluster(tmp_path, etcd_members=1, nodes=2, drives_per_node=2, gateways=1)

    def refusal():
        with pytest.raises(ClusterFailed) as raised:
            admin(
                cluster,
                "bucket",
                "history",
                "first",
                "--keep",
                "1d",
                "--url",
                cluster.admin_urls[0],
            )
        return str(raised.value)

    try:
        s3 = cluster_client(cluster.start())
        s3.create_bucket(Bucket="first")
        asyncio.run(run_as_member(cluster, reopen_upgrade))
        node, keeper = cluster.members["node2"], cluster.members["keeper"]
        node.stop()
        assert "offline, so it is unknown" in refusal()
        keeper.stop()
        usual = keeper.command
        earlier = f"import ops.store.clients as c; c.process_name_for_nodes = str; {PROGRAM}"
        keeper.command = (sys.executable, "-c", earlier, *usual[len(OSTRAKA) :])
        keeper.start()
        keeper.await_output("ready ")
        assert "does not support bucket history: keeper at" in refusal()
        keeper.stop()
        keeper.command = usual
        for member in (node, keeper):
            member.start()
            member.await_output("ready ")
        eventually(
            lambda: admin(cluster, "status", "--url", cluster.admin_urls[0])["state"] == "ok", 30
        )
        undo_deletes_of_wide_objects(cluster, s3)
    finally:
        cluster.stop()
