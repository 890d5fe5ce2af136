"""Parses and formats how long a bucket's history is kept."""

import math
import re
from typing import Final

from gateway.s3.history_names import KEEP_SECONDS_MAX
from ops.config.errors import ConfigError
from ops.config.quantities import parse_duration

DEFAULT_HISTORY_SUGGESTION: Final = (
    "deletes and overwrites in new buckets cannot be undone. To keep a week of history, up to a"
    " limit at which an account's writes fail (see `ostraka admin settings show`), run:"
    " ostraka admin settings set --default-keep 7d"
)
_DAY_SECONDS: Final = 86_400
_UNITS: Final = ((_DAY_SECONDS, "d"), (3600, "h"), (60, "m"), (1, "s"))


def parse_history_retention(option: str, text: str) -> int:
    """Return the seconds in an option's value, or 0 for `off`. Raises ConfigError.

    A bare number is rejected, as 7 may mean days. A year has 365 days.
    """
    if text.strip().lower() == "off":
        return 0
    if years := re.fullmatch(r"([0-9]{1,4}) ?(?:y|years?)", text.strip().lower()):
        text = f"{365 * int(years[1])}d"
    try:
        seconds = parse_duration(text) if text.strip()[-1:].isalpha() else math.nan
    except ValueError:
        seconds = math.nan
    if not 1 <= seconds <= KEEP_SECONDS_MAX:
        raise ConfigError(
            f"{option} needs a duration with a unit, like 7d or 36h, from 1s to"
            f" {KEEP_SECONDS_MAX // _DAY_SECONDS}d. To turn history off, use {option} off"
        )
    return math.ceil(seconds)


def format_history_retention(seconds: int) -> str:
    """Format a history retention period in a form that `parse_history_retention` accepts."""
    size, unit = next(each for each in _UNITS if seconds % each[0] == 0)
    return f"{seconds // size}{unit}" if seconds else "off"
