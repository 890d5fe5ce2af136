"""Computes which key ranges a bucket's lifecycle rules can affect. No I/O."""

from collections.abc import Callable, Mapping

from gateway.domain.lifecycle import LifecycleRule, LifecycleRules
from gateway.metadata import keys
from placement.metastore.interface import prefix_end

Actions = Mapping[bytes, Callable[[LifecycleRule], bool]]
"""For each kind of record, whether a rule has an action for it."""

EXPIRATIONS: Actions = {
    keys.OBJECTS: lambda rule: rule.expire_days is not None or rule.expire_at_ms is not None,
    keys.VERSIONS: lambda rule: (
        rule.noncurrent_days is not None or rule.expire_all_versions or rule.marker_days is not None
    ),
    keys.DELETE_MARKERS: lambda rule: (
        rule.expire_lone_markers or rule.expire_days is not None or rule.marker_days is not None
    ),
    keys.UPLOADS: lambda rule: rule.abort_days is not None,
}
TRANSITIONS: Actions = {
    keys.OBJECTS: lambda rule: bool(rule.transitions),
    keys.VERSIONS: lambda rule: bool(rule.noncurrent_transitions),
}


def has_action(rules: LifecycleRules, key: bytes, actions: Actions) -> bool:
    """Return whether a record's key is under the prefix of a rule that has an action for it."""
    if key[: len(keys.OBJECTS)] not in actions:
        return False
    found = next_range(rules, key[: len(keys.OBJECTS) + 8], key, actions)
    return found is not None and found[0] == key


def next_range(
    rules: LifecycleRules, family: bytes, start: bytes, actions: Actions
) -> tuple[bytes, bytes] | None:
    """Return the first key range at or after `start` that a rule can affect, or None.

    `family` is the key prefix of one bucket's objects, versions, delete markers or uploads.
    """
    acts = actions[family[: len(keys.OBJECTS)]]
    prefixes = [
        family + keys.escape(rule.prefix.encode()) for rule in rules if rule.enabled and acts(rule)
    ]
    # A prefix sorts before the longer prefixes that it contains, so the widest range is chosen.
    first = min((prefix for prefix in prefixes if prefix_end(prefix) > start), default=None)
    return None if first is None else (max(first, start), prefix_end(first))
