"""After an import from a real MinIO, every key is allowed and denied the same requests."""

import base64
import hashlib
import http.client
import json
import re
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from gateway.minio.admin.import_items import IMPORT_PATH
from gateway.s3.headers import format_iso8601
from gateway.s3.signing import SigningCredentials, authorization_header
from gateway.s3.sigv4 import format_sigv4_timestamp
from tests.functional.conftest import error_of
from tests.functional.importing.import_command import ImportCommand, changes
from tests.support.minio_admin import AdminApi, allow, deny, policy
from tests.support.minio_process import Mc, MinioProcess, minio_server, needs_minio, url_with_keys
from tests.support.store_process import StoreProcess, served

pytestmark = [pytest.mark.soak, pytest.mark.timeout(600), needs_minio]

SMALL = ("--drives", "1", "--workers", "1")
SECRET = "a long/secret+key"
BUCKETS = ("pots", "jars", "team-logs", "jane.doe")
OBJECTS = (
    *("pots/a", "pots/secret/a", "pots/home/jane.doe/a", "jars/a", "jars/x-logs"),
    *("team-logs/a", "jane.doe/a"),
)
EVERYTHING = allow("*", "*")
USERS: dict[str, list[dict[str, Any]]] = {
    "backup-svc": [allow("*", "pots/*", Sid="Any text, really")],
    "bob@example.com": [EVERYTHING, deny("*", "jars/*")],
    "jane.doe": [
        allow("*", "${aws:username} ${aws:username}/* pots/home/${aws:userid}/*"),
        allow("ListBucket", "pots", Condition={"StringLike": {"s3:prefix": "home/${ldap:username}/*"}}),
    ],
    "bucket-only": [allow("*", "pots")],
    "prefix-only": [allow("*", "pots/secret/*")],
    "patterns": [allow("*", "*-logs ja?s/*")],
    "suffix": [allow("ListBucket GetObject PutBucketPolicy", "*-logs/*")],
    "reader": [allow("Get* List*", "team-* pots/*"), deny("GetObject", "pots/secret/*")],
    "writer": [allow("PutObject DeleteObject ListBucket", "*")],
    "version-names": [allow("GetObjectVersion DeleteObjectVersion ListBucketVersions GetObjectVersionTagging", "*")],
    "keeps-versions": [EVERYTHING, deny("DeleteObjectVersion", "pots/*"), deny("GetObjectVersion", "jars/*")],
    "no-sharing": [EVERYTHING, deny("PutBucketPolicy DeleteBucket*", "*")],
    "not-resource": [allow("*", "!jars/* pots/secret/*")],
    "deny-not-resource": [EVERYTHING, deny("*", "!pots/*")],
    "tagged": [
        allow("GetObject", "*", Condition={"StringEquals": {"s3:ExistingObjectTag/kind": "a"}}),
        allow("PutObject", "*", Condition={"ForAllValues:StringNotEquals": {"s3:RequestObjectTagKeys": "x"}}),
    ],
    "conditions": [
        allow("ListBucket", "*", Condition={"NumericNotEquals": {"s3:max-keys": "7"}}),
        allow("GetObject", "pots/*", Condition={"StringLike": {"aws:Referer": "*"}}),
        allow("GetObject", "jars/*", Condition={"Null": {"aws:Referer": "true"}}),
        allow("PutObject", "pots/*", Condition={"IpAddress": {"aws:SourceIp": "127.0.0.0/8"}}),
        allow("PutObject", "jars/*", Condition={"Bool": {"aws:SecureTransport": "true"}}),
        allow("DeleteObject", "*", Condition={"StringEquals": {"aws:principaltype": "User"}}),
    ],
    "user-manager": [allow("admin:ListGroups admin:GetUser"), allow("ListAllMyBuckets", "*")],
    "limited-admin": [allow("admin:*"), deny("admin:ListGroups")],
    "no-listing": [EVERYTHING, deny("ListBucket", "jars")],
}  # fmt: skip
NOT_ACTION_USERS = {
    "not-action": [allow("!DeleteObject PutBucketPolicy", "pots/* jars/*")],
    "deny-not-action": [EVERYTHING, deny("!GetObject ListBucket", "pots/*")],
}
"""MinIO of January 2025 cannot export these policies, so both stores get them after the import."""
CANNED = ("readonly", "writeonly", "readwrite", "consoleAdmin", "diagnostics")
SERVICE_ACCOUNTS: dict[str, dict[str, Any]] = {
    "sa-inherits": {"targetUser": "conditions", "expiration": format_iso8601(int(time.time() + 86400) * 1000)},
    "sa-restricted": {"targetUser": "bob@example.com", "policy": policy(allow("GetObject PutObject ListBucket", "pots/* jars/*"))},
    "sa-variables": {"targetUser": "jane.doe", "name": "laptop"},
    "sa-root": {},
    "sa-root-restricted": {"policy": policy(allow("*", "jars/*"))},
    "sa-nothing": {"policy": policy()},
    "sa-disabled": {},
    "sa-of-disabled": {"targetUser": "disabled"},
}  # fmt: skip
KEYS = (
    *USERS,
    *NOT_ACTION_USERS,
    *CANNED,
    *SERVICE_ACCOUNTS,
    "many",
    "member",
    "suspended",
    "disabled",
    "nobody",
    "",
)
"""Every access key, and "" for anonymous requests."""
BUCKET_POLICIES = {
    "team-logs": policy(
        allow("GetBucketLocation ListBucket", "team-logs", Principal={"AWS": ["*"]}),
        allow("GetObject", "team-logs/*", Principal={"AWS": ["*"]}),
    ),
    "pots": policy(
        allow("GetObject PutObject", "pots/*", Principal="*"),
        deny("*", "pots/secret/*", Principal="*"),
        allow("*", "pots/*", Principal={"AWS": ["nobody"]}),
    ),
}
STRICTER = {
    # MinIO lets this user list a bucket's versions although it may not list the bucket.
    ("no-listing", "GET /jars?versions"),
    # A pattern with a wildcard inside the bucket name does not allow object ACLs.
    *(("patterns", f"GET /jars/{key}?acl") for key in ("a", "x-logs")),
    *(("patterns", f"PUT /jars/{key}?acl x-amz-acl") for key in ("a", "x-logs")),
    ("suffix", "PUT /team-logs/a?acl x-amz-acl"),
}
"""The requests that MinIO allows and Ostraka denies."""
POWERLESS = {
    "nobody",
    "diagnostics",
    "disabled",
    "suspended",
    "sa-nothing",
    "sa-disabled",
    "sa-of-disabled",
}
TAGS = b"<Tagging><TagSet><Tag><Key>kind</Key><Value>a</Value></Tag></TagSet></Tagging>"


