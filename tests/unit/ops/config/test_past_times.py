"""The times that people type for a rewind."""

from datetime import datetime, timedelta, tzinfo

import pytest

from ops.config.past_times import parse_past_time_us


class Berlin(tzinfo):
    """Central European time around the end of summer time in 2026."""

    def utcoffset(self, dt):
        change = datetime(2026, 10, 25, 3 - dt.fold)  # noqa: DTZ001 - a wall time
        return timedelta(hours=2 if dt.replace(tzinfo=None) < change else 1)

    def dst(self, dt):
        return self.utcoffset(dt) - timedelta(hours=1)

    def tzname(self, dt):
        return None


def microseconds(text: str) -> int:
    return round(datetime.fromisoformat(f"{text}Z").timestamp() * 1e6)


NOW_US = microseconds("2026-12-26T12:00:00")


@pytest.mark.parametrize(
    ("text", "utc"),
    [
        ("2h ago", "2026-12-26T10:00:00"),
        ("1 day 30 minutes ago", "2026-12-25T11:30:00"),
        ("Dec 1, 2026, 9:30:15\u202fPM", "2026-12-01T20:30:15"),
        ("Dec 1, 2026 at 12:30 a.m. UTC", "2026-12-01T00:30:00"),
        ("2 Sept 2026, 21:30:15", "2026-09-02T19:30:15"),
        ("01.12.2026, 21:30", "2026-12-01T20:30:00"),
        ("90s", "2026-12-26T11:58:30"),
        ("9:30", "2026-12-26T08:30:00"),
        ("13:00:01", "2026-12-25T12:00:01"),
        ("11:00 UTC", "2026-12-26T11:00:00"),
        ("Yesterday 18:00", "2026-12-25T17:00:00"),
        ("today", "2026-12-25T23:00:00"),
        ("2026-10-01", "2026-09-30T22:00:00"),
        ("2026-10-25 02:30+01:00", "2026-10-25T01:30:00"),
        ("2026-12-26T09:30:00.25Z", "2026-12-26T09:30:00.25"),
        ("20261226t093000000007z", "2026-12-26T09:30:00.000007"),
    ],
)
def test_times_are_local_unless_they_have_a_zone(text, utc):
    assert parse_past_time_us(text, NOW_US, Berlin()) == microseconds(utc)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "7",
        "1M ago",
        "25:00",
        "today 24:00",
        "2026-13-01",
        "utc",
        "999999999999w ago",
        "1e3 ago",
        "-2h",
    ],
)
def test_other_text_is_rejected_with_examples(text):
    with pytest.raises(ValueError, match="2h ago"):
        parse_past_time_us(text, NOW_US, Berlin())


def test_a_local_time_that_occurs_twice_needs_its_offset():
    with pytest.raises(ValueError, match="ambiguous"):
        parse_past_time_us("2026-10-25 02:30", NOW_US, Berlin())
