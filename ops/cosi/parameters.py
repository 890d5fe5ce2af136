"""Parses the parameters of a BucketClass and of a BucketAccessClass."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from grpc import StatusCode

from ops.config.quantities import parse_size
from ops.cosi.errors import CosiError, invalid_argument

BUCKET_PARAMETERS: Final = (
    "versioning",
    "objectLock",
    "retentionMode",
    "retentionDays",
    "quota",
    "deleteObjects",
)
_RETENTION_DAYS_MAX: Final = 36_500
_QUOTA_BYTES_MAX: Final = 2**63 - 1


@dataclass(frozen=True, slots=True)
class BucketParameters:
    """The parameters of a BucketClass. An empty or zero value means that a setting is off."""

    versioning: bool
    object_lock: bool
    retention_mode: str
    retention_days: int
    quota_bytes: int
    delete_objects: bool

    def describe_settings(self) -> str:
        """Encode the settings as a bucket tag value, which is equal for equivalent parameters."""
        settings = {
            "versioning": self.versioning,
            "objectLock": self.object_lock,
            "retentionMode": self.retention_mode,
            "retentionDays": self.retention_days,
            "quota": self.quota_bytes,
        }
        words = [f"{name}={value}" for name, value in settings.items() if value]
        return " ".join(words) or "defaults"


def parse_bucket_parameters(parameters: Mapping[str, str]) -> BucketParameters:
    """Parse the parameters of a BucketClass. Raises CosiError."""
    _reject_unknown(parameters, BUCKET_PARAMETERS, "BucketClass")
    object_lock = _parse_flag(parameters, "objectLock")
    versioning = _parse_flag(parameters, "versioning", default=object_lock)
    if object_lock and not versioning:
        raise invalid_argument("objectLock requires versioning. Remove the parameter versioning.")
    mode = _parse_choice(parameters, "retentionMode", ("GOVERNANCE", "COMPLIANCE"))
    days = _parse_retention_days(parameters.get("retentionDays"))
    if (mode or days) and not (mode and days and object_lock):
        raise invalid_argument(
            'A default retention requires retentionMode, retentionDays and objectLock: "true".'
        )
    quota_bytes = _parse_quota(parameters.get("quota"))
    delete_objects = _parse_flag(parameters, "deleteObjects")
    return BucketParameters(versioning, object_lock, mode, days, quota_bytes, delete_objects)


def is_read_only(parameters: Mapping[str, str]) -> bool:
    """Return whether a BucketAccessClass's parameters forbid writes. Raises CosiError."""
    _reject_unknown(parameters, ("accessMode",), "BucketAccessClass")
    return _parse_choice(parameters, "accessMode", ("ReadWrite", "ReadOnly")) == "ReadOnly"


def _reject_unknown(parameters: Mapping[str, str], known: Sequence[str], kind: str) -> None:
    if unknown := sorted(set(parameters) - set(known)):
        raise invalid_argument(
            f"The {kind} parameter {unknown[0]!r:.80} is unknown. Use only: {', '.join(known)}."
        )


def _parse_choice(parameters: Mapping[str, str], name: str, choices: Sequence[str]) -> str:
    """Return a parameter that must be one of `choices`, or "" if it is absent."""
    value = parameters.get(name)
    if value is not None and value not in choices:
        raise invalid_argument(f"{name} must be {' or '.join(choices)}, not {value!r:.80}.")
    return value or ""


def _parse_flag(parameters: Mapping[str, str], name: str, *, default: bool = False) -> bool:
    value = _parse_choice(parameters, name, ("true", "false"))
    return value == "true" if value else default


def _parse_retention_days(text: str | None) -> int:
    if text is None:
        return 0
    if not re.fullmatch(r"-?[0-9]{1,20}", text):
        raise invalid_argument(f"retentionDays must be a whole number, not {text!r:.80}.")
    return _require_range("retentionDays", int(text), _RETENTION_DAYS_MAX, "days")


def _parse_quota(text: str | None) -> int:
    if text is None:
        return 0
    try:
        size_bytes = parse_size(text)
    except ValueError:
        raise invalid_argument(f"quota must be a size like 10Gi, not {text!r:.80}.") from None
    return _require_range("quota", size_bytes, _QUOTA_BYTES_MAX, "bytes")


def _require_range(name: str, value: int, value_max: int, unit: str) -> int:
    if not 1 <= value <= value_max:
        raise CosiError(StatusCode.OUT_OF_RANGE, f"{name} must be from 1 to {value_max} {unit}.")
    return value
