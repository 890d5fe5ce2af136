"""Bursts show where the misuse of a key began."""

from ops.admin.bucket_history.activity import PAUSE_US, Burst, find_bursts


def minute(number, deleted, requester="app"):
    return Burst(requester, number * PAUSE_US, (number + 1) * PAUSE_US - 1, deleted=deleted)


def test_a_pause_or_a_surge_starts_a_burst():
    usual = [minute(number, 2) for number in range(10)]
    slots = [*usual, minute(10, 50), minute(10, 1, "other"), minute(11, 900), minute(14, 1)]
    found = [
        (each.requester, each.first_us // PAUSE_US, each.deleted) for each in find_bursts(slots)
    ]
    assert found == [("app", 0, 20), ("app", 10, 950), ("other", 10, 1), ("app", 14, 1)]
