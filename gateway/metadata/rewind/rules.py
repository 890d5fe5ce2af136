"""Decides what a rewind does to one key or deleted version, as pure functions."""

from collections.abc import Mapping
from enum import StrEnum
from hashlib import sha256
from typing import Final, NamedTuple

from gateway.domain.quotas import ZERO_USAGE, UsageAmount
from gateway.domain.versions import RANDOM_SIZE_BYTES, make_version_id
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.objects.versions import KeyState
from gateway.metadata.records import ObjectRecord, UnreadableRecord


class RestoreAction(StrEnum):
    """A rewind's action on a key or a deleted version. The admin API returns these values."""

    NONE = "none"
    RESTORE = "restore"
    """Restore an object whose key has no object now."""
    REPLACE = "replace"
    UPDATE = "update"
    """Restore only the tags and the ACL of the current object."""
    DELETE = "delete"
    VERSION = "version"
    """Put back a permanently deleted version or marker, without changing the current object."""
    KEEP = "keep"
    """Skip a key that was written after the rewind began, or exists in the bucket copied into."""
    OVER_QUOTA = "over_quota"
    DAMAGED = "damaged"
    CONFLICT = "conflict"
    """Skip a deleted version, because its possible positions in the version list are all taken."""
    UNATTRIBUTED = "unattributed"
    """Skip an item whose author is unknown, when only certain requesters' changes are undone."""
    APPENDED = "appended"
    """Skip a change that others have appended to. Changes after their last append are undone."""


WRITING_ACTIONS: Final = (
    RestoreAction.RESTORE,
    RestoreAction.REPLACE,
    RestoreAction.UPDATE,
    RestoreAction.DELETE,
    RestoreAction.VERSION,
)


class DeletedVersion(NamedTuple):
    """A permanently deleted version. `places` maps possible sort positions to their occupants."""

    entry: ObjectEntry
    places: Mapping[int, ObjectEntry | None]

    @property
    def unused_version_order(self) -> int:
        """The first free sort position at which the version can be restored, or -1 if none is."""
        return next((order for order, found in self.places.items() if found is None), -1)

    @property
    def is_restored(self) -> bool:
        """Whether the deleted version exists again, judged by both its id and its content."""
        deleted = self.entry.record
        return any(
            found.record.version_id in self._possible_ids(order)
            and has_same_content(found.record, deleted)
            for order, found in self.places.items()
            if found is not None
        )

    def fallback_version_id(self, order: int) -> bytes:
        """Return a deterministic replacement id, for use if the version's original id is taken."""
        deleted = self.entry.record
        return self._derive_id(order, b"%d %b" % (deleted.modified_ms, deleted.etag))

    def _possible_ids(self, order: int) -> tuple[bytes, ...]:
        """Return the ids of the restored version. Earlier releases derived one from the group."""
        deleted = self.entry.record
        earlier = self._derive_id(order, deleted.group)
        return deleted.version_id, self.fallback_version_id(order), earlier

    def _derive_id(self, order: int, identity: bytes) -> bytes:
        digest = sha256(self.entry.record.version_id + identity).digest()
        return make_version_id(order, digest[:RANDOM_SIZE_BYTES])


class KeyRewindState(NamedTuple):
    """The past and the present state of one key.

    `past` is its object or delete marker at the target time, as it should be restored. `state` is
    the key in the destination now. `has_null_version` is true if any of its versions is the null
    version, and `was_written` if its current version has changed since the rewind began.

    Permanent deletes are not replicated. In a replicated bucket, `replica_order` is the highest
    order among the versions deleted since that time. A replica shows that version until it gets a
    newer one.
    """

    past: ObjectEntry | None
    state: KeyState
    has_null_version: bool = False
    was_written: bool = False
    replica_order: int = -1
    is_unattributed: bool = False

    @property
    def past_object(self) -> ObjectRecord | None:
        return None if self.past is None or self.past.record.delete_marker else self.past.record

    @property
    def can_be_current_again(self) -> bool:
        """Whether the past version was deleted permanently, and no remaining version is newer."""
        return (
            self.past is not None
            and self.past.record.order > self.state.order
            and self.past.record.order >= self.replica_order
            and self.is_version_id_free(self.past.record)
        )

    def is_version_id_free(self, deleted: ObjectRecord) -> bool:
        """Return whether a deleted version can have its id back. A key has only one null version."""
        return bool(deleted.version_id) or not self.has_null_version


def decide_in_place_restore(context: KeyRewindState) -> RestoreAction:
    """Choose the action that restores a key to its past state within its own bucket."""
    action = _compare_with_past(context)
    if context.is_unattributed and action is not RestoreAction.DAMAGED:
        return RestoreAction.UNATTRIBUTED
    return (
        RestoreAction.KEEP if context.was_written and action is not RestoreAction.NONE else action
    )


