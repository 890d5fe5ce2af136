"""Records changes to a bucket's settings in its history. No I/O.

A change writes the bucket's previous record, and a `Change` without a key through which that record
expires. Releases that do not record settings take such a change for a purged one, and skip it.
"""

from typing import Final

from msgspec.structs import replace

from gateway.metadata.history_format import history_keys
from gateway.metadata.history_format.history_records import (
    Change,
    ChangeKind,
    PastSettings,
    PendingChanges,
)
from gateway.metadata.records import BucketRecord, encode
from placement.metastore.interface import Put

RECORD_FIELDS_BY_SETTING: Final = {
    "acl": ("acl",),
    "cors": ("cors",),
    "default-retention": ("lock_default",),
    "encryption": ("encryption",),
    "inventories": ("inventories",),
    "lifecycle": ("lifecycle",),
    "logging": ("logging",),
    "notifications": ("notifications",),
    "object-lock": ("object_lock",),
    "ownership": ("ownership",),
    "policy": ("policy", "policy_principals"),
    "public-access-block": ("public_access_block",),
    "replication": ("replication",),
    "tags": ("tags",),
    "versioning": ("versioning",),
    "website": ("website",),
}
"""Maps the user-facing name of each setting that history tracks to its `BucketRecord` fields."""


def differing_settings(one: BucketRecord, other: BucketRecord) -> tuple[str, ...]:
    return tuple(
        name
        for name, fields in RECORD_FIELDS_BY_SETTING.items()
        if any(getattr(one, field) != getattr(other, field) for field in fields)
    )


def with_settings_of(
    record: BucketRecord,
    source: BucketRecord,
    names: tuple[str, ...] = tuple(RECORD_FIELDS_BY_SETTING),
) -> BucketRecord:
    """Return `record` with the named settings taken from `source`."""
    fields = [field for name in names for field in RECORD_FIELDS_BY_SETTING[name]]
    return replace(record, **{field: getattr(source, field) for field in fields})


def record_setting_change(
    old: BucketRecord, new: BucketRecord, requester: str, now_us: int
) -> tuple[BucketRecord, tuple[Put, ...]]:
    """Return the bucket record to store for `new`, and the writes that save `old` in history.

    The transaction must require the bucket's record to be unchanged.
    """
    history = new.history
    if history is None or not history.is_on or not (names := differing_settings(old, new)):
        return new, ()
    change = Change(
        kind=ChangeKind.UPDATE,
        key=b"",
        generation=history.generation,
        time_us=max(now_us, history.settings_changed_us + 1),
        requester=requester,
        settings=names,
    )
    unique = new.settings_revision.to_bytes(history_keys.PENDING_ID_SIZE_BYTES, "big")
    return replace(new, history=replace(history, settings_changed_us=change.time_us)), (
        Put(
            history_keys.past_settings_key(new.bucket_id, change.instant),
            encode(PastSettings(bucket=old, changed_by=requester)),
        ),
        Put(
            history_keys.pending_changes_key(new.bucket_id, change.instant, unique, 1),
            encode(PendingChanges(changes=(change,))),
        ),
    )
