"""Lifecycle rules: when versions expire and uploads are aborted. See also `transitions`.

An object expires at the first midnight UTC that is at least the rule's number of days after its
creation. A noncurrent version counts its days from the creation of its successor. Source: Amazon S3
User Guide, "Lifecycle configuration elements" and "Expiring objects".

Three actions are MinIO's extensions: ExpiredObjectAllVersions, DelMarkerExpiration, and
NewerNoncurrentVersions without a number of days.
"""

from typing import Final, NamedTuple

import msgspec

from gateway.domain.tags import Tags

DAY_MS: Final = 24 * 60 * 60 * 1000
_EXPIRY_MS_MAX: Final = 253_402_214_400_000
"""The latest expiry time that responses can format: 31 December 9999."""


class Transition(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """A move to a storage class after `days`, or for current objects at the date `at_ms`.

    The newest `kept` noncurrent versions are not moved. This is a stored format: only append
    fields.
    """

    storage_class: str
    days: int = 0
    at_ms: int | None = None
    kept: int = 0


class LifecycleRule(msgspec.Struct, array_like=True, frozen=True, kw_only=True):
    """One lifecycle rule, with None for unspecified elements.

    This is a stored format: only append fields.
    """

    id: str
    enabled: bool
    prefix: str = ""
    tags: Tags = ()
    size_above_bytes: int | None = None
    size_below_bytes: int | None = None
    expire_days: int | None = None
    expire_at_ms: int | None = None
    expire_lone_markers: bool = False
    noncurrent_days: int | None = None  # 0 if the rule only limits the number of versions
    noncurrent_kept: int = 0
    abort_days: int | None = None
    bare_prefix: bool = False  # written in the legacy form, without a Filter
    joined: bool = False  # the filter was an And
    transitions: tuple[Transition, ...] = ()
    noncurrent_transitions: tuple[Transition, ...] = ()
    transition_minimum: str = ""  # the configuration's default minimum size, as given
    idle_expiration: bool | None = None  # for a no-op Expiration: whether its flag was explicit
    expire_all_versions: bool = False  # `expire_days` deletes the object with all its versions
    marker_days: int | None = None  # the age at which a current marker and all versions are deleted


LifecycleRules = tuple[LifecycleRule, ...]


class Expiry(NamedTuple):
    """The time at which an object or upload expires, and the lifecycle rule responsible."""

    at_ms: int
    rule_id: str


def midnight_after_days_ms(since_ms: int, days: int, day_ms: int = DAY_MS) -> int:
    """Return the time `days` after `since_ms`, rounded up to midnight UTC.

    There is no rounding if `day_ms` is not the length of a real day.
    """
    due = min(since_ms + days * day_ms, _EXPIRY_MS_MAX)
    return due if day_ms != DAY_MS else -(-due // day_ms) * day_ms


def rule_matches(rule: LifecycleRule, key: str, tags: Tags, size_bytes: int) -> bool:
    """Return whether a lifecycle rule is enabled and its filter matches the object."""
    return (
        rule.enabled
        and key.startswith(rule.prefix)
        and (rule.size_above_bytes is None or size_bytes > rule.size_above_bytes)
        and (rule.size_below_bytes is None or size_bytes < rule.size_below_bytes)
        and set(rule.tags) <= set(tags)
    )


def current_expiry(
    rules: LifecycleRules,
    key: str,
    *,
    tags: Tags,
    size_bytes: int,
    modified_ms: int,
    day_ms: int = DAY_MS,
) -> Expiry | None:
    """Return the earliest expiry of a current object under the rules, or None if it has none."""
    first: Expiry | None = None
    for rule in rules:
        if not rule_matches(rule, key, tags, size_bytes):
            continue
        if rule.expire_at_ms is not None:
            at_ms = rule.expire_at_ms
        elif rule.expire_days is not None:
            at_ms = midnight_after_days_ms(modified_ms, rule.expire_days, day_ms)
        else:
            continue
        if first is None or at_ms < first.at_ms:
            first = Expiry(at_ms, rule.id)
    return first


def are_all_versions_expired(
    rules: LifecycleRules,
    key: str,
    *,
    is_marker: bool,
    tags: Tags,
    size_bytes: int,
    modified_ms: int,
    now_ms: int,
    day_ms: int = DAY_MS,
) -> bool:
    """Return whether a rule deletes every version of a key. The arguments describe its current
    version.
    """
    for rule in rules:
        object_days = rule.expire_days if rule.expire_all_versions else None
        days = rule.marker_days if is_marker else object_days
        if (
            days is not None
            and midnight_after_days_ms(modified_ms, days, day_ms) <= now_ms
            and rule_matches(rule, key, tags, size_bytes)
        ):
            return True
    return False


def is_lone_marker_expired(
    rules: LifecycleRules, key: str, *, modified_ms: int, now_ms: int, day_ms: int = DAY_MS
) -> bool:
    """Return whether a delete marker with no other versions has expired.

    It expires immediately if a rule says so, or by age if a rule expires objects after a number of
    days. Markers have no tags or size, so a size filter does not limit an explicit expiration.
    """
    for rule in rules:
        if rule.expire_lone_markers and rule.enabled and key.startswith(rule.prefix):
            return True
        bounded = rule.size_above_bytes is not None or rule.size_below_bytes is not None
        if bounded or not rule_matches(rule, key, (), 0):
            continue
        if (
            rule.expire_days is not None
            and midnight_after_days_ms(modified_ms, rule.expire_days, day_ms) <= now_ms
        ):
            return True
    return False


def is_noncurrent_expired(
    rules: LifecycleRules,
    key: str,
    *,
    tags: Tags,
    size_bytes: int,
    succeeded_ms: int,
    newer: int,
    now_ms: int,
    day_ms: int = DAY_MS,
) -> bool:
    """Return whether a noncurrent version has expired.

    `succeeded_ms` is when its successor was created. `newer` is the number of newer noncurrent
    versions of the key.
    """
    for rule in rules:
        if rule.noncurrent_days is None or newer < rule.noncurrent_kept:
            continue
        due = midnight_after_days_ms(succeeded_ms, rule.noncurrent_days, day_ms)
        if due <= now_ms and rule_matches(rule, key, tags, size_bytes):
            return True
    return False


def upload_expiry(
    rules: LifecycleRules, key: str, *, begun_ms: int, day_ms: int = DAY_MS
) -> Expiry | None:
    """Return the earliest time at which a rule aborts an incomplete multipart upload, or None."""
    dues = [
        Expiry(midnight_after_days_ms(begun_ms, rule.abort_days, day_ms), rule.id)
        for rule in rules
        if rule.enabled and rule.abort_days is not None and key.startswith(rule.prefix)
    ]
    return min(dues, key=lambda due: due.at_ms, default=None)
