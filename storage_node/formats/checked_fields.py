"""Small files of JSON that a person can read, with a checksum over all their fields."""

import json
from collections.abc import Mapping
from typing import Any

import xxhash

_NAME = "checksum"


def with_checksum(fields: Mapping[str, Any]) -> dict[str, Any]:
    """The fields, and their checksum as the last one."""
    covered = {name: value for name, value in fields.items() if name != _NAME}
    return covered | {_NAME: _checksum_of(covered)}


def has_checksum(fields: Mapping[str, Any]) -> bool:
    """Earlier versions wrote none."""
    return _NAME in fields


def is_intact(fields: Mapping[str, Any]) -> bool:
    """Whether the checksum is there and right."""
    covered = {name: value for name, value in fields.items() if name != _NAME}
    return fields.get(_NAME) == _checksum_of(covered)


def _checksum_of(covered: Mapping[str, Any]) -> str:
    return xxhash.xxh3_64_hexdigest(json.dumps(covered, sort_keys=True).encode())