def _compare_with_past(context: KeyRewindState) -> RestoreAction:
    wanted, current = context.past_object, context.state.object
    if context.past is not None and isinstance(context.past.record, UnreadableRecord):
        is_unchanged = context.past == context.state.present
        return RestoreAction.NONE if is_unchanged else RestoreAction.DAMAGED
    is_replica_ahead = context.replica_order > context.state.order
    if wanted is None:
        if current is not None or (is_replica_ahead and not context.can_be_current_again):
            return RestoreAction.DELETE
        return RestoreAction.VERSION if context.can_be_current_again else RestoreAction.NONE
    if current is None:
        return RestoreAction.RESTORE
    if is_replica_ahead:
        return RestoreAction.REPLACE
    has_same_settings = _tags_acl_and_owner(wanted) == _tags_acl_and_owner(current.record)
    if is_same_write(wanted, current.record):
        return RestoreAction.NONE if has_same_settings else RestoreAction.UPDATE
    # A new version cannot have the old time, so an earlier rewind's copy is as close as it gets.
    is_copy = (
        bool(current.record.version_id)
        and wanted.group == current.record.group  # different data can have the same MD5
        and has_same_content(wanted, current.record)
        and wanted.storage_class == current.record.storage_class
    )
    if is_copy and has_same_settings and not context.can_be_current_again:
        return RestoreAction.NONE
    return RestoreAction.REPLACE


def decide_copy(context: KeyRewindState) -> RestoreAction:
    """Decide whether to copy a past object into another bucket. Existing keys are kept."""
    wanted, current = context.past_object, context.state.object
    if wanted is None:
        return RestoreAction.NONE
    if isinstance(wanted, UnreadableRecord):
        return RestoreAction.DAMAGED
    if current is None:
        return RestoreAction.RESTORE
    is_copy = has_same_content(wanted, current.record) and wanted.tags == current.record.tags
    return RestoreAction.NONE if is_copy else RestoreAction.KEEP


def decide_deleted_version_restore(
    context: KeyRewindState, version: DeletedVersion
) -> RestoreAction:
    """Decide whether to put back a version that was deleted after the rewind's target time.

    A version existed at that time if it is not newer than the one that was current then.
    """
    deleted = version.entry.record
    if isinstance(deleted, UnreadableRecord):
        return RestoreAction.DAMAGED
    if context.past is None or deleted.order > context.past.record.order or version.is_restored:
        return RestoreAction.NONE
    if context.is_unattributed:
        return RestoreAction.UNATTRIBUTED
    keeps_id = context.is_version_id_free(deleted) and version.unused_version_order == deleted.order
    if deleted.order == context.past.record.order and (
        context.can_be_current_again or not keeps_id
    ):
        return RestoreAction.NONE  # restoring the current version covers it
    return RestoreAction.CONFLICT if version.unused_version_order < 0 else RestoreAction.VERSION


def usage_growth(
    action: RestoreAction,
    context: KeyRewindState,
    version: DeletedVersion | None,
    *,
    is_versioned: bool,
) -> UsageAmount:
    """Return how much one of the `WRITING_ACTIONS` adds to the usage of the destination."""
    if action is RestoreAction.UPDATE:
        return ZERO_USAGE
    added = _usage_of(context.past if version is None else version.entry)
    return added if is_versioned else added.minus(_usage_of(context.state.object))


def _usage_of(version: ObjectEntry | None) -> UsageAmount:
    if version is None or version.record.delete_marker:
        return ZERO_USAGE
    return UsageAmount(version.record.size_bytes, 1)


def is_same_write(one: ObjectRecord, other: ObjectRecord) -> bool:
    """Return whether two object records come from the same write, even if one was re-encoded."""
    return (one.version_id, one.order, one.modified_ms, content_fields(one)) == (
        other.version_id,
        other.order,
        other.modified_ms,
        content_fields(other),
    )


def has_same_content(one: ObjectRecord, other: ObjectRecord) -> bool:
    """Compare data and headers. Blob groups do not count, because a move changes only one record."""
    return content_fields(one) == content_fields(other)


def content_fields(record: ObjectRecord) -> tuple[object, ...]:
    return (
        record.size_bytes,
        record.etag,
        record.checksum,
        record.content_type,
        record.headers,
        record.metadata,
        record.encryption,
    )


def _tags_acl_and_owner(record: ObjectRecord) -> tuple[object, ...]:
    return record.tags, record.acl, record.owner
