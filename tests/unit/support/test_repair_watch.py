"""Tests that wait for a repair see its end, whatever was started again meanwhile."""

from typing import Any

from tests.support.repair_watch import RepairWatch


def _status(number: int, damaged: int = 0, pending: int = 0) -> dict[str, Any]:
    return {
        "state": "ok",
        "repairs_pending": pending,
        "tolerance": 2,
        "duties": {"scrub": {"number": number, "damaged": damaged}},
    }


def _ends_at(*statuses: dict[str, Any]) -> int | None:
    """Which of them is the first that says that all is repaired."""
    watch = RepairWatch()
    return next((n for n, status in enumerate(statuses) if not watch.lacking(status)), None)


def test_a_repair_ends_with_the_second_pass_that_finds_nothing() -> None:
    assert _ends_at(_status(7), _status(8), _status(8), _status(9)) == 3
    assert _ends_at(_status(7, 3), _status(8, 4), _status(9, 4), _status(10, 4)) == 3
    assert _ends_at(_status(7), _status(8), _status(9, pending=1), _status(10)) == 3


def test_a_keeper_that_is_started_again_delays_the_end_of_a_repair_by_two_passes() -> None:
    again = (_status(0), _status(40), _status(41), _status(42))
    assert _ends_at(_status(40, 5), *again) == 4


def test_metadata_that_was_read_from_the_drives_lets_a_repair_end() -> None:
    begun = (_status(0), _status(1), _status(2), _status(3))
    assert _ends_at(_status(40, 5), *begun) == 4
    assert _ends_at(_status(40), *begun) == 4
