"""Row actions, thumbnails, folder sizes, and what the bucket list shows to ordinary users."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import httpx
import pytest

from ops.console import search
from ops.console.access_grants import folder_policy
from ops.console.views import previews
from tests.functional.chromium import Browser
from tests.support.iam_clients import User, policy
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually

TAG = "<img src=x onerror=document.title='run'>"
SVG = (
    b'<svg xmlns="http://www.w3.org/2000/svg" width="40" height="30" onload="top.document.title=1">'
    b'<rect width="40" height="30"/></svg>'
)


def keys_in(s3: Any, bucket: str) -> list[str]:
    return [each["Key"] for each in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def test_row_menus_act_on_their_own_row(
    window: Browser, console: str, s3: Any, bucket: str
) -> None:
    name = f"{TAG} + %2F.txt"
    for key in (name, "drafts/a", "selected"):
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    window.open(f"{console}/objects?bucket={bucket}")
    window.click("[name=key][value=selected]")
    window.click(f"Actions for {name}")
    download = window.run("return document.querySelector('.menu[open] a').href")
    assert httpx.URL(download).params["key"] == name
    window.click("Share")
    link = window.until(lambda: window.run("return document.getElementById('share-link').value"))
    assert httpx.get(link, trust_env=False).text == name
    assert name in window.run("return document.getElementById('share').innerText")
    assert window.faults() == {}
    window.click("Done")

    window.click(f"Actions for {name}")
    window.click("Copy to …")
    window.click("#copy .main")
    window.wait_for_text("The source and the destination are the same.")
    window.fill("#copy [name=target]", "drafts")
    window.click("#copy .main")
    window.wait_for_text(f"Copied {name}.")

    window.click("Actions for drafts/")
    window.click("Rename")
    window.fill("[name=new_name]", "final")
    window.click("#rename .main")
    window.wait_for_text("Renamed to final/.")

    window.click("[name=key][value=selected]")
    window.click(f"Actions for {name}")
    window.click("Delete")
    window.wait_for_text(f"Delete {name}? Versioning is off")
    window.confirm()
    window.wait_for_text(f"Deleted {name}.")
    assert keys_in(s3, bucket) == [f"final/{name}", "final/a", "selected"]
    assert window.run("return document.title") != "run"


def test_grid_draws_thumbnails_and_adds_up_folders(
    window: Browser, console: str, s3: Any, bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(previews, "THUMBNAIL_SIZE_BYTES_MAX", len(SVG))
    monkeypatch.setattr(search, "SCAN_PAGE_SIZE", 1)
    monkeypatch.setattr(search, "SCAN_TIME_LIMIT_SECONDS", 0)
    objects = {"a broken.png": b"<script>", "b large.svg": SVG + b" ", f"c {TAG}.svg": SVG}
    objects |= {"f/": b"", "f/1": bytes(1024), "f/deep/2": bytes(2048)}
    for key, body in objects.items():
        s3.put_object(Bucket=bucket, Key=key, Body=body, ContentType="text/html")
    window.open(f"{console}/objects?bucket={bucket}")
    window.click("Grid")
    window.wait_for_element("canvas")
    drawn = "return [...document.querySelectorAll('canvas')].map((each) => each.closest('a').text)"
    assert window.run(drawn) == [f"c {TAG}.svg"]
    requested = "return performance.getEntriesByType('resource').map((each) => each.name).join()"
    assert "large" not in window.run(requested)
    window.click("Calculate size")
    window.until(lambda: "3 KiB\n2 objects\n" in window.text())
    assert window.faults() == {}
    window.click("f/")
    window.wait_for_element("table.grid [name=key][value='f/1']")


def test_thumbnail_source_cannot_be_opened_as_a_page(
    store: StoreProcess, console: str, s3: Any, bucket: str
) -> None:
    for key in ("a.svg", "a.png", "a.html"):
        s3.put_object(Bucket=bucket, Key=key, Body=SVG, ContentType="text/html")
    with signed_in(console, *store.credentials) as (client, _):
        svg, png, page = (
            client.get("/thumbnail", params={"bucket": bucket, "key": f"a.{extension}"})
            for extension in ("svg", "png", "html")
        )
    assert (svg.content, svg.headers["content-disposition"]) == (SVG, "attachment")
    assert png.headers["content-type"] == "image/png"
    assert page.status_code == 404


def test_remaining_time_is_estimated_only_from_steady_progress(
    window: Browser, console: str
) -> None:
    script = """
        const address = document.querySelector('script[src]').src.replace('console.js', 'upload_estimate.js');
        return import(address).then(({UploadEstimate}) => arguments[0].map(([samples, remaining]) => {
          const estimate = new UploadEstimate();
          samples.forEach(([bytes, files], seconds) => estimate.add({seconds, bytes, files}));
          return estimate.secondsFor(remaining);
        }));
    """
    large = {"bytes": 600_000_000, "files": 0}
    steady = [(second * 10**7, 0) for second in range(5)]
    tiny_files = [(second * 20, second * 5) for second in range(5)]
    cases = [
        (steady, large),
        (steady[:2], large),
        (steady + steady[-1:] * 5, large),
        (tiny_files, {"bytes": 600_000, "files": 1}),
    ]
    window.open(f"{console}/buckets/new")
    minute, too_early, stalled, after_tiny_files = window.run(script, cases)
    assert (minute, too_early, stalled) == (60, None, None)
    assert after_tiny_files < 1


@contextmanager
def signed_in(console: str, key: str, secret: str) -> Iterator[tuple[httpx.Client, httpx.URL]]:
    """Sign in at the front page, and yield the client and the page on which it lands."""
    with httpx.Client(
        base_url=console, follow_redirects=True, trust_env=False, timeout=30
    ) as client:
        yield client, client.post("/login", data={"access_key": key, "secret_key": secret}).url


def test_user_starts_in_their_folder_and_sees_sizes_only_of_listable_buckets(
    store: StoreProcess, console: str, s3: Any, root_iam: Any, bucket: str
) -> None:
    whole = f"{bucket}-whole"
    s3.create_bucket(Bucket=whole)
    s3.put_object(Bucket=whole, Key="a", Body=bytes(2048))
    s3.put_object(Bucket=bucket, Key=f"{TAG}/a", Body=bytes(5120))
    user = User(store, root_iam, "folder-reader")
    names: list[str] = []

    def allow(document: str) -> None:
        names.append(f"p{len(names)}")
        root_iam.put_user_policy(
            UserName="folder-reader", PolicyName=names[-1], PolicyDocument=document
        )

    allow(folder_policy(bucket, f"{TAG}/", "read"))
    allow(folder_policy(bucket, "expired/", "write", "2001-01-31"))
    allow(folder_policy("no-such-bucket", "", "write"))
    with signed_in(console, user.key, user.secret) as (client, landing):
        assert dict(landing.params) == {"bucket": bucket, "prefix": f"{TAG}/"}
        page = client.get(landing).text
        assert "Share" in page
        assert not [text for text in ("Copy to", "Rename", "Upload files") if text in page]

    allow(folder_policy(whole, "", "read"))
    with signed_in(console, user.key, user.secret) as (client, landing):
        assert landing.path == "/"
        eventually(lambda: "2 KiB" in client.get("/").text, 10)
        allow(policy("Allow", "s3:ListAllMyBuckets"))
        page = client.get("/", params={"prefix": bucket}).text
        assert all(text in page for text in ("&lt;img src=x", "2 KiB", "No access"))
        assert not [text for text in (TAG, "5 KiB", "expired/", "Create bucket") if text in page]

    s3.put_object(Bucket=whole, Key="0-denied/a", Body=b"")
    allow(policy("Deny", "s3:GetObject", f"arn:aws:s3:::{whole}/0-denied/*"))
    with signed_in(console, user.key, user.secret) as (client, _):
        for prefix, is_readable in (("", True), ("0-denied/", False)):
            page = client.get("/objects", params={"bucket": whole, "prefix": prefix}).text
            assert ("/download" in page) == is_readable

    def add_usage_header(request: Any, **_: Any) -> None:
        request.headers["x-ostraka-usage"] = "true"
        request.url += "?prefix=folder%2F"

    allow(folder_policy(bucket, "folder/", "read"))
    user.s3.meta.events.register("before-sign.s3.HeadBucket", add_usage_header)
    headers = user.s3.head_bucket(Bucket=bucket)["ResponseMetadata"]["HTTPHeaders"]
    assert "x-ostraka-bytes-used" not in headers

    for name in names:
        root_iam.delete_user_policy(UserName="folder-reader", PolicyName=name)
    root_iam.delete_access_key(UserName="folder-reader", AccessKeyId=user.key)
    root_iam.delete_user(UserName="folder-reader")
    for key in keys_in(s3, whole):
        s3.delete_object(Bucket=whole, Key=key)
    s3.delete_bucket(Bucket=whole)
