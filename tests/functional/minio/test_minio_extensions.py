"""MinIO's clients get metadata in listings, and an error for extensions that Ostraka lacks."""

import json
from email.header import decode_header, make_header
from pathlib import Path
from typing import Any

import pytest
from minio import Minio, S3Error
from minio.versioningconfig import VersioningConfig

from gateway.s3.history_names import history_bucket_name
from tests.functional.conftest import error_of
from tests.functional.history_fixtures import kept, owner, reader, set_policy, statement
from tests.support.form_uploads import upload
from tests.support.iam_clients import User
from tests.support.minio_process import (
    Mc,
    minio_client,
    minio_server,
    needs_minio,
    url_with_keys,
)
from tests.support.store_process import StoreProcess

__all__ = ["kept", "owner", "reader"]


def listed(client: Minio, bucket: str, prefix: str = "", *, versions: bool = False) -> Any:
    """Return the key, metadata and tags of each object, or the code of the error."""
    # minio-py's `include_user_meta` sends this parameter only in listings without versions.
    query: Any = {"metadata": "true"} if versions else None
    found = client.list_objects(
        bucket, prefix, include_user_meta=True, include_version=versions, extra_query_params=query
    )
    try:
        return [(each.object_name, each.metadata, each.tags) for each in found]
    except S3Error as error:
        return error.code


def tags_in(client: Minio, bucket: str, prefix: str = "", *, versions: bool = False) -> Any:
    found = listed(client, bucket, prefix, versions=versions)
    return found if isinstance(found, str) else [tags for _, _, tags in found]


@needs_minio
def test_listings_have_the_same_metadata_and_tags_as_minio(
    store: StoreProcess, s3: Any, bucket: str, tmp_path: Path
) -> None:
    with minio_server(tmp_path / "minio") as minio:
        minio.client().create_bucket(Bucket=bucket)
        for client in (s3, minio.client(request_checksum_calculation="when_required")):
            client.put_bucket_versioning(
                Bucket=bucket, VersioningConfiguration={"Status": "Enabled"}
            )
            client.put_object(Bucket=bucket, Key="deleted", Metadata={"old": "1"})
            client.delete_object(Bucket=bucket, Key="deleted")
            client.put_object(Bucket=bucket, Key="plain")
            client.put_object(
                Bucket=bucket,
                Key="tagged",
                Metadata={"two-words": "<a & b>", "snake_case": "1"},
                Tagging="keep=yes&a=b%20c",
                ContentType="text/plain",
                CacheControl="no-cache",
            )
        ours, theirs = (minio_client(each.endpoint, each.credentials) for each in (store, minio))
        for versions in (False, True):
            expected = listed(theirs, bucket, versions=versions)
            assert listed(ours, bucket, versions=versions) == expected
            assert any(tags for _, _, tags in expected)
    mc = Mc(tmp_path, new=url_with_keys(store.endpoint, store.credentials))
    for option, pattern, key in (
        ("--tags", "keep=", "plain"),
        ("--tags", "a=b c", "tagged"),
        ("--metadata", "two-words=&", "tagged"),
    ):
        assert mc("find", f"new/{bucket}", option, pattern).split() == [f"new/{bucket}/{key}"]


def test_a_listing_omits_the_metadata_and_tags_that_the_caller_may_not_read(
    store: StoreProcess, owner: Any, kept: str, reader: User
) -> None:
    owner.put_bucket_versioning(Bucket=kept, VersioningConfiguration={"Status": "Enabled"})
    owner.put_object(Bucket=kept, Key="plain", Metadata={"a": "1"})
    owner.put_object(Bucket=kept, Key="tagged", Tagging="level=secret")
    owner.put_object(Bucket=kept, Key="tagged", Tagging="level=public")
    client = minio_client(store.endpoint, (reader.key, reader.secret))
    public, secret = {"level": "public"}, {"level": "secret"}

    def allow(actions: str, **more: Any) -> None:
        listing = statement("Allow", reader.arn, "s3:ListBucket s3:ListBucketVersions", kept)
        set_policy(
            owner, kept, listing, statement("Allow", reader.arn, actions, f"{kept}/*", **more)
        )

    allow("s3:PutObject")
    assert listed(client, kept) == [("plain", {}, None), ("tagged", {}, None)]
    assert tags_in(client, kept, versions=True) == [None] * 3
    allow("s3:GetObjectTagging")
    assert listed(client, kept) == [("plain", {}, None), ("tagged", {}, public)]
    allow("s3:GetObject s3:DeleteObject")
    assert listed(client, kept, "plain")[0][1]["X-Amz-Meta-A"] == "1"
    assert tags_in(client, kept) == [None, None]
    allow("s3:GetObject s3:GetObjectTagging s3:DeleteObject*")
    assert tags_in(client, kept) == [None, public]
    assert tags_in(client, kept, versions=True) == [None, public, None]
    allow("s3:GetObject*")
    assert tags_in(client, kept, versions=True) == [None, public, secret]
    allow("s3:GetObject*", Condition={"StringEquals": {"s3:ExistingObjectTag/level": "public"}})
    assert tags_in(client, kept, "tagged") == [public]
    assert tags_in(client, kept, "tagged", versions=True) == [public, None]


