"""Errors of blob reads and writes."""

from gateway.s3.message import DataUnreadable


class ObjectsError(Exception):
    """Base class of blob store errors."""


class NotEnoughDrives(ObjectsError):
    """Too few drives stored the blob to acknowledge it. Nothing was committed; retry (503)."""


class StoreFull(NotEnoughDrives):
    """A write failed because too many drives are full. Add drives or delete objects."""


class DriveClassFull(StoreFull):
    """Too many drives are full in the drive class that a bucket or storage class names."""


class DriveClassUnavailable(NotEnoughDrives):
    """Too few drives are online in the drive class that a bucket or storage class names."""


class WriteQuorumMissed(NotEnoughDrives):
    """Drives failed during a write, but k shards were stored.

    `ObjectStore.restage` can copy the blob at reduced width without the client's help.
    """


class PlacementChanged(ObjectsError):
    """The cluster map changed, so readers would not find the shards that were just written.

    Write the blob again under the new map, or return 503 if the body is no longer available.
    """


class BlobDamaged(ObjectsError, DataUnreadable):
    """Fewer than k shards of a blob are readable (503).

    Read the record again, because the object may have been replaced. If it has not, an operator
    must investigate.
    """


class BlobUnavailable(BlobDamaged):
    """Fewer than k shards are readable, but offline, slow or recovering drives may hold the rest.

    The client may retry (503).
    """
