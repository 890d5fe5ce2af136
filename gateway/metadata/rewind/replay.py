"""Computes the state that a key or a bucket's settings would have without some requesters' changes.

The classes take one change at a time, in commit order. No I/O.
"""

from collections import OrderedDict
from collections.abc import Collection, Hashable
from typing import Final

from msgspec.structs import replace

from gateway.domain import requesters
from gateway.domain.versions import ENABLED, SUSPENDED
from gateway.metadata.content import Appended, content_of
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.history_format.setting_changes import (
    RECORD_FIELDS_BY_SETTING,
    differing_settings,
    with_settings_of,
)
from gateway.metadata.objects.appends import looks_like_append
from gateway.metadata.records import BucketRecord, ObjectRecord, UnreadableRecord
from gateway.metadata.rewind.rules import content_fields, has_same_content, is_same_write

_REMEMBERED_STATES_MAX: Final = 50_000


class _DamagedLogs:
    """Tracks the states of a key in which other clients' appends continue a change to undo.

    States are known by their ETags, which rewinds, renames, moves and tag changes keep.
    """

    def __init__(self) -> None:
        self._is_log: OrderedDict[bytes, bool] = OrderedDict()
        """False for an object that was created again, until an append shows that it is a log."""

    def includes(self, record: ObjectRecord | None) -> bool:
        return record is not None and self._is_log.get(record.etag, False)

    def apply(
        self, intended: ObjectRecord | None, old: ObjectRecord | None, new: ObjectRecord
    ) -> None:
        """Follow another client's write, which found `old` where `intended` should have been."""
        if old is not None and looks_like_append(old, new):
            if old.etag in self._is_log or intended is None or not has_same_content(intended, old):
                self._is_log[new.etag] = True
        elif isinstance(content_of(new), Appended):
            if old is not None and self.includes(old) and old.size_bytes == new.size_bytes:
                self._is_log[new.etag] = True  # A copy onto itself has reset the number of parts.
        elif old is None and intended and not new.etag_parts and new.etag != intended.etag:
            # An append at offset 0 is stored like any PUT.
            self._is_log[new.etag] = isinstance(content_of(intended), Appended)
        else:
            self._is_log.pop(new.etag, None)
        if len(self._is_log) > _REMEMBERED_STATES_MAX:
            self._is_log.popitem(last=False)


class KeyReplay:
    """Computes what an object would be if the requesters in `by` had not changed it."""

    def __init__(self, state: ObjectEntry | None, by: Collection[str]) -> None:
        self.state = state
        self.original = state
        """The version of which `state` is an earlier rewind's copy, or else `state` itself."""
        self.has_diverged = False
        """Whether a change was left out, and nobody else has replaced or deleted the object since."""
        self.is_unattributed = False
        """Whether `state` depends on a change whose requester may or may not be among `by`."""
        self.matched: set[str] = set()
        """The requesters in `by` who made a change, even if nothing is left of it."""
        self._damaged_logs = _DamagedLogs()
        self._by = by
        self._selects_requesters = set(by) != {requesters.ANY_DELETER}
        self._intended: OrderedDict[Hashable, ObjectEntry | None] = OrderedDict()
        """Maps the order and the content of each state to undo to its replacement state."""
        self._unattributed_states: set[Hashable] = set()
        """The order and the content of each state that was reached while `is_unattributed`."""

    @property
    def has_appends_after_damage(self) -> bool:
        """Whether `state` keeps a change to undo, because others have appended to its result."""
        return self._damaged_logs.includes(_object_of(self.state))

    def apply(self, before: ObjectEntry | None, after: ObjectEntry | None, requester: str) -> None:
        previous = self.state
        is_update = before and after and is_same_write(before.record, after.record)
        # A rewind may have brought back a requester's damage. Among deletes, it counts as a write.
        is_traced = requester == requesters.REWIND and self._selects_requesters
        if not requester and self._selects_requesters:
            self.is_unattributed = True
        if before is not None and isinstance(before.record, UnreadableRecord):
            self.state, self.has_diverged = before, True  # the requester is unknown
        elif matched := self._match_requesters(before, after, requester):
            self.matched |= matched
            self.has_diverged = True
        elif is_traced and _content_fingerprint(after) in self._intended:
            self.state, self.has_diverged = self._intended[_content_fingerprint(after)], True
        elif _version_order_of(after) < _version_order_of(before) < _version_order_of(self.state):
            pass  # The deleted version was current only because they had deleted a newer one.
        elif self._exposes_version_to_undo(before, after):
            self.state, self.has_diverged = self._intended[_version_order_of(after)], True
        elif self.has_diverged and before and after and is_update:
            self._apply_tag_or_acl_change(before, after)
        elif is_update or _deletes_current_version_by_id(before, after):
            self.state, self.has_diverged = after, False
        else:
            self._apply_write(before, after, requester)
        if self.state is not previous and self._may_revive_unattributed_state(
            before, after, requester
        ):
            self.is_unattributed = True
        is_copy = _content_fingerprint(self.state) == _content_fingerprint(self.original)
        if self.state is not previous and not (requester == requesters.REWIND and is_copy):
            self.original = self.state
        self._remember_state(after)

    def _match_requesters(
        self, before: ObjectEntry | None, after: ObjectEntry | None, requester: str
    ) -> set[str]:
        """Return the names in `by` that select a change to be undone."""
        is_delete = requester != requesters.REWIND and _is_delete(before, after)
        names = {requester, requesters.ANY_DELETER} if is_delete else {requester}
        return names.intersection(self._by)

    def _apply_write(
        self, before: ObjectEntry | None, after: ObjectEntry | None, requester: str
    ) -> None:
        """Apply a write or delete that is not being undone. An append continues its object."""
        intended, old, new = map(_object_of, (self.state, before, after))
        had_diverged = self.has_diverged
        self.state, self.has_diverged = after, False
        if after and new and requester != requesters.REWIND:
            self._damaged_logs.apply(intended, old, new)
            if old and looks_like_append(old, new):
                if had_diverged and intended and has_same_content(intended, old):
                    new = replace(new, tags=intended.tags, acl=intended.acl, owner=intended.owner)
                    self.state, self.has_diverged = replace(after, record=new), new != after.record
                return
        if requester:
            self.is_unattributed = False

    def _remember_state(self, after: ObjectEntry | None) -> None:
        """Remember what to restore instead of `after`, in case a later change brings it back."""
        for identity in (_version_order_of(after), _content_fingerprint(after)):
            if self.is_unattributed and len(self._unattributed_states) < _REMEMBERED_STATES_MAX:
                self._unattributed_states.add(identity)
            if self.has_diverged:
                self._intended[identity] = self.state
            else:
                self._intended.pop(identity, None)
        while len(self._intended) > 2 * _REMEMBERED_STATES_MAX:
            self._intended.popitem(last=False)

    def _may_revive_unattributed_state(
        self, before: ObjectEntry | None, after: ObjectEntry | None, requester: str
    ) -> bool:
        """Return whether a change may bring back a state that depends on an unknown requester."""
        if requester == requesters.REWIND:
            identity = _content_fingerprint(after)
        elif _deletes_current_version_by_id(before, after):
            identity = _version_order_of(after)
        else:
            return False
        known = self._unattributed_states
        return identity in known or len(known) == _REMEMBERED_STATES_MAX

    def _exposes_version_to_undo(
        self, before: ObjectEntry | None, after: ObjectEntry | None
    ) -> bool:
        """Return whether deleting the current version exposed one that the rewind must undo."""
        deleted, uncovered = _version_order_of(before), _version_order_of(after)
        if not _deletes_current_version_by_id(before, after) or uncovered not in self._intended:
            return False
        return _version_order_of(self._intended[uncovered]) != deleted

    def _apply_tag_or_acl_change(self, before: ObjectEntry, after: ObjectEntry) -> None:
        """Apply a tag or ACL change that is not being undone, if it is to the restored object."""
        if self.state is None or not has_same_content(self.state.record, before.record):
            return
        changed = {
            name: getattr(after.record, name)
            for name in ("tags", "acl")
            if getattr(before.record, name) != getattr(after.record, name)
        }
        self.state = replace(self.state, record=replace(self.state.record, **changed))