def test_objects_of_other_accounts_and_customer_keys_are_respected(
    store: StoreProcess, s3: Any, bucket: str, other_s3: Any
) -> None:
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read-write")
    other_s3.put_object(Bucket=bucket, Key="private", Metadata={"a": "1"})
    other_s3.put_object(Bucket=bucket, Key="shared", ACL="bucket-owner-read")
    key = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    s3.put_object(Bucket=bucket, Key="locked", Metadata={"a": "1"}, **key)
    s3.put_object(Bucket=bucket, Key="bare", Tagging="a=1", **key)
    client = minio_client(store.endpoint, store.credentials)
    for versions in (False, True):
        assert [
            tags_in(client, bucket, name, versions=versions)
            for name in ("private", "shared", "locked", "bare")
        ] == [[None], [None], [None], [{"a": "1"}]]
        assert listed(client, bucket, "private", versions=versions) == [("private", {}, None)]
        assert listed(client, bucket, "shared", versions=versions)[0][1]
        ((_, metadata, _),) = listed(client, bucket, "locked", versions=versions)
        assert list(metadata) == ["X-Amz-Server-Side-Encryption-Customer-Algorithm"]


def test_a_snapshot_lists_its_own_tags_unless_later_tags_forbid_it(
    store: StoreProcess, owner: Any, kept: str, reader: User, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("minio.api.check_bucket_name", lambda *_, **__: None)  # it rejects aliases
    owner.put_object(Bucket=kept, Key="a", Tagging="level=public")
    store.admin("bucket", "snapshot", "create", kept, "before")
    owner.put_object(Bucket=kept, Key="a", Tagging="level=secret")
    snapshot = history_bucket_name(kept, "before")
    client = minio_client(store.endpoint, (reader.key, reader.secret))
    listing = statement("Allow", reader.arn, "s3:ReadBucketHistory", kept)
    reading = statement("Allow", reader.arn, "s3:ReadObjectHistory", f"{kept}/*")
    is_secret = {"StringEquals": {"s3:ExistingObjectTag/level": "secret"}}
    denial = statement("Deny", reader.arn, "s3:GetObject*", f"{kept}/*", Condition=is_secret)
    for statements, expected in (
        ([statement("Allow", reader.arn, "s3:GetObject*", f"{kept}/*")], [None]),
        ([reading], [{"level": "public"}]),
        ([reading, denial], [None]),
    ):
        set_policy(owner, kept, listing, *statements)
        assert tags_in(client, snapshot) == expected


def test_text_outside_ascii_survives_forms_headers_and_listings(
    store: StoreProcess, s3: Any, bucket: str
) -> None:
    title = "Größe 日本 " * 130 + "🏺"
    upload(store, s3, bucket, [("key", "form"), ("x-amz-meta-a!b", title)], b"")
    sent = s3.head_object(Bucket=bucket, Key="form")["Metadata"]
    assert str(make_header(decode_header(sent["a!b"]))) == title
    s3.put_object(Bucket=bucket, Key="header", Metadata=sent)
    client = minio_client(store.endpoint, store.credentials)
    assert [each["X-Amz-Meta-A_x0021_b"] for _, each, _ in listed(client, bucket)] == [title] * 2


@needs_minio
def test_unsupported_extensions_are_rejected(
    store: StoreProcess, s3: Any, bucket: str, tmp_path: Path
) -> None:
    s3.put_object(Bucket=bucket, Key="a.zip/b", Body=b"not from the archive")
    mc = Mc(tmp_path, new=url_with_keys(store.endpoint, store.credentials))
    s3.put_object(Bucket=bucket, Key="a.zip/b/c")
    for command in ("ls --zip", "cat --zip", "rm --force --purge"):
        done = mc.run("--json", *command.split(), f"new/{bucket}/a.zip/b")
        assert json.loads(done.stdout.splitlines()[0])["status"] == "error", command
    fan_out = [("key", "a"), ("x-minio-fanout-list", '{"key": "b"}')]
    assert upload(store, s3, bucket, fan_out, b"")[0] == 501
    client = minio_client(store.endpoint, store.credentials)
    with pytest.raises(S3Error, match="NotImplemented"):
        client.get_object(bucket, "a.zip/b", extra_query_params={"lambdaArn": "arn"})
    with pytest.raises(S3Error, match="NotImplemented"):
        client.set_bucket_versioning(bucket, VersioningConfig("Enabled", excluded_prefixes=["a/"]))
    hold = error_of(
        s3.put_object_retention, Bucket=bucket, Key="a.zip/b", Retention={"EventHold": "ON"}
    )
    assert hold == ("NotImplemented", 501)
    assert [key for key, _, _ in listed(client, bucket, "a.zip/")] == ["a.zip/b", "a.zip/b/"]
    mc("rb", "--force", f"new/{bucket}")
