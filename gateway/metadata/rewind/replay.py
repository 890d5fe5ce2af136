"""Computes the state that a key or a bucket's settings would have without some requesters' changes.

Both classes take one change at a time, in commit order. No I/O.
"""

from collections import OrderedDict
from collections.abc import Collection, Hashable
from typing import Final

from msgspec.structs import replace

from gateway.domain import requesters
from gateway.domain.versions import ENABLED, SUSPENDED
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.history_format.setting_changes import (
    SETTINGS,
    differing_settings,
    with_settings_of,
)
from gateway.metadata.records import BucketRecord, UnreadableRecord
from gateway.metadata.rewind.rules import is_same_write

_REMEMBERED_STATES_MAX: Final = 50_000


class KeyReplay:
    """Applies a key's changes to its earlier `state`, leaving out those of the requesters `by`."""

    def __init__(self, state: ObjectEntry | None, by: Collection[str]) -> None:
        self.state = state
        self.original = state
        """The version of which `state` is an earlier rewind's copy, or else `state` itself."""
        self.has_diverged = False
        """Whether a change was left out, and nobody else has replaced or deleted the object since."""
        self.is_unattributed = False
        """Whether `state` depends on a change whose requester may or may not be among `by`."""
        self._by = by
        self._intended: OrderedDict[Hashable, ObjectEntry | None] = OrderedDict()
        """Maps the order and the content of each damaged state to the state that should replace it."""

    def apply(self, before: ObjectEntry | None, after: ObjectEntry | None, requester: str) -> None:
        previous = self.state
        is_update = before and after and is_same_write(before.record, after.record)
        if not requester and set(self._by) != {requesters.DELETES}:
            self.is_unattributed = True
        if before is not None and isinstance(before.record, UnreadableRecord):
            self.state, self.has_diverged = before, True  # the requester is unknown
        elif requester in self._by or (
            requesters.DELETES in self._by and _is_delete(before, after)
        ):
            self.has_diverged = True
        elif requester == requesters.REWIND and _content_of(after) in self._intended:
            self.state, self.has_diverged = self._intended[_content_of(after)], True
        elif _order_of(after) < _order_of(before) < _order_of(self.state):
            pass  # The deleted version was current only because they had deleted a newer one.
        elif self._uncovers_damage(before, after):
            self.state, self.has_diverged = self._intended[_order_of(after)], True
        elif self.has_diverged and before and after and is_update:
            self._apply_update(before, after)
        else:
            self.state, self.has_diverged = after, False
            if requester and not is_update:
                self.is_unattributed = False
        is_copy = _content_of(self.state) == _content_of(self.original)
        if self.state is not previous and not (requester == requesters.REWIND and is_copy):
            self.original = self.state
        for identity in (_order_of(after), _content_of(after)):
            if self.has_diverged:
                self._intended[identity] = self.state
            else:
                self._intended.pop(identity, None)
        while len(self._intended) > 2 * _REMEMBERED_STATES_MAX:
            self._intended.popitem(last=False)

    def _uncovers_damage(self, before: ObjectEntry | None, after: ObjectEntry | None) -> bool:
        """Return whether deleting a version by its id made a damaged state current again."""
        deleted, uncovered = _order_of(before), _order_of(after)
        if deleted <= max(uncovered, 0) or uncovered not in self._intended:
            return False
        return _order_of(self._intended[uncovered]) != deleted

    def _apply_update(self, before: ObjectEntry, after: ObjectEntry) -> None:
        """Keep someone else's new tags or ACL, if they were meant for the object that is restored."""
        if self.state is None or not is_same_write(self.state.record, before.record):
            return
        changed = {
            name: getattr(after.record, name)
            for name in ("tags", "acl")
            if getattr(before.record, name) != getattr(after.record, name)
        }
        self.state = replace(self.state, record=replace(self.state.record, **changed))


def _order_of(state: ObjectEntry | None) -> int:
    return -1 if state is None else state.record.order


def _is_delete(before: ObjectEntry | None, after: ObjectEntry | None) -> bool:
    """Return whether a change removed the current version, or covered it with a marker."""
    return after is None or after.record.delete_marker or _order_of(after) < _order_of(before)


def _content_of(state: ObjectEntry | None) -> Hashable:
    if state is None or state.record.delete_marker:
        return None
    return state.record.group, hash((state.record.tags, state.record.acl))


class SettingsReplay:
    """Applies changes to a bucket's earlier settings, leaving out those of the requesters `by`.

    `touched` names the settings that they changed. Others have changed those in `overwritten`
    afterwards, perhaps by editing what they left.
    """

    def __init__(self, state: BucketRecord, by: Collection[str]) -> None:
        self.state = state
        self.touched: set[str] = set()
        self.overwritten: set[str] = set()
        self._by = by
        self._intended: OrderedDict[int, BucketRecord] = OrderedDict()
        """Maps the hash of each value that the requesters set to the settings that should replace it."""

    def apply(self, before: BucketRecord, after: BucketRecord, requester: str) -> None:
        for name in differing_settings(before, after):
            value = hash(repr([name, *(getattr(after, field) for field in SETTINGS[name])]))
            if requester in self._by:
                self.touched.add(name)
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
