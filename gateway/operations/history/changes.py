"""ListBucketChanges: the change feed of a bucket that keeps history. S3 has no such operation."""

from typing import Final

import msgspec

from gateway.access.authorization import HistoryBucketEntry, refresh_principal
from gateway.access.caller_identity import get_session_token, look_up_identity
from gateway.context import Context
from gateway.domain.policy.history_actions import READ_BUCKET_CHANGES
from gateway.metadata.bucket_history.change_feed import (
    CHANGES_MAX,
    ChangeFeed,
    ChangeFilter,
    FeedPage,
    parse_cursor,
)
from gateway.metadata.record_authorization import check_bucket_access
from gateway.operation import Operation, ResourceKind, RouteMatch, get_bucket_name, get_principal
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument
from gateway.s3.headers import parse_digits
from gateway.s3.message import Principal, S3Request, S3Response

WAIT_SECONDS_MAX: Final = 30
"""The longest wait. It is below the idle timeouts of common SDKs and load balancers."""
WAITERS_MAX: Final = 200
"""Maximum number of requests per process that wait for changes. Each has a metadata watch."""
_HEADERS: Final = (("Content-Type", "application/json"), ("Cache-Control", "no-store"))


def _parse_number(request: S3Request, name: str, default: int, minimum: int) -> int:
    text = request.query.get(name)
    if text is None:
        return default
    number = parse_digits(text, 10)
    if number is None or number < minimum:
        raise invalid_argument(name, text, f"{name} must be an integer of at least {minimum}.")
    return number


async def _open_feed(context: Context, request: S3Request, principal: Principal) -> ChangeFeed:
    metadata = context.metadata
    entry = await metadata.buckets.read_unchecked(get_bucket_name(request))
    check_bucket_access(HistoryBucketEntry(*entry), principal)
    return ChangeFeed(
        metadata.metastore,
        metadata.bucket_changes,
        context.clock,
        entry,
        ChangeFilter(request.query.get("prefix", "").encode()),
    )


async def _list_changes(context: Context, request: S3Request) -> S3Response:
    return S3Response(200, list(_HEADERS), msgspec.json.encode(await _read_page(context, request)))


async def _read_page(context: Context, request: S3Request) -> FeedPage:
    query = request.query
    if "delimiter" in query:
        # Ignoring it would satisfy a policy that allows listing only with a delimiter.
        raise invalid_argument(
            "delimiter", query["delimiter"], "The change feed does not support a delimiter."
        )
    cursor = parse_cursor(query["cursor"]) if "cursor" in query else None
    limit = min(_parse_number(request, "max-keys", CHANGES_MAX, 1), CHANGES_MAX)
    wait_seconds = min(_parse_number(request, "wait", 0, 0), WAIT_SECONDS_MAX)
    principal, token = get_principal(request), get_session_token(request)

    feed = await _open_feed(context, request, principal)
    page, revision = await feed.read(cursor, limit)
    if page.changes or page.more or cursor is None or not wait_seconds:
        return page
    if context.change_waiters >= WAITERS_MAX:
        raise S3Error(ErrorCode.SLOW_DOWN, "Too many requests are waiting for changes.")
    context.change_waiters += 1
    try:
        await feed.wait(revision, wait_seconds, context.stopping)
    finally:
        context.change_waiters -= 1
    # The caller's key or permission may have been revoked during the wait.
    identity = await look_up_identity(context.metadata, principal.access_key, token)
    feed = await _open_feed(context, request, refresh_principal(principal, identity.principal))
    return (await feed.read(parse_cursor(page.cursor), limit)).page


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="ListBucketChanges",
        match=RouteMatch("GET", ResourceKind.BUCKET, ("ostraka-changes",)),
        permission=READ_BUCKET_CHANGES,
        handle=_list_changes,
    ),
)
