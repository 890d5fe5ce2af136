"""Handles characters that S3 allows in keys but XML 1.0 forbids, even as character references.

Clients put them in documents anyway, literally or as references. A lenient parser would also accept
other errors, so each such character is replaced with a placeholder before parsing.
"""

import re
from typing import Final

_FORBIDDEN_CODE_POINTS: Final = (
    *(code for code in range(0x20) if code not in (0x09, 0x0A, 0x0D)),
    0xFFFE,
    0xFFFF,
)
_FIRST_PLACEHOLDER: Final = 0x10FE00
"""The start of a block of 256 private-use code points that serve as placeholders."""
_TO_PLACEHOLDER: Final = {
    code: chr(_FIRST_PLACEHOLDER + (code & 0xFF)) for code in _FORBIDDEN_CODE_POINTS
}
_FROM_PLACEHOLDER: Final = {
    ord(placeholder): chr(code) for code, placeholder in _TO_PLACEHOLDER.items()
}
_TO_REPLACEMENT: Final = dict.fromkeys(_FORBIDDEN_CODE_POINTS, "\ufffd")
_CANDIDATE_CHARACTER_PATTERN: Final = re.compile(
    "[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff\U0010fe00-\U0010feff]"
    "|&#(?:x0*([0-9A-Fa-f]{1,6})|0*([0-9]{1,7}));"
)


def insert_placeholders(text: bytes) -> bytes | None:
    """Return the document with placeholders substituted for the characters that XML forbids.

    Return None if there is nothing to replace or the substitution could not be reversed.
    """
    try:
        decoded = text.decode()
    except UnicodeDecodeError:
        return None
    if "<![CDATA[" in decoded:  # references are literal text inside CDATA
        return None
    is_reversible, is_changed = True, False

    def replace(match: re.Match[str]) -> str:
        nonlocal is_reversible, is_changed
        hexadecimal, decimal = match.groups()
        if hexadecimal:
            code = int(hexadecimal, 16)
        elif decimal:
            code = int(decimal)
        else:
            code = ord(match[0])
        is_reversible = is_reversible and code not in _FROM_PLACEHOLDER
        placeholder = _TO_PLACEHOLDER.get(code)
        is_changed = is_changed or placeholder is not None
        return match[0] if placeholder is None else placeholder

    replaced = _CANDIDATE_CHARACTER_PATTERN.sub(replace, decoded)
    return replaced.encode() if is_reversible and is_changed else None


def restore_placeholders(text: str) -> str:
    """Restore the original characters in text that contains placeholders."""
    return text.translate(_FROM_PLACEHOLDER)


def replace_forbidden_characters(text: str) -> str:
    """Replace the characters that XML forbids with U+FFFD."""
    return text.translate(_TO_REPLACEMENT)
