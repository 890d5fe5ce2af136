"""Identities are read only from a source that behaves as no bucket owner can make a store behave."""

import io
import json
import threading
import zipfile
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest

from ops.importing.endpoints import Endpoint
from ops.importing.entries import Entry, Outcome
from ops.importing.identities import import_identities
from tests.support.minio_admin import endpoint_of

MINIO_ERROR = json.dumps({"Code": "XMinioAdminVersionMismatch", "Message": "no"}).encode()


def export_with_one_user() -> bytes:
    empty = ("policies", "groups", "svcaccts", "user_mappings", "group_mappings")
    files: dict[str, object] = {name: {} for name in (*empty, "stsuser_mappings")}
    files["users"] = {"ann": {"secretKey": "a long secret", "status": "enabled"}}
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

    @property
    def endpoint(self) -> Endpoint:
        return endpoint_of(f"http://127.0.0.1:{self.server_address[1]}", "key", "a long secret")

    def run_import(self, export_file: Path | None = None) -> list[Entry]:
        both = self.endpoint, self.endpoint
        return list(import_identities(*both, export_file=export_file, dry_run=True))


class Handler(BaseHTTPRequestHandler):
    server: Stores

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        if origin := parse_qs(url.query).get("origin"):
            self.server.origin = origin[0]
            self.respond(200, b"{}")
        elif url.path.endswith("/export-iam"):
            self.respond(200, export_with_one_user())
        elif url.path.endswith("/v3/info"):
            self.respond(200, b'{"deploymentID": "one"}')
        else:
            self.respond(*self.server.unknown)

    def do_PUT(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.respond(200, b'{"is_new": true, "differences": []}')

    def respond(self, status: int, body: bytes) -> None:
        self.send_response_only(status)
        self.send_header("Server", self.server.name)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture(scope="module")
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
        ("MinIO", (200, MINIO_ERROR), Outcome.LEFT_BEHIND),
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
