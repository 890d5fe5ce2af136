"""Sizes, durations and dates as people type them."""

import pytest

from ops.canary.canary import canary_interval
from ops.config.intervals import seconds_from_environment
from ops.config.keep_times import parse_history_retention
from ops.config.quantities import parse_bandwidth, parse_deadline, parse_duration, parse_size


def test_sizes_accept_decimal_and_binary_units() -> None:
    sizes = {"0": 0, "1024": 1024, "7B": 7, "500MB": 500_000_000, "2.125kB": 2125, "10G": 10**10}
    sizes |= {"1.5KiB": 1536, "1EiB": 1 << 60}
    sizes |= dict.fromkeys(("10GiB", "10gib", "10 GiB", "10Gi"), 10 << 30)
    assert {text: parse_size(text) for text in sizes} == sizes


@pytest.mark.parametrize(
    "text", ["", "ten", "-1", "1e3", "1XB", "1iB", "1.GiB", "0x10", "1 2", "٣", "1,000"]
)
def test_invalid_size_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="is not a size"):
        parse_size(text)


def test_durations_accept_units_and_a_bare_number_keeps_its_unit() -> None:
    seconds = {"600": 600, "1e3": 1000, "90m": 5400, "7d": 604_800, "1h30m": 5400, "250ms": 0.25}
    seconds |= {"1.5 hours": 5400, "2W": 1_209_600}
    assert {text: parse_duration(text) for text in seconds} == seconds
    assert [parse_duration(text, "h") for text in ("72", "3d")] == [72, 72]
    assert [parse_duration(text, "ms") for text in ("500", "2s")] == [500, 2000]


@pytest.mark.parametrize("text", ["", "d", "1M", "1y", "1h30", "-5m", "1:30", "5m later"])
def test_invalid_duration_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="is not a duration"):
        parse_duration(text)


def test_variables_accept_durations(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OSTRAKA_SCRUB_PASS_SECONDS", "7d")
    assert seconds_from_environment("OSTRAKA_SCRUB_PASS_SECONDS", 1, 1, 1e9) == 604_800
    assert canary_interval({"OSTRAKA_CANARY_SECONDS": "1m"}) == 60


def test_deadlines_are_dates_times_or_durations() -> None:
    instants = {
        "2027-01-31": "2027-01-31T23:59:59+00:00",
        "2027-01-31T18:00:00+02:00": "2027-01-31T16:00:00+00:00",
        "30d": "1970-01-31T00:01:00+00:00",
    }
    assert {text: parse_deadline(text, 60.5).isoformat() for text in instants} == instants


@pytest.mark.parametrize("text", ["30", "2027-02-30", "2027-01-31T18:00", "1/2/27", "9999999999w"])
def test_ambiguous_or_impossible_deadline_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match="give a date"):
        parse_deadline(text, 0)


def test_a_capital_b_means_bytes_per_second() -> None:
    assert parse_bandwidth("50MBps") == parse_bandwidth("50 MB/s") == 50_000_000
    for text in ("50Mbps", "50mbps", "50MBPS", "50MBit/s"):
        with pytest.raises(ValueError, match="not bits"):
            parse_bandwidth(text)


def test_history_can_be_kept_for_years() -> None:
    days = [parse_history_retention("--keep", text) / 86_400 for text in ("1y", "10 years")]
    assert days == [365, 3650]