class Request(NamedTuple):
    method: str
    target: str
    headers: dict[str, str] = {}  # noqa: RUF012
    body: bytes = b""

    def __str__(self) -> str:
        return " ".join((self.method, self.target, *self.headers))


def requests(versions: dict[str, str]) -> Iterator[Request]:
    """Yield requests whose effects do not change the outcome of the others."""
    yield Request("GET", "/")
    for path in ("groups", "user-info?accessKey=reader", "info-canned-policy?name=reader"):
        yield Request("GET", f"/minio/admin/v3/{path}")
    for bucket in BUCKETS:
        for query in (
            *("list-type=2", "max-keys=5", "prefix=home%2Fjane.doe%2F", "versions", "uploads"),
            *("location", "policy", "versioning", "lifecycle", "acl"),
        ):
            yield Request("GET", f"/{bucket}?{query}")
        yield Request("PUT", f"/{bucket}?tagging", body=TAGS)
        yield Request("PUT", f"/{bucket}?acl", {"x-amz-acl": "private"})
        yield Request("PUT", f"/{bucket}")
        yield Request("DELETE", f"/{bucket}")  # fails later, because the bucket is not empty
    for name in OBJECTS:
        version = f"versionId={versions[name]}"
        for suffix in ("", "-missing", f"?{version}", "?tagging", f"?tagging&{version}", "?acl"):
            yield Request("GET", f"/{name}{suffix}")
        yield Request("GET", f"/{name}?attributes", {"x-amz-object-attributes": "ETag"})
        yield Request("PUT", f"/{name}?tagging", body=TAGS)
        yield Request("PUT", f"/{name}?acl", {"x-amz-acl": "private"})
        yield Request("PUT", f"/{name}-new", {"x-amz-acl": "private"})
        yield Request("PUT", f"/{name}-new", {"x-amz-tagging": "kind=b"})
        yield Request("DELETE", f"/{name}-new")
        yield Request("DELETE", f"/{name}-missing?versionId=null")


