"""Requests of MinIO's clients that AWS rejects, and that work without any setting."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import httpx
import pytest
from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.functional.minio.test_minio_compatibility import RETENTION, contents, send
from tests.support.iam_clients import client_of, session_clients
from tests.support.minio_admin import AdminApi, allow, policy
from tests.support.minio_process import Mc, needs_minio, url_with_keys
from tests.support.site_pair import outcome, site_store
from tests.support.store_process import StoreProcess, served


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StoreProcess]:
    with site_store(tmp_path_factory.mktemp("leniency") / "data", 1) as running:
        yield running


@pytest.fixture(scope="module")
def s3(store: StoreProcess) -> Any:
    client = store.client()
    client.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    client.put_object_lock_configuration(Bucket="locked", ObjectLockConfiguration=RETENTION)
    return client


def signed(
    store: StoreProcess,
    method: str,
    path: str,
    body: str = "",
    *,
    signer: Any = S3SigV4Auth,
    service: str = "s3",
) -> httpx.Response:
    request = AWSRequest(
        method,
        store.endpoint + path,
        {"content-type": "application/x-www-form-urlencoded"},
        body.encode(),
    )
    signer(Credentials(*store.credentials), service, "us-east-1").add_auth(request)
    return send(method, store.endpoint + path, headers=dict(request.headers), content=body)


@needs_minio
def test_mc_mirrors_into_a_locked_bucket(store: StoreProcess, s3: Any, tmp_path: Path) -> None:
    (folder := tmp_path / "files").mkdir()
    (folder / "file").write_text("data")
    Mc(tmp_path, store=url_with_keys(store.endpoint, store.credentials))(
        "mirror", str(folder), "store/locked"
    )
    assert s3.head_object(Bucket="locked", Key="file")["ObjectLockMode"] == "GOVERNANCE"


@needs_minio
def test_tls_protects_an_unsigned_locked_upload(
    tmp_path: Path, certificate: tuple[Path, Path]
) -> None:
    tls = "--tls-cert", str(certificate[0]), "--tls-key", str(certificate[1])
    with served(tmp_path / "store", ("--workers", "1", "--drives", "1", *tls)) as store:
        mc = Mc(tmp_path, store=store.endpoint.replace("//", f"//{':'.join(store.credentials)}@"))
        mc("--insecure", "mb", "--with-lock", "store/locked")
        mc("--insecure", "retention", "set", "--default", "governance", "1d", "store/locked")
        mc("--insecure", "put", __file__, "store/locked/file")
        assert "GOVERNANCE" in mc.run("--insecure", "stat", "store/locked/file").stdout


def test_signed_parts_are_locked_and_completed_as_listed(store: StoreProcess, s3: Any) -> None:
    path = "/locked/k?uploadId=" + s3.create_multipart_upload(Bucket="locked", Key="k")["UploadId"]
    assert signed(store, "PUT", f"{path}&partNumber=1", "part").is_success
    (part,) = re.findall("<Part>.*<Size>.*</Part>", signed(store, "GET", path).text)
    signed(store, "POST", path, f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>")
    assert contents(s3, "locked")["k"] == b"part"


def test_only_a_request_without_a_body_may_omit_its_hash(store: StoreProcess) -> None:
    assert signed(store, "PUT", "/by-curl", signer=SigV4Auth).is_success
    assert signed(store, "PUT", "/by-curl/k", "data", signer=SigV4Auth).status_code == 400


def test_any_client_reaches_the_admin_api_unless_a_bucket_has_its_path(
    store: StoreProcess, s3: Any
) -> None:
    assert signed(store, "GET", "/minio/admin/v3/info").json()["mode"] == "online"
    s3.create_bucket(Bucket="minio")
    s3.put_object(Bucket="minio", Key="admin/v3/info", Body=b"object")
    assert signed(store, "GET", "/minio/admin/v3/info").text == "object"
    assert signed(store, "DELETE", "/minio/admin/v3/remove-user?accessKey=nobody").is_error
    assert AdminApi(store.endpoint, *store.credentials)("GET", "info")["mode"] == "online"


def test_root_gets_a_session_that_cannot_leave_its_policy(store: StoreProcess, s3: Any) -> None:
    limit = json.dumps(policy(allow("*", "locked/table/*")))
    form = urlencode({"Action": "AssumeRole", "Version": "2011-06-15", "Policy": limit})
    issued = dict(
        re.findall(r"<(\w+)>([^<]+)</", signed(store, "POST", "/", form, service="sts").text)
    )
    keys = issued["AccessKeyId"], issued["SecretAccessKey"], issued["SessionToken"]
    session, sts = session_clients(store, issued)[0], client_of(store, "sts", *keys)
    session.put_object(Bucket="locked", Key="table/a")
    assert {
        outcome(session.put_object, Bucket="locked", Key="other"),
        outcome(session.delete_bucket_policy, Bucket="locked"),
        outcome(session.create_bucket, Bucket="another"),
        outcome(sts.get_session_token),
        outcome(client_of(store, "iam", *keys).create_access_key),
    } == {"AccessDenied"}
    assert "AccessDenied" in AdminApi(store.endpoint, *keys).error("PUT", "add-service-account", {})
