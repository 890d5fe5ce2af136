"""A request of MinIO's admin API as its handlers see it."""

import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from gateway.domain.identity.iam import IamError, IamErrorCode


@dataclass(frozen=True, slots=True)
class AdminRequest:
    """`body` is plain, however it came; `now` is an ISO 8601 date."""

    query: Mapping[str, str]
    body: bytes
    now: str

    def argument(self, name: str) -> str:
        """One that must be there. Raises IamError."""
        value = self.query.get(name)
        if not value:
            raise IamError(IamErrorCode.INVALID_INPUT, f"The request has no argument {name}.")
        return value

    def document(self) -> dict[str, Any]:
        """The body as a JSON object. Raises IamError."""
        try:
            told = json.loads(self.body)
        except (ValueError, RecursionError):
            told = None
        if not isinstance(told, dict):
            raise IamError(IamErrorCode.INVALID_INPUT, "The body is no JSON object.")
        return told
