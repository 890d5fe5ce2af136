"""The decoded form of a MinIO admin API request."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qsl

from gateway.domain.identity.iam import IamError, IamErrorCode
from placement.runtime.user_text import is_nested_too_deeply


@dataclass(frozen=True, slots=True)
class MinioAdminRequest:
    """A MinIO admin API request. `body` is decrypted, and `now` is the time in ISO 8601 format."""

    query: Mapping[str, str]
    body: bytes
    now: str
    raw_query: bytes = b""

    def values(self, name: str) -> list[str]:
        """Return all values of a query parameter that may be repeated."""
        return [value for key, value in parse_qsl(self.raw_query.decode("latin-1")) if key == name]

    def required_parameter(self, name: str) -> str:
        """Return a required query parameter. Raises InvalidInput if it is missing or empty."""
        value = self.query.get(name)
        if not value:
            raise invalid_input(f"The request has no {name} parameter.")
        return value

    def document(self) -> dict[str, Any]:
        """Parse the body as a JSON object. Raises InvalidInput."""
        try:
            parsed = json.loads(self.body)
        except ValueError, RecursionError:
            parsed = None
        if not isinstance(parsed, dict):
            raise invalid_input("The request body must be a JSON object.")
        require_shallow(parsed)
        return parsed


def require_shallow(document: object) -> None:
    """Raise InvalidInput if parsed JSON is nested too deeply to be processed."""
    if is_nested_too_deeply(document):
        raise invalid_input("The request body is nested too deeply.")


def optional_text(body: Mapping[str, Any], name: str) -> str:
    """Return a string field of a request body, or "" if it is absent. Raises InvalidInput."""
    value = body.get(name)
    if value is None:
        return ""
    if not isinstance(value, str) or value.encode(errors="replace").decode() != value:
        raise invalid_input(f"The field {name} must be a string.")
    return value


def parse_status(status: object) -> bool:
    """Return whether the status of a user or group is "enabled". Raises InvalidInput."""
    if status not in ("enabled", "disabled"):
        raise invalid_input("The status must be enabled or disabled.")
    return status == "enabled"


def invalid_input(message: str, subject: str = "") -> IamError:
    return IamError(IamErrorCode.INVALID_INPUT, message, subject)
