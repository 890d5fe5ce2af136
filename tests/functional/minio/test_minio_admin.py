"""Users, groups and policies through MinIO's admin API, as `mc admin` and MinIO's clients use
it.
"""

import http.client
import json
import os
import time
from typing import Any
from urllib.parse import urlencode

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from gateway.minio.admin.encryption import decrypt_message, encrypt_message
from tests.functional.conftest import error_of
from tests.support.iam_clients import PROPAGATION_SECONDS
from tests.support.store_process import StoreProcess

AGENT = "MinIO (linux; amd64) madmin-go/4.1.0 mc/RELEASE.2026-08-01"


class Admin:
    """An admin API client that signs with an empty region, as MinIO's clients do."""

    def __init__(self, store: StoreProcess, access_key: str, secret_key: str) -> None:
        self._url = store.endpoint
        self._credentials = Credentials(access_key, secret_key)

    def request(self, method: str, path: str, document: object = None, **query: str) -> Any:
        """Send a request and return its JSON response, decrypted if necessary."""
        body = b"" if document is None else json.dumps(document).encode()
        if path in ("add-user", "idp/builtin/policy/attach", "idp/builtin/policy/detach"):
            secret = self._credentials.secret_key
            body = encrypt_message(secret, body, salt=os.urandom(32), nonce=os.urandom(8))
        url = f"{self._url}/minio/admin/v3/{path}" + (f"?{urlencode(query)}" if query else "")
        request = AWSRequest(method, url, {"User-Agent": AGENT}, body)
        S3SigV4Auth(self._credentials, "s3", "").add_auth(request)
        prepared = request.prepare()
        connection = http.client.HTTPConnection(self._url.removeprefix("http://"), timeout=30)
        target = prepared.url.removeprefix(self._url)
        connection.request(method, target, body, dict(prepared.headers))
        response = connection.getresponse()
        found = response.read()
        connection.close()
        if response.getheader("Content-Type") == "application/octet-stream":
            found = decrypt_message(self._credentials.secret_key, found)
        return json.loads(found) if found else None


@pytest.fixture
def admin(store: StoreProcess, account: dict[str, str]) -> Admin:
    """An admin client for the root user of a separate account."""
    return Admin(store, account["access_key"], account["secret_key"])


def test_users_get_keys_policies_and_groups(admin: Admin, store: StoreProcess) -> None:
    assert (
        admin.request("PUT", "add-user", {"secretKey": "first-secret"}, accessKey="miner") is None
    )
    admin.request("PUT", "add-user", {"secretKey": "second-secret"}, accessKey="miner")
    attached = {"policies": ["readwrite"], "user": "miner"}
    result = admin.request("POST", "idp/builtin/policy/attach", attached)
    assert result["policiesAttached"] == ["readwrite"]
    admin.request("PUT", "update-group-members", {"group": "team", "members": ["miner"]})
    (info,) = admin.request("GET", "list-users").values()
    assert (info["policyName"], info["status"], info["memberOf"]) == (
        "readwrite",
        "enabled",
        ["team"],
    )
    assert admin.request("GET", "group", group="team")["members"] == ["miner"]
    time.sleep(PROPAGATION_SECONDS)
    s3 = store.client("miner", "second-secret")
    s3.create_bucket(Bucket="of-the-miner")
    s3.delete_bucket(Bucket="of-the-miner")
    refused = Admin(store, "miner", "second-secret").request("GET", "list-users")
    assert refused["Code"] == "AccessDenied"
    admin.request("PUT", "set-user-status", accessKey="miner", status="disabled")
    time.sleep(PROPAGATION_SECONDS)
    assert error_of(s3.list_buckets)[0] == "InvalidAccessKeyId"
    assert admin.request("DELETE", "remove-user", accessKey="miner") is None
    assert admin.request("GET", "user-info", accessKey="miner")["Code"] == "XMinioAdminNoSuchUser"
    removal = {"group": "team", "members": [], "isRemove": True}
    assert admin.request("PUT", "update-group-members", removal) is None
    assert admin.request("GET", "groups") == []


def test_unsupported_calls_name_the_equivalent_command(admin: Admin) -> None:
    for method, path, command in (
        ("POST", "service", "systemctl restart ostraka"),
        ("GET", "top/locks", "ostraka admin --help"),
    ):
        refused = admin.request(method, path)
        assert refused["Code"] == "NotImplemented"
        assert command in refused["Message"]


def test_root_sets_a_quota_on_the_size(store: StoreProcess, admin: Admin, bucket: str) -> None:
    root = Admin(store, *store.credentials)
    store.admin("bucket", "quota", "set", bucket, "--max-objects", "7")
    for document, size_bytes in (({"quota": 5, "quotatype": "hard"}, 5), ({"size": 6}, 6), ({}, 0)):
        assert root.request("PUT", "set-bucket-quota", document, bucket=bucket) is None
        assert root.request("GET", "get-bucket-quota", bucket=bucket)["size"] == size_bytes
        quota = store.admin("bucket", "quota", "show", bucket)["quota"]
        assert quota == {"max_bytes": size_bytes or None, "max_objects": 7}
    for invalid in ({"size": -1}, {"size": "5"}, {"size": 5, "quotatype": "fifo"}, {"rate": 1}):
        assert "Invalid" in root.request("PUT", "set-bucket-quota", invalid, bucket=bucket)["Code"]
    assert root.request("GET", "get-bucket-quota", bucket="missing")["Code"] == "NoSuchBucket"
    assert admin.request("PUT", "set-bucket-quota", {}, bucket=bucket)["Code"] == "AccessDenied"


def test_root_sees_the_drives_of_the_store(store: StoreProcess, admin: Admin) -> None:
    info = Admin(store, *store.credentials).request("GET", "info")
    assert [drive["state"] for drive in info["servers"][0]["drives"]] == ["ok"] * 6
    assert (info["backend"]["onlineDisks"], info["backend"]["offlineDisks"]) == (6, 0)
    disks = Admin(store, *store.credentials).request("GET", "storageinfo")["Disks"]
    assert [disk["state"] for disk in disks] == ["ok"] * 6
    assert all(0 < disk["availspace"] <= disk["totalspace"] for disk in disks)
    for path in ("info", "storageinfo"):
        assert admin.request("GET", path)["Code"] == "AccessDenied"


def test_a_status_that_is_not_a_string_is_rejected(admin: Admin) -> None:
    body = {"secretKey": "long-enough", "status": ["enabled"]}
    error = admin.request("PUT", "add-user", body, accessKey="listed")
    assert "enabled or disabled" in error["Message"]
