"""Destinations that are lost, misconfigured or changed, and what status says about them."""

from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from botocore.exceptions import ClientError

from tests.support.iam_clients import User, client_of, let_changes_arrive, policy
from tests.support.minio_process import minio_server, needs_minio
from tests.support.replicated_buckets import create_remote, name_remote
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually

ENABLED = {"Status": "Enabled"}
TAGS = [{"Key": "a", "Value": "b"}]
SECONDS = 30
CONSTANTS = {
    "ops.keeper.replication.checks.CHECK_SECONDS": 1,
    "ops.keeper.replication.checks.FOREIGN_CHECK_SECONDS": 1,
    "ops.keeper.replication.delivery.PROMOTION_DELAY_SECONDS": 0,
    "ops.keeper.framework.runner.SAFETY_POLL_SECONDS": 1.0,
}


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StoreProcess]:
    """A store that is its own remote, with a key that has only the documented permissions."""
    options = ("--workers", "1", "--drives", "1", "--encrypt-at-rest")
    store = StoreProcess(tmp_path_factory.mktemp("store") / "data", options, constants=CONSTANTS)
    try:
        name_remote(store.start(), store)
        yield store
    finally:
        store.kill()


@pytest.fixture(scope="module")
def s3(store: StoreProcess) -> Any:
    return store.client()


def create(s3: Any, *buckets: str) -> None:
    for bucket in buckets:
        s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)


def replicate(s3: Any, bucket: str, destination: str, remote: str = "other") -> None:
    rule = {
        "Priority": 1,
        "Filter": {},
        **ENABLED,
        "DeleteMarkerReplication": ENABLED,
        "ExistingObjectReplication": ENABLED,
        "Destination": {"Bucket": f"arn:aws:s3:::{remote}/{destination}"},
    }
    s3.put_bucket_replication(
        Bucket=bucket, ReplicationConfiguration={"Role": "r", "Rules": [rule]}
    )


def versions(s3: Any, bucket: str) -> list[tuple[str, str]]:
    response = s3.list_object_versions(Bucket=bucket)
    every = [*response.get("Versions", ()), *response.get("DeleteMarkers", ())]
    return sorted((each["Key"], each["VersionId"]) for each in every)


def contents(s3: Any, bucket: str) -> dict[str, bytes]:
    listed = s3.list_object_versions(Bucket=bucket).get("Versions", ())
    current = {each["Key"]: each["VersionId"] for each in listed if each["IsLatest"]}
    return {
        key: s3.get_object(Bucket=bucket, Key=key, VersionId=version)["Body"].read()
        for key, version in current.items()
    }


def rebuild(s3: Any, bucket: str) -> None:
    for key, version in versions(s3, bucket):
        s3.delete_object(Bucket=bucket, Key=key, VersionId=version)
    s3.delete_bucket(Bucket=bucket)
    create(s3, bucket)


def await_completed(s3: Any, bucket: str, key: str = "k") -> None:
    eventually(
        lambda: s3.head_object(Bucket=bucket, Key=key).get("ReplicationStatus") == "COMPLETED",
        SECONDS,
    )


def problems(store: StoreProcess, bucket: str) -> set[str]:
    found = store.admin("status")["health"]["problems"]
    return {each["code"] for each in found if each["values"].get("bucket") == bucket}


def metric(store: StoreProcess, name: str, bucket: str) -> float:
    prefix = f'ostraka_replication_{name}{{bucket="{bucket}"'
    return sum(value for key, value in store.metrics().items() if key.startswith(prefix))


def resync(store: StoreProcess, bucket: str, *, sent_in_total: int) -> None:
    store.admin("replication", "resync", bucket)
    eventually(lambda: metric(store, "sent_total", bucket) >= sent_in_total, SECONDS)


def test_rebuilt_destination_is_refilled_without_a_command(s3: Any) -> None:
    create(s3, "kept", "rebuilt")
    replicate(s3, "kept", "rebuilt")
    s3.put_object(Bucket="kept", Key="k", Body=b"old")
    s3.delete_object(Bucket="kept", Key="k")
    s3.put_object(Bucket="kept", Key="k", Body=b"new")
    await_completed(s3, "kept")
    rebuild(s3, "rebuilt")
    eventually(lambda: versions(s3, "rebuilt") == versions(s3, "kept"), SECONDS)