def _object_of(state: ObjectEntry | None) -> ObjectRecord | None:
    return None if state is None or state.record.delete_marker else state.record


def _version_order_of(state: ObjectEntry | None) -> int:
    return -1 if state is None else state.record.order


def _deletes_current_version_by_id(before: ObjectEntry | None, after: ObjectEntry | None) -> bool:
    """Return whether a change permanently deleted the current version, exposing any older one."""
    return _version_order_of(before) > max(_version_order_of(after), 0)


def _is_delete(before: ObjectEntry | None, after: ObjectEntry | None) -> bool:
    """Return whether a change removed the current version, or covered it with a marker."""
    return (
        after is None
        or after.record.delete_marker
        or _version_order_of(after) < _version_order_of(before)
    )


def _content_fingerprint(state: ObjectEntry | None) -> Hashable:
    if (record := _object_of(state)) is None:
        return None
    return record.etag, hash((content_fields(record), record.tags, record.acl, record.owner))


class SettingsReplay:
    """Computes what a bucket's settings would be if the requesters in `by` had not changed them.

    `touched` names the settings that they changed. Others have changed those in `overwritten`
    afterwards, perhaps by editing what they left. `matched` has the requesters who changed any.
    """

    def __init__(self, state: BucketRecord, by: Collection[str]) -> None:
        self.state = state
        self.touched: set[str] = set()
        self.matched: set[str] = set()
        self.overwritten: set[str] = set()
        self._by = by
        self._intended: OrderedDict[int, BucketRecord] = OrderedDict()
        """Maps the hash of each value that the requesters set to the settings that should replace it."""

    def apply(self, before: BucketRecord, after: BucketRecord, requester: str) -> None:
        for name in differing_settings(before, after):
            value = hash(
                repr([name, *(getattr(after, field) for field in RECORD_FIELDS_BY_SETTING[name])])
            )
            if requester in self._by:
                self.touched.add(name)
                self.matched.add(requester)
                self._intended[value] = self.state
                if len(self._intended) > _REMEMBERED_STATES_MAX:
                    self._intended.popitem(last=False)
            elif requester == requesters.REWIND:  # it may have brought back what they did
                self.state = with_settings_of(self.state, self._intended.get(value, after), (name,))
            else:
                if name in self.touched and name in differing_settings(self.state, after):
                    self.overwritten.add(name)
                self._intended.pop(value, None)
                self.state = with_settings_of(self.state, after, (name,))


def closest_valid_settings(current: BucketRecord, wanted: BucketRecord) -> BucketRecord:
    """Return `current` with the settings of `wanted`, as far as S3's rules allow.

    Object lock cannot be turned off, and versioning can only be suspended.
    """
    versioning = wanted.versioning or (SUSPENDED if current.versioning else "")
    return replace(
        with_settings_of(current, wanted),
        object_lock=current.object_lock,
        versioning=ENABLED if current.object_lock or wanted.replication else versioning,
    )
