"""Websites on their own port."""

import json
import re
from collections.abc import Iterator
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, NamedTuple

import httpx
import pytest

from tests.functional.conftest import error_of
from tests.support.store_process import StoreProcess, served
from tests.support.waiting import eventually

CONFIGURATION = {
    "IndexDocument": {"Suffix": "index.html"},
    "ErrorDocument": {"Key": "error.html"},
    "RoutingRules": [
        {
            "Condition": {"KeyPrefixEquals": "docs/"},
            "Redirect": {"ReplaceKeyPrefixWith": "documents/", "HttpRedirectCode": "302"},
        },
        {
            "Condition": {"HttpErrorCodeReturnedEquals": "404", "KeyPrefixEquals": "gone/"},
            "Redirect": {"HostName": "old.test", "Protocol": "https", "HttpRedirectCode": "301"},
        },
    ],
}
BUCKET = "www.site.test"


class Response(NamedTuple):
    status: int
    headers: dict[str, str]
    body: bytes


class Browser(NamedTuple):
    host: str
    port: int

    def request(
        self, path: str, host: str = BUCKET, method: str = "GET", **headers: str
    ) -> Response:
        connection = HTTPConnection(self.host, self.port, timeout=30)
        try:
            connection.request(method, path, headers={"Host": host, **headers})
            response = connection.getresponse()
            response_headers = {name.lower(): value for name, value in response.getheaders()}
            return Response(response.status, response_headers, response.read())
        finally:
            connection.close()


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StoreProcess]:
    """A store with one public and one private website."""
    directory: Path = tmp_path_factory.mktemp("websites") / "data"
    options = ("--website-port", "0", "--workers", "1", "--domain", "web.test")
    with served(directory, options) as running:
        s3 = running.client()
        for bucket in (BUCKET, "closed"):
            s3.create_bucket(Bucket=bucket)
            s3.put_bucket_website(Bucket=bucket, WebsiteConfiguration=CONFIGURATION)
        statement = {
            "Effect": "Allow",
            "Principal": "*",
            "Action": ["s3:GetObject", "s3:ListBucket"],
            "Resource": [f"arn:aws:s3:::{BUCKET}", f"arn:aws:s3:::{BUCKET}/*"],
        }
        policy = {"Version": "2012-10-17", "Statement": [statement]}
        s3.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps(policy))
        for key in ("index.html", "error.html", "folder/index.html", "page", "c++"):
            s3.put_object(Bucket=BUCKET, Key=key, Body=key.encode(), ContentType="text/html")
        s3.put_object(Bucket=BUCKET, Key="moved", WebsiteRedirectLocation="/page")
        yield running


@pytest.fixture
def s3(store: StoreProcess) -> Any:
    return store.client()


@pytest.fixture
def browser(store: StoreProcess) -> Browser:
    match = re.search(r"^websites http://(.+):(\d+)$", store.output, re.MULTILINE)
    assert match is not None, store.output
    return Browser(match[1], int(match[2]))


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/", b"index.html"),
        ("/folder/", b"folder/index.html"),
        ("/page", b"page"),
        ("/page?x=1&versionId=abc", b"page"),
        ("/c++", b"c++"),
        ("/c%2B%2B", b"c++"),
    ],
)
def test_paths_map_to_objects_and_index_documents(browser: Browser, path: str, body: bytes) -> None:
    response = browser.request(path)
    assert (response.status, response.body) == (200, body)
    assert response.headers["content-type"] == "text/html"
    head = browser.request(path, method="HEAD")
    assert (head.status, head.body) == (200, b"")
    assert head.headers["content-length"] == str(len(body))


def test_error_document_can_redirect(s3: Any, browser: Browser) -> None:
    named = {"Bucket": BUCKET, "Key": "error.html", "ContentType": "text/html"}
    try:
        s3.put_object(**named, WebsiteRedirectLocation="/page")
        response = browser.request("/none")
        assert (response.status, response.headers["location"]) == (301, "/page")
    finally:
        s3.put_object(**named, Body=b"error.html")


def test_conditional_and_range_requests_work(browser: Browser) -> None:
    etag = browser.request("/page").headers["etag"]
    assert browser.request("/page", **{"If-None-Match": etag}).status == 304
    part = browser.request("/page", Range="bytes=1-2")
    assert (part.status, part.body) == (206, b"ag")


@pytest.mark.parametrize(
    ("path", "status", "location"),
    [
        ("/folder", 302, "/folder/"),
        ("/moved", 301, "/page"),
        ("/docs/a", 302, "http://www.site.test/documents/a"),
        ("/gone/a", 301, "https://old.test/gone/a"),
    ],
)
def test_directories_objects_and_routing_rules_redirect(
    browser: Browser, path: str, status: int, location: str
) -> None:
    for method in ("GET", "HEAD"):
        response = browser.request(path, method=method)
        assert (response.status, response.headers["location"]) == (status, location)
        assert response.body == b""


def test_missing_key_returns_the_error_document_with_404(browser: Browser) -> None:
    response = browser.request("/nothing")
    assert (response.status, response.body) == (404, b"error.html")


@pytest.mark.parametrize("host", [f"{BUCKET}.", f"{BUCKET}.web.test.:80"])
def test_host_name_may_end_in_a_dot(browser: Browser, host: str) -> None:
    assert browser.request("/", host=host).status == 200


