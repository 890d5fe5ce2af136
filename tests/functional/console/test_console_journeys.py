"""Common tasks in the web console, in a real Chromium."""

import asyncio
import zipfile
from pathlib import Path
from typing import Any

import pytest

from ops.console import search
from ops.console.pages import browse
from ops.console.store import ConsoleError, StoreClient
from tests.functional.chromium import Browser

TAG = "<img src=x onerror=document.title='run'>"


def keys_in(s3: Any, bucket: str) -> list[str]:
    return [each["Key"] for each in s3.list_objects_v2(Bucket=bucket).get("Contents", [])]


def test_folder_is_uploaded_downloaded_deleted_and_restored(
    window: Browser, console: str, s3: Any, bucket: str, tmp_path: Path
) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    folder = tmp_path / "trip"
    (folder / "day 1").mkdir(parents=True)
    (folder / "day 1" / "a&b.txt").write_text("one")
    (folder / f"{TAG}.txt").write_text("two")
    window.open(f"{console}/objects?bucket={bucket}")
    window.drop(".drop", folder)
    window.wait_for_element("trip/")
    window.wait_for_text("Uploaded 2 files")
    assert sorted(keys_in(s3, bucket)) == [f"trip/{TAG}.txt", "trip/day 1/a&b.txt"]
    window.click("trip/")
    window.wait_for_text(TAG)
    window.open(f"{console}/objects?bucket={bucket}")
    window.click("tbody [name=folder]")
    window.wait_for_text("1 selected")
    window.click("Download")
    (saved,) = window.until(
        lambda: [file for file in window.downloads.glob("*.zip") if zipfile.is_zipfile(file)],
        "the download",  # Chromium first creates an empty file with this name
    )
    assert sorted(zipfile.ZipFile(saved).namelist()) == [
        f"trip/{TAG}.txt",
        "trip/day 1/a&b.txt",
    ]
    window.click("Delete")
    window.confirm()
    window.wait_for_text("2 deleted.")
    window.wait_for_text("All objects here have been deleted")
    assert keys_in(s3, bucket) == []
    window.click("Show deleted")
    window.click("tbody [name=folder]")
    window.click("Restore selected")
    window.wait_for_text("2 restored.")
    assert len(keys_in(s3, bucket)) == 2
    assert "run" not in window.run("return document.title")


