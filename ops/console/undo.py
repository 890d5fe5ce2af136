"""Finds what a deletion in the console removed from a bucket with history, in order to undo it.

The change feed says which of the selected keys were deleted while the deletion ran, and when. That
needs neither the console's clock nor the store's root, and does not touch any other key.
"""

import json
from base64 import urlsafe_b64encode
from collections.abc import Iterable
from datetime import datetime
from hashlib import blake2b
from typing import Final, NamedTuple

import msgspec
from fastapi import Request, Response

from gateway.metadata.bucket_history.change_feed import FeedPage, parse_cursor
from gateway.metadata.errors import CursorInvalid
from gateway.s3.history_names import history_bucket_name, time_label
from ops.console.permissions import can_read_any
from ops.console.store import ConsoleError, Query, StoreClient, parse_response, result_or_default
from ops.text.language import translate

UNDO_COOKIE: Final = "ostraka-console-undo"
_COOKIE_LENGTH_MAX: Final = 3800
_PERMISSION_PROBE_CHANGES: Final = 8


class Deletion(NamedTuple):
    """The change feed's cursors before and after a deletion, and the selected keys and folders.

    `selection` has digests, because the names on a whole page would not fit into a cookie.
    """

    bucket: str
    start: str
    end: str
    selection: frozenset[str]

    @classmethod
    def parse(cls, text: str) -> Deletion:
        bucket, start, end, *selection = f"{text}~~".split("~")
        return cls(bucket, start, end, frozenset(selection))

    def __str__(self) -> str:
        return "~".join((self.bucket, self.start, self.end, *self.selection))

    def includes(self, key: str) -> bool:
        folders = (key[: at + 1] for at, character in enumerate(key) if character == "/")
        return not self.selection.isdisjoint(digest_selection((key,), folders))


def digest_selection(keys: Iterable[str], folders: Iterable[str]) -> frozenset[str]:
    return frozenset(
        urlsafe_b64encode(blake2b(name.encode(), digest_size=9, person=kind).digest()).decode()
        for kind, names in ((b"key", keys), (b"folder", folders))
        for name in names
    )


async def read_feed_cursor(store: StoreClient, bucket: str) -> str:
    """Return the feed's current cursor, or "" if it cannot be read, which must not stop a deletion."""
    page = await result_or_default(_read_feed(store, bucket), None)
    return "" if page is None else page.cursor


async def set_undo_cookie(
    store: StoreClient, response: Response, bucket: str, start: str, selection: frozenset[str]
) -> None:
    """Make the next folder page offer to undo the deletion that began at the cursor `start`."""
    end = await read_feed_cursor(store, bucket)
    text = str(Deletion(bucket, start, end, selection))
    if end not in ("", start) and len(text) <= _COOKIE_LENGTH_MAX:
        response.set_cookie(UNDO_COOKIE, text, max_age=300, httponly=True, samesite="strict")
    else:
        response.delete_cookie(UNDO_COOKIE)


def read_undo_offer(request: Request, bucket: str) -> str:
    """Return the encoded `Deletion` that a page of this bucket should offer to undo, or ""."""
    text = request.cookies.get(UNDO_COOKIE, "")
    return text if Deletion.parse(text).bucket == bucket else ""


async def is_undo_denied(store: StoreClient, offer: str) -> bool:
    """Return whether the user is denied read access to all sampled objects of an undo offer."""
    try:
        sources, _ = await find_deleted(store, Deletion.parse(offer), "", _PERMISSION_PROBE_CHANGES)
    except ConsoleError as error:
        return error.status == 403
    return not await can_read_any(store, sources)


async def find_deleted(
    store: StoreClient, deletion: Deletion, cursor: str, limit: int
) -> tuple[dict[str, str], str]:
    """Read up to `limit` changes. Return the deleted keys, and the next cursor or "" at the end.

    Each key maps to the history bucket that shows it just before its delete.
    """
    cursor = cursor or deletion.start
    try:
        end = parse_cursor(deletion.end).number
        limit = min(limit, end - parse_cursor(cursor).number)
    except CursorInvalid as error:
        raise ConsoleError(400, "", translate("errors.ExpiredCursor")) from error
    page = await _read_feed(store, deletion.bucket, (("cursor", cursor), ("max-keys", str(limit))))
    sources = {}
    for change in page.changes:
        if change.event == "Delete" and deletion.includes(change.key):
            time_ms = round(datetime.fromisoformat(change.time).timestamp() * 1000)
            label = time_label(time_ms * 1000 - 1)
            sources[change.key] = history_bucket_name(deletion.bucket, label)
    has_more = page.more and parse_cursor(page.cursor).number < end
    return sources, page.cursor if has_more else ""


async def _read_feed(store: StoreClient, bucket: str, query: Query = ()) -> FeedPage:
    response = await store.request("GET", bucket, query=(("ostraka-changes", ""), *query))
    return parse_response(lambda body: msgspec.convert(json.loads(body), FeedPage), response.body)
