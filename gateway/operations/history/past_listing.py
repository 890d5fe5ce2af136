"""Lists a bucket's objects as they were at a past moment, at a bounded cost per request.

A request may scan only keys that did not exist at that moment, and then returns an empty page. The
last of those keys may have been purged, or be inside a folder that the caller may not list, so the
marker holds it encrypted. The marker begins with the position at which the request began. A gateway
of an earlier release takes it for a key just after that position, and repeats the search.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from dataclasses import replace
from typing import Final

import msgspec

from gateway.context import Context
from gateway.domain.listing import ListingPosition, StartMode
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import BucketHistoryExpired, SecretDecryptionFailed
from gateway.metadata.history_format.instants import PointInTime
from gateway.metadata.identities.credentials import CredentialFactory
from gateway.operation import get_principal
from gateway.operations.buckets.listed_metadata import MetadataRenderer
from gateway.operations.buckets.listing import ListObjectsInput, ListObjectsResult, list_objects
from gateway.operations.history.past_objects import (
    as_history_bucket,
    open_history_bucket,
    translate_history_errors,
    with_last_tags_and_acls,
)
from gateway.s3.message import S3Request

RECORDS_PER_REQUEST: Final = 10_000
_AUTHORIZED_KEYS_MAX: Final = 100
"""The page size if each object must be authorized, which takes several metadata reads."""
_RESUME_MARKER_SEPARATOR: Final = b"\tostraka-resume:"
"""Precedes the encrypted key in a pagination marker. Tab is the lowest character XML allows."""
_HIGHEST_UTF8_CHARACTER: Final = "\U0010ffff".encode()


async def list_past_objects(context: Context, params: ListObjectsInput) -> ListObjectsResult:
    """Handle ListObjects and ListObjectsV2 for a read-only view of a bucket's past state."""
    entry, point = await open_history_bucket(context, params.bucket, params.principal)
    metadata, query = context.metadata, params.query
    scope = msgspec.msgpack.encode(
        ("listing", entry.bucket_id, point.instant, query.prefix, query.delimiter)
    )
    marker = query.after.key if params.token and query.after else params.marker.encode()
    visible, _, sealed = marker.rpartition(_RESUME_MARKER_SEPARATOR)
    if (key := _decrypt_marker(metadata.credentials, sealed, scope)) is None:
        visible = _listing_marker(query.after)
    else:
        after = ListingPosition(StartMode.AFTER, key)
        params = replace(params, query=replace(query, after=after))
    if params.metadata_request is not None and params.principal.authorizer is not None:
        keys_max = min(query.keys_max, _AUTHORIZED_KEYS_MAX)
        params = replace(params, query=replace(params.query, keys_max=keys_max))
    pages = metadata.bucket_history.pages(entry, point, RECORDS_PER_REQUEST)
    with translate_history_errors(params.bucket):
        result = await list_objects(context, params, entry, pages)
        if params.metadata_request is not None:
            keys = result.listing.keys
            rendered = await _render_metadata(context, params.metadata_request, entry, point, keys)
            result = replace(result, metadata=rendered)
    listing = result.listing
    if listing.next is not None and not listing.keys and not listing.prefixes:
        sealed = urlsafe_b64encode(metadata.credentials.seal(listing.next.key, scope))
        listing.next = ListingPosition(StartMode.AFTER, visible + _RESUME_MARKER_SEPARATOR + sealed)
    return result


async def _render_metadata(
    context: Context, request: S3Request, entry: BucketEntry, point: PointInTime, keys: list[bytes]
) -> list[str]:
    """Render the metadata and tags of past objects, with the same checks as for reading them."""
    bucket, principal = as_history_bucket(entry), get_principal(request)
    renderer = MetadataRenderer(request, bucket)
    record_keys = [entry.object_key(key.decode()) for key in keys]
    rendered = []
    for state in await context.metadata.bucket_history.lookup_many(entry, point, record_keys):
        if state.past is None:
            raise BucketHistoryExpired("the state has expired")
        later = []
        if principal.authorizer is not None:
            later = await with_last_tags_and_acls(context, bucket, state.past, principal)
        records = [each.record for each in later]
        rendered.append(await renderer.render(state.past.key, state.past.record, later=records))
    return rendered


def _listing_marker(position: ListingPosition | None) -> bytes:
    if position is None:
        return b""
    return position.key + (_HIGHEST_UTF8_CHARACTER if position.origin is StartMode.PAST else b"")


def _decrypt_marker(credentials: CredentialFactory, sealed: bytes, scope: bytes) -> bytes | None:
    """Decrypt the object key in a pagination marker. Return None if the marker is a plain key."""
    try:
        return credentials.open(urlsafe_b64decode(sealed), scope)
    except ValueError, SecretDecryptionFailed:
        return None
