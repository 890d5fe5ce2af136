"""The console looks through the names of a folder, a page at a time."""

import asyncio
from typing import Any

import pytest

from ops.console import search as looking
from ops.console.responses import Folder, Listed
from ops.console.search import Looked, View, look
from tests.support.doubles.metadata_doubles import TestClock

KEYS = [f"f/{number:03}{'-Invoice' if number % 3 == 0 else ''}.txt" for number in range(100)]


class Files:
    """A folder of a store, which tells four names at a time."""

    async def folder(self, bucket: str, prefix: str, token: str, **asked: Any) -> Folder:
        """As Store.folder does."""
        assert asked["is_flat"] or not token.startswith("/")
        found = [key for key in KEYS if key.startswith(prefix) and key > token]
        some = found[: asked["limit"] if asked["limit"] < 500 else 4]
        files = (
            Listed(key, KEYS.index(key) * 37 % 100, f"2026-01-01T00:00:{KEYS.index(key) % 60:02}")
            for key in some
        )
        return Folder((), tuple(files), some[-1] if len(found) > len(some) else "")


def looked(view: View, token: str = "") -> Looked:
    return asyncio.run(look(Files(), TestClock(), view, token))  # type: ignore[arg-type]


@pytest.fixture
def few(monkeypatch: pytest.MonkeyPatch) -> None:
    """A page shows five files, and has no time for a second look."""
    monkeypatch.setattr(looking, "PAGE_KEYS", 5)
    monkeypatch.setattr(looking, "LOOK_SECONDS", 0)


def test_what_begins_with_the_text_is_found_before_the_rest() -> None:
    found = looked(View("b", "f/", "09"))
    keys = [file.key for file in found.folder.objects]
    assert keys == [*(key for key in KEYS if key[2:4] == "09"), "f/009-Invoice.txt"]
    assert (found.names, found.folder.following) == (100, "")


@pytest.mark.usefixtures("few")
@pytest.mark.parametrize("text", ["invoice", "0", "f", "x"])
def test_a_search_goes_on_until_every_name_was_seen(text: str) -> None:
    view, token, names, found = View("b", "f/", text), "", 0, set()
    while True:
        page = looked(view, token)
        assert len(page.folder.objects) <= 5
        names, token = names + page.names, page.folder.following
        found |= {file.key for file in page.folder.objects}
        if not token:
            break
    assert (names, found) == (100, {key for key in KEYS if text in key[2:].lower()})


@pytest.mark.usefixtures("few")
def test_the_first_ones_of_an_order_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    assert looked(View("b", "f/", order="size")).names == 4
    monkeypatch.setattr(looking, "LOOK_SECONDS", 1)
    view = View("b", "f/", order="size")
    for order, sizes in ((view, [99, 98, 97, 96, 95]), (view.ordered("size"), [0, 1, 2, 3, 4])):
        found = looked(order)
        assert [file.size_bytes for file in found.folder.objects] == sizes
        assert (found.names, found.is_cut) == (100, True)
    newest = looked(view.ordered("changed")).folder.objects
    assert {file.modified[-2:] for file in newest} == {"59", "58", "57", "56", "55"}


def test_the_address_of_a_view_names_what_is_not_usual() -> None:
    view = View("b", "f/", "a&b")
    assert view.address() == "/objects?bucket=b&prefix=f%2F&find=a%26b"
    assert (
        view.ordered("size")
        .ordered("size")
        .address("t", 7)
        .endswith("&sort=size&rising=on&token=t&seen=7")
    )
    assert view.ordered("size").ordered("changed").rising is False
    assert View("b", order="size", deep=True).address().endswith("&sort=size&deep=on")
