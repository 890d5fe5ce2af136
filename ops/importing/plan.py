"""Decides how an import copies, updates or deletes the versions of one key. No I/O."""

from collections import defaultdict
from collections.abc import Sequence
from enum import Enum, auto
from itertools import accumulate
from typing import Final, NamedTuple

from gateway.domain.imports import DataState, VersionOrigin
from ops.importing.versions import SourceVersion, StoredVersion, source_state_digest

_VERSION_ORDER_GAP: Final = 1000
"""The gap between the sort keys of versions with equal times, so that more can be inserted."""
WRITTEN_IN_OSTRAKA: Final = (
    "This key was written in Ostraka, or imported from another source. To import it, delete that "
    "version in Ostraka."
)
CHANGED_IN_OSTRAKA: Final = "Its tags or lock were changed in Ostraka, so it is kept as it is."
_CHANGED_IN_BOTH_MESSAGE: Final = (
    "Its tags or lock differ, and were set in Ostraka. Make them equal in either store."
)
_OUT_OF_ORDER_MESSAGE: Final = (
    "The versions of this key are in a different order in Ostraka. Delete them there and repeat "
    "the import."
)
_HIDES_SOURCE_MESSAGE: Final = (
    "It was deleted in the source but is kept here, where it hides the source's current version. "
    "Delete it in Ostraka."
)
_STILL_CURRENT_MESSAGE: Final = (
    "It is the current version in Ostraka, but not in the source. Repeat the import without "
    "--skip versions, or delete it in Ostraka."
)
_REPLACES_HIDDEN_MESSAGE: Final = (
    "It would replace a version that the source may still have. Use a key that can list versions, "
    "or give --skip versions."
)


class Action(Enum):
    """The kinds of steps in a plan."""

    KEEP = auto()
    COPY = auto()
    RESTORE = auto()
    """Replace the lost data of the stored version, and then compare its tags and lock."""
    UPDATE = auto()
    """Give the stored version the source's tags and lock."""
    COMPARE = auto()
    """Read the source's tags and lock, which its listing lacks, and call `plan_tags_and_lock`."""
    DELETE = auto()
    """Delete the stored version, once the source confirms that it is gone."""
    REPORT = auto()
    """Warn that an object is still current in Ostraka, if the source confirms that it is gone."""
    IGNORE = auto()
    """Leave alone a version that exists only in Ostraka."""
    REJECT = auto()
    """Do not copy the source's version, and report it as left behind."""


class Step(NamedTuple):
    """One action on a version.

    A COPY creates the version at `order`, and its `stored` is an outdated version with the same id.
    `reason` explains a REJECT or REPORT, remarks on a KEEP or IGNORE, or says why a DELETE is
    essential. A destructive step removes what may be the only copy, with no newer data in its
    place. `source_id` is the origin that a COPY records.
    """

    action: Action
    source: SourceVersion | None = None
    stored: StoredVersion | None = None
    order: int = 0
    reason: str = ""
    is_destructive: bool = False
    source_id: bytes = b""


def plan_key(source: Sequence[SourceVersion], stored: Sequence[StoredVersion]) -> list[Step]:
    """Return the steps that give Ostraka the source's versions. Both lists are newest first.

    Versions are copied oldest first, and deleted last, so an interrupted import leaves a key in a
    state that it once had.
    """
    by_token = {each.token: each for each in stored}
    if b"" in by_token and all(each.token for each in source):
        source = [
            each if each.token in by_token else _match_null_version(each, by_token[b""])
            for each in source
        ]
    if not any(each.is_replicated and each.origin is VersionOrigin.CLIENT for each in stored):
        return _plan_by_id(source, stored)
    replicas = _find_replicas(source, stored)
    tokens, by_content = {each.token for each in replicas}, defaultdict(list)
    for each in replicas:
        by_content[_content_of(each)].append(each)
    steps = _plan_by_id([each for each in source if each.token not in tokens], stored)
    for index, step in reversed(list(enumerate(steps))):  # newest first, like the replicas
        if (
            step.action is Action.IGNORE
            and step.stored
            and (equal := by_content[_content_of(step.stored)])
        ):
            replica = equal.pop(0) if len(equal) > 1 else equal[0]
            steps[index] = _plan_copied_version(replica, step.stored)
    return steps


