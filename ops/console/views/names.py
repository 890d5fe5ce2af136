"""Finds the spaces in an object's name that a browser would collapse or hide."""

import re
from typing import Final

_HIDDEN_SPACES: Final = re.compile(r"(\A\s+|\s{2,}|\s\Z|[\t\r\n])")


def split_at_hidden_spaces(name: str) -> list[str]:
    """Split a name into pieces, of which every second one is white space that needs a mark."""
    return _HIDDEN_SPACES.split(name)
