"""Parses times and base64, including the slightly malformed values that earlier releases accepted.

Those releases used the more lenient parsers of Python 3.11. Programs may still send such values. They
are also in stored policies, and a policy that cannot be parsed denies everything.
"""

import re
from base64 import b64decode
from datetime import UTC, date, datetime, time, timedelta, timezone
from typing import Final

_DATE_AND_TIME: Final = re.compile(
    r"(?P<date>\d{4}-\d\d-\d\d|\d{8}|\d{4}-W\d\d(?:-\d)?+|\d{4}W\d\d\d?)."
    r"(?P<clock>[^Z+-]+)(?P<zone>Z|[+-].+)?",
    re.ASCII | re.DOTALL,
)
_CLOCK: Final = re.compile(
    r"""(?P<fields>\d\d(?:(?::\d\d){1,2}+|(?:\d\d){0,2}+))
    (?: (?P<stray>.)
      | (?:[.,] | (?<=:\d\d:\d\d): | (?<=\d{6})) (?P<fraction>\d++) (?P<rest>(?<=\d{6}).+)?
    )?""",
    re.ASCII | re.DOTALL | re.VERBOSE,
)
"""A fraction can follow any field, and always counts as a fraction of a second."""


def parse_iso_time(text: str) -> datetime:
    """Parse an ISO 8601 date, with an optional time and zone. Raises ValueError."""
    try:
        return datetime.fromisoformat(text)
    except ValueError:
        return _parse_malformed_time(text)


def decode_base64(text: str) -> bytes:
    """Decode base64, ignoring any `=` that follows a complete group. Raises ValueError."""
    data = text.rstrip("=")
    return b64decode(data if data and len(data) % 4 == 0 else text, validate=True)


def _parse_malformed_time(text: str) -> datetime:
    """Parse a time such as `00:00:00:000Z`, `00:00:00 +01:00` or `00:00+00:99`, after its date."""
    if (found := _DATE_AND_TIME.fullmatch(text)) is None:
        raise ValueError(f"not a time: {text}")
    hours, minutes, seconds, microseconds = _split_clock(found["clock"], bool(found["zone"]))
    zone = _parse_zone(found["zone"]) if found["zone"] else None
    clock = time(hours, minutes, seconds, microseconds, zone)
    return datetime.combine(date.fromisoformat(found["date"]), clock)


def _parse_zone(text: str) -> timezone:
    if text == "Z":
        return UTC
    hours, minutes, seconds, microseconds = _split_clock(text[1:], is_before_zone=False)
    offset = timedelta(hours=hours, minutes=minutes, seconds=seconds, microseconds=microseconds)
    return timezone(-offset if text[0] == "-" else offset)


def _split_clock(text: str, is_before_zone: bool) -> tuple[int, int, int, int]:
    """Return hours, minutes, seconds and microseconds. Stray text before a zone is ignored."""
    found = _CLOCK.fullmatch(text)
    if found is None or ((found["stray"] or found["rest"]) and not is_before_zone):
        raise ValueError(f"not a time of day: {text}")
    digits = found["fields"].replace(":", "").ljust(6, "0")
    fraction = (found["fraction"] or "")[:6].ljust(6, "0")
    return int(digits[:2]), int(digits[2:4]), int(digits[4:]), int(fraction)
