"""Handles characters that S3 allows in keys but XML 1.0 forbids, even as character references.

Clients put them in documents anyway, literally or as references. A lenient parser would also accept
other errors, so each such character is replaced with a placeholder before parsing.
"""

import re
from typing import Final

_FORBIDDEN: Final = (
    *(code for code in range(0x20) if code not in (0x09, 0x0A, 0x0D)),
    0xFFFE,
    0xFFFF,
)
_FIRST_STAND_IN: Final = 0x10FE00
"""The start of a block of 256 private-use code points that serve as placeholders."""
_TO_STAND_IN: Final = {code: chr(_FIRST_STAND_IN + (code & 0xFF)) for code in _FORBIDDEN}
_FROM_STAND_IN: Final = {ord(stand_in): chr(code) for code, stand_in in _TO_STAND_IN.items()}
_TO_REPLACEMENT: Final = dict.fromkeys(_FORBIDDEN, "\ufffd")
_CHARACTER: Final = re.compile(
    "[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff\U0010fe00-\U0010feff]"
    "|&#(?:x0*([0-9A-Fa-f]{1,6})|0*([0-9]{1,7}));"
)


def with_stand_ins(text: bytes) -> bytes | None:
    """Return the document with placeholders substituted for the characters that XML forbids.

    Return None if there is nothing to replace or the substitution could not be reversed.
    """
    try:
        plain = text.decode()
    except UnicodeDecodeError:
        return None
    if "<![CDATA[" in plain:  # references are literal text inside CDATA
        return None
    is_clear, is_changed = True, False

    def replace(match: re.Match[str]) -> str:
        nonlocal is_clear, is_changed
        hexadecimal, decimal = match.groups()
        if hexadecimal:
            code = int(hexadecimal, 16)
        elif decimal:
            code = int(decimal)
        else:
            code = ord(match[0])
        is_clear = is_clear and code not in _FROM_STAND_IN
        stand_in = _TO_STAND_IN.get(code)
        is_changed = is_changed or stand_in is not None
        return match[0] if stand_in is None else stand_in

    replaced = _CHARACTER.sub(replace, plain)
    return replaced.encode() if is_clear and is_changed else None


def without_stand_ins(text: str) -> str:
    """Restore the original characters in text that contains placeholders."""
    return text.translate(_FROM_STAND_IN)


def representable(text: str) -> str:
    """Replace the characters that XML forbids with U+FFFD."""
    return text.translate(_TO_REPLACEMENT)
