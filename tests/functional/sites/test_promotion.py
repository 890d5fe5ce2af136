"""Planned and forced promotions, and the return of the old primary."""

import itertools
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import httpx
import pytest

from gateway.metadata import keys
from tests.functional.bucket_history.generator.stores import read_records
from tests.support.admin_callers import create_user_key, send_as
from tests.support.iam_clients import User, client_of, policy
from tests.support.ldap_server import ldap_server, needs_slapd
from tests.support.ldap_store import create_key, set_arguments
from tests.support.site_pair import (
    SitePair,
    linked,
    outcome,
    read_kept,
    read_versions,
    site_store,
    two_sites,
)
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually
from tests.support.webhook_server import WebhookServer, notify

pytestmark = pytest.mark.faults


def create_application(store: StoreProcess, name: str) -> tuple[str, str]:
    iam = client_of(store, "iam", *store.credentials)
    user = User(store, iam, name)
    iam.put_user_policy(UserName=name, PolicyName="all", PolicyDocument=policy("Allow", "s3:*"))
    return user.key, user.secret


def switch_under_load(
    sites: SitePair, old: StoreProcess, new: StoreProcess, key: tuple[str, str]
) -> None:
    """Promote `new` while clients write to `old`, and check all that was acknowledged."""
    s3, is_over, run = old.client(*key), threading.Event(), time.time_ns()

    def write_until_refused(writer: int) -> list[str]:
        written: list[str] = []
        while not is_over.is_set():
            name = f"{run}/{writer}/{len(written)}"
            if "ETag" not in (result := outcome(s3.put_object, Bucket="data", Key=name, Body=b"x")):
                assert result == "SiteIsReadOnly"
                break
            written.append(name)
        return written

    with ThreadPoolExecutor(4) as pool:
        writers = [pool.submit(write_until_refused, each) for each in range(4)]
        try:
            sites.catch_up(new)
            assert new.admin("site", "promote")["is_lossless"]
        finally:
            is_over.set()
    there = new.client(*key)
    pages = there.get_paginator("list_objects_v2").paginate(Bucket="data", Prefix=f"{run}/")
    assert set(pages.search("Contents[].Key")) == {n for each in writers for n in each.result()}
    there.put_object(Bucket="data", Key="last", Body=b"%d" % run)
    status = sites.catch_up(old)
    assert (status["copied"], status["kept_bucket"]) == (1, "")
    assert s3.get_object(Bucket="data", Key="last")["Body"].read() == b"%d" % run
    assert outcome(s3.delete_object, Bucket="data", Key="last") == "SiteIsReadOnly"


@pytest.mark.timeout(300)
def test_a_planned_switch_and_the_way_back_lose_nothing(tmp_path: Path) -> None:
    with two_sites(tmp_path) as sites:
        key = create_application(sites.first, "app")
        sites.first.client().create_bucket(Bucket="data")
        sites.connect()
        url = sites.first.client().generate_presigned_url(
            "put_object", {"Bucket": "data", "Key": "slow"}
        )
        pieces = [bytes(1024)] * 32

        def switch_during_upload() -> Iterator[bytes]:
            """Keep sending during the switch, because a stalled upload times out."""
            yield pieces.pop()
            with ThreadPoolExecutor(1) as pool:
                switch = pool.submit(switch_under_load, sites, sites.first, sites.second, key)
                while wait([switch], timeout=10).not_done:
                    yield pieces.pop()
                switch.result()
            yield b"".join(pieces)

        headers = {"content-length": str(sum(map(len, pieces)))}
        slow = httpx.put(
            url, content=switch_during_upload(), headers=headers, timeout=60, trust_env=False
        )
        assert "SiteIsReadOnly" in slow.text
        assert "cannot undo deletes" in sites.first.run_admin("site", "status").output
        switch_under_load(sites, sites.second, sites.first, key)
        assert "cannot undo deletes" not in sites.second.run_admin("site", "status").output


def test_a_switch_that_takes_too_long_lets_the_primary_write_again(tmp_path: Path) -> None:
    with two_sites(tmp_path, {"ops.admin.sites.promotion.HAND_OVER_SECONDS": 0.05}) as sites:
        sites.connect()
        sites.catch_up()
        assert "accepts writes again" in sites.second.refused("site", "promote")
        sites.first.client().create_bucket(Bucket="data")
        sites.catch_up()
        sites.assert_equal()


@pytest.fixture
def interrupted(tmp_path: Path) -> Iterator[SitePair]:
    """Two sites whose standby was killed in the middle of a switch."""
    with (
        site_store(tmp_path / "first", 1) as first,
        site_store(
            tmp_path / "second", 1, {"ops.keeper.sites.jobs.ABANDONED_SECONDS": 2}
        ) as second,
        linked(first, second, delay=0.2) as sites,
        ThreadPoolExecutor(1) as pool,
    ):
        sites.connect()
        sites.catch_up()
        pool.submit(send_as, second, second.credentials, "POST", "/api/v1/site/promotion", {})
        eventually(lambda: bool(read_records(first, keys.READ_ONLY_SITE)), 30)
        second.kill()
        assert outcome(first.client().create_bucket, Bucket="data") == "SiteIsReadOnly"
        yield sites


