"""Condition operators: each parses the policy's value and compares it with the request's.

Source: IAM User Guide, "IAM JSON policy elements: Condition operators".
"""

import ipaddress
import re
from collections.abc import Callable
from datetime import UTC
from functools import lru_cache
from typing import Final, Protocol

import msgspec

from gateway.domain.policy.wildcards import Pattern, VariableLookup
from placement.runtime.lenient_parsers import decode_base64, parse_iso_time


class ValueMatcher(Protocol):
    """A parsed value from a policy's condition."""

    def matches(self, text: str, lookup: VariableLookup) -> bool:
        """Return whether the request's value `text` matches this condition value."""
        ...


class _ParsedValue:
    """A condition value that is parsed once. Unparsable request values never match it."""

    __slots__ = ("_compare", "_parse", "_value")

    def __init__(
        self,
        text: str,
        parse: Callable[[str], object],
        compare: Callable[[object, object], bool],
    ) -> None:
        self._parse, self._compare = parse, compare
        self._value = parse(text)

    def matches(self, text: str, lookup: VariableLookup) -> bool:
        try:
            return self._compare(self._parse(text), self._value)
        except ValueError, OverflowError:
            return False


TEXT_LENGTH_MAX = 64
"""Maximum length of a number, date or network, which keeps the parse caches small."""


def _check_length(text: str) -> str:
    if len(text) > TEXT_LENGTH_MAX:
        raise ValueError("too long")
    return text


def parse_number(text: str) -> float:
    """Parse a finite number. Raises ValueError."""
    return _parse_number_cached(_check_length(text))


@lru_cache(maxsize=1024)
def _parse_number_cached(text: str) -> float:
    value = float(text)
    if value != value or value in (float("inf"), float("-inf")):
        raise ValueError(f"not a number: {text}")
    return value


def parse_time(text: str) -> float:
    """Parse an ISO 8601 date or a Unix timestamp into Unix seconds. Raises ValueError."""
    return _parse_time_cached(_check_length(text))


@lru_cache(maxsize=1024)
def _parse_time_cached(text: str) -> float:
    try:
        return parse_number(text)
    except ValueError:
        parsed = parse_iso_time(text)
    if parsed.tzinfo is None:
        parsed = parsed.replace(tzinfo=UTC)
    return parsed.timestamp()


def parse_boolean(text: str) -> bool:
    """Parse "true" or "false", ignoring case. Raises ValueError."""
    lowered = text.lower()
    if lowered not in ("true", "false"):
        raise ValueError(f"not a boolean: {text}")
    return lowered == "true"


Network = ipaddress.IPv4Network | ipaddress.IPv6Network


def parse_network(text: str) -> Network:
    """Parse an IP address or CIDR range. IPv4-mapped addresses become IPv4. Raises ValueError."""
    return _parse_network_cached(_check_length(text))


@lru_cache(maxsize=4096)
def _parse_network_cached(text: str) -> Network:
    found = ipaddress.ip_network(text.strip(), strict=False)
    if isinstance(found, ipaddress.IPv6Network) and found.prefixlen == 128:
        mapped = found.network_address.ipv4_mapped
        if mapped is not None:
            return ipaddress.IPv4Network(mapped)
    return found


def _is_subnet(given: object, wanted: object) -> bool:
    assert isinstance(given, Network)
    assert isinstance(wanted, Network)
    if isinstance(given, ipaddress.IPv4Network):
        return isinstance(wanted, ipaddress.IPv4Network) and given.subnet_of(wanted)
    return isinstance(wanted, ipaddress.IPv6Network) and given.subnet_of(wanted)


_ARN_FIELD_SEPARATOR: Final = re.compile(r":(?![^${}]{0,256}\})")
"""Matches a colon outside a policy variable such as `${aws:PrincipalAccount}`."""