def _content_of(version: SourceVersion | StoredVersion) -> tuple[str, int] | None:
    return None if version.is_marker else (version.etag, version.size_bytes)


def _find_replicas(
    source: Sequence[SourceVersion], stored: Sequence[StoredVersion]
) -> list[SourceVersion]:
    """Return the source's versions that replication from Ostraka has stored under other ids.

    Another vendor's store assigns all ids. Ostraka has a new one only for a version that became
    current again, and keeps the delete marker that had hidden it.
    """
    if not source:
        return []
    by_token, current = {each.token: each for each in stored}, stored[0]
    sent = {
        _content_of(each)
        for each in stored
        if each.is_replicated and each.origin is VersionOrigin.CLIENT
    }
    if _content_of(source[0]) == _content_of(current) and current.origin is VersionOrigin.CLIENT:
        sent.add(None)  # The source's other delete markers hide nothing.
    elif source[0].modified_ms > current.modified_ms:
        source = source[1:]  # A client may have written it there, which must be reported.
    return [
        each
        for each in source
        if _content_of(each) in sent
        and (each.order is None or each.order > current.order)
        and not (each.token in by_token and is_same_version(each, by_token[each.token]))
    ]


def _plan_by_id(source: Sequence[SourceVersion], stored: Sequence[StoredVersion]) -> list[Step]:
    by_token = {each.token: each for each in stored}
    versions = list({each.token: each for each in reversed(source)}.values())
    matches = {
        each.token: by_token[each.token]
        for each in versions
        if each.token in by_token and is_same_version(each, by_token[each.token])
    }
    others = [each for each in stored if each.token not in matches]
    # A lifecycle marker would hide a newly copied version. It stays if it hides a client's version.
    removes_lifecycle_markers = (not versions or len(matches) < len(versions)) and not any(
        each.origin is VersionOrigin.CLIENT for each in others
    )
    removable = {
        each.token
        for each in others
        if each.is_unchanged_import
        or (each.origin is VersionOrigin.LIFECYCLE and removes_lifecycle_markers)
    }
    current = next((each for each in stored if each.token not in removable), None)
    if current is not None and (current.token in matches or current.origin is VersionOrigin.IMPORT):
        current = None  # an import may supersede it
    mark = next((each.source_id for each in stored if each.origin is VersionOrigin.IMPORT), b"")
    steps, orders = [], _assign_version_orders(versions, matches, others)
    for version, order in zip(versions, orders, strict=True):
        same_id = by_token.pop(version.token, None)
        if order is None:
            steps.append(Step(Action.REJECT, version, reason=_OUT_OF_ORDER_MESSAGE))
        elif version.token in matches:
            steps.append(_plan_copied_version(version, matches[version.token]))
        elif (same_id is not None and same_id.token not in removable) or (
            current is not None and order > current.order
        ):
            steps.append(Step(Action.REJECT, version, reason=WRITTEN_IN_OSTRAKA))
        else:
            erases = version.is_marker and same_id is not None and not same_id.is_marker
            steps.append(Step(Action.COPY, version, same_id, order, "", erases, mark))
    for each in reversed(by_token.values()):
        if each.token in removable:
            hides_source = bool(versions) and each.order > (orders[-1] or 0)
            erases = each.origin is VersionOrigin.IMPORT or not versions
            steps.append(
                Step(
                    Action.DELETE,
                    None,
                    each,
                    0,
                    _HIDES_SOURCE_MESSAGE if hides_source else "",
                    erases,
                )
            )
        else:
            reason = CHANGED_IN_OSTRAKA if each.origin is VersionOrigin.IMPORT else ""
            steps.append(Step(Action.IGNORE, stored=each, reason=reason))
    return steps


def plan_current_object(
    source: Sequence[SourceVersion],
    stored: Sequence[StoredVersion],
    *,
    may_delete: bool,
    may_replace: bool,
) -> list[Step]:
    """Like `plan_key` for a listing without versions, which says nothing about older ones."""
    if source and stored and is_same_version(source[0], stored[0]):
        source = [source[0]._replace(token=stored[0].token)]
    steps = []
    for step in plan_key(source, stored):
        if step.action is Action.DELETE and step.stored and (step.stored.token or not may_delete):
            is_current = may_delete and step.stored is stored[0]
            if is_current and step.reason:
                steps.append(Step(Action.REJECT, stored=step.stored, reason=_STILL_CURRENT_MESSAGE))
            elif is_current and not (source or step.stored.is_marker):
                steps.append(Step(Action.REPORT, stored=step.stored, reason=_STILL_CURRENT_MESSAGE))
        elif step.action is Action.COPY and step.stored and not may_replace:
            steps.append(Step(Action.REJECT, step.source, reason=_REPLACES_HIDDEN_MESSAGE))
        else:
            steps.append(step)
    return steps


