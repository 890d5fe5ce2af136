"""Object lock: when a version may be deleted, and how its retention may change.

Authorized callers can explicitly bypass governance mode. Nobody can bypass compliance mode or a
legal hold. Retention may always be extended. A year of default retention is 365 days. Source: S3
User Guide, "Locking objects with Object Lock".
"""

from typing import NamedTuple

GOVERNANCE = "GOVERNANCE"
COMPLIANCE = "COMPLIANCE"
MODES = frozenset({GOVERNANCE, COMPLIANCE})
DAYS = "Days"
YEARS = "Years"
PERIOD_MAX = {DAYS: 36_500, YEARS: 100}
"""Longest default retention by unit. Source: S3 API Reference, DefaultRetention."""
_DAY_MS = 24 * 60 * 60 * 1000
_DAYS_PER_UNIT = {DAYS: 1, YEARS: 365}

Retention = tuple[str, int]
"""(mode, retain-until time in Unix milliseconds)."""
DefaultRetention = tuple[str, int, str]
"""A bucket's default retention for new versions: (mode, count, Days or Years)."""


class ObjectLock(NamedTuple):
    """A version's retention and legal hold. `legal_hold` is None if it was never set."""

    retention: Retention | None = None
    legal_hold: bool | None = None

    @property
    def is_held(self) -> bool:
        return self.legal_hold is True

    @property
    def is_legal_hold_lifted(self) -> bool:
        """Whether a legal hold was explicitly set to off."""
        return self.legal_hold is False


UNLOCKED = ObjectLock()


def is_locked(lock: ObjectLock, *, now_ms: int, bypass: bool) -> bool:
    """Return whether a lock prevents deleting a version. `bypass` overrides governance mode."""
    if lock.is_held:
        return True
    if lock.retention is None:
        return False
    mode, until_ms = lock.retention
    return until_ms > now_ms and not (bypass and mode == GOVERNANCE)


def may_change_retention(
    current: Retention | None, wanted: Retention | None, *, now_ms: int, bypass: bool
) -> bool:
    """Return whether a version's retention may be changed to `wanted`, where None removes it."""
    if current is None or current[1] <= now_ms:
        return True
    if bypass and current[0] == GOVERNANCE:
        return True
    return wanted is not None and wanted[0] == current[0] and wanted[1] >= current[1]


def default_retention(rule: DefaultRetention | None, now_ms: int) -> Retention | None:
    """Return the retention that a bucket's default gives to a version created at `now_ms`."""
    if rule is None:
        return None
    mode, count, unit = rule
    return mode, now_ms + count * _DAYS_PER_UNIT[unit] * _DAY_MS
