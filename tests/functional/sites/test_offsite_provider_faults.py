"""The offsite copy stays truthful while its provider rejects or delays writes."""

import json
import time
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.support.offsite_copy import OffsiteCopy, await_offsite, catch_up, copy_in_new_store
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually


@pytest.fixture
def copy(tmp_path: Path) -> Iterator[OffsiteCopy]:
    with copy_in_new_store(tmp_path) as bucket:
        yield bucket


@pytest.fixture
def store(copy: OffsiteCopy) -> Iterator[StoreProcess]:
    with copy.new_store(1, {"ops.keeper.offsite.provider.SETTLE_SECONDS": 8.0}) as running:
        running.client().create_bucket(Bucket="data")
        running.client().put_object(Bucket="data", Key="old", Body=b"old")
        copy.start(running)
        catch_up(running)
        yield running


def deny(copy: OffsiteCopy, names: str) -> None:
    resource = f"arn:aws:s3:::{copy.bucket}/{names}"
    statement = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": resource}
    copy.s3.put_bucket_policy(Bucket=copy.bucket, Policy=json.dumps({"Statement": [statement]}))


def test_a_rejected_key_stops_the_time_and_deletions_but_no_other_copy(
    copy: OffsiteCopy, store: StoreProcess
) -> None:
    s3 = store.client()
    deny(copy, "data/moved")
    s3.copy_object(Bucket="data", Key="moved", CopySource="data/old")
    written_ms = time.time() * 1000
    s3.delete_object(Bucket="data", Key="old")
    await_offsite(store, lambda found: found["failed"])
    s3.put_object(Bucket="data", Key="later")
    status = await_offsite(store, lambda found: found["copied"] == 2)
    assert status["complete_ms"] < written_ms
    assert status["failure"].startswith("data/moved: the provider responds with 403")
    assert copy.names("data/") == ["data/later", "data/old"]
    copy.s3.delete_bucket_policy(Bucket=copy.bucket)
    catch_up(store)
    assert copy.names("data/") == ["data/later", "data/moved"]


@pytest.mark.parametrize("is_killed", [False, True])
def test_plain_text_without_a_record_is_deleted(
    copy: OffsiteCopy, store: StoreProcess, is_killed: bool
) -> None:
    s3, encrypted = store.client(), {"Bucket": "data", "ServerSideEncryption": "AES256"}
    deny(copy, "_ostraka/records/*")
    s3.put_object(Bucket="data", Key="k", Body=b"plain")
    await_offsite(store, lambda found: found["failed"])
    with copy.link.recording() as sent:
        copy.link.is_cut = is_killed
        s3.put_object(**encrypted, Key="k")
        s3.put_object(**encrypted, Key="classified")
        s3.delete_object(Bucket="data", Key="classified")
        if is_killed:
            store.kill()
            copy.link.is_cut = False
            store.start()
        else:
            eventually(lambda: not copy.names("data/k"), 60)
        copy.s3.delete_bucket_policy(Bucket=copy.bucket)
        catch_up(store)
    store.admin("offsite", "compare")
    assert copy.names("data/") == ["data/old"]
    assert b"classified" not in sent


def test_a_write_that_arrives_late_is_corrected_before_the_time_passes(
    copy: OffsiteCopy, store: StoreProcess
) -> None:
    (name,) = copy.names("_ostraka/records/")
    outdated = copy.s3.get_object(Bucket=copy.bucket, Key=name)["Body"].read()
    copy.link.times_out_once = f"PUT /{copy.bucket}/{name}".encode()
    store.client().put_object(Bucket="data", Key="old", Body=b"new")
    eventually(lambda: len(copy.versions(name)) == 2, 60)
    copy.s3.put_object(Bucket=copy.bucket, Key=name, Body=outdated)
    catch_up(store)
    with copy.restored() as new:
        assert new.client().get_object(Bucket="data", Key="old")["Body"].read() == b"new"


def read(store: StoreProcess, key: str) -> bytes:
    return bytes(store.client().get_object(Bucket="data", Key=key)["Body"].read())


