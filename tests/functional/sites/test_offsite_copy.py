"""A bucket in a real MinIO and the cluster key restore a store."""

import json
import random
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

import pytest

from tests.functional.sites.test_standby import ENCRYPTIONS, fill
from tests.support.admin_callers import create_administrator, rights_of
from tests.support.minio_process import needs_minio
from tests.support.offsite_copy import OffsiteCopy, await_offsite, catch_up
from tests.support.site_pair import linked, outcome, read_store
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually

pytestmark = needs_minio
ODD_KEYS = ("a", "a/b", "a/", "a//b", "../a", "/a", "a b+ü%?#", "a\\b", "a\tb", "x" * 1024)
VERSIONED = {"Bucket": "data", "VersioningConfiguration": {"Status": "Enabled"}}


@pytest.fixture
def store(copy: OffsiteCopy) -> Iterator[StoreProcess]:
    with copy.new_store(3) as running:
        running.client().create_bucket(Bucket="data")
        put(running, *map(str, range(20)))
        assert "30 days" in copy.start(running)["expiry"]
        catch_up(running)
        yield running


def put(store: StoreProcess, *keys: str, text: str = "first") -> None:
    s3 = store.client()
    for key in keys:
        s3.put_object(Bucket="data", Key=key, Body=f"{text} {key}.".encode())


def problems(store: StoreProcess) -> set[str]:
    return {each["code"] for each in store.admin("status")["health"]["problems"]}


def failed_restore(copy: OffsiteCopy, store: StoreProcess, *options: str) -> Any:
    done = store.run_admin(*copy.restore, *options, "--json")
    assert done.exit_code == 1, done.output
    return json.loads(done.stdout)


def test_everything_is_restored_and_no_secret_leaves_in_plain_text(
    copy: OffsiteCopy, store: StoreProcess
) -> None:
    s3 = store.client()
    with copy.link.recording() as sent:
        store.admin("kms-key", "create", "own")
        administrator = create_administrator(store, "ada-the-administrator")
        store.admin("bucket", "history", "data", "--keep", "3d")
        fill(store, "kinds")
        put(store, *ODD_KEYS)
        for kind in ENCRYPTIONS.keys() - {"plain"}:
            secret = {
                "Key": f"classified-{kind}",
                "Body": b"classified",
                "Metadata": {"a": "classified"},
            }
            s3.put_object(Bucket="data", **secret, **ENCRYPTIONS[kind])
        s3.put_object(Bucket="data", Key="page", Body=b"visible", ContentType="text/html")
        catch_up(store)
    assert b"visible" in sent
    for hidden in ("classified", "ada-the-administrator", *administrator):
        assert hidden.encode() not in sent
    page = copy.s3.get_object(Bucket=copy.bucket, Key="data/page")
    assert (page["Body"].read(), page["ContentType"]) == (b"visible", "text/html")
    assert store.admin("offsite", "compare", "--read-data")["different"] == 0
    eventually(lambda: "offsite_complete" in problems(store), 30)
    with copy.restored() as new:
        assert read_store(new) == read_store(store)
        assert rights_of(new, administrator) == "administrator"
        assert outcome(new.client(*store.credentials).list_buckets) == "InvalidAccessKeyId"
        assert new.admin("bucket", "history", "data")["keep_seconds"] == 3 * 86_400
        usage = [each.admin for each in (store, new)]
        eventually(
            lambda: len({str(each("bucket", "compression", "kinds")) for each in usage}) == 1, 30
        )
        put(new, "afterwards")
        assert "has finished" in new.refused(*copy.restore)
    assert "Restore into a new, empty store" in store.refused(*copy.restore)


