"""The endurance test's schedule of faults, and its rules for failed requests and logs."""

import math
from itertools import islice

from tests.endurance.failures import (
    CONNECTION_REFUSED,
    READ_ONLY,
    RECENT_SECONDS,
    SWITCH,
    FailedRequest,
    FaultPeriod,
    find_crashes,
    is_excused,
)
from tests.endurance.faults import FaultKind, plan_faults

FAULTS = [FaultPeriod(100, 120, "m2"), FaultPeriod(300, math.inf, "m3")]


def test_requests_may_fail_only_during_or_just_after_a_fault() -> None:
    over = 120 + RECENT_SECONDS
    for began, ended, expected in (
        (90, 99, False),
        (90, 101, True),
        (over - 1, over + 9, True),
        (over + 1, over + 2, False),
        (900, 901, True),
    ):
        request = FailedRequest(began, ended, "m1", "503 ServiceUnavailable")
        assert is_excused(request, FAULTS) == expected, request


def test_a_fault_excuses_only_the_errors_of_an_outage() -> None:
    assert is_excused(FailedRequest(110, 111, "m2", CONNECTION_REFUSED), FAULTS)
    for cause in (CONNECTION_REFUSED, "500 InternalError", "404 NoSuchBucket", "wrong checksum"):
        assert not is_excused(FailedRequest(110, 111, "m1", cause), FAULTS), cause


def test_a_fault_excuses_an_outage_that_a_slow_copy_reports_in_its_body() -> None:
    cause = "500 ServiceUnavailable"
    assert is_excused(FailedRequest(110, 119, "m1", cause), FAULTS)
    assert not is_excused(FailedRequest(200, 209, "m1", cause), FAULTS)


def test_only_a_switch_excuses_a_read_only_site() -> None:
    request = FailedRequest(110, 111, "m2", READ_ONLY)
    assert not is_excused(request, FAULTS)
    assert is_excused(request, [FaultPeriod(100, 120, SWITCH)])


def test_tracebacks_and_panics_are_found() -> None:
    lines = [
        "ready",
        "  | Traceback (most recent call last):",
        "WARNING offline",
        "panic: bad page",
    ]
    assert find_crashes(lines) == [2, 4]


def test_the_schedule_follows_the_seed_and_only_slows_the_first_machine() -> None:
    faults = list(islice(plan_faults(1), 100))
    assert faults == list(islice(plan_faults(1), 100)) != list(islice(plan_faults(2), 100))
    assert {fault.kind for fault in faults[:4]} == set(FaultKind)
    of_first = {fault.kind for fault in faults if fault.machine_index == 0}
    assert of_first == {FaultKind.SLOWDOWN}
    assert min(fault.quiet_seconds for fault in faults) > RECENT_SECONDS
