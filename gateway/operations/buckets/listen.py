"""ListenNotification and ListenBucketNotification: MinIO's stream of events, which `mc watch`
reads.

Sources: MinIO, cmd/listen-notification-handlers.go and internal/event/event.go; minio-go,
api-bucket-notification.go.
"""

import asyncio
import json
from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import parse_qsl, quote_plus

from gateway.access.authorization import (
    get_authorizer,
    refresh_principal,
    require_bucketless_action,
)
from gateway.access.caller_identity import get_session_token, look_up_identity
from gateway.context import Context
from gateway.domain.notifications import MINIO_EVENTS
from gateway.domain.versions import format_version_id
from gateway.metadata import keys
from gateway.metadata.buckets.buckets import decode_bucket_entry
from gateway.metadata.entries import BucketEntry, etag_text
from gateway.metadata.errors import MetadataError
from gateway.metadata.objects.object_changes import ObjectChange, TooManyChangeStreams
from gateway.metadata.records import BucketRecord, decode
from gateway.operation import Operation, ResourceKind, RouteMatch, get_principal
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument
from gateway.s3.headers import format_iso8601, parse_digits
from gateway.s3.message import ENDLESS, Principal, S3Request, S3Response
from placement.buffer import Buffer
from placement.errors import PlacementError, RevisionCompacted
from placement.ids import BucketId
from placement.metastore.interface import Metastore, Range, RangeResult, prefix_end

KEEP_ALIVE_SECONDS: Final = 0.5
"""The interval between keep-alive spaces, and between checks that the client is connected."""
ACCESS_CHECK_INTERVAL_SECONDS: Final = 10.0
"""How long a stream may continue after its bucket is deleted or the permission is revoked."""
_PERMISSION: Final = "s3:ListenNotification"
_PING_SECONDS_MAX: Final = 3600
_CACHED_BUCKET_NAMES_MAX: Final = 20_000
_EMPTY_RECORDS: Final = b'{"Records":null}\n'
_HEADERS: Final = (
    ("Content-Type", "text/event-stream"),
    ("Cache-Control", "no-cache"),
    ("X-Accel-Buffering", "no"),
)


@dataclass(frozen=True, slots=True)
class ListenInput:
    """Input of ListenNotification and ListenBucketNotification.

    `bucket` is None for all buckets of the caller's account. If `ping_seconds` is positive, empty
    documents are sent at that interval instead of spaces. `token` is the caller's session token.
    """

    principal: Principal
    bucket: str | None
    events: frozenset[str]
    prefix: str
    suffix: str
    ping_seconds: int
    token: str | None = None

    def matches(self, change: ObjectChange) -> bool:
        """Return whether the change matches the requested events, prefix and suffix."""
        family = change.event.partition(":")[0]
        return (
            not self.events.isdisjoint((f"s3:{change.event}", f"s3:{family}:*"))
            and change.key.startswith(self.prefix)
            and change.key.endswith(self.suffix)
        )


def _decode_request(request: S3Request) -> ListenInput:
    parameters = parse_qsl(request.raw_query.decode("latin-1"), keep_blank_values=True)
    events = frozenset(value for name, value in parameters if name == "events")
    for event in events - MINIO_EVENTS:
        raise invalid_argument("events", event, "A specified event is not supported.")
    ping = request.query.get("ping", "0")
    ping_seconds = parse_digits(ping, 4)
    if ping_seconds is None or ping_seconds > _PING_SECONDS_MAX:
        raise invalid_argument("ping", ping, "The ping parameter must be a number of seconds.")
    return ListenInput(
        get_principal(request),
        request.bucket,
        events,
        request.query.get("prefix", ""),
        request.query.get("suffix", ""),
        ping_seconds,
        get_session_token(request),
    )


class EventStream:
    """A response stream of object events in MinIO's format.

    The stream ends when the connection closes, when events may have been missed, or when the bucket
    is deleted or access is revoked. Clients then reconnect and receive the appropriate error.
    """

    is_paced = False

    def __init__(self, context: Context, params: ListenInput, entry: BucketEntry | None) -> None:
        """Create a stream for the bucket `entry`, or for all of the account's buckets if None."""
        self.size_bytes = ENDLESS
        self._context = context
        self._params = params
        self._entry = entry
        self._names = _BucketNameCache(context, params.principal.account_id)
        self._is_visible_by_bucket: dict[BucketId, bool] = {}
        if entry is not None:
            self._names.known[entry.bucket_id] = entry.name, entry.record

    async def chunks(self) -> AsyncGenerator[Sequence[Buffer]]:
        """Yield events and keep-alive data.

        The response headers are sent with the first group, when no later event can be missed. An
        empty group writes nothing but detects a disconnected client.
        """
        clock, ping_seconds = self._context.clock, self._params.ping_seconds
        bucket_id = None if self._entry is None else self._entry.bucket_id
        changes = self._context.metadata.object_changes.follow(bucket_id)
        waiting: asyncio.Future[list[ObjectChange]] | None = None
        sent_at = checked_at = clock.monotonic()
        try:
            while True:
                waiting = waiting or asyncio.ensure_future(anext(changes))
                await asyncio.wait((waiting,), timeout=KEEP_ALIVE_SECONDS)
                lines: list[Buffer] = []
                if waiting.done():
                    batch, waiting = waiting.result(), None
                    lines = await self._render_events(batch)
                now = clock.monotonic()
                if not lines and now >= sent_at + (ping_seconds or KEEP_ALIVE_SECONDS):
                    lines = [_EMPTY_RECORDS if ping_seconds else b" "]
                if lines:
                    sent_at = now
                yield lines
                if now >= checked_at + ACCESS_CHECK_INTERVAL_SECONDS:
                    checked_at = now
                    self._is_visible_by_bucket.clear()
                    if not await self._is_still_authorized():
                        return
        except PlacementError, MetadataError, TooManyChangeStreams, StopAsyncIteration:
            return
        finally:
            if waiting is not None:
                waiting.cancel()
                await asyncio.gather(waiting, return_exceptions=True)
            await changes.aclose()

    async def _render_events(self, changes: list[ObjectChange]) -> list[Buffer]:
        lines: list[Buffer] = []
        for change in changes:
            if self._params.matches(change):
                bucket = await self._names.look_up(change)
                if bucket is not None and await self._is_visible(change, bucket[0]):
                    now_ms = self._context.metadata.now_ms()
                    lines.append(render_event(change, *bucket, now_ms=now_ms))
        return lines

    async def _is_visible(self, change: ObjectChange, name: str) -> bool:
        """Return whether the caller may see a bucket's events, until the next access check."""
        authorizer = get_authorizer(self._params.principal)
        if authorizer is None or self._entry is not None:
            return True
        bucket_id = change.bucket_id
        if bucket_id not in self._is_visible_by_bucket:
            found = await _read_at(self._context.metadata.metastore, change, keys.bucket(name))
            self._is_visible_by_bucket[bucket_id] = any(
                entry.bucket_id == bucket_id and not authorizer.is_denied_on_bucket(entry)
                for entry in (decode_bucket_entry(name, kv) for kv in found.kvs)
            )
        return self._is_visible_by_bucket[bucket_id]

    async def _is_still_authorized(self) -> bool:
        """Return whether the caller may still listen, given their current key and policies."""
        params, metadata = self._params, self._context.metadata
        principal = params.principal
        try:
            if principal.access_key:
                identity = await look_up_identity(metadata, principal.access_key, params.token)
                principal = refresh_principal(principal, identity.principal)
            if self._entry is None:
                require_bucketless_action(principal, _PERMISSION)
                return True
            entry = await metadata.bucket(self._entry.name, principal)
        except S3Error:
            return False
        return entry.bucket_id == self._entry.bucket_id


