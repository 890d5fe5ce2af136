"""Searches a folder by name, and sorts it by size or modification time.

S3 lists objects only in key order, so both require reading every key. Each request reads a few
thousand keys and reports how far it got, and search.js requests the rest.
"""

from collections.abc import AsyncIterator
from typing import Final, NamedTuple
from urllib.parse import urlencode

from ops.console.responses import Folder, Listed
from ops.console.store import PAGE_KEYS, Store
from placement.runtime.clock import Clock

READ_AT_ONCE: Final = 500
LOOK_SECONDS: Final = 0.05
"""The time after which a request stops reading keys and returns its partial result."""
ORDERS: Final = ("size", "changed")
"""The sort orders that are available in addition to the default order by name."""


class View(NamedTuple):
    """The filter and sort options of a folder listing.

    The listing shows keys that start with `prefix` and contain `text` after it. `order` is "" (by
    name) or one of ORDERS, with the largest or newest first unless `rising` is set. With `deep`, a
    sorted listing includes subfolders.
    """

    bucket: str
    prefix: str = ""
    text: str = ""
    order: str = ""
    rising: bool = False
    deleted: bool = False
    deep: bool = False

    def but(self, **changes: str | bool) -> "View":
        """Return a copy of the view with the given fields changed."""
        return self._replace(**changes)  # type: ignore[arg-type]

    def ordered(self, order: str) -> "View":
        """Return the view sorted by `order`. Repeating the size or date order reverses its
        direction.
        """
        is_again = bool(order) and order == self.order
        return self._replace(order=order, rising=is_again and not self.rising)

    def address(self, token: str = "", seen: int = 0) -> str:
        """Return the view's URL, for the page that starts at `token` after `seen` keys were
        searched.
        """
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
        """Whether a plain S3 listing produces this view, without searching or sorting."""
        return not self.text and not self.order


class Looked(NamedTuple):
    """The matches that one request found after examining `names` keys.

    `is_cut` means that some matches were dropped. `is_full` means that the page is full and more
    matches belong on the next page.
    """

    folder: Folder
    names: int
    is_cut: bool = False
    is_full: bool = False


async def look(store: Store, clock: Clock, view: View, token: str) -> Looked:
    """Search or sort a folder, starting at `token`, until the time limit for one request."""
    if view.order:
        return await _first_of_all(store, clock, view, token)
    return await _next_with_text(store, clock, view, token)


async def _next_with_text(store: Store, clock: Clock, view: View, token: str) -> Looked:
    """Return the next page of keys that contain the search text, in key order.

    Keys that start with the text come first, because S3 finds those immediately in a folder of any
    size. A token is a slash followed by the last key examined.
    """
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
    """Read keys until the time limit, and return the top ones in the view's sort order."""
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
    """Yield listing pages until the listing ends or the time limit passes, but at least one
    page.
    """
    ends = clock.monotonic() + LOOK_SECONDS
    while True:
        page = await _read(store, view, token, READ_AT_ONCE)
        yield page
        token = page.following
        if not token or clock.monotonic() >= ends:
            return


async def _read(store: Store, view: View, token: str, limit: int) -> Folder:
    """Fetch one listing page, including subfolders if the view is a search or is `deep`."""
    is_flat = bool(view.text) or view.deep
    asked = view.bucket, view.prefix, token
    return await store.folder(*asked, deleted=view.deleted, is_flat=is_flat, limit=limit)


def _has(view: View, file: Listed) -> bool:
    return view.text.casefold() in file.key[len(view.prefix) :].casefold()


def rank(order: str, file: Listed) -> str:
    """Return an object's sort key as a string, so that search.js can merge pages in the same
    order.
    """
    return f"{file.size_bytes:016}" if order == "size" else file.modified