def test_resync_refills_the_first_site_from_replicas(store: StoreProcess, s3: Any) -> None:
    s3.create_bucket(Bucket="first")
    s3.put_object(Bucket="first", Key="null", Body=b"has another ID at the second site")
    s3.put_bucket_versioning(Bucket="first", VersioningConfiguration=ENABLED)
    lost = s3.put_object(Bucket="first", Key="k", Body=b"x")["VersionId"]
    before = versions(s3, "first")
    create(s3, "second")
    replicate(s3, "first", "second")
    eventually(lambda: len(versions(s3, "second")) == 2, SECONDS)
    s3.delete_object(Bucket="first", Key="k", VersionId=lost)
    assert "no enabled replication rule" in store.refused("replication", "resync", "second")
    replicate(s3, "second", "first")
    assert "other/typo" in store.refused("replication", "resync", "second", "--to", "other/typo")
    resync(store, "second", sent_in_total=2)
    assert versions(s3, "first") == before
    assert s3.head_object(Bucket="second", Key="k")["ReplicationStatus"] == "REPLICA"


def test_destination_without_versioning_gets_the_current_data(store: StoreProcess, s3: Any) -> None:
    create(s3, "drafts")
    s3.create_bucket(Bucket="flat")
    s3.put_object(Bucket="drafts", Key="k", Body=b"draft")
    s3.delete_object(Bucket="drafts", Key="k")
    s3.put_object(Bucket="drafts", Key="k", Body=b"final")
    replicate(s3, "drafts", "flat")
    await_completed(s3, "drafts")
    eventually(lambda: problems(store, "drafts") == {"replication_unversioned"}, SECONDS)
    assert contents(s3, "flat") == {"k": b"final"}
    s3.put_bucket_versioning(Bucket="flat", VersioningConfiguration=ENABLED)
    eventually(lambda: set(versions(s3, "drafts")) <= set(versions(s3, "flat")), SECONDS)
    assert contents(s3, "flat") == {"k": b"final"}


def test_version_that_becomes_current_again_does_so_at_the_destination(s3: Any) -> None:
    create(s3, "undone", "follows")
    replicate(s3, "undone", "follows")
    names = {"Bucket": "undone", "Key": "k"}
    s3.put_object(**names, Body=b"good")
    bad, marker = s3.put_object(**names, Body=b"bad"), s3.delete_object(**names)
    before = versions(s3, "undone")
    eventually(lambda: versions(s3, "follows") == before, SECONDS)
    for deleted, expected in ((marker, b"bad"), (bad, b"good")):
        s3.delete_object(**names, VersionId=deleted["VersionId"])
        await_completed(s3, "undone")
        assert contents(s3, "follows") == {"k": expected}
    assert set(before) < set(versions(s3, "follows"))
    s3.put_object_tagging(**names, Tagging={"TagSet": TAGS})
    await_completed(s3, "undone")
    assert s3.get_object_tagging(Bucket="follows", Key="k")["TagSet"] == TAGS


def test_rewind_supersedes_the_copy_of_an_older_version(store: StoreProcess, s3: Any) -> None:
    create(s3, "rewound", "mirror")
    store.admin("bucket", "history", "rewound", "--keep", "1d")
    replicate(s3, "rewound", "mirror")
    s3.put_object(Bucket="rewound", Key="k", Body=b"old")
    newest = s3.put_object(Bucket="rewound", Key="k", Body=b"new")["VersionId"]
    await_completed(s3, "rewound")
    then = datetime.now(UTC).isoformat()
    s3.delete_object(Bucket="rewound", Key="k", VersionId=newest)
    eventually(lambda: contents(s3, "mirror") == {"k": b"old"}, SECONDS)
    store.admin("bucket", "rewind", "rewound", "--to", then)
    eventually(lambda: contents(s3, "mirror") == {"k": b"new"}, SECONDS)


def test_only_a_replicating_key_may_date_a_change(store: StoreProcess, s3: Any) -> None:
    create(s3, "dated")
    s3.put_object(Bucket="dated", Key="k")
    iam = let_changes_arrive(client_of(store, "iam", *store.credentials))
    user, allowed = User(store, iam, "tagger"), policy("Allow", ["s3:PutObjectTagging"])
    iam.put_user_policy(UserName=user.name, PolicyName="p", PolicyDocument=allowed)
    tagger = client_of(store, "s3", user.key, user.secret)
    headers: dict[str, str] = {}
    tagger.meta.events.register(
        "before-call.s3.*", lambda params, **_: params["headers"].update(headers)
    )
    tagger.put_object_tagging(Bucket="dated", Key="k", Tagging={"TagSet": TAGS})
    for time, code in (("1", "AccessDenied"), ("soon", "InvalidArgument")):
        headers["x-ostraka-changed"] = time
        with pytest.raises(ClientError, match=code):
            tagger.put_object_tagging(Bucket="dated", Key="k", Tagging={"TagSet": []})


