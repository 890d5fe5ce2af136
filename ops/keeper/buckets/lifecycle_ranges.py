"""Computes which key ranges a bucket's lifecycle rules can affect. No I/O."""

from collections.abc import Callable

from gateway.domain.lifecycle import LifecycleRule, LifecycleRules
from gateway.metadata import keys
from placement.metastore.interface import prefix_end

_HAS_ACTION_BY_RECORD_KIND: dict[bytes, Callable[[LifecycleRule], bool]] = {
    keys.OBJECTS: lambda rule: (
        rule.expire_days is not None or rule.expire_at_ms is not None or bool(rule.transitions)
    ),
    keys.VERSIONS: lambda rule: (
        rule.noncurrent_days is not None
        or bool(rule.noncurrent_transitions)
        or rule.expire_all_versions
        or rule.marker_days is not None
    ),
    keys.DELETE_MARKERS: lambda rule: (
        rule.expire_lone_markers or rule.expire_days is not None or rule.marker_days is not None
    ),
    keys.UPLOADS: lambda rule: rule.abort_days is not None,
}
"""For each kind of record, whether a rule has an action for it."""


def next_range(rules: LifecycleRules, family: bytes, start: bytes) -> tuple[bytes, bytes] | None:
    """Return the first key range at or after `start` that a rule can affect, or None.

    `family` is the key prefix of one bucket's objects, versions, delete markers or uploads.
    """
    acts = _HAS_ACTION_BY_RECORD_KIND[family[: len(keys.OBJECTS)]]
    prefixes = [
        family + keys.escape(rule.prefix.encode()) for rule in rules if rule.enabled and acts(rule)
    ]
    # A prefix sorts before the longer prefixes that it contains, so the widest range is chosen.
    first = min((prefix for prefix in prefixes if prefix_end(prefix) > start), default=None)
    return None if first is None else (max(first, start), prefix_end(first))