def plan_tags_and_lock(version: SourceVersion, stored: StoredVersion, state: bytes) -> Step:
    """Decide whether to update a copy's tags and lock. `state` is their digest in the source."""
    if state == stored.state:
        return Step(Action.KEEP, version, stored)
    if stored.is_unchanged_import:
        return Step(Action.UPDATE, version, stored)
    if stored.origin is VersionOrigin.IMPORT and state == stored.imported_state:
        return Step(Action.KEEP, version, stored, reason=CHANGED_IN_OSTRAKA)
    return Step(Action.REJECT, version, stored, reason=_CHANGED_IN_BOTH_MESSAGE)


def is_same_version(version: SourceVersion, stored: StoredVersion) -> bool:
    """Return whether the time and the content match. A time from a header has no milliseconds."""
    earlier_ms, later_ms = sorted((version.modified_ms, stored.modified_ms))
    return (
        (earlier_ms == later_ms or earlier_ms == later_ms - later_ms % 1000)
        and version.is_marker == stored.is_marker
        and (
            version.is_marker
            or (version.etag, version.size_bytes) == (stored.etag, stored.size_bytes)
        )
    )


def _match_null_version(version: SourceVersion, null: StoredVersion) -> SourceVersion:
    """Recognize the replica of a client's null version, to which replication has given an id."""
    is_replica = (
        null.origin is VersionOrigin.CLIENT
        and version.order == (null.order or null.modified_ms * 10**6)
        and is_same_version(version, null)
    )
    return version._replace(token=b"", order=None) if is_replica else version


def _plan_copied_version(version: SourceVersion, stored: StoredVersion) -> Step:
    if version.is_marker:
        return Step(Action.KEEP, version, stored)
    if stored.data_state is DataState.LOST:
        return Step(Action.RESTORE, version, stored)
    if version.headers is None or version.tags is None:
        return Step(Action.COMPARE, version, stored)
    return plan_tags_and_lock(version, stored, source_state_digest(version.headers, version.tags))


def _assign_version_orders(
    versions: Sequence[SourceVersion],
    matches: dict[bytes, StoredVersion],
    others: Sequence[StoredVersion],
) -> list[int | None]:
    """Return an increasing sort key for each version, oldest first, or None if none is free.

    A stored version keeps its order. A new version's order is its time in nanoseconds, moved as far
    as its neighbours require: times can be equal, and multipart uploads are dated by their start.
    """
    fixed = [
        matches[each.token].order if each.token in matches else each.order for each in versions
    ]
    tokens = {each.token for each in versions}
    taken = {each.order for each in others if each.token not in tokens}
    orders, previous = [], -_VERSION_ORDER_GAP
    for version, order in zip(versions, fixed, strict=True):
        if order is None:
            order = max(version.modified_ms * 10**6, previous + _VERSION_ORDER_GAP)
            while order in taken:
                order += 1
        orders.append(order)
        previous = order
    # For each version, the index of the nearest older one with a fixed order, or -1.
    floors = list(accumulate((-1 if each is None else at for at, each in enumerate(fixed)), max))
    for index in reversed(range(len(orders) - 1)):
        following = orders[index + 1]
        if fixed[index] is None and orders[index] >= following:
            # Spread the versions evenly, so that a later run finds room between them.
            floor_index = floors[index]
            floor = orders[floor_index] if floor_index >= 0 else -1
            gap = (following - floor) // (index - floor_index + 1)
            orders[index] = following - max(1, min(gap, _VERSION_ORDER_GAP))
            while orders[index] in taken:
                orders[index] -= 1
    result: list[int | None] = []
    highest_fixed = -1
    for order, fixed_order in zip(orders, fixed, strict=True):
        result.append(order if order > highest_fixed else None)
        if fixed_order is not None:
            highest_fixed = max(highest_fixed, order)
    return result
