"""Parses POST policies and checks upload forms against them, without I/O or a clock.

Source: S3 API Reference, "Browser-Based Uploads Using POST", "POST Policy".
"""

import json
import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from gateway.s3.checksums import ALGORITHM_BY_HEADER, decode_base64
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.headers import parse_digits, parse_iso8601

BUCKET_FIELD: Final = "bucket"
_IGNORED_PREFIX: Final = "x-ignore-"
_EXEMPT_FIELDS: Final = frozenset(
    {"awsaccesskeyid", "file", "policy", "signature", "x-amz-signature", *ALGORITHM_BY_HEADER}
)
"""Form fields that need no policy condition.

These are the signature, the fields it cannot cover, and the file's checksums. The signer does not
know the checksums, and they can only make an upload fail.
"""
_SIZE_DIGITS_MAX: Final = 15


class PostCondition(NamedTuple):
    """A POST policy condition: the lowercase `field` must equal `value` or start with it."""

    prefix: bool
    field: str
    value: str
    text: str
    """The condition as written in the policy, for error messages."""

    def matches(self, value: str) -> bool:
        """Return whether a field's value satisfies the condition. A missing field counts as empty.

        For a comma-separated list of content types, every entry must have the prefix.
        """
        if not self.prefix:
            return value == self.value
        if self.field == "content-type":
            return all(part.strip().startswith(self.value) for part in value.split(","))
        return value.startswith(self.value)


class PostPolicy(NamedTuple):
    """A parsed POST policy. `size_range` is inclusive and in bytes, or None for S3's own limits."""

    expires_ms: int
    conditions: tuple[PostCondition, ...]
    size_range: tuple[int, int] | None

    def check(self, fields: Mapping[str, str], now_ms: int) -> None:
        """Raise AccessDenied if the policy has expired or the form does not satisfy it.

        Every condition must hold, and every field must be covered by a condition. `fields` is keyed
        by lowercase name and includes the bucket from the URL.
        """
        if now_ms >= self.expires_ms:
            raise _policy_denied("Policy expired.")
        for condition in self.conditions:
            if not condition.matches(fields.get(condition.field, "")):
                raise _condition_failed(condition.text)
        covered_fields = {condition.field for condition in self.conditions}
        extra = [
            name
            for name in fields
            if name not in covered_fields
            and name not in _EXEMPT_FIELDS
            and not name.startswith(_IGNORED_PREFIX)
        ]
        if extra:
            raise _policy_denied(f"Extra input fields: {', '.join(extra)}")


def parse_policy(encoded: str) -> PostPolicy:
    """Parse a form's `policy` field, which is base64-encoded JSON. Raises InvalidPolicyDocument."""
    raw = decode_base64(encoded) if encoded.isascii() else None
    if not raw:
        raise _invalid_policy("invalid Base64 encoding.")
    try:
        document = json.loads(
            _to_standard_json(raw.decode("utf-8")), object_pairs_hook=_reject_duplicate_keys
        )
    except ValueError, RecursionError:
        raise _invalid_policy("Invalid JSON.") from None
    if not isinstance(document, dict):
        raise _invalid_policy("Invalid JSON.")
    for name in document:
        if name not in ("expiration", "conditions"):  # the names are case-sensitive
            raise _invalid_policy(f"Unexpected: '{name}'")
    return PostPolicy(_parse_expiration(document), *_parse_conditions(document))


_JSON_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)


def _to_standard_json(text: str) -> str:
    r"""Replace the escapes `\$` and `\v`, which POST policies allow and JSON does not."""

    def replace(match: re.Match[str]) -> str:
        return {"$": "$", "v": r"\u000b"}.get(match[1], match[0])

    return _JSON_ESCAPE.sub(replace, text)


def _reject_duplicate_keys(pairs: list[tuple[str, object]]) -> dict[str, object]:
    members = dict(pairs)
    if len(members) < len(pairs):
        raise ValueError("duplicate key")
    return members


