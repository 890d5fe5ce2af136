"""The decoded form of a MinIO admin API request."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from gateway.domain.identity.iam import IamError, IamErrorCode


@dataclass(frozen=True, slots=True)
class MinioAdminRequest:
    """A MinIO admin API request. `body` is decrypted, and `now` is the time in ISO 8601 format."""

    query: Mapping[str, str]
    body: bytes
    now: str

    def required_parameter(self, name: str) -> str:
        """Return a required query parameter. Raises InvalidInput if it is missing or empty."""
        value = self.query.get(name)
        if not value:
            raise IamError(IamErrorCode.INVALID_INPUT, f"The request has no {name} parameter.")
        return value

    def document(self) -> dict[str, Any]:
        """Parse the body as a JSON object. Raises InvalidInput."""
        try:
            parsed = json.loads(self.body)
        except (ValueError, RecursionError):
            parsed = None
        if not isinstance(parsed, dict):
            raise IamError(IamErrorCode.INVALID_INPUT, "The request body must be a JSON object.")
        return parsed