def test_only_current_objects_at_the_provider_are_needed_and_none_is_left_over(
    copy: OffsiteCopy, store: StoreProcess
) -> None:
    s3 = store.client()
    s3.put_bucket_versioning(**VERSIONED)
    s3.put_object(Bucket="data", Key="0", Body=random.Random(1).randbytes(3_000_000))
    catch_up(store)
    sent = copy.link.forwarded_bytes
    s3.put_object_tagging(Bucket="data", Key="0", Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    put(store, "0", "1", text="second")
    marker = s3.delete_object(Bucket="data", Key="2")["VersionId"]
    s3.delete_object(Bucket="data", Key="3")
    catch_up(store)
    assert copy.link.forwarded_bytes - sent < 1_000_000, "the replaced version was uploaded again"
    s3.delete_object(Bucket="data", Key="2", VersionId=marker)
    catch_up(store)
    copy.expire()
    with copy.restored() as new:
        assert read_store(new) == read_store(store)
        assert new.admin("offsite", "status")["unrecorded"] == 0

    copy.link.is_cut = True
    listed = s3.list_object_versions(Bucket="data")
    for each in (*listed["Versions"], *listed["DeleteMarkers"]):
        s3.delete_object(Bucket="data", Key=each["Key"], VersionId=each["VersionId"])
    s3.delete_bucket(Bucket="data")
    s3.create_bucket(Bucket="data")
    put(store, "1", text="in another bucket")
    eventually(lambda: "offsite_blocked" in problems(store), 30)
    copy.link.is_cut = False
    catch_up(store)
    assert copy.names("data/") + copy.names("_ostraka/data/") == ["data/1"]
    assert len(copy.names("_ostraka/records/")) == 1


def test_an_earlier_time_undoes_an_attack_until_it_expires(
    copy: OffsiteCopy, store: StoreProcess
) -> None:
    before, at = read_store(store), datetime.now(UTC).isoformat()
    intruder = create_administrator(store, "intruder")
    put(store, "1", "ransom note", text="scrambled")
    store.client().delete_object(Bucket="data", Key="2")
    catch_up(store)
    store.admin("offsite", "stop", "--yes")
    for name in copy.names():
        copy.s3.delete_object(Bucket=copy.bucket, Key=name)
    with copy.new_store() as new:
        assert "--at" in new.refused(*copy.restore)
        new.admin(*copy.restore, "--at", at)
        assert read_store(new) == before
        assert rights_of(new, intruder) != "administrator"
    old = [
        v
        for v in copy.versions("_ostraka/state/")
        if v["LastModified"] <= datetime.fromisoformat(at)
    ]
    copy.erase(old[1:])
    with copy.new_store() as new:
        assert failed_restore(copy, new, "--at", at)["complete_ms"] is None


def test_damage_fails_a_restore_and_a_comparison_repairs_it(
    copy: OffsiteCopy, store: StoreProcess
) -> None:
    copy.erase(copy.versions("data/5"))
    (file,) = (copy.directory / "minio/drive" / copy.bucket / "data/6").iterdir()
    intact = file.read_bytes()
    file.write_bytes(intact.replace(b"first 6.", b"first 7."))
    with copy.new_store() as new:
        assert failed_restore(copy, new)["failed"] == 2
        assert outcome(new.client().put_object, Bucket="data", Key="k") == "SiteIsReadOnly"
        file.write_bytes(intact)
        result = failed_restore(copy, new)
        assert (result["copied"], result["failed"], result["failure"][:7]) == (19, 1, "data/5:")
        new.admin("offsite", "stop", "--yes")
        put(new, "5")
    file.write_bytes(intact.replace(b"first 6.", b"first 7."))
    assert store.admin("offsite", "compare", "--read-data")["different"] == 2
    lost, garbled, *_ = copy.names("_ostraka/records/")
    copy.erase(copy.versions(lost))
    copy.s3.put_object(Bucket=copy.bucket, Key=garbled, Body=b"garbage")
    assert store.admin("offsite", "compare")["different"] >= 2
    eventually(lambda: "offsite_differed" in problems(store), 30)
    catch_up(store)
    with copy.restored() as new:
        assert read_store(new) == read_store(store)


def test_an_emptied_bucket_and_a_pause_are_caught_up(
    copy: OffsiteCopy, store: StoreProcess
) -> None:
    store.kill()
    copy.erase(copy.versions())
    store.start()
    catch_up(store)
    assert len(copy.names("data/")) == 20
    copy.erase(copy.versions("data/") + copy.versions("_ostraka/settings/"))  # the state survives
    eventually(lambda: len(copy.names("data/")) == 20, 60)
    catch_up(store)
    store.admin("offsite", "stop", "--yes")
    store.client().delete_object(Bucket="data", Key="2")
    put(store, "3", text="second")
    assert "90 days" in copy.start(store, "--keep-days", "90")["expiry"]
    assert catch_up(store)["copied"] == 1
    assert len(copy.names("data/")) == len(copy.names("_ostraka/records/")) == 19


def test_a_restored_store_takes_the_copy_over_across_a_rotation(
    copy: OffsiteCopy, store: StoreProcess
) -> None:
    rotated = copy.directory / "rotated.key"
    done = store.run_admin_offline(
        "secrets", "rotate-cluster-key", "--dir", str(store.directory), "--export", str(rotated)
    )
    assert done.exit_code == 0, done.output
    put(store, "rotated")
    catch_up(store)
    with copy.new_store() as new:
        assert "another store" in new.refused("offsite", "start", *copy.access, "--replace")
        assert "another cluster key" in new.refused(*copy.restore)
        copy.key_file.write_bytes(rotated.read_bytes())
        new.admin(*copy.restore)
        assert "--replace" in new.refused("offsite", "start", *copy.access)
        copy.start(new, "--replace")
        put(new, "taken over")
        assert catch_up(new)["copied"] == 1
        assert (
            await_offsite(store, lambda old: "taken the copy over" in old["blocked_by"])[
                "complete_ms"
            ]
            is None
        )
        put(store, "1", text="too late")
        time.sleep(1)
        with copy.restored() as third:
            assert read_store(third) == read_store(new)


def test_a_standby_and_the_copy_share_the_journal(copy: OffsiteCopy, store: StoreProcess) -> None:
    scanned = store.admin("offsite", "status")["last_comparison"]
    with copy.new_store() as standby, linked(store, standby) as sites:
        sites.connect()
        copy.link.is_cut = True
        put(store, "both")
        sites.catch_up()
        assert "standby" in standby.refused("offsite", "start", *copy.access)
        store.admin("site", "remove", "--yes")
    copy.link.is_cut = False
    assert catch_up(store)["last_comparison"] == scanned
    assert copy.names("data/both")


def test_missing_records_fail_a_restore(copy: OffsiteCopy, store: StoreProcess) -> None:
    catch_up(store)
    store.kill()
    copy.erase(copy.versions("_ostraka/records/")[:3])
    with copy.new_store() as new:
        assert failed_restore(copy, new)["unrecorded"] == 3
    copy.s3.put_object(Bucket=copy.bucket, Key=copy.names("_ostraka/records/")[0], Body=b"garbage")
    with copy.new_store() as new:
        for _ in range(2):  # a retry must count them too
            assert failed_restore(copy, new)["unrecorded"] == 4


def test_unusable_buckets_are_rejected(copy: OffsiteCopy) -> None:
    copy.s3.create_bucket(Bucket=copy.bucket)
    copy.s3.put_object(Bucket=copy.bucket, Key="precious")
    copy.s3.create_bucket(Bucket="expiring")
    rule = {"Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": {"Days": 1}}
    copy.s3.put_bucket_lifecycle_configuration(
        Bucket="expiring", LifecycleConfiguration={"Rules": [rule]}
    )
    address, *credentials = copy.access
    with copy.new_store() as store:
        for arguments, reason in (
            ((f"{copy.link.url}/expiring", *credentials), "expires its current objects"),
            (copy.access, "it has other objects"),
            ((copy.link.url, *credentials), "https://HOST/BUCKET"),
            ((address, *credentials, "--access-key", "unknown"), "InvalidAccessKeyId"),
            (
                (f"{store.endpoint}/own", *credentials, "--access-key", store.credentials[0]),
                "another store",
            ),
        ):
            assert reason in " ".join(store.refused("offsite", "start", *arguments).split())
        assert not store.admin("offsite", "status")["mode"]
    assert "Status" not in copy.s3.get_bucket_versioning(Bucket=copy.bucket)
