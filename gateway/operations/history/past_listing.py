"""Lists a history bucket at a bounded cost per request.

A request may pass only keys that did not exist at that moment, and then returns an empty page. The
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
from gateway.metadata.errors import SecretDecryptionFailed
from gateway.metadata.identities.credentials import CredentialFactory
from gateway.operations.buckets.listing import ListObjectsInput, ListObjectsResult, list_objects
from gateway.operations.history.past_objects import open_history_bucket, report_missing_state

RECORDS_PER_REQUEST: Final = 10_000
_SEPARATOR: Final = b"\tostraka-resume:"
"""Precedes the encrypted key. The tab is the lowest character that XML allows."""
_LAST_CHARACTER: Final = "\U0010ffff".encode()


async def list_past_objects(context: Context, params: ListObjectsInput) -> ListObjectsResult:
    """Handle ListObjects and ListObjectsV2 for a history bucket."""
    entry, point = await open_history_bucket(context, params.bucket, params.principal)
    metadata, query = context.metadata, params.question
    scope = msgspec.msgpack.encode(
        ("listing", entry.bucket_id, point.instant, query.prefix, query.delimiter)
    )
    marker = query.after.key if params.token and query.after else params.marker.encode()
    visible, _, sealed = marker.rpartition(_SEPARATOR)
    if (key := _decrypt_key(metadata.credentials, sealed, scope)) is None:
        visible = _as_marker(query.after)
    else:
        after = ListingPosition(StartMode.AFTER, key)
        params = replace(params, question=replace(query, after=after))
    pages = metadata.bucket_history.pages(entry, point, RECORDS_PER_REQUEST)
    with report_missing_state(params.bucket):
        result = await list_objects(context, params, entry, pages)
    listing = result.listing
    if listing.next is not None and not listing.keys and not listing.prefixes:
        sealed = urlsafe_b64encode(metadata.credentials.seal(listing.next.key, scope))
        listing.next = ListingPosition(StartMode.AFTER, visible + _SEPARATOR + sealed)
    return result


def _as_marker(position: ListingPosition | None) -> bytes:
    if position is None:
        return b""
    return position.key + (_LAST_CHARACTER if position.origin is StartMode.PAST else b"")


def _decrypt_key(credentials: CredentialFactory, sealed: bytes, scope: bytes) -> bytes | None:
    """Return the key in a marker of this listing, or None if the marker is an ordinary key."""
    try:
        return credentials.open(urlsafe_b64decode(sealed), scope)
    except (ValueError, SecretDecryptionFailed):
        return None