def test_misspelled_destination_is_reported_but_not_degraded(store: StoreProcess, s3: Any) -> None:
    create(s3, "archive")
    s3.put_object(Bucket="archive", Key="k")
    replicate(s3, "archive", "cpoy")
    eventually(lambda: problems(store, "archive") == {"replication_not_begun"}, SECONDS)
    eventually(lambda: metric(store, "lag_seconds", "archive") > 0, SECONDS)
    assert store.admin("status")["health"]["state"] == "ok"
    assert "other/cpoy" in store.run_admin("doctor").stdout
    create(s3, "cpoy")
    eventually(lambda: not problems(store, "archive"), SECONDS)
    eventually(lambda: metric(store, "lag_seconds", "archive") == 0, SECONDS)


def test_objects_under_kms_keys_are_reported_while_they_exist(store: StoreProcess, s3: Any) -> None:
    store.admin("kms-key", "create", "own")
    create(s3, "secret", "lacking")
    replicate(s3, "secret", "lacking")
    s3.put_object(Bucket="secret", Key="k")
    await_completed(s3, "secret")
    for key in "ab":
        s3.put_object(Bucket="secret", Key=key, ServerSideEncryption="aws:kms", SSEKMSKeyId="own")
    eventually(lambda: metric(store, "skipped", "secret") == 2, SECONDS)
    eventually(lambda: problems(store, "secret") == {"replication_skips_encrypted"}, SECONDS)
    for key in "ab":
        s3.put_object(Bucket="secret", Key=key)
    eventually(lambda: not problems(store, "secret"), SECONDS)


def test_legal_hold_on_a_replica_survives_tagging_and_returns(store: StoreProcess, s3: Any) -> None:
    def hold(bucket: str) -> str:
        return str(s3.head_object(Bucket=bucket, Key="k").get("ObjectLockLegalHoldStatus"))

    create(s3, "east", "west")
    replicate(s3, "east", "west")
    s3.put_object(Bucket="east", Key="k", Body=b"x")
    s3.put_object_legal_hold(Bucket="east", Key="k", LegalHold={"Status": "OFF"})
    await_completed(s3, "east")
    s3.put_object_legal_hold(Bucket="west", Key="k", LegalHold={"Status": "ON"})
    s3.put_object_tagging(Bucket="east", Key="k", Tagging={"TagSet": TAGS})
    await_completed(s3, "east")
    assert hold("west") == "ON"
    resync(store, "east", sent_in_total=4)  # sends the older OFF again
    assert hold("west") == "ON"
    replicate(s3, "west", "east")
    eventually(lambda: hold("east") == "ON", SECONDS)
    s3.delete_object_tagging(Bucket="west", Key="k")
    eventually(lambda: not s3.get_object_tagging(Bucket="east", Key="k")["TagSet"], SECONDS)
    await_completed(s3, "east")


@needs_minio
@pytest.mark.soak
@pytest.mark.parametrize("name", ["encrypting", "plain"])
def test_minio_is_refilled_without_duplicates_and_encrypts_if_it_can(
    store: StoreProcess, s3: Any, tmp_path: Path, name: str
) -> None:
    kms = {"MINIO_KMS_SECRET_KEY": f"key:{'A' * 43}="} if name == "encrypting" else {}
    with minio_server(tmp_path, kms) as minio:
        far, secret = minio.client(), tmp_path / "secret"
        secret.write_text(minio.credentials[1])
        keys = ("--access-key", minio.credentials[0], "--secret-key-file", str(secret))
        store.admin("remote", "create", name, minio.endpoint, *keys)
        create(s3, name)
        create(far, name)
        replicate(s3, name, name, name)
        for key in "jk":
            s3.put_object(Bucket=name, Key=key, Body=b"x", Metadata={"a": "b"}, Tagging="a=b")
            await_completed(s3, name, key)
        assert ("ServerSideEncryption" in far.head_object(Bucket=name, Key="k")) == bool(kms)
        expected = set() if kms else {"replication_unencrypted"}
        eventually(lambda: problems(store, name) == expected, SECONDS)
        far.delete_object(Bucket=name, Key="j", VersionId=versions(far, name)[0][1])
        resync(store, name, sent_in_total=4)
        assert [key for key, _ in versions(far, name)] == ["j", "k"]
        rebuild(far, name)
        eventually(lambda: contents(far, name) == contents(s3, name), SECONDS)
        marker = s3.delete_object(Bucket=name, Key="k")["VersionId"]
        eventually(lambda: "k" not in contents(far, name), SECONDS)
        s3.delete_object(Bucket=name, Key="k", VersionId=marker)
        eventually(lambda: "k" in contents(far, name), SECONDS)