def test_a_standby_that_died_in_a_switch_lets_the_primary_write_again(
    interrupted: SitePair,
) -> None:
    interrupted.second.start()
    interrupted.await_status(interrupted.first, lambda site: site["role"] == "primary")
    interrupted.first.client().create_bucket(Bucket="data")


def test_cancelling_a_switch_by_force_promises_nothing_about_the_other_site(
    interrupted: SitePair,
) -> None:
    first, second = interrupted.first, interrupted.second
    with interrupted.partitioned():
        for store in (second.start(), first):
            assert "may be missing" in store.refused("site", "promote", "--force")
            assert not store.admin("site", "promote", "--force", "--yes")["is_lossless"]
            store.client().create_bucket(Bucket="data")
            store.client().put_object(Bucket="data", Key="k", Body=store.directory.name.encode())
    interrupted.catch_up(second)
    assert read_kept(second)["data/k"] == b"second"


def test_the_old_primary_rejoins_and_keeps_what_it_alone_took(tmp_path: Path) -> None:
    with two_sites(tmp_path) as sites:
        first, second = sites.first, sites.second
        old, new = first.client(), second.client()
        app, revoked = create_application(first, "app"), create_application(first, "revoked")
        old.create_bucket(Bucket="data")
        for name in ("same", "both", "deleted-at-old", "deleted-at-new", "changed-at-new"):
            old.put_object(Bucket="data", Key=name, Body=b"before")
        sites.connect()
        sites.catch_up()
        with sites.partitioned():
            assert "add --force" in second.refused("site", "promote")
            assert "UTC may be missing" in second.refused("site", "promote", "--force")
            assert not second.admin("site", "promote", "--force", "--yes")["is_peer_notified"]
            old.create_bucket(Bucket="only-old", ObjectLockEnabledForBucket=True)
            old.put_object(Bucket="only-old", Key="k", Body=b"old", ServerSideEncryption="AES256")
            old.put_object(Bucket="data", Key="both", Body=b"old")
            old.delete_object(Bucket="data", Key="deleted-at-old")
            late = create_application(first, "late")
            for name in ("both", "changed-at-new"):
                second.client(*app).put_object(Bucket="data", Key=name, Body=b"new")
            new.delete_object(Bucket="data", Key="deleted-at-new")
            iam = client_of(second, "iam", *second.credentials)
            iam.delete_access_key(UserName="revoked", AccessKeyId=revoked[0])
            first.kill()
        first.start()
        status = sites.catch_up(first)
        sites.assert_equal()
        assert status["copied"] == 3
        kept = read_kept(first)
        assert {key: body for key, body in kept.items() if not key.startswith(".settings/")} == {
            "data/both": b"old",
            "data/deleted-at-old": None,
            "only-old/k": b"old",
        }
        assert b'"sealed_secret":""' in (kept[f".settings/k/{late[0]}.json"] or b"")
        for store, key in itertools.product((first, second), (revoked, late)):
            assert outcome(store.client(*key).list_buckets) == "InvalidAccessKeyId"
        second.client(*app).create_bucket(Bucket=status["kept_bucket"])
        bucket = sites.catch_up(first)["kept_bucket"]
        assert read_kept(first) == kept
        assert (
            outcome(first.client(*app).get_object, Bucket=bucket, Key="data/both") == "AccessDenied"
        )
        for _, name, *version in read_versions(old, bucket):
            if version:
                old.delete_object(Bucket=bucket, Key=name, VersionId=version[0])
        old.delete_bucket(Bucket=bucket)
        assert not first.admin("site", "status")["kept_bucket"]


def test_ransomware_at_the_primary_is_rewound_at_the_standby(tmp_path: Path) -> None:
    with two_sites(tmp_path) as sites:
        s3, standby, buckets = sites.first.client(), sites.second, ("encrypted", "deleted")
        for bucket in buckets:
            s3.create_bucket(Bucket=bucket)
            s3.put_object(Bucket=bucket, Key="k", Body=b"precious", ServerSideEncryption="AES256")
        sites.connect()
        sites.catch_up()
        standby.admin("bucket", "history", "deleted", "--keep", "30d")
        before = datetime.now(UTC).isoformat()
        s3.put_object(Bucket="encrypted", Key="k", Body=b"pay")
        s3.delete_object(Bucket="deleted", Key="k")
        s3.delete_bucket(Bucket="deleted")
        sites.catch_up()
        sites.assert_equal()
        standby.admin("site", "remove", "--yes")
        standby.admin("bucket", "rewind", "encrypted", "--to", before)
        standby.admin("bucket", "undelete", "deleted")
        for bucket in buckets:
            assert standby.client().get_object(Bucket=bucket, Key="k")["Body"].read() == b"precious"


