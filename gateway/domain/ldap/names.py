"""Distinguished names (RFC 4514) and the placeholders in search filters (RFC 4515)."""

import re
import unicodedata
from typing import Final

DN_LENGTH_MAX: Final = 2048
_ATTRIBUTE: Final = r"[A-Za-z][A-Za-z0-9-]*|[0-9]+(?:\.[0-9]+)+"
_DN_COMPONENT: Final = re.compile(rf" *({_ATTRIBUTE}) *=((?:\\.|[^\\,+])*)([,+]|\Z)", re.DOTALL)
_DN_CHARACTER: Final = re.compile(rb"\\([0-9A-Fa-f]{2})|\\(.)", re.DOTALL)
_DN_SPECIAL: Final = re.compile(r'["+,;<>\\]|^#')
_PLACEHOLDER: Final = re.compile("%[sd]")
_PLACEHOLDER_ASSERTION: Final = re.compile(rf"\(({_ATTRIBUTE})(?::[^()=]*)?=[^()]*%[sd][^()]*\)")
_NAME_ASSERTION: Final = re.compile(rf"\(({_ATTRIBUTE})=%s\)")


def normalize_dn(text: str) -> str:
    """Return a DN with lower-case attribute names, uniform escapes and no optional spaces.

    Values keep their case, so use `comparable_dn` to compare DNs. Raises ValueError.
    """
    return ",".join(_split_dn(text))


def comparable_dn(text: str) -> str:
    """Return a form that is equal for all spellings of a DN. Raises ValueError."""
    return ",".join(_comparable_components(text))


def is_dn(text: str) -> bool:
    try:
        _split_dn(text)
    except ValueError:
        return False
    return True


def is_within(dn: str, base: str) -> bool:
    """Return whether a DN is `base` or lies below it. Raises ValueError."""
    suffix = _comparable_components(base)
    return _comparable_components(dn)[-len(suffix) :] == suffix


def fold_text(text: str) -> str:
    """Remove the differences that LDAP's caseIgnoreMatch ignores.

    Unlike `str.casefold`, this keeps "ß" apart from "ss", as OpenLDAP does.
    """
    return " ".join(unicodedata.normalize("NFKC", text).lower().split())


def _comparable_components(text: str) -> list[str]:
    return _split_dn(text, is_folded=True)


def _split_dn(text: str, *, is_folded: bool = False) -> list[str]:
    """Return the relative names of a DN in normal form."""
    if len(text) > DN_LENGTH_MAX:
        raise ValueError(f"a DN has at most {DN_LENGTH_MAX} characters")
    components: list[str] = []
    assertions: list[str] = []
    position, separator = 0, ","
    while separator:
        found = _DN_COMPONENT.match(text, position)
        if found is None or not (value := _unescape_value(found[2]).strip(" ")):
            raise ValueError("a DN has the form uid=ann,ou=people,dc=example,dc=com")
        escaped = _DN_SPECIAL.sub(r"\\\g<0>", fold_text(value) if is_folded else value)
        assertions.append(f"{found[1].lower()}={escaped}")
        position, separator = found.end(), found[3]
        if separator != "+":
            components.append("+".join(sorted(assertions)))
            assertions = []
    return components


def _unescape_value(value: str) -> str:
    return _DN_CHARACTER.sub(
        lambda found: found[2] or bytes.fromhex(found[1].decode()), value.encode()
    ).decode()


def fill_filter(template: str, *, name: str, dn: str = "") -> str:
    """Replace %s with a user name and %d with a DN. Both stay text, whatever they contain."""
    return _PLACEHOLDER.sub(lambda found: _escape(name if found[0] == "%s" else dn), template)


def _escape(value: str) -> str:
    return "".join(
        chr(byte) if bytes([byte]).isalnum() else f"\\{byte:02x}" for byte in value.encode()
    )


def match_any_filter(template: str) -> str:
    """Return a filter for all entries that the template can find with some name or DN."""
    return _PLACEHOLDER_ASSERTION.sub(r"(\1=*)", template)


def find_name_attribute(user_filter: str) -> str:
    """Return the first attribute that a filter compares with the whole user name, or ""."""
    found = _NAME_ASSERTION.search(user_filter)
    return "" if found is None else found[1].lower()


def compares_with_name(template: str, attribute: str) -> bool:
    """Return whether a filter compares a lower-case attribute with the whole user name."""
    return attribute in _NAME_ASSERTION.findall(template.lower())