class _ArnPattern:
    """An ARN pattern, matched field by field. Wildcards span colons only in the last field."""

    __slots__ = ("_parts",)

    def __init__(self, text: str, *, variables: bool) -> None:
        parts = _ARN_FIELD_SEPARATOR.split(text, 5)
        if text != "*" and (len(parts) < 6 or parts[0] != "arn"):
            raise ValueError(f"not an ARN: {text}")
        if text == "*":
            parts = ["*"] * 6
        self._parts = tuple(Pattern(part, variables=variables) for part in parts)

    def matches(self, text: str, lookup: VariableLookup) -> bool:
        parts = text.split(":", 5)
        return len(parts) == len(self._parts) and all(
            pattern.matches(part, lookup) for pattern, part in zip(self._parts, parts, strict=True)
        )


class ConditionOperator(msgspec.Struct, frozen=True):
    """A condition operator. A `negated` operator holds when no value matches."""

    read: Callable[[str, bool], ValueMatcher]
    """Parses a policy's value, given whether variables are enabled. Raises ValueError."""
    negated: bool = False


def _string_parser(
    *, wildcards: bool = False, ignore_case: bool = False
) -> Callable[[str, bool], ValueMatcher]:
    def read(text: str, variables: bool) -> ValueMatcher:
        return Pattern(text, variables=variables, wildcards=wildcards, ignore_case=ignore_case)

    return read


def _value_parser(
    parse: Callable[[str], object], compare: Callable[[object, object], bool]
) -> Callable[[str, bool], ValueMatcher]:
    return lambda text, variables: _ParsedValue(text, parse, compare)


def _comparison_operators(
    prefix: str, parse: Callable[[str], float]
) -> dict[str, ConditionOperator]:
    def relation(compare: Callable[[float, float], bool]) -> Callable[[str, bool], ValueMatcher]:
        def compared(given: object, wanted: object) -> bool:
            assert isinstance(given, float)
            assert isinstance(wanted, float)
            return compare(given, wanted)

        return _value_parser(parse, compared)

    return {
        f"{prefix}Equals": ConditionOperator(relation(lambda given, wanted: given == wanted)),
        f"{prefix}NotEquals": ConditionOperator(
            relation(lambda given, wanted: given == wanted), True
        ),
        f"{prefix}LessThan": ConditionOperator(relation(lambda given, wanted: given < wanted)),
        f"{prefix}LessThanEquals": ConditionOperator(
            relation(lambda given, wanted: given <= wanted)
        ),
        f"{prefix}GreaterThan": ConditionOperator(relation(lambda given, wanted: given > wanted)),
        f"{prefix}GreaterThanEquals": ConditionOperator(
            relation(lambda given, wanted: given >= wanted)
        ),
    }


def _parse_arn_matcher(text: str, variables: bool) -> ValueMatcher:
    return _ArnPattern(text, variables=variables)


OPERATORS: Final[dict[str, ConditionOperator]] = {
    "StringEquals": ConditionOperator(_string_parser()),
    "StringNotEquals": ConditionOperator(_string_parser(), True),
    "StringEqualsIgnoreCase": ConditionOperator(_string_parser(ignore_case=True)),
    "StringNotEqualsIgnoreCase": ConditionOperator(_string_parser(ignore_case=True), True),
    "StringLike": ConditionOperator(_string_parser(wildcards=True)),
    "StringNotLike": ConditionOperator(_string_parser(wildcards=True), True),
    **_comparison_operators("Numeric", parse_number),
    **_comparison_operators("Date", parse_time),
    "Bool": ConditionOperator(_value_parser(parse_boolean, lambda given, wanted: given == wanted)),
    "BinaryEquals": ConditionOperator(
        _value_parser(decode_base64, lambda given, wanted: given == wanted)
    ),
    "IpAddress": ConditionOperator(_value_parser(parse_network, _is_subnet)),
    "NotIpAddress": ConditionOperator(_value_parser(parse_network, _is_subnet), True),
    "ArnEquals": ConditionOperator(_parse_arn_matcher),
    "ArnLike": ConditionOperator(_parse_arn_matcher),
    "ArnNotEquals": ConditionOperator(_parse_arn_matcher, True),
    "ArnNotLike": ConditionOperator(_parse_arn_matcher, True),
}
"""All condition operators except Null, which tests whether a key is present."""
