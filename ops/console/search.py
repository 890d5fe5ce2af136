"""Looks through the files of a folder for a text in their names, or for the largest, smallest, newest or oldest.

A store lists files by their names alone. So every name is read, a few thousand for each page: the page
says how far that went, and its script goes on."""

from collections.abc import AsyncIterator
from typing import Final, NamedTuple
from urllib.parse import urlencode

from ops.console.responses import Folder, Listed
from ops.console.store import PAGE_KEYS, Store
from placement.runtime.clock import Clock

READ_AT_ONCE: Final = 500
LOOK_SECONDS: Final = 0.05
"""After so long a page reads no more names: it is there to be shown."""
ORDERS: Final = ("size", "changed")
"""Beside that of the names."""


class View(NamedTuple):
    """What a page shows of a bucket: what begins with `prefix` and has `text` in the rest of its name;
    `order`: "" or one of ORDERS, the largest or newest first, or last when `rising`; `deep`: then with the
    files in the folders below."""

    bucket: str
    prefix: str = ""
    text: str = ""
    order: str = ""
    rising: bool = False
    deleted: bool = False
    deep: bool = False

    def but(self, **changes: str | bool) -> "View":
        """The same with something else."""
        return self._replace(**changes)  # type: ignore[arg-type]

    def ordered(self, order: str) -> "View":
        """In that order; once more the other way round, but for names."""
        is_again = bool(order) and order == self.order
        return self._replace(order=order, rising=is_again and not self.rising)

    def address(self, token: str = "", seen: int = 0) -> str:
        """Of the page; `token` is where it begins, after `seen` names."""
        asked = {
            "bucket": self.bucket,
            "prefix": self.prefix,
            "find": self.text,
            "sort": self.order,
            "rising": "on" if self.rising else "",
            "deleted": "on" if self.deleted else "",
            "deep": "on" if self.deep else "",
            "token": token,
            "seen": seen or "",
        }
        return "/objects?" + urlencode({name: value for name, value in asked.items() if value})

    @property
    def is_plain(self) -> bool:
        """Whether the store lists it like this."""
        return not self.text and not self.order


class Looked(NamedTuple):
    """What was found among so many names. `is_cut`: some of it is left out; `is_full`: the next page goes
    on behind it."""

    folder: Folder
    names: int
    is_cut: bool = False
    is_full: bool = False


async def look(store: Store, clock: Clock, view: View, token: str) -> Looked:
    """From `token` on ("": the beginning), as far as a page has time for."""
    if view.order:
        return await _first_of_all(store, clock, view, token)
    return await _next_with_text(store, clock, view, token)


async def _next_with_text(store: Store, clock: Clock, view: View, token: str) -> Looked:
    """In the order of names, until the page is full. What begins with the text comes before: the store
    finds it at once, however many names there are. A token is a slash and the last key."""
    found: dict[str, Listed] = {}
    if not token:
        begun = view.but(prefix=view.prefix + view.text)
        found = {file.key: file for file in (await _read(store, begun, "", PAGE_KEYS)).objects}
    names, last = 0, token[1:]
    async for page in _pages(store, clock, view, last):
        for file in page.objects:
            if len(found) >= PAGE_KEYS:
                return Looked(Folder((), tuple(found.values()), f"/{last}"), names, is_full=True)
            names, last = names + 1, file.key
            if _has(view, file):
                found[file.key] = file
        last = page.following
    return Looked(Folder((), tuple(found.values()), last and f"/{last}"), names)


async def _first_of_all(store: Store, clock: Clock, view: View, token: str) -> Looked:
    """The first ones of all that were looked at, in the wanted order."""
    names = 0
    folders: list[str] = []
    files: list[Listed] = []
    async for page in _pages(store, clock, view, token):
        token = page.following
        names += len(page.prefixes) + len(page.objects)
        folders += page.prefixes
        files += (file for file in page.objects if _has(view, file))
    files.sort(key=lambda file: rank(view.order, file), reverse=not view.rising)
    folder = Folder(tuple(folders[:PAGE_KEYS]), tuple(files[:PAGE_KEYS]), token)
    return Looked(folder, names, max(len(folders), len(files)) > PAGE_KEYS)


async def _pages(store: Store, clock: Clock, view: View, token: str) -> AsyncIterator[Folder]:
    """At least one."""
    ends = clock.monotonic() + LOOK_SECONDS
    while True:
        page = await _read(store, view, token, READ_AT_ONCE)
        yield page
        token = page.following
        if not token or clock.monotonic() >= ends:
            return


async def _read(store: Store, view: View, token: str, limit: int) -> Folder:
    """With a text, what lies in the folders below counts, too."""
    is_flat = bool(view.text) or view.deep
    asked = view.bucket, view.prefix, token
    return await store.folder(*asked, deleted=view.deleted, is_flat=is_flat, limit=limit)


def _has(view: View, file: Listed) -> bool:
    return view.text.casefold() in file.key[len(view.prefix) :].casefold()


def rank(order: str, file: Listed) -> str:
    """Texts that are ordered like the files, also for looking.js."""
    return f"{file.size_bytes:016}" if order == "size" else file.modified
