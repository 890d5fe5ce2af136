"""Encodes typed values as JSON objects with a checksum field."""

import json
from typing import Any

import msgspec

from ops.errors import convert_errors
from storage_node.formats.checked_fields import has_checksum, has_valid_checksum, with_checksum


def encode_checksummed_json(value: object) -> bytes:
    """Encode a value as indented JSON with a checksum. Paths are written as strings."""
    fields = json.loads(msgspec.json.encode(value, enc_hook=str))
    return json.dumps(with_checksum(fields), indent=2).encode() + b"\n"


def decode_checksummed_json[Value](data: bytes, kind: type[Value]) -> Value:
    """Decode JSON, raising ValueError if it is damaged. A missing checksum is accepted."""
    with convert_errors(msgspec.MsgspecError, to=ValueError):
        value = msgspec.json.decode(data, type=kind, dec_hook=_construct)
    fields = json.loads(data)
    if has_checksum(fields) and not has_valid_checksum(fields):
        raise ValueError("its checksum does not match")
    return value


def _construct(kind: type[Any], value: Any) -> Any:
    return kind(value)
