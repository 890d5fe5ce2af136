"""Searches a folder by name, sorts it by size or modification time, and adds up its size.

S3 lists objects only in key order, so each requires reading every key. Each request reads a few
thousand keys and reports how far it got, and a script requests the rest.
"""

from collections.abc import AsyncIterator
from typing import Final, NamedTuple
from urllib.parse import urlencode

from ops.console.responses import FolderPage, ListedObject
from ops.console.store import PAGE_KEYS, StoreClient
from placement.runtime.clock import Clock

SCAN_PAGE_SIZE: Final = 500
SCAN_TIME_LIMIT_SECONDS: Final = 0.05
"""The time after which a request stops reading keys and returns its partial result."""
SORT_ORDERS: Final = ("size", "changed")
"""The sort orders that are available in addition to the default order by name."""


class FolderView(NamedTuple):
    """The filter and sort options of a folder listing.

    The listing shows keys that start with `prefix` and contain `text` after it. `order` is "" (by
    name) or one of SORT_ORDERS, with the largest or newest first unless `ascending` is set. With
    `recursive`, a sorted listing includes subfolders.
    """

    bucket: str
    prefix: str = ""
    text: str = ""
    order: str = ""
    ascending: bool = False
    deleted: bool = False
    recursive: bool = False

    def replace(self, **changes: str | bool) -> FolderView:
        return self._replace(**changes)  # type: ignore[arg-type]

    def sorted_by(self, order: str) -> FolderView:
        """Return the view sorted by `order`. Sorting by size or date again reverses the order."""
        is_same_order = bool(order) and order == self.order
        return self._replace(order=order, ascending=is_same_order and not self.ascending)

    def url(self, token: str = "", seen: int = 0) -> str:
        """Return the URL of the page at `token`, where `seen` keys have been searched."""
        query = {
            "bucket": self.bucket,
            "prefix": self.prefix,
            "find": self.text,
            "sort": self.order,
            "rising": "on" if self.ascending else "",
            "deleted": "on" if self.deleted else "",
            "deep": "on" if self.recursive else "",
            "token": token,
            "seen": seen or "",
        }
        return "/objects?" + urlencode({name: value for name, value in query.items() if value})

    @property
    def is_plain_listing(self) -> bool:
        """Whether a plain S3 listing produces this view, without searching or sorting."""
        return not self.text and not self.order


class SearchResult(NamedTuple):
    """The matches that one request found after examining `keys_searched` keys.

    `is_truncated` means that some matches were dropped. `is_full` means that the page is full and
    more matches belong on the next page.
    """

    folder: FolderPage
    keys_searched: int
    is_truncated: bool = False
    is_full: bool = False


class FolderSize(NamedTuple):
    """The objects that one request counted. `next_token` is "" once the folder is complete."""

    objects: int
    size_bytes: int
    next_token: str


async def measure_folder(
    store: StoreClient, clock: Clock, bucket: str, prefix: str, token: str
) -> FolderSize:
    """Count the current objects of a folder and its subfolders, until the time limit passes."""
    objects = size_bytes = 0
    async for page in _scan_pages(store, clock, FolderView(bucket, prefix, recursive=True), token):
        token = page.next_token
        # An empty object whose key ends in a slash only marks a folder.
        objects += sum(each.size_bytes > 0 or not each.key.endswith("/") for each in page.objects)
        size_bytes += sum(each.size_bytes for each in page.objects)
    return FolderSize(objects, size_bytes, token)


async def search_folder(
    store: StoreClient, clock: Clock, view: FolderView, token: str
) -> SearchResult:
    """Search or sort a folder, starting at `token`, until the time limit for one request."""
    if view.order:
        return await _search_top_sorted_keys(store, clock, view, token)
    return await _search_by_name(store, clock, view, token)


async def _search_by_name(
    store: StoreClient, clock: Clock, view: FolderView, token: str
) -> SearchResult:
    """Return the next page of keys that contain the search text, in key order.

    Keys that start with the text come first, because S3 finds those immediately in a folder of any
    size. A token is a slash followed by the last key examined.
    """
    matches: dict[str, ListedObject] = {}
    if not token:
        prefix_view = view.replace(prefix=view.prefix + view.text)
        matches = {
            file.key: file for file in (await _list_page(store, prefix_view, "", PAGE_KEYS)).objects
        }
    keys_searched, last = 0, token[1:]
    async for page in _scan_pages(store, clock, view, last):
        for file in page.objects:
            if len(matches) >= PAGE_KEYS:
                return SearchResult(
                    FolderPage((), tuple(matches.values()), f"/{last}"), keys_searched, is_full=True
                )
            keys_searched, last = keys_searched + 1, file.key
            if _matches_search_text(view, file):
                matches[file.key] = file
        last = page.next_token
    return SearchResult(FolderPage((), tuple(matches.values()), last and f"/{last}"), keys_searched)


async def _search_top_sorted_keys(
    store: StoreClient, clock: Clock, view: FolderView, token: str
) -> SearchResult:
    """Read keys until the time limit, and return the top ones in the view's sort order."""
    keys_searched = 0
    folders: list[str] = []
    files: list[ListedObject] = []
    async for page in _scan_pages(store, clock, view, token):
        token = page.next_token
        keys_searched += len(page.prefixes) + len(page.objects)
        folders += page.prefixes
        files += (file for file in page.objects if _matches_search_text(view, file))
    files.sort(key=lambda file: sort_key(view.order, file), reverse=not view.ascending)
    folder = FolderPage(tuple(folders[:PAGE_KEYS]), tuple(files[:PAGE_KEYS]), token)
    return SearchResult(folder, keys_searched, max(len(folders), len(files)) > PAGE_KEYS)


async def _scan_pages(
    store: StoreClient, clock: Clock, view: FolderView, token: str
) -> AsyncIterator[FolderPage]:
    """Yield at least one listing page, and more until the time limit passes."""
    deadline = clock.monotonic() + SCAN_TIME_LIMIT_SECONDS
    while True:
        page = await _list_page(store, view, token, SCAN_PAGE_SIZE)
        yield page
        token = page.next_token
        if not token or clock.monotonic() >= deadline:
            return


async def _list_page(store: StoreClient, view: FolderView, token: str, limit: int) -> FolderPage:
    """Fetch one listing page, including subfolders if the view is a search or is `recursive`."""
    is_flat = bool(view.text) or view.recursive
    arguments = view.bucket, view.prefix, token
    return await store.list_folder(*arguments, deleted=view.deleted, is_flat=is_flat, limit=limit)


def _matches_search_text(view: FolderView, file: ListedObject) -> bool:
    return view.text.casefold() in file.key[len(view.prefix) :].casefold()


def sort_key(order: str, file: ListedObject) -> str:
    """Return an object's sort key as a string, which search.js also uses to merge pages."""
    return f"{file.size_bytes:016}" if order == "size" else file.modified