def send(connection: http.client.HTTPConnection, key: str, request: Request) -> object:
    """Return "deny", "allow", or the names in a list of buckets."""
    headers = {"host": f"{connection.host}:{connection.port}", **request.headers}
    if request.body:
        headers["content-md5"] = base64.b64encode(hashlib.md5(request.body).digest()).decode()
    if key:
        headers["x-amz-date"] = format_sigv4_timestamp(int(time.time()))
        headers["x-amz-content-sha256"] = hashlib.sha256(request.body).hexdigest()
        credentials = SigningCredentials(key, SECRET, "us-east-1")
        headers["authorization"] = authorization_header(
            credentials, request.method, request.target, headers
        )
    headers["user-agent"] = "MinIO (linux; amd64) madmin-go/3"
    try:
        connection.request(request.method, request.target, request.body, headers)
        response = connection.getresponse()
    except ConnectionError:  # MinIO closes connections without notice
        connection.close()
        connection.request(request.method, request.target, request.body, headers)
        response = connection.getresponse()
    body = response.read()
    assert response.status < 500, (key, str(request), body)
    if response.status == 403:
        is_disabled = key.endswith("disabled")
        assert is_disabled or b"AccessDenied" in body, "the key must be accepted"
        return "deny"
    return re.findall(rb"<Name>(.*?)</Name>", body) if request.target == "/" else "allow"


def matrix(url: str, versions: dict[str, str]) -> dict[tuple[str, str], object]:
    with closing(http.client.HTTPConnection(url.removeprefix("http://"), timeout=30)) as connection:
        return {
            (key, str(request)): send(connection, key, request)
            for key in KEYS
            for request in requests(versions)
            if key or not (request.target == "/" or request.target.startswith("/minio/"))
        }


def add_users(admin: AdminApi, users: dict[str, list[dict[str, Any]]]) -> None:
    for name, statements in users.items():
        admin("PUT", "add-canned-policy", policy(*statements, ID=name), name=name)
        admin.add_user(name, SECRET, name)


def fill(minio: MinioProcess) -> dict[str, str]:
    """Create the identities, buckets and objects, and return the objects' version IDs."""
    admin, s3 = AdminApi(minio.endpoint, *minio.credentials), minio.client()
    add_users(admin, USERS)
    for name in CANNED:
        admin.add_user(name, SECRET, name)
    many = [f"Project {number}" for number in range(12)]
    for name in many:
        resources = " ".join(f"project-{name[8:]}-{number:03}/*" for number in range(250))
        admin("PUT", "add-canned-policy", policy(allow("*", resources + " jars/*")), name=name)
    admin.add_user("many", SECRET, *many)
    admin.add_user("nobody", SECRET)
    for name in ("member", "suspended", "disabled"):
        admin.add_user(name, SECRET, "readonly")
    for group, members in (("Data team", ["member"]), ("paused", ["suspended"])):
        admin("PUT", "update-group-members", {"group": group, "members": members})
        admin.set_policies(group, "backup-svc", "no-sharing", is_group=True)
    for name, fields in SERVICE_ACCOUNTS.items():
        admin("PUT", "add-service-account", {"accessKey": name, "secretKey": SECRET, **fields})
    admin("POST", "update-service-account", {"newStatus": "off"}, accessKey="sa-disabled")
    admin("PUT", "set-user-status", accessKey="disabled", status="disabled")
    admin("PUT", "set-group-status", group="paused", status="disabled")
    for bucket in BUCKETS:
        s3.create_bucket(Bucket=bucket)
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for bucket, document in BUCKET_POLICIES.items():
        s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps(document))
    return {
        name: s3.put_object(Bucket=bucket, Key=key, Body=b"x", Tagging="kind=a")["VersionId"]
        for name in OBJECTS
        for bucket, _, key in [name.partition("/")]
    }


