"""The key families whose records the keeper checks and repairs, and the blobs that they hold.

Every family that refers to blobs must be here. Otherwise they would be neither repaired nor moved.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from gateway.metadata import keys, records
from gateway.metadata.content import Content, NoData, SingleBlob, content_of
from gateway.metadata.snapshots import SnapshotPart


class KeyFamily(NamedTuple):
    """The type of the records under a key prefix, and whether they keep blobs in use."""

    record_type: type[records.Record]
    holds_blobs: bool = False


OBJECT_DATA: Final = KeyFamily(records.ObjectRecord, holds_blobs=True)
FAMILIES: Final[Mapping[bytes, KeyFamily]] = {
    keys.OBJECTS: OBJECT_DATA,
    keys.VERSIONS: OBJECT_DATA,
    keys.PAST_OBJECTS: OBJECT_DATA,
    keys.DELETED_VERSIONS: OBJECT_DATA,
    keys.APPEND_BASES: OBJECT_DATA,
    keys.PARTS: KeyFamily(records.PartRecord, holds_blobs=True),
    keys.UPLOADS: KeyFamily(records.UploadRecord, holds_blobs=True),
    keys.SNAPSHOT_PARTS: KeyFamily(SnapshotPart, holds_blobs=True),
    keys.DELETE_MARKERS: KeyFamily(records.ObjectRecord),
    keys.BUCKETS: KeyFamily(records.BucketRecord),
    keys.OWNED_BUCKETS: KeyFamily(records.BucketRecord),
    keys.ACCOUNTS: KeyFamily(records.AccountRecord),
    keys.ACCESS_KEYS: KeyFamily(records.AccessKeyRecord),
    keys.KMS_KEYS: KeyFamily(records.KmsKeyRecord),
}


def family_of(key: bytes) -> KeyFamily | None:
    return FAMILIES.get(key[:2]) or FAMILIES.get(key[: key.find(b"/", 2) + 1])


def held_content(record: records.Record) -> Content:
    """Return the blobs that a record of any family keeps in use."""
    match record:
        case records.ObjectRecord():
            return content_of(record)
        case records.PartRecord() | SnapshotPart():
            return SingleBlob(record.data)
        case records.UploadRecord() if record.manifest is not None:
            return SingleBlob(record.manifest)  # its parts have records of their own
        case _:
            return NoData()
