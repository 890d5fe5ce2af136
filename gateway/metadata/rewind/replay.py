"""Computes the state that a key or a bucket's settings would have without some requesters' changes.

The functions take one change at a time, in commit order, so their memory hardly depends on the
length of the history. No I/O.
"""

from collections.abc import Collection

from msgspec.structs import replace

from gateway.domain import requesters
from gateway.domain.versions import ENABLED, SUSPENDED
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.history_format.setting_changes import differing_settings, with_settings_of
from gateway.metadata.records import BucketRecord, UnreadableRecord
from gateway.metadata.rewind.rules import is_same_write


class KeyReplay:
    """Applies a key's changes to its earlier `state`, leaving out those of the requesters `by`."""

    def __init__(self, state: ObjectEntry | None, by: Collection[str]) -> None:
        self.state = state
        self.has_diverged = False
        """Whether a change was left out, and nobody else has replaced or deleted the object since."""
        self._by = by
        self._left_out: set[int] = set()

    def apply(self, before: ObjectEntry | None, after: ObjectEntry | None, requester: str) -> None:
        # An earlier rewind may have brought back what these requesters did.
        is_repetition = requester == requesters.REWIND and _fingerprint(after) in self._left_out
        if before is not None and isinstance(before.record, UnreadableRecord):
            self.state, self.has_diverged = before, True  # the requester is unknown
        elif requester in self._by or is_repetition:
            self._left_out.add(_fingerprint(after))
            self.has_diverged = True
        elif self.has_diverged and before and after and is_same_write(before.record, after.record):
            self._apply_update(before, after)
        else:
            self.state, self.has_diverged = after, False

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


def _fingerprint(state: ObjectEntry | None) -> int:
    if state is None or state.record.delete_marker:
        return 0
    return hash((state.record.group, state.record.tags, state.record.acl))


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

    def apply(self, before: BucketRecord, after: BucketRecord, requester: str) -> None:
        names = differing_settings(before, after)
        if requester in self._by:
            self.touched.update(names)
            return
        if requester == requesters.REWIND:  # it may have brought back what they did
            names = tuple(name for name in names if name not in self.touched)
        differing = differing_settings(self.state, after)
        self.overwritten |= self.touched.intersection(names, differing)
        self.state = with_settings_of(self.state, after, names)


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
