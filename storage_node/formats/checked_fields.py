"""Checksums for small, human-readable JSON files. The checksum covers all other fields."""

import json
from collections.abc import Mapping
from typing import Any

import xxhash

_CHECKSUM_FIELD_NAME = "checksum"


def with_checksum(fields: Mapping[str, Any]) -> dict[str, Any]:
    covered = {name: value for name, value in fields.items() if name != _CHECKSUM_FIELD_NAME}
    return covered | {_CHECKSUM_FIELD_NAME: _checksum_of(covered)}


def has_checksum(fields: Mapping[str, Any]) -> bool:
    """Return whether `fields` include a checksum. Files from earlier versions do not."""
    return _CHECKSUM_FIELD_NAME in fields


def has_valid_checksum(fields: Mapping[str, Any]) -> bool:
    """Return whether the checksum in `fields` is present and correct."""
    covered = {name: value for name, value in fields.items() if name != _CHECKSUM_FIELD_NAME}
    return fields.get(_CHECKSUM_FIELD_NAME) == _checksum_of(covered)


def _checksum_of(covered: Mapping[str, Any]) -> str:
    return xxhash.xxh3_64_hexdigest(json.dumps(covered, sort_keys=True).encode())