def test_a_deleted_account_is_gone_until_its_bucket_is_undeleted(tmp_path: Path) -> None:
    with two_sites(tmp_path) as sites:
        account, standby = sites.first.admin("account", "create", "tenant"), sites.second
        s3 = sites.first.client(account["access_key"], account["secret_key"])
        s3.create_bucket(Bucket="data")
        s3.put_object(Bucket="data", Key="k", Body=b"precious")
        sites.connect()
        sites.catch_up()
        s3.delete_object(Bucket="data", Key="k")
        s3.delete_bucket(Bucket="data")
        sites.first.admin("account", "delete", "tenant")
        standby.admin("site", "promote")
        assert [each["name"] for each in standby.admin("account", "list")] == ["root"]
        standby.admin("bucket", "undelete", "data")
        owner = ("--account", standby.admin("account", "list")[1]["name"])
        standby.admin("user", "create", "reader", *owner)
        standby.admin("policy", "attach", "AmazonS3ReadOnlyAccess", "--user", "reader", *owner)
        reader = standby.client(*create_user_key(standby, "reader", *owner))
        assert reader.get_object(Bucket="data", Key="k")["Body"].read() == b"precious"


def test_a_switch_needs_the_link_in_both_directions(tmp_path: Path) -> None:
    with two_sites(tmp_path, {"ops.admin.sites.promotion.RECONNECT_SECONDS": 1.0}) as sites:
        sites.to_second.is_cut = True
        sites.connect()
        sites.catch_up()
        sites.await_status(sites.first, lambda site: site["peer_error"])
        assert "cannot reach this site" in sites.second.refused("site", "promote")
        sites.first.client().create_bucket(Bucket="still-writable")


def test_a_primary_whose_clock_is_ahead_gets_no_future_time_reported(tmp_path: Path) -> None:
    program = tmp_path / "ahead"
    program.write_text(
        f"#!{sys.executable}\nimport time\nreal = time.time_ns\n"
        "time.time_ns = lambda: real() + 600 * 10**9\nfrom ops.cli.main import main\nmain()\n"
    )
    program.chmod(0o755)
    primary = StoreProcess(tmp_path / "first", ("--workers", "1"), program=program)
    try:
        with (
            site_store(tmp_path / "second", 1) as standby,
            linked(primary.start(), standby) as sites,
        ):
            sites.connect()
            assert sites.catch_up()["complete_ms"] <= time.time() * 1000
    finally:
        primary.kill()


@needs_slapd
def test_the_primary_does_not_undo_a_later_recheck_of_an_ldap_user(tmp_path: Path) -> None:
    with two_sites(tmp_path) as sites, ldap_server(tmp_path / "ldap") as directory:
        dn = directory.add_user("ann")
        sites.first.admin(*set_arguments(directory.settings, directory.certificate))
        sites.first.admin("ldap", "attach", "AdministratorAccess", "--user", dn)
        s3 = sites.second.client(*create_key(sites.first, "ann"))
        sites.connect()
        sites.catch_up()
        assert "Buckets" in outcome(s3.list_buckets)
        directory.manage("delete", dn)
        sites.second.admin("ldap", "sync", "--force")
        sites.second.admin("site", "compare")
        sites.catch_up()
        assert "Buckets" not in outcome(s3.list_buckets)


def test_a_restart_in_the_first_copy_does_not_make_copied_settings_kept_writes(
    tmp_path: Path,
) -> None:
    with two_sites(tmp_path) as near, linked(near.first, near.second, delay=0.2) as sites:
        s3, standby = sites.first.client(), sites.second.client()
        s3.create_bucket(Bucket="data")
        sites.connect()
        eventually(lambda: standby.list_buckets()["Buckets"], 60)
        sites.second.kill()
        s3.put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": "Enabled"})
        sites.second.start()
        assert not sites.catch_up()["kept_bucket"]


def test_sequencers_keep_growing_when_the_other_site_takes_over(tmp_path: Path) -> None:
    with two_sites(tmp_path) as sites, closing(WebhookServer()) as hook:
        first, second = sites.first, sites.second
        first.client().create_bucket(Bucket="data")
        arn = first.admin("destination", "create", "hook", hook.url)["arn"]
        notify(first.client(), "data", arn, "s3:ObjectCreated:*")
        sites.connect()

        def write(store: StoreProcess, size: int) -> int:
            """Return the epoch of the write's event, which must sort last."""
            s3 = store.client()
            place = {"Bucket": "data", "Key": "k", "Body": bytes(size)}
            eventually(lambda: "ETag" in outcome(s3.put_object, **place), 30)
            eventually(lambda: [r["s3"]["object"]["size"] for r in hook.records[-1:]] == [size], 30)
            return int(hook.records[-1]["s3"]["object"]["sequencer"][:4], 16)

        epochs = [write(first, 1)]
        for store, command in ((second, "promote"), (first, "promote"), (second, "remove")):
            sites.catch_up(store)
            store.admin("site", command, *["--yes"] * (command == "remove"))
            epochs.append(write(store, len(epochs) + 1))
        assert epochs == [1, 2, 3, 4]
