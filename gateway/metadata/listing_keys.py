"""Converts the positions of object listings to metadata keys."""

from gateway.domain.listing import ListingPosition, StartMode
from gateway.metadata import keys
from placement.metastore.interface import prefix_end


def listing_start_key(objects: bytes, start: ListingPosition) -> bytes:
    """Return the key at which a listing of the current objects under `objects` starts."""
    bound = objects + keys.escape(start.key)
    if start.origin is StartMode.AFTER:
        return prefix_end(bound + keys.KEY_TERMINATOR)
    return prefix_end(bound) if start.origin is StartMode.PAST else bound
