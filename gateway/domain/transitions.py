"""Lifecycle transitions: which storage class an object moves to, and which rules are invalid.

Objects can move to and from operator-defined classes in any order. Source: Amazon S3 User Guide,
"Transitioning objects using Amazon S3 Lifecycle" and "Lifecycle configuration elements".
"""

from collections.abc import Iterator
from itertools import pairwise
from typing import Final

from gateway.domain.lifecycle import (
    DAY_MS,
    LifecycleRule,
    LifecycleRules,
    Transition,
    midnight_after_days_ms,
    rule_matches,
)
from gateway.domain.storage_classes import ARCHIVE_CLASSES, TRANSITION_ORDER
from gateway.domain.tags import Tags

MINIMUM_SIZE_FOR_ALL_CLASSES: Final = "all_storage_classes_128K"
MINIMUM_SIZE_BY_CLASS: Final = "varies_by_storage_class"
MINIMUM_SIZE_MODES: Final = frozenset({MINIMUM_SIZE_FOR_ALL_CLASSES, MINIMUM_SIZE_BY_CLASS})
"""Values of x-amz-transition-default-minimum-object-size."""
SIZE_BYTES_MIN: Final = 128 << 10
"""Smaller objects are not transitioned, unless the rule has a size filter."""
INFREQUENT_DAYS_MIN: Final = 30
_INFREQUENT_ACCESS_CLASSES: Final = frozenset({"STANDARD_IA", "ONEZONE_IA"})
_RANK_BY_STORAGE_CLASS: Final = {name: rank for rank, name in enumerate(TRANSITION_ORDER)}


def current_transition_target(
    rules: LifecycleRules,
    key: str,
    *,
    tags: Tags,
    size_bytes: int,
    modified_ms: int,
    storage_class: str,
    now_ms: int,
    day_ms: int = DAY_MS,
) -> str | None:
    """Return the storage class that a current object is due to move to, or None if it stays.

    `storage_class` is its present class, with "" for STANDARD.
    """
    due: list[tuple[int, str]] = []
    for move in _matching_transitions(rules, key, tags, size_bytes):
        at_ms = move.at_ms
        if at_ms is None:
            at_ms = midnight_after_days_ms(modified_ms, move.days, day_ms)
        if at_ms <= now_ms:
            due.append((at_ms, move.storage_class))
    return _choose_target(due, storage_class)


def noncurrent_transition_target(
    rules: LifecycleRules,
    key: str,
    *,
    tags: Tags,
    size_bytes: int,
    succeeded_ms: int,
    newer: int,
    storage_class: str,
    now_ms: int,
    day_ms: int = DAY_MS,
) -> str | None:
    """Return the storage class that a noncurrent version is due to move to, or None if it stays.

    `succeeded_ms` is when its successor was created. `newer` is the number of newer noncurrent
    versions of the key.
    """
    due: list[tuple[int, str]] = []
    for move in _matching_transitions(rules, key, tags, size_bytes, noncurrent=True):
        at_ms = midnight_after_days_ms(succeeded_ms, move.days, day_ms)
        if at_ms <= now_ms and newer >= move.kept:
            due.append((at_ms, move.storage_class))
    return _choose_target(due, storage_class)


def _matching_transitions(
    rules: LifecycleRules, key: str, tags: Tags, size_bytes: int, *, noncurrent: bool = False
) -> Iterator[Transition]:
    for rule in rules:
        moves = rule.noncurrent_transitions if noncurrent else rule.transitions
        if moves and rule_matches(rule, key, tags, size_bytes):
            yield from (m for m in moves if _is_large_enough(rule, m.storage_class, size_bytes))


def _is_large_enough(rule: LifecycleRule, target: str, size_bytes: int) -> bool:
    """Return whether an object meets the default minimum size for a transition.

    The minimum exists for S3's billing, so operator-defined classes are exempt unless the
    configuration applies it to all classes.
    """
    if rule.size_above_bytes is not None or rule.size_below_bytes is not None:
        return True
    exempt = target not in _RANK_BY_STORAGE_CLASS or (
        rule.transition_minimum == MINIMUM_SIZE_BY_CLASS and target in ARCHIVE_CLASSES
    )
    if exempt and rule.transition_minimum != MINIMUM_SIZE_FOR_ALL_CLASSES:
        return True
    return size_bytes >= SIZE_BYTES_MIN


