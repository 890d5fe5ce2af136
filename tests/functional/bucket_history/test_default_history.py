"""The store's default history, and the commands for deleted buckets, against running stores."""

import os
import shutil
import sys
import time

import httpx
import pytest
from botocore.exceptions import ClientError

from ops.keeper.bucket_history.limit_rules import changes_that_fit
from ops.store.metadata_room import MetadataRoom
from tests.functional.bucket_history.test_history_recovery import await_repair, lose_drives, rebuild
from tests.functional.bucket_history.test_rewind import QUICK, contents, now
from tests.support.cluster_clients import admin, client_of
from tests.support.local_cluster import OSTRAKA, ClusterFailed, LocalCluster
from tests.support.store_process import PROGRAM, served
from tests.support.waiting import eventually

OPTIONS = ("--drives", "1", "--workers", "1")
CONSTANTS = QUICK | {
    "ops.keeper.bucket_history.account_limits.MEASURE_INTERVAL_SECONDS": 0.1,
    "ops.keeper.bucket_history.sequencer.PARTIAL_PAGE_WAIT_SECONDS": 0.1,
    "ops.keeper.bucket_history.expiry.PASS_SECONDS_MIN": 0.1,
    "ops.admin.bucket_history.deleted_buckets.BUCKETS_PER_PAGE": 1,
}
DAY = 86_400


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    options = (*OPTIONS, "--default-keep", "7d")
    with served(tmp_path_factory.mktemp("default") / "data", options, constants=CONSTANTS) as one:
        yield one


def fill(s3, bucket):
    s3.create_bucket(Bucket=bucket)
    for size in (1, 300_000):
        s3.put_object(Bucket=bucket, Key=str(size), Body=os.urandom(size), Tagging="t=1")
    return contents(s3, bucket)


def remove(s3, bucket):
    """Send the requests of `aws s3 rb --force`."""
    for each in s3.list_objects_v2(Bucket=bucket).get("Contents", []):
        s3.delete_object(Bucket=bucket, Key=each["Key"])
    s3.delete_bucket(Bucket=bucket)


def test_settings_show_the_limit_on_changes_that_is_in_force(store, tmp_path):
    assert (
        store.admin("settings", "set", "--history-max-changes", "99")["history_max_changes"] == 99
    )
    shown = store.admin("settings", "set", "--history-max-changes", "0")["history_max_changes"]
    room = MetadataRoom("disk", shutil.disk_usage(tmp_path).free)
    assert shown == pytest.approx(changes_that_fit(room, 0), rel=0.5)
    assert "(automatic)" in store.run_admin("settings", "show").stdout


def test_the_default_is_offered_and_applies_only_to_new_buckets(tmp_path):
    with served(tmp_path / "data", OPTIONS) as store:
        s3 = store.client()
        assert "--default-keep 7d" in store.output
        assert "--default-keep" in store.run_admin("doctor").stdout
        assert "--default-keep" not in store.run_admin("doctor", "--json").stdout
        s3.create_bucket(Bucket="before")
        assert "with a unit" in store.run_admin("settings", "set", "--default-keep", "7").stderr
        store.admin("settings", "set", "--default-keep", "7d")
        assert "--default-keep" not in store.run_admin("doctor").stdout
        s3.create_bucket(Bucket="after")
        _, after, before = store.run_admin("bucket", "list").stdout.splitlines()
        assert after.endswith("7d (default)")
        assert before.endswith("off")
        for bucket in ("before", "after"):
            remove(s3, bucket)
        assert "no deleted bucket before" in store.refused("bucket", "undelete", "before")
        assert store.admin("bucket", "list") == s3.list_buckets()["Buckets"] == []


def test_a_bucket_whose_name_was_reused_comes_back_under_another(store):
    s3 = store.client()
    before = fill(s3, "reused")
    s3.put_bucket_policy(
        Bucket="reused",
        Policy='{"Statement": [{"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",'
        ' "Resource": "arn:aws:s3:::reused/*"}]}',
    )
    remove(s3, "reused")
    s3.create_bucket(Bucket="reused")
    s3.put_object(Bucket="reused", Key="early", Body=b"1")
    then = now()
    fill(s3, "reused")
    assert "--as" in store.refused("bucket", "undelete", "reused")
    assert "not a valid" in store.refused("bucket", "undelete", "reused", "--as", "a--b-s3alias")
    remove(s3, "reused")
    assert "--id" in store.refused("bucket", "undelete", "reused")
    first, _ = (each for each in store.admin("bucket", "deleted") if each["name"] == "reused")
    assert first["deleted_by"] == store.credentials[0]
    done = store.run_admin("bucket", "undelete", "reused", "--id", first["id"], "--as", "first")
    assert done.exit_code == 0, done.output
    assert "new name: policy\nrewind to 2" in done.stdout
    assert contents(s3, "first") == before
    assert store.admin("bucket", "undelete", "reused", "--to", then)["rewind"]["state"] == "done"
    assert list(contents(s3, "reused")) == ["early"]