@pytest.fixture(scope="module")
def far(store: StoreProcess, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    """A client of a MinIO server, which is the store's remote `minio`."""
    with minio_server(tmp_path_factory.mktemp("minio")) as minio:
        create_remote(store, "minio", minio.endpoint, minio.credentials)
        yield minio.client()


@pytest.mark.parametrize("is_versioned", [True, False])
@pytest.mark.parametrize(("name", "value"), [("Tagging", "a=b"), ("CacheControl", "no-cache")])
def test_promoted_version_replaces_one_with_the_same_data(
    store: StoreProcess, s3: Any, name: str, value: str, is_versioned: bool
) -> None:
    bucket = f"{name}-{is_versioned}".lower()
    create_remote(store, bucket, store.endpoint, store.credentials)
    create(s3, bucket)
    s3.create_bucket(Bucket=f"{bucket}-copy", ObjectLockEnabledForBucket=is_versioned)
    replicate(s3, bucket, f"{bucket}-copy", bucket)
    s3.put_object(Bucket=bucket, Key="k")
    mistake = s3.put_object(Bucket=bucket, Key="k", **{name: value})["VersionId"]
    await_completed(s3, bucket)
    s3.delete_object(Bucket=bucket, Key="k", VersionId=mistake)
    await_completed(s3, bucket)
    assert not {"TagCount", name} & s3.get_object(Bucket=f"{bucket}-copy", Key="k").keys()


def test_promoted_version_is_sent_if_the_first_copy_left_it_out(s3: Any) -> None:
    create(s3, "older")
    s3.create_bucket(Bucket="current-only")
    s3.put_object(Bucket="older", Key="k", Body=b"good")
    bad = s3.put_object(Bucket="older", Key="k", Body=b"bad")["VersionId"]
    replicate(s3, "older", "current-only")
    await_completed(s3, "older")
    s3.delete_object(Bucket="older", Key="k", VersionId=bad)
    await_completed(s3, "older")
    assert contents(s3, "current-only") == {"k": b"good"}


@needs_minio
def test_legal_hold_reaches_the_same_version_in_minio(
    store: StoreProcess, s3: Any, far: Any
) -> None:
    names = {"Bucket": "held", "Key": "k"}

    def set_hold(version: str, status: str) -> list[str]:
        s3.put_object_legal_hold(**names, VersionId=version, LegalHold={"Status": status})
        eventually(
            lambda: s3.head_object(**names, VersionId=version)["ReplicationStatus"] == "COMPLETED",
            SECONDS,
        )
        return [
            far.head_object(**names, VersionId=each["VersionId"]).get("ObjectLockLegalHoldStatus")
            for each in far.list_object_versions(Bucket="held")["Versions"]
        ]

    create(s3, "held")
    create(far, "held")
    replicate(s3, "held", "held", "minio")
    rules = s3.get_bucket_replication(Bucket="held")["ReplicationConfiguration"]
    rules["Rules"][0]["DeleteMarkerReplication"] = {"Status": "Disabled"}
    s3.put_bucket_replication(Bucket="held", ReplicationConfiguration=rules)
    old, new = (s3.put_object(**names, Body=body)["VersionId"] for body in (b"old", b"new"))
    await_completed(s3, "held")
    far.put_object_legal_hold(**names, LegalHold={"Status": "ON"})
    assert set_hold(old, "ON") == ["ON", "ON"]
    assert "replication_drops_changes" not in problems(store, "held")
    assert set_hold(old, "OFF") == ["ON", "ON"]
    eventually(lambda: "replication_drops_changes" in problems(store, "held"), SECONDS)
    assert set_hold(old, "ON") == ["ON", "ON"]
    s3.delete_object(**names, VersionId=new)
    assert set_hold(old, "OFF") == ["ON", "OFF"]
