"""Version ids, stamps and object lock."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.domain.object_lock import (
    COMPLIANCE,
    DAYS,
    GOVERNANCE,
    YEARS,
    ObjectLock,
    Retention,
    default_retention,
    is_locked,
    may_change_retention,
)
from gateway.domain.versions import (
    ENABLED,
    SUSPENDED,
    VersionIdKind,
    VersionStamp,
    classify_version_id,
    format_version_id,
    is_valid_stamp,
    new_version_stamp,
    order_from_version_id,
    version_bytes,
)

RANDOM = bytes(range(16))
orders = st.integers(0, (1 << 63) - 1)
randoms = st.binary(min_size=16, max_size=16)


@given(orders, randoms)
def test_version_id_encodes_its_order_and_round_trips(now_ns: int, random: bytes) -> None:
    stamp = new_version_stamp(ENABLED, above=-1, now_ns=now_ns, random=random)
    assert order_from_version_id(stamp.version_id) == stamp.order == now_ns
    text = format_version_id(stamp.version_id)
    assert re.fullmatch(r"[A-Za-z0-9._]{32}", text)
    assert classify_version_id(text) is VersionIdKind.NAMED
    assert version_bytes(text) == stamp.version_id


@given(st.from_regex(r"[A-Za-z0-9._]{32}", fullmatch=True))
def test_foreign_version_id_is_accepted(text: str) -> None:
    assert format_version_id(version_bytes(text)) == text
    assert 0 <= order_from_version_id(version_bytes(text)) < 1 << 64


@pytest.mark.parametrize(
    ("text", "meaning"),
    [
        (None, VersionIdKind.CURRENT),
        ("null", VersionIdKind.NAMED),
        ("", VersionIdKind.MALFORMED),
        ("x" * 31, VersionIdKind.MALFORMED),
        ("x" * 33, VersionIdKind.MALFORMED),
        ("x" * 31 + "+", VersionIdKind.MALFORMED),
        ("x" * 31 + "\n", VersionIdKind.MALFORMED),
    ],
)
def test_version_id_arguments_are_classified(text: str | None, meaning: VersionIdKind) -> None:
    assert classify_version_id(text) is meaning


@given(orders, orders, st.sampled_from([ENABLED, SUSPENDED]))
def test_new_version_sorts_after_the_last_regardless_of_the_clock(
    above: int, now_ns: int, state: str
) -> None:
    stamp = new_version_stamp(state, above=above, now_ns=now_ns, random=RANDOM)
    assert stamp.order > above
    assert bool(stamp.version_id) == (state == ENABLED)
    assert is_valid_stamp(stamp, state, above=above)
    assert not is_valid_stamp(stamp, state, above=stamp.order)


def test_stamp_from_another_versioning_state_does_not_match() -> None:
    named = new_version_stamp(ENABLED, above=0, now_ns=5, random=RANDOM)
    assert not is_valid_stamp(named, SUSPENDED, above=0)
    assert not is_valid_stamp(VersionStamp(b"", 5), ENABLED, above=0)
    assert new_version_stamp("", above=3, now_ns=5, random=RANDOM) == VersionStamp(b"", 0)


NOW = 1_000_000
LATER, LATEST, PAST = NOW + 1, NOW + 2, NOW


@pytest.mark.parametrize(
    ("lock", "bypass", "locked"),
    [
        (ObjectLock(), False, False),
        (ObjectLock(legal_hold=True), False, True),
        (ObjectLock(legal_hold=True), True, True),
        (ObjectLock((GOVERNANCE, LATER)), False, True),
        (ObjectLock((GOVERNANCE, LATER)), True, False),
        (ObjectLock((GOVERNANCE, PAST)), False, False),
        (ObjectLock((COMPLIANCE, LATER)), False, True),
        (ObjectLock((COMPLIANCE, LATER)), True, True),
        (ObjectLock((COMPLIANCE, PAST)), False, False),
        (ObjectLock((GOVERNANCE, PAST), legal_hold=True), True, True),
        (ObjectLock((GOVERNANCE, LATER), legal_hold=True), True, True),
    ],
)
def test_lock_state_depends_on_retention_legal_hold_and_bypass(
    lock: ObjectLock, bypass: bool, locked: bool
) -> None:
    assert is_locked(lock, now_ms=NOW, bypass=bypass) is locked


@pytest.mark.parametrize(
    ("current", "wanted", "plainly", "bypassing"),
    [
        (None, None, True, True),
        (None, (COMPLIANCE, LATER), True, True),
        ((COMPLIANCE, PAST), None, True, True),
        ((COMPLIANCE, PAST), (GOVERNANCE, LATER), True, True),
        ((GOVERNANCE, LATER), (GOVERNANCE, LATER), True, True),
        ((GOVERNANCE, LATER), (GOVERNANCE, LATEST), True, True),
        ((GOVERNANCE, LATEST), (GOVERNANCE, LATER), False, True),
        ((GOVERNANCE, LATER), (COMPLIANCE, LATEST), False, True),
        ((GOVERNANCE, LATER), None, False, True),
        ((COMPLIANCE, LATER), (COMPLIANCE, LATEST), True, True),
        ((COMPLIANCE, LATEST), (COMPLIANCE, LATER), False, False),
        ((COMPLIANCE, LATER), (GOVERNANCE, LATEST), False, False),
        ((COMPLIANCE, LATER), None, False, False),
    ],
)
def test_retention_can_be_shortened_only_in_governance_mode(
    current: Retention | None, wanted: Retention | None, plainly: bool, bypassing: bool
) -> None:
    assert may_change_retention(current, wanted, now_ms=NOW, bypass=False) is plainly
    assert may_change_retention(current, wanted, now_ms=NOW, bypass=True) is bypassing


def test_default_retention_counts_a_year_as_365_days() -> None:
    day = 24 * 60 * 60 * 1000
    assert default_retention(None, NOW) is None
    assert default_retention((GOVERNANCE, 2, DAYS), NOW) == (GOVERNANCE, NOW + 2 * day)
    assert default_retention((COMPLIANCE, 2, YEARS), NOW) == (COMPLIANCE, NOW + 730 * day)
