"""Parses the times in the past that people type, such as "2h ago" or "yesterday 18:00"."""

import re
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from typing import Final

from ops.config.quantities import parse_duration

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)
_AGO_PATTERN: Final = re.compile(r"([0-9][0-9a-zA-Z. ]*?[a-zA-Z])(?: +ago)?")
_TIME_PATTERN: Final = re.compile(
    r"(?P<day>today|yesterday|[0-9]{4}-[0-9]{2}-[0-9]{2})?[ t]*"
    r"(?P<clock>[0-9]{1,2}:[0-9]{2}(?::[0-9]{2}(?:\.[0-9]{1,9})?)?)? *"
    r"(?P<zone>z|utc|[+-][0-9]{2}(?::?[0-9]{2})?)?"
)
_COMPACT_TIME_PATTERN: Final = re.compile(r"([0-9]{8}t[0-9]{6})([0-9]{6})?z")
_MONTHS: Final = (
    "jan",
    "feb",
    "mar",
    "apr",
    "may",
    "jun",
    "jul",
    "aug",
    "sep",
    "oct",
    "nov",
    "dec",
)
_MONTH_NAME: Final = rf"(?P<month>{'|'.join(_MONTHS)})[a-z]*\.?"
_CONSOLE_TIME_PATTERNS: Final = tuple(
    rf"{day}(?P<year>[0-9]{{4}})(?:,| at)? (?P<hour>[0-9]{{1,2}})(?P<rest>:[0-9:]+)"
    r"(?: ?(?P<half>[ap])\.?m\.?)?(?P<zone>.*)"
    for day in (
        rf"{_MONTH_NAME} (?P<day>[0-9]{{1,2}}), ",
        rf"(?P<day>[0-9]{{1,2}}) {_MONTH_NAME},? ",
        r"(?P<day>[0-9]{2})\.(?P<month>[0-9]{2})\.",
    )
)
"""The forms in which browsers show the console's times: American, British and German."""
_INVALID_TIME_MESSAGE: Final = (
    "is not a time: give one like '2h ago', 09:30, 'yesterday 18:00', '2027-01-31 09:30' or"
    " 2027-01-31T09:30:00Z"
)


class _AmbiguousTime(ValueError):
    """A local time occurs twice or not at all, because the clocks change."""


def parse_past_time_us(
    text: str, now_us: int, local: tzinfo | None = None, *, option: str = "--to"
) -> int:
    """Return a time in Unix microseconds. Raises ValueError.

    A time without a zone is in `local`, by default this machine's zone. A day alone means its start.
    A time of day alone means its latest occurrence.
    """
    now = _EPOCH + now_us * _MICROSECOND
    try:
        moment = _parse_datetime(_convert_console_time(text.strip()), now, local)
    except _AmbiguousTime:
        raise
    except ValueError, OverflowError:
        raise ValueError(f"{option} {_INVALID_TIME_MESSAGE}") from None
    return max((moment - _EPOCH) // _MICROSECOND, 0)


def _convert_console_time(text: str) -> str:
    """Rewrite a time like "Jan 31, 2027, 9:30 PM" with an ISO date. Return other text unchanged."""
    plain = " ".join(text.lower().split())  # browsers use a narrow space before PM
    for pattern in _CONSOLE_TIME_PATTERNS:
        if found := re.fullmatch(pattern, plain):
            name, hour = found["month"], int(found["hour"])
            month = int(name) if name.isdigit() else _MONTHS.index(name) + 1
            if found["half"]:
                if not 1 <= hour <= 12:
                    raise ValueError(text)
                hour = hour % 12 + (12 if found["half"] == "p" else 0)
            day = date(int(found["year"]), month, int(found["day"]))
            return f"{day} {hour}{found['rest']}{found['zone']}"
    return text


def _parse_datetime(text: str, now: datetime, local: tzinfo | None) -> datetime:
    if compact := _COMPACT_TIME_PATTERN.fullmatch(text.lower()):
        return datetime.fromisoformat(f"{compact[1].upper()}.{compact[2] or 0}Z")
    if ago := _AGO_PATTERN.fullmatch(text):
        return now - timedelta(seconds=parse_duration(ago[1]))
    match = _TIME_PATTERN.fullmatch(text.lower())
    if match is None or not (match["day"] or match["clock"]):
        raise ValueError(text)
    zone = local
    if match["zone"]:
        zone = time.fromisoformat("00:00" + match["zone"].replace("utc", "z").upper()).tzinfo
    hours, _, rest = (match["clock"] or "0:00").partition(":")
    if int(hours) == 24:  # Python would read it as the start of the day, instead of its end
        raise ValueError(text)
    clock, today = time.fromisoformat(f"{hours:0>2}:{rest}"), now.astimezone(zone).date()
    yesterday = today - timedelta(days=1)
    if match["day"] is None:
        is_past = clock <= now.astimezone(zone).time()
        return _combine_in_time_zone(today if is_past else yesterday, clock, zone)
    named = {"today": today, "yesterday": yesterday}
    return _combine_in_time_zone(
        named.get(match["day"]) or date.fromisoformat(match["day"]), clock, zone
    )


def _combine_in_time_zone(day: date, clock: time, zone: tzinfo | None) -> datetime:
    wall = datetime.combine(day, clock, zone)
    first, second = (wall.replace(fold=fold).astimezone(UTC) for fold in (0, 1))
    if first != second:
        raise _AmbiguousTime(
            f"{wall:%Y-%m-%d %H:%M} is ambiguous, because the clocks change then: add the offset"
            " from UTC, like +01:00"
        )
    return first
