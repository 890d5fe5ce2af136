"""Formats sizes and durations in the current language, and parses sizes on the command line."""

import re
from typing import Final

from ops.text.language import number_text, translate

_SIZE: Final = re.compile(r"([0-9]{1,19})(?:\.([0-9]{1,3}))? ?([A-Za-z]{0,3})")
_BYTES_PER_UNIT: Final[dict[str, int]] = {
    **{f"{letter}ib": 1 << 10 * power for power, letter in enumerate("kmgtpe", 1)},
    **{f"{letter}b": 1000**power for power, letter in enumerate("kmgtpe", 1)},
    "b": 1,
    "": 1,
}
_DECIMAL_UNITS: Final = ("B", "kB", "MB", "GB", "TB", "PB")
_BINARY_UNITS: Final = ("B", "KiB", "MiB", "GiB", "TiB", "PiB")
_DURATION_UNITS: Final = (
    (2_592_000, "months"),
    (604_800, "weeks"),
    (86_400, "days"),
    (3600, "hours"),
    (60, "minutes"),
)


def size_text(size_bytes: float, *, binary: bool = False) -> str:
    """Format a size with three significant digits, in units of 1000 or, if `binary`, of 1024."""
    step, units = (1024, _BINARY_UNITS) if binary else (1000, _DECIMAL_UNITS)
    power = 0
    while size_bytes >= step - 0.5 and power < len(units) - 1:
        size_bytes /= step
        power += 1
    return f"{number_text(size_bytes, '.3g' if size_bytes < 999.5 else '.0f')} {units[power]}"


def duration_text(seconds: float) -> str:
    """Format a duration in the largest unit that gives a number of at least two."""
    for size, unit in _DURATION_UNITS:
        if seconds >= 2 * size:
            return translate(unit, count=round(seconds / size))
    return translate("seconds", count=round(seconds))


def parse_size(text: str) -> int:
    """Return the number of bytes in a size such as 500MB or 10GiB. Raises ValueError."""
    match = _SIZE.fullmatch(text.strip())
    unit = None if match is None else _BYTES_PER_UNIT.get(match[3].lower())
    if match is None or unit is None:
        raise ValueError(f"{text!r} is not a size: give bytes, or a number and a unit like 10GiB")
    fraction = match[2] or ""
    return int(int(match[1] + fraction) * unit // 10 ** len(fraction))
