"""Reads and writes the replication state in a version's record. Pure.

All of it is in the pairs of `ObjectRecord.replicas`, so that other records need no extra byte.
Earlier releases ignore the pairs that are not named by a destination id.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from gateway.domain.replication import (
    Attribute,
    AttributeChange,
    Replication,
    ReplicationStatus,
    destination_id,
    overall_status,
)
from gateway.metadata.records import ObjectRecord

_UNSENT: Final = b"unsent"
_PROMOTED: Final = b"promotion"
_ATTRIBUTE_BY_NAME: Final = {each.encode(): each for each in Attribute}


class ReplicaState(NamedTuple):
    """The replication state of one version."""

    statuses: Mapping[bytes, str]
    """The status by destination id. A replica has none."""
    changed_ms: Mapping[Attribute, int]
    """When each attribute was last changed, at any site."""
    unsent: frozenset[Attribute] = frozenset()
    """The attributes whose last change some destination may lack."""
    promoted_order: int = 0
    """If the version became current again, the sort order of its copy at the destinations."""


def read_replica_state(
    record: ObjectRecord, replication: Replication | None = None
) -> ReplicaState:
    """Return a version's state, with the statuses for the destinations of `replication` only."""
    pairs = dict(record.replicas)
    changed_ms = {
        each: int(pairs.pop(name)) for name, each in _ATTRIBUTE_BY_NAME.items() if name in pairs
    }
    unsent = frozenset(map(Attribute, pairs.pop(_UNSENT, "").split()))
    promoted_order = int(pairs.pop(_PROMOTED, 0))
    statuses = {}
    if replication is not None and record.replication and not is_replica(record):
        pairs = pairs or {destination_id(replication.legacy_destination): record.replication}
        destinations = replication.destinations
        statuses = {each: status for each, status in pairs.items() if each in destinations}
    return ReplicaState(statuses, changed_ms, unsent, promoted_order)


def with_replica_state(record: ObjectRecord, state: ReplicaState) -> ObjectRecord:
    """Return the record with another state. A replica keeps the status REPLICA."""
    pairs = [] if is_replica(record) else [each for each in state.statuses.items() if each[1]]
    status = record.replication if is_replica(record) else overall_status(dict(pairs).values())
    pairs += [(each.encode(), str(ms)) for each, ms in sorted(state.changed_ms.items())]
    if state.unsent and status != ReplicationStatus.COMPLETED:
        pairs.append((_UNSENT, " ".join(sorted(state.unsent))))
    if state.promoted_order:
        pairs.append((_PROMOTED, str(state.promoted_order)))
    return msgspec.structs.replace(record, replication=status, replicas=tuple(pairs))


def is_replica(record: ObjectRecord) -> bool:
    return record.replication == ReplicationStatus.REPLICA


def changed_attributes(old: ObjectRecord, new: ObjectRecord) -> set[Attribute]:
    return {each for each in Attribute if _sort_key(old, each) != _sort_key(new, each)}


def is_change_outdated(old: ObjectRecord, new: ObjectRecord, change: AttributeChange) -> bool:
    """Return whether a replicated change loses against the version's last change.

    The later change wins. Within one millisecond the values decide, so that both sites agree. If
    neither time is known, the replicated change wins.
    """
    attribute, theirs_ms = change
    ours_ms = read_replica_state(old).changed_ms.get(attribute, 0)
    if theirs_ms is None or theirs_ms > ours_ms:
        return False
    ours, theirs = _sort_key(old, attribute), _sort_key(new, attribute)
    return (theirs_ms, theirs) <= (ours_ms, ours) if ours_ms else theirs == ours


def _sort_key(record: ObjectRecord, attribute: Attribute) -> tuple[object, ...]:
    """Return an attribute's value in a form in which the stronger lock is the greater."""
    match attribute:
        case Attribute.TAGS:
            return tuple(sorted(record.tags))
        case Attribute.RETENTION:
            return tuple(reversed(record.retention or ()))
        case Attribute.LEGAL_HOLD:
            return record.legal_hold, record.hold_lifted
