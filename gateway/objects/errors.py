"""Errors of blob reads and writes. Each says what the caller can do."""

from gateway.s3.message import DataUnreadable


class ObjectsError(Exception):
    """Base of this package's errors."""


class NotEnoughDrives(ObjectsError):
    """Fewer drives took the blob than the least that may be acknowledged. Nothing was committed.
    The client may retry (503)."""


class StoreFull(NotEnoughDrives):
    """Enough drives could be reached, had they room. An operator, or who deletes objects, makes it."""


class WriteFellShort(NotEnoughDrives):
    """Drives failed during the write, but k shards are there: `Objects.restage` can copy the blob
    into a narrower scheme without the client."""


class PlacementChanged(ObjectsError):
    """The cluster map changed so that the shards just written are not where readers will look.
    Write again under the new map (503 for the client when its body is gone)."""


class BlobDamaged(ObjectsError, DataUnreadable):
    """Fewer than k shards can be had. Read the record again, for the blob may have been replaced
    meanwhile; if it is still the one, an operator must look (503)."""


class BlobOutOfReach(BlobDamaged):
    """Fewer than k shards can be had now, but drives that may hold the others are away, late or
    still recovering. The client may retry (503)."""