def test_a_bucket_with_its_own_history_cannot_be_deleted(store):
    s3 = store.client()
    fill(s3, "own")
    store.admin("bucket", "history", "own", "--keep", "7d")
    with pytest.raises(ClientError, match=r"BucketNotEmpty.*ostraka admin bucket rewind own"):
        remove(s3, "own")


def test_shortening_names_the_undo_snapshots_that_it_deletes(store):
    fill(store.client(), "shortened")
    undo = store.admin("bucket", "rewind", "shortened", "--to", now())["undo_snapshot"]
    time.sleep(1)  # the shortest time that history can be kept
    assert undo in store.refused("bucket", "history", "shortened", "--keep", "1s")


def test_an_account_at_its_limit_is_stopped_until_its_deleted_bucket_is_discarded(store):
    account = store.admin("account", "create", "wasteful")
    s3 = store.client(account["access_key"], account["secret_key"])
    store.admin("settings", "set", "--history-max-bytes", "4MB")
    s3.create_bucket(Bucket="waste")
    for _ in range(2):
        s3.put_object(Bucket="waste", Key="k", Body=bytes(4_000_000))

    def is_rejected():
        try:
            s3.put_object(Bucket="waste", Key="k", Body=b"1")
        except ClientError as error:
            return error.response["Error"]["Code"] == "QuotaExceeded"
        return False

    eventually(is_rejected, 30)
    s3.delete_bucket_policy(Bucket="waste")
    eventually(lambda: "of its limit" in store.run_admin("status").stdout, 30)
    assert store.admin("status")["state"] == "degraded"
    for path in ("ready", "cluster"):
        assert httpx.get(f"{store.admin_url}/health/{path}", trust_env=False).status_code == 200
    fill(store.client(), "of-another-account")
    remove(s3, "waste")
    assert "bucket discard" in store.refused("account", "delete", "wasteful")
    assert "--yes" in store.refused("bucket", "discard", "waste")
    store.admin("bucket", "discard", "waste", "--yes")
    eventually(lambda: "of its limit" not in store.run_admin("status").stdout, 30)
    eventually(lambda: store.run_admin("account", "delete", "wasteful").exit_code == 0, 30)


@pytest.mark.faults
def test_a_deleted_bucket_survives_a_crash_lost_drives_and_a_metadata_rebuild(tmp_path):
    options = ("--workers", "1", "--default-keep", "7d")
    with served(tmp_path / "data", options, constants=CONSTANTS) as store:
        before = fill(store.client(), "photos")
        store.admin("settings", "set", "--default-keep", "1d")
        remove(store.client(), "photos")
        store.kill()
        lose_drives(store.start(), 1, 2)
        await_repair(store.start(), 1, 2)
        lose_drives(store, 3, 4)  # so every read needs the shards that were just rebuilt
        shutil.rmtree(store.directory / "metadata")
        rebuild("directory", str(store.directory), "--missing", "2")
        store.start()
        store.admin("bucket", "undelete", "photos")
        assert contents(store.client(), "photos") == before
        assert store.admin("settings", "show")["default_keep_seconds"] == DAY


@pytest.mark.faults
def test_a_cluster_applies_the_option_once_every_process_supports_it(tmp_path):
    cluster = LocalCluster(tmp_path, etcd_members=1, nodes=2, drives_per_node=2, gateways=1)

    def run(*words):
        return admin(cluster, *words, "--url", cluster.admin_urls[0])

    def restart(member, *command):
        member.stop()
        member.command = command
        member.start()
        member.await_output("ready ")

    try:
        s3 = client_of(cluster.start())
        keeper, gateway = cluster.members["keeper"], cluster.members["gateway1"]
        usual = keeper.command
        earlier = f"import ops.build as b; b.build_id = lambda: '0.2.0+f1.0'; {PROGRAM}"
        restart(keeper, sys.executable, "-c", earlier, *usual[len(OSTRAKA) :])
        with pytest.raises(ClusterFailed, match="does not support a default history: keeper"):
            run("settings", "set", "--default-keep", "1d")
        restart(gateway, *gateway.command, "--default-keep", "1d")
        eventually(lambda: "not applied yet" in gateway.output, 30)
        restart(keeper, *usual)
        eventually(lambda: run("settings", "show")["default_keep_seconds"] == DAY, 30)
        before = fill(s3, "photos")
        # The keeper derives the limit from etcd's quota.
        eventually(lambda: run("settings", "show")["history_max_changes"] != 5_000_000, 30)
        remove(s3, "photos")
        run("bucket", "undelete", "photos")
        assert contents(s3, "photos") == before
    finally:
        cluster.stop()
