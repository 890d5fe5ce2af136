"""Extracts the names that the audit log records from an admin request. Secrets are left out."""

import json
import re
from typing import Any, Final

from gateway.domain.identity.access_keys import ACCESS_KEY_PATTERN
from gateway.http.audit_log import format_action_identities

_CREDENTIAL_PATTERN: Final = re.compile(f"Credential=({ACCESS_KEY_PATTERN.pattern})/")
_AUDITED_FIELDS: Final = (
    "account",
    "action",
    "name",
    "key_id",
    "bucket",
    "recovery_speed",
    "rule",
    "format",
)
_BUCKET_HISTORY_FIELDS: Final = (
    "keep_seconds",
    "time_us",
    "snapshot",
    "prefix",
    "key",
    "into",
    "by",
    "with_settings",
)
_COMPRESSION_FIELDS: Final = ("compression", "default_compression")
_DEFAULT_HISTORY_FIELDS: Final = (
    "default_keep_seconds",
    "history_max_bytes",
    "history_max_changes",
)
_ACCESS_FIELDS: Final = ("rights", "issuer", "client_id", "active", "with_created")
_RATE_LIMIT_FIELDS: Final = ("requests_per_second", "bytes_per_second")


def claimed_access_key(authorization: str) -> str:
    """Return the access key in an Authorization header, without verifying the signature."""
    match = _CREDENTIAL_PATTERN.search(authorization)
    return match[1] if match else ""


def format_audited_entities(body: bytes) -> str:
    """Return the entities that a JSON request body names, as `field=value` pairs."""
    try:
        document: Any = json.loads(body) if body else {}
    except ValueError, RecursionError:
        return ""
    if not isinstance(document, dict):
        return ""
    names = [
        f"{name}={document[name]}"
        for name in _AUDITED_FIELDS
        if isinstance(document.get(name), str)
    ]
    names += (
        f"{name}={value}"
        for name in (
            *_BUCKET_HISTORY_FIELDS,
            *_DEFAULT_HISTORY_FIELDS,
            *_COMPRESSION_FIELDS,
            *_RATE_LIMIT_FIELDS,
            *_ACCESS_FIELDS,
            "minio_compatibility",
        )
        if isinstance(value := document.get(name), str | int) and value != ""
    )
    parameters = document.get("parameters")
    if isinstance(parameters, dict) and (subject := format_action_identities(parameters)):
        names.append(subject)
    return " ".join(names)
