"""Parses the sizes, durations and instants that people type. Every parser raises ValueError."""

import contextlib
import re
from datetime import UTC, date, datetime, time, timedelta
from typing import Final

from placement.runtime.lenient_parsers import parse_iso_time

SECRET_LENGTH_MIN: Final = 8
"""The minimum length of a secret key or token. Shorter input is safe to quote in an error."""

_SIZE_PATTERN: Final = re.compile(
    r"([0-9]{1,19})(?:\.([0-9]{1,9}))?\s*(?:([kmgtpe])(i?))?b?", re.IGNORECASE | re.ASCII
)
_BITS_PATTERN: Final = re.compile(r"[KMGTPE]i?b|(?i:bit)|b(?i:ps)|BPS")
_DURATION_TERM: Final = re.compile(r"([0-9]{1,12}(?:\.[0-9]{1,9})?) ?([A-Za-z]+) ?")
_MILLISECONDS_PER_UNIT: Final = {
    name: milliseconds
    for milliseconds, names in (
        (1, "ms"),
        (1000, "s sec secs second seconds"),
        (60_000, "m min mins minute minutes"),
        (3_600_000, "h hr hrs hour hours"),
        (86_400_000, "d day days"),
        (604_800_000, "w week weeks"),
    )
    for name in names.split()
}
_DATE_PATTERN: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")


def parse_size(text: str) -> int:
    """Return the bytes in a size. G and GB are powers of 1000; Gi and GiB are powers of 1024."""
    match = _SIZE_PATTERN.fullmatch(text.strip())
    if match is None:
        raise ValueError(
            f"{_quote_or_redact(text)} is not a size: give bytes, or a number and a unit like 10G or 4MiB"
        )
    whole, fraction, letter, binary = match.groups("")
    power = "kmgtpe".index(letter.lower()) + 1 if letter else 0
    return int(int(whole + fraction) * (1024 if binary else 1000) ** power // 10 ** len(fraction))


def has_bit_unit(text: str) -> bool:
    """Return whether a bandwidth seems to be given in bits, as in 100Mb, 100mbit or 100Mbps."""
    return _BITS_PATTERN.search(text) is not None


def strip_per_second(text: str) -> str:
    """Return the amount in a rate such as 100/s, 50MB/s or 50MBps."""
    return re.sub(r"(/s|(?<=B)ps)\Z", "", text.strip()).rstrip()


def parse_bandwidth(text: str) -> int:
    """Return the bytes per second in a size, which may end in /s. Units of bits are rejected."""
    if has_bit_unit(text):
        raise ValueError(
            "a bandwidth is in bytes per second, not bits: divide bits by 8, and write a unit like"
            " 12.5MB"
        )
    return parse_size(strip_per_second(text))


def parse_duration(text: str, unit: str = "s") -> float:
    """Return a duration such as 90m or 1h30m as a number of `unit`, the unit of a bare number."""
    with contextlib.suppress(ValueError):
        return float(text)
    milliseconds = _sum_duration_terms(text.strip())
    if milliseconds is None:
        raise ValueError(
            f"{_quote_or_redact(text)} is not a duration: give a number and a unit (ms, s, m, h, d or w), "
            "like 90s or 7d"
        )
    return milliseconds / _MILLISECONDS_PER_UNIT[unit]


def parse_deadline(text: str, now_seconds: float) -> datetime:
    """Return the instant, in UTC, of a date, a time with a zone, or a duration from now.

    A date means its last second in UTC, as it does in the console.
    """
    text = text.strip()
    with contextlib.suppress(ValueError, OverflowError):
        if (milliseconds := _sum_duration_terms(text)) is not None:
            return datetime.fromtimestamp(int(now_seconds), UTC) + timedelta(
                milliseconds=milliseconds
            )
        if _DATE_PATTERN.fullmatch(text):
            return datetime.combine(date.fromisoformat(text), time(23, 59, 59), UTC)
        if (instant := parse_iso_time(text)).tzinfo is not None:
            return instant.astimezone(UTC)
    raise ValueError(
        "give a date like 2027-01-31, a duration like 30d, or a date with a time and a time zone "
        "like 2027-01-31T18:00:00Z"
    )


def _sum_duration_terms(text: str) -> float | None:
    """Return the milliseconds in terms like 1h30m, or None. `M` is rejected: it may mean months."""
    terms = _DURATION_TERM.findall(text)
    if not terms or _DURATION_TERM.sub("", text):
        return None
    if any(unit == "M" or unit.lower() not in _MILLISECONDS_PER_UNIT for _, unit in terms):
        return None
    return sum(float(number) * _MILLISECONDS_PER_UNIT[unit.lower()] for number, unit in terms)


def _quote_or_redact(text: str) -> str:
    return repr(text) if len(text) < SECRET_LENGTH_MIN else "the value"
