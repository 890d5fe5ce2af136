"""Identities are read only from a source that behaves as no bucket owner can make a store behave."""

import io
import json
import threading
import zipfile
from collections.abc import Iterator, Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from gateway.minio.admin.encryption import decrypt_message, encrypt_message
from ops.importing.endpoints import Endpoint
from ops.importing.entries import Entry, Outcome
from ops.importing.identities import import_identities, verify_identities
from tests.support.minio_admin import endpoint_of

MINIO_ERROR = json.dumps({"Code": "XMinioAdminVersionMismatch", "Message": "no"}).encode()


def export_with_one_user(**accounts: object) -> bytes:
    empty = ("policies", "groups", "svcaccts", "user_mappings", "group_mappings")
    files: dict[str, object] = {name: {} for name in (*empty, "stsuser_mappings")}
    files["users"] = {"ann": {"secretKey": "a long secret", "status": "enabled"}}
    files["svcaccts"] = accounts
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as archive:
        for name, document in files.items():
            archive.writestr(f"iam-assets/{name}.json", json.dumps(document))
    return content.getvalue()


class Stores(ThreadingHTTPServer):
    """Both the source and the destination. `unknown` is the source's response to other paths."""

    name = ""
    unknown = (404, b"")
    origin = ""
    export = export_with_one_user()
    info = (403, b"")
    imported = b"{}"
    statuses: Mapping[str, int] = {}
    """Paths that get an empty response with this status."""
    last_item: dict[str, Any]

    @property
    def endpoint(self) -> Endpoint:
        return endpoint_of(f"http://127.0.0.1:{self.server_address[1]}", "key", "a long secret")

    def run_import(self, export_file: Path | None = None, *, is_minio: bool = False) -> list[Entry]:
        both = self.endpoint, self.endpoint
        return list(
            import_identities(*both, is_minio=is_minio, export_file=export_file, dry_run=True)
        )