def _choose_target(due: list[tuple[int, str]], present: str) -> str | None:
    """Choose among due transitions: the coldest S3 class, or a custom class that fell due later."""
    highest = max((_RANK_BY_STORAGE_CLASS.get(name, -1) for _, name in due), default=-1)
    left = [(at, name) for at, name in due if _RANK_BY_STORAGE_CLASS.get(name, highest) == highest]
    if not left:
        return None
    target = max(left)[1]
    if target == present:
        return None
    if (
        target in _RANK_BY_STORAGE_CLASS
        and present in _RANK_BY_STORAGE_CLASS
        and _RANK_BY_STORAGE_CLASS[target] < _RANK_BY_STORAGE_CLASS[present]
    ):
        return None
    return target


def find_transition_error(rule: LifecycleRule) -> str | None:
    """Return S3's error message if a rule's transitions are invalid, otherwise None."""
    for move in (*rule.transitions, *rule.noncurrent_transitions):
        if move.at_ms is None and move.storage_class in _INFREQUENT_ACCESS_CLASSES:
            noncurrent = move in rule.noncurrent_transitions
            name, action = _days_and_action_element_names(noncurrent=noncurrent)
            if move.days < INFREQUENT_DAYS_MIN:
                return (
                    f"'{name}' in {action} action must be greater than or equal to"
                    f" {INFREQUENT_DAYS_MIN} for storageClass '{move.storage_class}'"
                )
    return _find_order_error(rule, noncurrent=False) or _find_order_error(rule, noncurrent=True)


def _days_and_action_element_names(*, noncurrent: bool) -> tuple[str, str]:
    if noncurrent:
        return "NoncurrentDays", "NoncurrentVersionTransition"
    return "Days", "Transition"


def _find_order_error(rule: LifecycleRule, *, noncurrent: bool) -> str | None:
    name, action = _days_and_action_element_names(noncurrent=noncurrent)
    moves = rule.noncurrent_transitions if noncurrent else rule.transitions
    expiration = "NoncurrentVersionExpiration" if noncurrent else "Expiration"
    ends = (rule.noncurrent_days or None) if noncurrent else rule.expire_days
    dated = rule.expire_at_ms
    for move in moves:
        if ends is not None and move.at_ms is None and move.days >= ends:
            return (
                f"'{name}' in the {expiration} action for prefix '{rule.prefix}' must be greater"
                f" than '{name}' in the {action} action"
            )
        if not noncurrent and None not in (dated, move.at_ms) and move.at_ms >= dated:  # type: ignore[operator]
            return (
                f"'Date' in the Expiration action for prefix '{rule.prefix}' must be later than"
                " 'Date' in the Transition action"
            )
    ranked = sorted(
        (m for m in moves if m.storage_class in _RANK_BY_STORAGE_CLASS), key=_storage_class_rank
    )
    for before, after in pairwise(ranked):
        if before.at_ms is not None or after.at_ms is not None:
            if (after.at_ms or 0) <= (before.at_ms or 0):
                return _too_early_message(rule, "Date", action, after, before, "later than")
            continue
        gap_days = INFREQUENT_DAYS_MIN if before.storage_class in _INFREQUENT_ACCESS_CLASSES else 1
        if after.days < before.days + gap_days:
            relation = "30 days more than" if gap_days > 1 else "greater than"
            return _too_early_message(rule, name, action, after, before, relation)
    return None


def _storage_class_rank(move: Transition) -> int:
    return _RANK_BY_STORAGE_CLASS[move.storage_class]


def _too_early_message(
    rule: LifecycleRule,
    name: str,
    action: str,
    after: Transition,
    before: Transition,
    relation: str,
) -> str:
    return (
        f"'{name}' in the '{action}' action for StorageClass '{after.storage_class}' for prefix"
        f" '{rule.prefix}' must be {relation} '{name}' in the '{action}' action for StorageClass"
        f" '{before.storage_class}'"
    )
