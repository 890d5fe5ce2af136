"""Checksums for small, human-readable JSON files. The checksum covers all other fields."""

import json
from collections.abc import Mapping
from typing import Any

import xxhash

_NAME = "checksum"


def with_checksum(fields: Mapping[str, Any]) -> dict[str, Any]:
    covered = {name: value for name, value in fields.items() if name != _NAME}
    return covered | {_NAME: _checksum_of(covered)}


def has_checksum(fields: Mapping[str, Any]) -> bool:
    """Return whether `fields` include a checksum. Files from earlier versions do not."""
    return _NAME in fields


def has_valid_checksum(fields: Mapping[str, Any]) -> bool:
    """Return whether the checksum in `fields` is present and correct."""
    covered = {name: value for name, value in fields.items() if name != _NAME}
    return fields.get(_NAME) == _checksum_of(covered)


def _checksum_of(covered: Mapping[str, Any]) -> str:
    return xxhash.xxh3_64_hexdigest(json.dumps(covered, sort_keys=True).encode())