def test_private_bucket_returns_the_built_in_error_page(browser: Browser) -> None:
    response = browser.request("/page", host="closed.web.test:80")
    assert response.status == 403
    assert b"<li>Code: AccessDenied</li>" in response.body
    assert response.headers["content-type"].startswith("text/html")


@pytest.mark.parametrize(
    ("host", "method", "status", "code"),
    [
        ("nobody.web.test", "GET", 404, b"NoSuchBucket"),
        ("-", "GET", 404, b"NoSuchBucket"),
        (BUCKET, "POST", 405, b"MethodNotAllowed"),
        (BUCKET, "DELETE", 405, b"MethodNotAllowed"),
    ],
)
def test_errors_are_html_pages(
    browser: Browser, host: str, method: str, status: int, code: bytes
) -> None:
    response = browser.request("/", host=host, method=method)
    assert response.status == status
    assert b"Code: " + code in response.body


def test_authorization_header_grants_no_access(browser: Browser) -> None:
    response = browser.request("/page", host="closed", Authorization="AWS AKIA:x")
    assert response.status == 403


def test_website_can_be_absent_redirect_everything_and_be_deleted(
    s3: Any, browser: Browser
) -> None:
    s3.create_bucket(Bucket="plain")
    assert error_of(s3.get_bucket_website, Bucket="plain")[0] == "NoSuchWebsiteConfiguration"
    assert b"NoSuchWebsiteConfiguration" in browser.request("/", host="plain").body
    everything = {"RedirectAllRequestsTo": {"HostName": "else.test", "Protocol": "https"}}
    s3.put_bucket_website(Bucket="plain", WebsiteConfiguration=everything)
    response = browser.request("/a/b", host="plain")
    assert (response.status, response.headers["location"]) == (301, "https://else.test/a/b")
    got = s3.get_bucket_website(Bucket="plain")
    assert got["RedirectAllRequestsTo"] == everything["RedirectAllRequestsTo"]
    s3.delete_bucket_website(Bucket="plain")
    assert browser.request("/", host="plain").status == 404


def test_configuration_round_trips_and_is_validated(s3: Any) -> None:
    got = s3.get_bucket_website(Bucket=BUCKET)
    del got["ResponseMetadata"]
    assert got == CONFIGURATION
    error = error_of(
        s3.put_bucket_website,
        Bucket=BUCKET,
        WebsiteConfiguration={"ErrorDocument": {"Key": "error.html"}},
    )
    assert error == ("InvalidArgument", 400)


def test_redirect_location_is_returned_but_not_copied(s3: Any) -> None:
    named = {"Bucket": BUCKET, "Key": "moved"}
    assert s3.head_object(**named)["WebsiteRedirectLocation"] == "/page"
    assert s3.get_object(**named)["WebsiteRedirectLocation"] == "/page"
    s3.copy_object(Bucket=BUCKET, Key="copy", CopySource=named)
    assert "WebsiteRedirectLocation" not in s3.head_object(Bucket=BUCKET, Key="copy")
    s3.copy_object(
        Bucket=BUCKET, Key="copy", CopySource=f"{BUCKET}/copy", WebsiteRedirectLocation="/x"
    )
    assert s3.head_object(Bucket=BUCKET, Key="copy")["WebsiteRedirectLocation"] == "/x"
    error = error_of(s3.put_object, **named, Body=b"", WebsiteRedirectLocation="page")
    assert error == ("InvalidRedirectLocation", 400)


def test_website_follows_minio_compatibility(
    store: StoreProcess, s3: Any, browser: Browser
) -> None:
    s3.create_bucket(Bucket="slashes", ACL="public-read-write")
    configuration = CONFIGURATION | {"ErrorDocument": {"Key": "/error"}}
    s3.put_bucket_website(Bucket="slashes", WebsiteConfiguration=configuration)
    for key in ("a", "b", "/b", "new/index.html", "/old/index.html", "error"):
        s3.put_object(Bucket="slashes", Key=key, Body=key.encode(), ACL="public-read")
    headers = {b"x-amz-acl": b"public-read", b"x-amz-meta-city": b"K\xf6ln"}
    httpx.put(f"{store.endpoint}/slashes/city", headers=headers, trust_env=False).raise_for_status()
    get = partial(browser.request, host="slashes")
    assert get("//a").status == 404
    store.admin("settings", "set", "--minio-compatibility")
    try:
        eventually(lambda: get("//a").status == 200, 10)
        bodies = [get(path).body for path in ("//a", "//b", "//new/", "//old/", "/none")]
        assert bodies == [b"a", b"/b", b"new/index.html", b"/old/index.html", b"error"]
        locations = [get(path).headers["location"] for path in ("//new", "//old", "//docs/a")]
        assert locations == ["/new/", "/%2Fold/", "http://slashes/documents/a"]
        assert get("/city").headers["x-amz-meta-city"] == "K\xf6ln"
    finally:
        store.admin("settings", "set", "--no-minio-compatibility")


def test_error_document_for_a_bad_range_has_the_size(browser: Browser) -> None:
    response = browser.request("/page", Range="bytes=4-")
    assert (response.status, response.body) == (416, b"error.html")
    assert response.headers["content-range"] == "bytes */4"