class Handler(BaseHTTPRequestHandler):
    server: Stores

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        if origin := parse_qs(url.query).get("origin"):
            self.server.origin = origin[0]
            self.respond(200, self.server.imported)
        elif status := self.server.statuses.get(url.path.rpartition("/")[2]):
            self.respond(status, b"")
        elif url.path.endswith("/export-iam"):
            self.respond(200, self.server.export)
        elif self.path.endswith("/info-service-account?accessKey=job"):
            self.respond(*self.server.info)
        elif url.path.endswith("/v3/info"):
            self.respond(200, b'{"deploymentID": "one"}')
        else:
            self.respond(*self.server.unknown)

    def do_PUT(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.last_item = json.loads(decrypt_message("a long secret", body))
        self.respond(200, b'{"is_new": true, "differences": []}')

    def respond(self, status: int, body: bytes) -> None:
        self.send_response_only(status)
        self.send_header("Server", self.server.name)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def stores() -> Iterator[Stores]:
    with Stores(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def test_minio_is_recognized_behind_a_proxy_that_replaces_its_server_header(stores: Stores) -> None:
    stores.name, stores.unknown = "nginx", (426, MINIO_ERROR)
    assert Entry("user", "ann", Outcome.COPIED) in stores.run_import()
    assert stores.origin == "MinIO one"


@pytest.mark.parametrize(
    ("name", "unknown", "outcome"),
    [
        ("AmazonS3", (404, b"<Error><Code>NoSuchKey</Code></Error>"), Outcome.NOTE),
        ("AmazonS3", (200, MINIO_ERROR), Outcome.NOTE),
        ("Ceph", (404, b'{"Code": "NoSuchKey", "Message": ""}'), Outcome.NOTE),
        ("Ceph", (404, MINIO_ERROR), Outcome.NOTE),  # a website's error document
        ("nginx", (426, b"<html>"), Outcome.NOTE),
        ("MinIO", (200, MINIO_ERROR), Outcome.NOTE),
        ("nginx", (502, b"<html>"), Outcome.LEFT_BEHIND),
    ],
)
def test_objects_in_a_bucket_named_minio_are_not_an_export(
    stores: Stores, name: str, unknown: tuple[int, bytes], outcome: Outcome
) -> None:
    stores.name, stores.unknown = name, unknown
    assert [(each.name, each.outcome) for each in stores.run_import()] == [("all", outcome)]


def test_an_object_cannot_name_the_deployment_whose_identities_are_replaced(
    stores: Stores, tmp_path: Path
) -> None:
    stores.name, stores.unknown = "AmazonS3", (404, b"")
    (tmp_path / "export.zip").write_bytes(export_with_one_user())
    assert Entry("user", "ann", Outcome.COPIED) in stores.run_import(tmp_path / "export.zip")
    assert stores.origin == stores.endpoint.url


@pytest.mark.parametrize(
    ("statuses", "expected"),
    [
        ({}, [("job", Outcome.LEFT_BEHIND)]),
        ({"ostraka-import-probe": 403}, [("job", Outcome.LEFT_BEHIND)]),
        ({"export-iam": 403}, []),
        ({"ostraka-import-probe": 520, "export-iam": 520}, [("all", Outcome.UNVERIFIED)]),
        ({"ostraka-import-probe": 503}, [("all", Outcome.UNVERIFIED)]),
        ({"info": 503}, [("all", Outcome.UNVERIFIED)]),
        ({"export-iam": 503}, [("all", Outcome.UNVERIFIED)]),
        ({"export-iam": 200}, [("all", Outcome.UNVERIFIED)]),
    ],
)
def test_export_file_is_compared_with_minio_unless_blocked(stores, tmp_path, statuses, expected):
    (file := tmp_path / "export.zip").write_bytes(stores.export)
    export_service_account(stores)
    stores.statuses = statuses
    verified = verify_identities(stores.endpoint, stores.endpoint, is_minio=True, export_file=file)
    for entries in (stores.run_import(file, is_minio=True), verified):
        others = [each for each in entries if each.name != "ann"]
        assert [each[1:3] for each in others if each.outcome is not Outcome.NOTE] == expected


def test_blocked_admin_api_of_minio_is_a_failure(stores: Stores) -> None:
    stores.name, stores.unknown = "nginx", (403, b"<html>")
    (entry,) = stores.run_import(is_minio=True)
    assert entry[:3] == ("identities", "all", Outcome.LEFT_BEHIND)


def export_service_account(stores: Stores, **fields: str) -> None:
    account = {"parent": "ann", "secretKey": "a long secret", "status": "on", **fields}
    stores.unknown, stores.export = (426, MINIO_ERROR), export_with_one_user(job=account)


def info_response(**fields: str) -> tuple[int, bytes]:
    body = json.dumps(fields).encode()
    return 200, encrypt_message(
        "a long secret", body, salt=bytes(32), nonce=bytes(8), use_pbkdf2=True
    )


@pytest.mark.parametrize(("field", "copied_as"), [("comment", "description"), ("name", "label")])
def test_expiry_that_the_export_omits_is_requested(
    stores: Stores, field: str, copied_as: str
) -> None:
    export_service_account(stores, **{field: ""})
    stores.info = info_response(expiration="2100-01-01T00:00:00Z", **{field: "nightly"})
    stores.run_import()
    assert stores.last_item["expires_ms"] == 4_102_444_800_000
    assert stores.last_item[copied_as] == "nightly"
    stores.info = info_response()
    assert Entry("service account", "job", Outcome.COPIED) in stores.run_import()
    assert "expires_ms" not in stores.last_item


@pytest.mark.parametrize("info", [(403, b""), (200, b"{}")])
def test_key_with_unknown_expiry_is_neither_copied_nor_deleted(
    stores: Stores, info: tuple[int, bytes]
) -> None:
    export_service_account(stores, name="")
    stores.info, stores.imported = info, b'{"service account": ["job"]}'
    verified = verify_identities(stores.endpoint, stores.endpoint, is_minio=True, export_file=None)
    for entries in (stores.run_import(), verified):
        assert [each.outcome for each in entries if each.name == "job"] == [Outcome.UNVERIFIED]


@pytest.mark.parametrize("fields", [{}, {"name": "", "expiration": "1970-01-01T00:00:00Z"}])
def test_older_and_newer_exports_prove_that_a_key_is_permanent(
    stores: Stores, fields: dict[str, str]
) -> None:
    export_service_account(stores, **fields)
    assert Entry("service account", "job", Outcome.COPIED) in stores.run_import()