def test_every_key_has_the_same_permissions_after_an_import(tmp_path: Path) -> None:
    with minio_server(tmp_path / "minio") as minio, served(tmp_path / "store", SMALL) as store:
        versions = fill(minio)
        command = ImportCommand(minio, store, tmp_path)
        command()
        mc = Mc(
            tmp_path,
            old=url_with_keys(minio.endpoint, minio.credentials),
            new=url_with_keys(store.endpoint, store.credentials),
        )
        mc(
            "admin",
            "cluster",
            "iam",
            "export",
            "old",
            "--output",
            archive := str(tmp_path / "iam.zip"),
        )
        assert changes(command("--iam-export", archive)) == 0
        admin = AdminApi(store.endpoint, *store.credentials)
        deployment = AdminApi(minio.endpoint, *minio.credentials)("GET", "info")["deploymentID"]
        assert "nobody" in admin("GET", IMPORT_PATH, origin=f"MinIO {deployment}")["user"]
        for each in (minio, store):
            add_users(AdminApi(each.endpoint, *each.credentials), NOT_ACTION_USERS)
        with ThreadPoolExecutor() as pool:
            theirs, ours = pool.map(matrix, (minio.endpoint, store.endpoint), (versions, versions))
        assert "`download`" in mc("anonymous", "get", "new/team-logs")
        mc("anonymous", "set", "none", "new/team-logs")
        assert error_of(store.client().get_bucket_policy, Bucket="team-logs")[1] == 404
    different = {
        (key, re.sub("versionId=.*", "versionId", request)): (outcome, ours[key, request])
        for (key, request), outcome in theirs.items()
        if outcome != ours[key, request]
    }
    allowed = Counter(key for (key, _), outcome in ours.items() if outcome != "deny")
    print(
        f"{len(KEYS)} callers, {len(ours)} requests, {allowed.total()} allowed; differences: {different}"
    )
    assert different == dict.fromkeys(STRICTER, ("allow", "deny"))
    assert set(KEYS) - set(allowed) == POWERLESS


def test_mc_manages_service_accounts_as_a_root_with_a_hyphen(tmp_path: Path) -> None:
    keys = {"OSTRAKA_ROOT_ACCESS_KEY": "store-admin", "OSTRAKA_ROOT_SECRET_KEY": "root-secret"}
    store = StoreProcess(tmp_path / "store", SMALL, keys)
    (file := tmp_path / "policy.json").write_text(json.dumps(policy(allow("GetObject", "pots/*"))))
    try:
        mc = Mc(tmp_path, s=url_with_keys(store.start().endpoint, store.credentials))
        assert store.admin("user", "list") == []
        for user in ("ann", "bob", "eve"):
            mc("admin", "user", "add", "s", user, SECRET)
            mc("admin", "policy", "attach", "s", "readonly", "--user", user)
        entities = mc("admin", "policy", "entities", "s", "--user", "ann", "--user", "bob")
        assert [user in entities for user in ("ann", "bob", "eve")] == [True, True, False]
        mc(
            "admin",
            "accesskey",
            "create",
            "s",
            "ann",
            "--access-key",
            "ann-1",
            "--expiry-duration",
            "24h",
        )
        mc("admin", "accesskey", "create", "s", "--access-key", "root-1", "--name", "deploy")
        assert "s3:GetBucketLocation" in mc(
            "admin", "user", "svcacct", "info", "s", "ann-1", "--policy"
        )
        mc("admin", "accesskey", "edit", "s", "ann-1", "--policy", str(file))
        mc("admin", "accesskey", "disable", "s", "ann-1")
        info = json.loads(mc("admin", "accesskey", "info", "s", "ann-1", "--json"))
        assert (info["parentUser"], info["accountStatus"]) == ("ann", "off")
        assert info["policy"] == json.loads(file.read_text())
        assert info["expiration"] > format_iso8601(int(time.time()) * 1000)
        assert "ann-1" in mc("admin", "user", "svcacct", "ls", "s", "ann")
        mc("admin", "accesskey", "rm", "s", "ann-1")
        listing = mc("admin", "accesskey", "ls", "s", "--all")
        assert ("root-1" in listing, "ann-1" in listing) == (True, False)
    finally:
        store.kill()
