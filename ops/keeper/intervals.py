"""Reads the intervals of background jobs that the environment can override."""

import os


def seconds_from_environment(name: str, default: float, minimum: float, maximum: float) -> float:
    """Return the variable's value, or `default` if it is unset, invalid or out of range."""
    try:
        seconds = float(os.environ.get(name, default))
    except ValueError:
        return default
    return seconds if minimum <= seconds <= maximum else default
