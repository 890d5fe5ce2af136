"""MinIO's headers are rejected only where ignoring them would change the result."""

import httpx

from tests.functional.conftest import error_of

NOT_IMPLEMENTED = ("NotImplemented", 501)


def client_with_header(store, name, value="true"):
    client = store.client()
    client.meta.events.register(
        "before-sign.s3", lambda request, **_: request.headers.add_header(name, value)
    )
    return client


def keys_of(s3, bucket):
    listed = s3.list_object_versions(Bucket=bucket)
    return [each["Key"] for each in (*listed.get("Versions", ()), *listed.get("DeleteMarkers", ()))]


def test_forced_delete_works_if_it_leaves_nothing_behind(store, s3, bucket):
    forced = client_with_header(store, "x-minio-force-delete")
    for key in ("a", "a.txt", "empty/", "folder", "folder/b"):
        forced.put_object(Bucket=bucket, Key=key)
    for key in ("a", "empty/", "missing"):
        forced.delete_object(Bucket=bucket, Key=key)
    for key in ("folder", "folder/"):
        assert error_of(forced.delete_object, Bucket=bucket, Key=key) == NOT_IMPLEMENTED
    assert keys_of(s3, bucket) == ["a.txt", "folder", "folder/b"]

    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    target = {"Bucket": bucket, "Key": "a.txt"}
    newest = {**target, "VersionId": s3.put_object(**target)["VersionId"]}
    for arguments in (target, newest):
        assert error_of(forced.delete_object, **arguments) == NOT_IMPLEMENTED
    s3.delete_object(**target, VersionId="null")
    forced.delete_object(**newest)
    assert keys_of(s3, bucket) == ["folder", "folder/b"]


def test_headers_without_effect_are_ignored(store, s3, bucket):
    s3.put_object(Bucket=bucket, Key="a.zip", Body=b"zip")
    for name in ("x-minio-extract", "x-minio-source-mtime", "x-amz-meta-snowball-auto-extract"):
        client = client_with_header(store, name)
        assert client.get_object(Bucket=bucket, Key="a.zip")["Body"].read() == b"zip", name
        assert client.list_objects_v2(Bucket=bucket)["KeyCount"] == 1, name
    s3.put_object(Bucket=bucket, Key="b", Metadata={"snowball-auto-extract": "no"})

    extract = client_with_header(store, "x-minio-extract")
    assert error_of(extract.get_object, Bucket=bucket, Key="a.zip/b") == NOT_IMPLEMENTED
    assert error_of(extract.list_objects_v2, Bucket=bucket, Prefix="a.zip/") == NOT_IMPLEMENTED
    dated = client_with_header(store, "x-minio-source-mtime", "2020-01-01T00:00:00Z")
    assert error_of(dated.put_object, Bucket=bucket, Key="b") == NOT_IMPLEMENTED


def test_form_may_have_the_parameters_of_its_page(s3, bucket):
    form = s3.generate_presigned_post(bucket, "posted")
    url = f"{form['url']}?uploadId=7&session=abc"
    posted = httpx.post(url, data=form["fields"], files={"file": b"x"}, trust_env=False)
    assert posted.status_code == 204