def test_uploads_survive_errors_and_can_be_retried_and_canceled(
    window: Browser,
    console: str,
    s3: Any,
    bucket: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(browse, "UPLOAD_PART_SIZE_BYTES", 5 << 20)
    body = bytes(range(256)) * (11 << 12)
    folder = tmp_path / "week"
    folder.mkdir()
    for name, content in (("film", body), ("busy at first", b"a"), ("endless", b"b")):
        (folder / name).write_bytes(content)
    upload = StoreClient.upload
    parts: list[str] = []
    refused: list[bool] = []
    ended: list[bool] = []

    async def with_faults(self: StoreClient, *args: Any) -> None:
        if args[1] == "week/film":
            parts.append(dict(args[-1])["partNumber"])
            if len(parts) == 2:
                raise ConsoleError(403, "AccessDenied", "Not yet")
        if args[1] == "week/busy at first" and not refused:
            refused.append(True)
            raise ConsoleError(503, "SlowDown", "The store is busy")
        if args[1] == "week/endless":
            while not ended:  # noqa: ASYNC110 - it is set in another thread
                await asyncio.sleep(0.05)
            raise ConsoleError(403, "AccessDenied", "Too late")
        await upload(self, *args)

    monkeypatch.setattr(StoreClient, "upload", with_faults)
    window.open(f"{console}/objects?bucket={bucket}")
    window.fill("input[webkitdirectory]", str(folder))
    window.wait_for_text("Not yet")
    window.click("Retry")
    window.until(lambda: len(keys_in(s3, bucket)) == 2, "the upload of two files")
    window.wait_for_text("2 of 3 uploaded")
    assert "11 MiB of 11 MiB" in window.text()
    window.click("Cancel")
    window.wait_for_element("week/")
    window.wait_for_text("1 file was not uploaded.")
    ended.append(True)
    assert parts == ["1", "2", "2", "3"], "uploaded parts must not be sent again"
    assert s3.get_object(Bucket=bucket, Key="week/film")["Body"].read() == body


def test_object_is_previewed_restored_shared_moved_and_deleted(
    window: Browser, console: str, s3: Any, bucket: str
) -> None:
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for text in ("<b>first</b>", "second"):
        s3.put_object(Bucket=bucket, Key="notes.txt", Body=text.encode())
    window.open(f"{console}/object?bucket={bucket}&key=notes.txt")
    window.wait_for_text("second")
    window.click("Restore")
    window.wait_for_text("<b>first</b>")
    window.click("Share")
    window.wait_for_element("#share .main:enabled")
    window.click("Copy link")
    window.wait_for_text("Copied")
    window.click("Done")
    window.click("Rename, copy or move")
    window.fill("[name=target_key]", "old/notes.txt")
    window.click("Move")
    window.wait_for_text("Moved to old/notes.txt.")
    assert keys_in(s3, bucket) == ["old/notes.txt"]
    window.click("Delete")
    window.confirm()
    window.wait_for_text("Deleted old/notes.txt.")


def test_requests_appear_as_they_finish(
    window: Browser, console: str, s3: Any, bucket: str
) -> None:
    window.open(f"{console}/requests?bucket={bucket}")

    def is_seen() -> bool:
        s3.head_bucket(Bucket=bucket)
        window.run("document.dispatchEvent(new Event('visibilitychange'))")
        return f"HeadBucket {bucket}" in window.text()

    window.until(is_seen)
    assert window.faults() == {}
    window.click("Pause")
    window.wait_for_element("Resume")


@pytest.mark.soak
def test_ring_shows_shard_placement_and_previews_changes(window: Browser, console: str) -> None:
    window.open(f"{console}/drives")
    visible_example = "return [...document.querySelectorAll('.example')].findIndex((each) => !each.hasAttribute('hidden'))"
    assert window.run(visible_example) == 0
    window.click("Show another example")
    assert window.run(visible_example) == 1
    window.click("Preview adding a drive")
    window.wait_for_text("14.")  # one seventh of the shards
    window.click("Back")
    window.click(".drive ~ .actions summary")
    window.press("\ue013")  # up, to the last item
    window.press("\ue007")  # enter
    window.wait_for_text("All objects would remain readable.")
    assert not window.run("return document.querySelector('main button.main')"), (
        "a simulated failure cannot be applied"
    )


def test_sizes_appear_once_buckets_are_counted(
    window: Browser, console: str, bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The page is rendered while the keeper is still counting."""
    size = {"name": bucket, "size_bytes": 3 << 20, "objects": 1_234_567, "day_bytes": 3 << 20}
    size |= {"month_bytes": 3 << 20, "max_bytes": 4 << 20, "max_objects": None}
    counted: list[Any] = []

    async def bucket_sizes(*_: Any, **__: Any) -> Any:
        return {"buckets": counted, "looks": {bucket: {"versioning": "", "is_public": True}}}

    monkeypatch.setattr(StoreClient, "admin_request", bucket_sizes)
    window.open(f"{console}/?prefix={bucket}")
    window.wait_for_text("Counting …")
    counted.append(size)
    window.wait_for_text("75% of 4 MiB")
    assert "1,234,567" in window.text()
    assert window.faults() == {}
    for width in (1320, 1060, 900, 730):
        window.size(width, 640)
        assert window.run("return document.documentElement.scrollWidth") == width
    window.size(1100, 800)


def test_files_are_sorted_and_found_however_many_there_are(
    window: Browser, console: str, s3: Any, bucket: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The page scans one name per request, and its script continues the scan."""
    monkeypatch.setattr(search, "SCAN_PAGE_SIZE", 1)
    monkeypatch.setattr(search, "SCAN_TIME_LIMIT_SECONDS", 0)
    for key, size in (("a", 20), ("plans/Report", 30), ("x" * 300, 10), ("y", 40)):
        s3.put_object(Bucket=bucket, Key=key, Body=bytes(size))
    names = "return [...document.querySelectorAll('tbody a')].map((each) => each.innerText[0])"
    window.open(f"{console}/objects?bucket={bucket}")
    window.click("Size")
    window.wait_for_text("Searched all 4 names.")
    assert window.run(names) == ["y", "a", "x", "p"]
    assert window.run("return document.querySelector('td time').getClientRects().length") == 1
    assert window.faults() == {}
    window.click("Include subfolders")
    window.wait_for_text("Searched all 4 names.")
    assert window.run(names) == ["y", "p", "a", "x"]
    window.fill("[name=find]", "report")
    window.press("\ue007")  # enter
    window.until(lambda: window.run(names) == ["p"])
    window.wait_for_text("Searched all 4 names.")
    assert "plans/Report" in window.text()
    assert window.run(names) == ["p"]


def test_a_drive_with_a_long_path_leaves_room_for_the_rest(window: Browser, console: str) -> None:
    window.open(f"{console}/drives")
    for path in ("/srv/storage/" * 10, "/mnt/" + "x" * 200):
        window.run("document.querySelector('.drive').textContent = arguments[0]", path)
        assert window.faults() == {}, path