def _parse_expiration(document: Mapping[str, object]) -> int:
    text = document.get("expiration")
    if text is None:
        raise _invalid_policy("Policy missing expiration.")
    # Accept only the full ISO 8601 form, since lenient parsing could extend the policy's lifetime.
    expires_ms = parse_iso8601(text) if isinstance(text, str) and _ISO8601.fullmatch(text) else None
    if expires_ms is None:
        raise _invalid_policy(f"Invalid 'expiration' value: '{text}'")
    return expires_ms


_ISO8601: Final = re.compile(
    r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d{1,6})?(?:Z|[+-]\d\d:\d\d)", re.ASCII
)


def _parse_conditions(
    document: Mapping[str, object],
) -> tuple[tuple[PostCondition, ...], tuple[int, int] | None]:
    items = document.get("conditions")
    if items is None:
        raise _invalid_policy("Policy missing conditions.")
    if not isinstance(items, list):
        raise _invalid_policy("Invalid 'conditions' value: must be a List.")
    conditions: list[PostCondition] = []
    size_range: tuple[int, int] | None = None
    for item in items:
        if isinstance(item, dict):
            conditions.append(_parse_object_condition(item))
        elif not isinstance(item, list):
            raise _invalid_policy("Invalid condition test: must be a List or Object.")
        elif not item or not isinstance(item[0], str):
            raise _invalid_policy("Invalid Condition: missing operation identifier.")
        elif item[0].lower() == "content-length-range":
            minimum, maximum = _parse_size_range(item)
            # If there are several ranges, all of them apply.
            size_range = (
                (minimum, maximum)
                if size_range is None
                else (max(size_range[0], minimum), min(size_range[1], maximum))
            )
        else:
            conditions.append(_parse_list_condition(item))
    return tuple(conditions), size_range


def _parse_object_condition(item: dict[str, object]) -> PostCondition:
    if len(item) != 1:
        raise _invalid_policy(
            "Invalid Simple-Condition: Simple-Conditions must have exactly one property specified."
        )
    ((name, value),) = item.items()
    if not isinstance(value, str):
        raise _invalid_policy("Invalid Simple-Condition: value must be a string.")
    return PostCondition(False, name.lower(), value, json.dumps(["eq", f"${name}", value]))


def _parse_list_condition(item: list[object]) -> PostCondition:
    operator = str(item[0]).lower()
    if operator not in ("eq", "starts-with"):
        raise _invalid_policy(f"Invalid Condition: unknown operation '{item[0]}'.")
    if len(item) != 3:
        raise _invalid_policy(f"Invalid {operator}: wrong number of arguments.")
    name, value = item[1], item[2]
    if not isinstance(name, str) or not isinstance(value, str):
        raise _invalid_policy(f"Invalid {operator}: field and value must be strings.")
    if name[:1] != "$":  # not a field reference, which S3 treats as a failed condition
        raise _condition_failed(json.dumps(item))
    return PostCondition(operator == "starts-with", name[1:].lower(), value, json.dumps(item))


def _parse_size_range(item: list[object]) -> tuple[int, int]:
    if len(item) != 3:
        raise _invalid_policy("Invalid content-length-range: wrong number of arguments.")
    if any(
        isinstance(each, str) and parse_digits(each, _SIZE_DIGITS_MAX) is None for each in item[1:]
    ):
        raise _condition_failed(json.dumps(item))  # S3 treats this as a failed condition
    return _parse_size(item[1]), _parse_size(item[2])


def _parse_size(value: object) -> int:
    """Parse a size, which a policy may give as a number or as a string of digits."""
    if isinstance(value, int) and not isinstance(value, bool):
        value = str(value)
    size_bytes = parse_digits(value, _SIZE_DIGITS_MAX) if isinstance(value, str) else None
    if size_bytes is None:
        raise _invalid_policy(f"Invalid content-length-range: '{value}' is not a valid size.")
    return size_bytes


def _invalid_policy(reason: str) -> S3Error:
    return S3Error(ErrorCode.INVALID_POLICY_DOCUMENT, f"Invalid Policy: {reason}")


def _condition_failed(condition: str) -> S3Error:
    return _policy_denied(f"Policy Condition failed: {condition}")


def _policy_denied(reason: str) -> S3Error:
    return S3Error(ErrorCode.ACCESS_DENIED, f"Invalid according to Policy: {reason}")