class _BucketNameCache:
    """A cache of the names and records of one account's buckets, keyed by bucket ID."""

    def __init__(self, context: Context, account_id: str) -> None:
        self._metastore = context.metadata.metastore
        self._account_id = account_id
        self.known: dict[bytes, tuple[str, BucketRecord] | None] = {}
        """The names and records by bucket ID, with None for buckets of other accounts."""

    async def look_up(self, change: ObjectChange) -> tuple[str, BucketRecord] | None:
        """Return a bucket's name and its record at creation, or None if another account owns it."""
        bucket_id = change.bucket_id
        if bucket_id not in self.known:
            prefix = keys.owned_buckets_prefix(self._account_id)
            owned = await _read_at(self._metastore, change, prefix, prefix_end(prefix))
            if len(self.known) >= _CACHED_BUCKET_NAMES_MAX:
                self.known.clear()
            for kv in owned.kvs:
                record = decode(BucketRecord, kv.value)
                self.known[record.bucket_id] = kv.key[len(prefix) :].decode(), record
            self.known.setdefault(bucket_id, None)
        return self.known[bucket_id]


async def _read_at(
    metastore: Metastore, change: ObjectChange, key: bytes, end: bytes | None = None
) -> RangeResult:
    """Read at a change's revision, because its bucket may have been deleted since then."""
    try:
        return await metastore.range(Range(key, end, revision=change.revision))
    except RevisionCompacted:
        return await metastore.range(Range(key, end))


def render_event(change: ObjectChange, bucket: str, record: BucketRecord, *, now_ms: int) -> bytes:
    """Render an event as one JSON line in MinIO's format, which differs slightly from AWS's."""
    event = {
        "eventVersion": "2.0",
        "eventSource": "ostraka:s3",
        "awsRegion": record.region,
        "eventTime": format_iso8601(now_ms),
        "eventName": f"s3:{change.event}",
        "userIdentity": {"principalId": ""},
        "requestParameters": {},
        "responseElements": {},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": "Config",
            "bucket": {
                "name": bucket,
                "ownerIdentity": {"principalId": record.owner},
                "arn": f"arn:aws:s3:::{bucket}",
            },
            "object": _object_fields(change),
        },
        "source": {"host": "", "port": "", "userAgent": ""},
    }
    return json.dumps({"Records": [event]}, separators=(",", ":")).encode() + b"\n"


def _object_fields(change: ObjectChange) -> dict[str, Any]:
    fields: dict[str, Any] = {"key": quote_plus(change.key)}
    record = change.record
    if record is not None and not change.event.startswith("ObjectRemoved"):
        fields |= {"size": record.size_bytes, "eTag": etag_text(record)}
        fields["contentType"] = record.content_type or "binary/octet-stream"
    if record is not None and record.version_id:
        fields["versionId"] = format_version_id(record.public_version_id)
    return {**fields, "sequencer": f"{change.revision:016X}"}


async def _listen(context: Context, request: S3Request) -> S3Response:
    params, entry = _decode_request(request), None
    if params.bucket is not None:
        entry = await context.metadata.bucket(params.bucket, params.principal)
    if context.metadata.object_changes.is_full:
        raise S3Error(ErrorCode.SLOW_DOWN)
    return S3Response(200, list(_HEADERS), EventStream(context, params, entry))


def _build_listen_operation(name: str, resource: ResourceKind) -> Operation:
    return Operation(
        name=name,
        match=RouteMatch("GET", resource, ("events=s3:*",)),
        permission=f"s3:{name}",
        handle=_listen,
    )


OPERATIONS: tuple[Operation, ...] = (
    _build_listen_operation("ListenNotification", ResourceKind.SERVICE),
    _build_listen_operation("ListenBucketNotification", ResourceKind.BUCKET),
)
