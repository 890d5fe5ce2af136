"""The admin routes for the changes of any account's bucket."""

from typing import Annotated

from fastapi import Depends, Query

from gateway.metadata.bucket_history.change_feed import ChangeFilter, FeedPage
from gateway.s3.history_names import KEEP_SECONDS_MAX
from ops.admin.api.routing import Backend, signed_router
from ops.admin.bucket_history.activity import ActivityPage

router = signed_router("buckets")

_Time = Annotated[int | None, Query(ge=0, lt=1 << 63)]


async def _parse_filter(
    prefix: str = "", since_us: _Time = None, until_us: _Time = None, by: str = ""
) -> ChangeFilter:
    return ChangeFilter(prefix.encode(), since_us, until_us, by.split(), shows_requesters=True)


_Filter = Annotated[ChangeFilter, Depends(_parse_filter)]


@router.get("/buckets/{name}/changes")
async def list_bucket_changes(
    backend: Backend, name: str, wanted: _Filter, cursor: str | None = None, wait: bool = False
) -> FeedPage:
    """List a page of the changes after a cursor or `since_us`. Without either, return a cursor.

    With `wait`, a request that finds no changes waits up to a second for one.
    """
    return await backend.bucket_changes.changes(name, wanted, cursor, wait=wait)


@router.get("/buckets/{name}/activity")
async def get_bucket_activity(
    backend: Backend,
    name: str,
    wanted: _Filter,
    cursor: str | None = None,
    slot_seconds: Annotated[int, Query(ge=1, le=KEEP_SECONDS_MAX)] = 60,
    newest_first: bool = False,
) -> ActivityPage:
    """Return a page of the numbers of changes by requester and time slot.

    With `newest_first`, each page has earlier changes than the previous page. Within a page, the
    oldest slot is always first.
    """
    return await backend.bucket_changes.activity(
        name, wanted, cursor, slot_seconds, newest_first=newest_first
    )