def test_a_deleted_bucket_stays_until_its_objects_have_arrived_elsewhere(
    copy: OffsiteCopy, store: StoreProcess
) -> None:
    s3 = store.client()
    deny(copy, "new/moved")
    s3.create_bucket(Bucket="new")
    s3.copy_object(Bucket="new", Key="moved", CopySource="data/old")
    s3.delete_object(Bucket="data", Key="old")
    s3.delete_bucket(Bucket="data")
    store.kill()
    store.start()
    s3.put_object(Bucket="new", Key="later")
    await_offsite(store, lambda found: found["copied"] == 2)
    with copy.restored() as new:
        assert read(new, "old") == b"old"
    copy.s3.delete_bucket_policy(Bucket=copy.bucket)
    catch_up(store)
    with copy.restored() as new:
        assert [each["Name"] for each in new.client().list_buckets()["Buckets"]] == ["new"]


def test_an_earlier_time_has_an_object_that_was_moved_and_overwritten_since(
    copy: OffsiteCopy, store: StoreProcess
) -> None:
    s3 = store.client()
    time.sleep(1)
    catch_up(store)
    deny(copy, "data/moved")
    s3.copy_object(Bucket="data", Key="moved", CopySource="data/old")
    s3.put_object(Bucket="data", Key="old", Body=b"new")
    complete_ms = await_offsite(store, lambda found: found["copied"] == 2)["complete_ms"]
    at = datetime.fromtimestamp(complete_ms / 1000 - 1, UTC)  # listings have whole seconds
    with copy.restored("--at", at.isoformat()) as new:
        assert read(new, "old") == b"old"


def test_neither_new_objects_nor_missing_data_hide_a_missing_record(
    copy: OffsiteCopy, store: StoreProcess
) -> None:
    s3, records = store.client(), copy.versions("_ostraka/records/")
    for key in ("erased", "tagged"):
        s3.put_object(Bucket="data", Key=key, Body=b"data")
        catch_up(store)
    catch_up(store)
    deny(copy, "data/stuck")
    for key in ("stuck", "later"):
        s3.put_object(Bucket="data", Key=key)
    tags = {"TagSet": [{"Key": "a", "Value": "b"}]}
    s3.put_object_tagging(Bucket="data", Key="tagged", Tagging=tags)
    await_offsite(store, lambda found: found["copied"] == 5)
    store.kill()
    copy.erase(records + copy.versions("data/erased"))
    with copy.new_store() as new:
        result = json.loads(new.run_admin(*copy.restore, "--json").stdout)
    assert (result["copied"], result["failed"], result["unrecorded"]) == (2, 1, 1)


def test_a_takeover_corrects_the_last_writes_of_the_old_store(
    copy: OffsiteCopy, store: StoreProcess
) -> None:
    store.kill()
    with copy.new_store(1, {"ops.keeper.offsite.mirror.PUBLISH_SECONDS": 3.0}) as new:
        new.admin(*copy.restore)
        copy.start(new, "--replace")
        time.sleep(3)  # until the old store's next check
        copy.s3.put_object(Bucket=copy.bucket, Key="data/old", Body=b"late")
        catch_up(new)
    assert copy.s3.get_object(Bucket=copy.bucket, Key="data/old")["Body"].read() == b"old"


def test_an_abandoned_restore_turns_history_on(copy: OffsiteCopy, store: StoreProcess) -> None:
    store.admin("bucket", "history", "data", "--keep", "3d")
    catch_up(store)
    store.kill()
    statement = {
        "Effect": "Deny",
        "Principal": "*",
        "Action": "s3:ListBucketVersions",
        "Resource": f"arn:aws:s3:::{copy.bucket}",
        "Condition": {"StringEquals": {"s3:prefix": "_ostraka/records/"}},
    }
    copy.s3.put_bucket_policy(Bucket=copy.bucket, Policy=json.dumps({"Statement": [statement]}))
    with copy.new_store() as new:
        assert "403" in new.refused(*copy.restore)
        new.admin("offsite", "stop", "--yes")
        assert new.admin("bucket", "history", "data")["keep_seconds"] == 3 * 86_400


def test_an_encrypted_store_is_not_restored_into_a_plain_one(
    copy: OffsiteCopy, store: StoreProcess
) -> None:
    store.kill()
    store.options = (*store.options, "--encrypt-at-rest")
    catch_up(store.start())
    with copy.new_store() as new:
        assert "--encrypt-at-rest" in new.refused(*copy.restore)
