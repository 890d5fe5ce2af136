"""Searching the keys of a folder, one page at a time."""

import asyncio
from typing import Any

import pytest

from ops.console import search
from ops.console.responses import FolderPage, ListedObject
from ops.console.search import FolderView, SearchResult, search_folder
from tests.support.doubles.metadata_doubles import TestClock

KEYS = [f"f/{number:03}{'-Invoice' if number % 3 == 0 else ''}.txt" for number in range(100)]


class Files:
    """A folder that lists four keys per page."""

    async def list_folder(self, bucket: str, prefix: str, token: str, **options: Any) -> FolderPage:
        assert options["is_flat"] or not token.startswith("/")
        found = [key for key in KEYS if key.startswith(prefix) and key > token]
        some = found[: options["limit"] if options["limit"] < 500 else 4]
        files = (
            ListedObject(
                key, KEYS.index(key) * 37 % 100, f"2026-01-01T00:00:{KEYS.index(key) % 60:02}"
            )
            for key in some
        )
        return FolderPage((), tuple(files), some[-1] if len(found) > len(some) else "")


def run_search(view: FolderView, token: str = "") -> SearchResult:
    return asyncio.run(search_folder(Files(), TestClock(), view, token))  # type: ignore[arg-type]


@pytest.fixture
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    """Limit a page to five files and to a single listing request."""
    monkeypatch.setattr(search, "PAGE_KEYS", 5)
    monkeypatch.setattr(search, "SCAN_TIME_LIMIT_SECONDS", 0)


def test_prefix_matches_come_before_substring_matches() -> None:
    found = run_search(FolderView("b", "f/", "09"))
    keys = [file.key for file in found.folder.objects]
    assert keys == [*(key for key in KEYS if key[2:4] == "09"), "f/009-Invoice.txt"]
    assert (found.keys_searched, found.folder.next_token) == (100, "")


@pytest.mark.usefixtures("small_pages")
@pytest.mark.parametrize("text", ["invoice", "0", "f", "x"])
def test_search_continues_until_every_key_was_checked(text: str) -> None:
    view, token, names, found = FolderView("b", "f/", text), "", 0, set()
    while True:
        page = run_search(view, token)
        assert len(page.folder.objects) <= 5
        names, token = names + page.keys_searched, page.folder.next_token
        found |= {file.key for file in page.folder.objects}
        if not token:
            break
    assert (names, found) == (100, {key for key in KEYS if text in key[2:].lower()})


@pytest.mark.usefixtures("small_pages")
def test_sorted_view_keeps_the_top_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    assert run_search(FolderView("b", "f/", order="size")).keys_searched == 4
    monkeypatch.setattr(search, "SCAN_TIME_LIMIT_SECONDS", 1)
    view = FolderView("b", "f/", order="size")
    for order, sizes in ((view, [99, 98, 97, 96, 95]), (view.sorted_by("size"), [0, 1, 2, 3, 4])):
        found = run_search(order)
        assert [file.size_bytes for file in found.folder.objects] == sizes
        assert (found.keys_searched, found.is_truncated) == (100, True)
    newest = run_search(view.sorted_by("changed")).folder.objects
    assert {file.modified[-2:] for file in newest} == {"59", "58", "57", "56", "55"}


def test_view_url_contains_only_nondefault_parameters() -> None:
    view = FolderView("b", "f/", "a&b")
    assert view.url() == "/objects?bucket=b&prefix=f%2F&find=a%26b"
    assert (
        view.sorted_by("size")
        .sorted_by("size")
        .url("t", 7)
        .endswith("&sort=size&rising=on&token=t&seen=7")
    )
    assert view.sorted_by("size").sorted_by("changed").ascending is False
    assert FolderView("b", order="size", recursive=True).url().endswith("&sort=size&deep=on")
