"""Metadata records together with their key and the revision at which they were read."""

from typing import NamedTuple

import msgspec

from gateway.domain.cors import CorsRules
from gateway.domain.lifecycle import LifecycleRules
from gateway.domain.notifications import EventCause, NotificationRules
from gateway.domain.policy.document import Policy
from gateway.domain.replication import Replication
from gateway.metadata import keys
from gateway.metadata.records import BucketHistorySettings, BucketRecord, ObjectRecord, decode
from placement.ids import BucketId
from placement.metastore.interface import (
    Compare,
    ComparedKeyProperty,
    CompareOperator,
    KeyValue,
    key_unchanged_condition,
)


class HistoryBucketCondition(Compare, frozen=True, gc=False):
    """A transaction condition that a bucket is unchanged, which also triggers history recording.

    `Transactions.run` records the changes of every transaction that has one. Metadata stores ignore
    the additional fields.
    """

    generation: int = 0
    is_versioned: bool = False
    requester: str = ""
    history_limit_account: str = ""
    """The account whose history size limit applies to this bucket, or "" if none does."""


class BucketEntry(NamedTuple):
    """A bucket's record and decoded settings, as read at `mod_revision`.

    `fast_path_owner` is the account whose root user needs no further access check. It is "" if the
    bucket has a `policy`, which must then be evaluated.
    """

    name: str
    record: BucketRecord
    mod_revision: int
    bucket_id: BucketId
    fast_path_owner: str
    policy: Policy | None = None
    cors: CorsRules = ()
    lifecycle: LifecycleRules = ()
    notifications: NotificationRules = ()
    replication: Replication | None = None

    @property
    def key(self) -> bytes:
        return keys.bucket(self.name)

    @property
    def unchanged(self) -> Compare:
        """A transaction condition that the bucket is unchanged."""
        return self.unchanged_condition_for(None)

    def unchanged_condition_for(self, cause: EventCause | None) -> Compare:
        """Return the condition that the bucket is unchanged, naming the requester to record."""
        history = self.record.history
        if history is None or not history.is_on:
            return key_unchanged_condition(keys.bucket(self.name), self.mod_revision)
        return HistoryBucketCondition(
            keys.bucket(self.name),
            ComparedKeyProperty.MOD_REVISION,
            CompareOperator.EQUAL,
            self.mod_revision,
            None,
            history.generation,
            bool(self.record.versioning),
            "" if cause is None else cause.requester,
            self.record.owner if history.is_default else "",
        )

    @property
    def history_settings(self) -> BucketHistorySettings | None:
        """The settings of the bucket's history, or None if it is off."""
        history = self.record.history
        return history if history is not None and history.is_on else None

    def object_key(self, key: str) -> bytes:
        return keys.current_object_key(self.bucket_id, key.encode())


class ObjectEntry(msgspec.Struct, frozen=True, gc=False):
    """The record of an object or one of its versions, as read at `mod_revision`."""

    record_key: bytes
    record: ObjectRecord
    mod_revision: int

    @property
    def key(self) -> str:
        return keys.s3_key_of_record_key(keys.current_key_of_version(self.record_key)).decode()


class CommittedDelete(msgspec.Struct, frozen=True, gc=False):
    """The result of deleting an object.

    `object` is the previously current object, if any. `marker` is the new delete marker, or None in
    an unversioned bucket.
    """

    object: ObjectEntry | None
    marker: ObjectRecord | None = None


def decode_object_entry(record_key: bytes, found: KeyValue | None) -> ObjectEntry | None:
    if found is None:
        return None
    return ObjectEntry(record_key, decode(ObjectRecord, found.value), found.mod_revision)


def etag_text(record: ObjectRecord) -> str:
    """Return the ETag without quotes: hex digits, followed by "-N" for an object of N parts."""
    if record.etag_parts:
        return f"{record.etag.hex()}-{record.etag_parts}"
    return record.etag.hex()
