"""Parses and validates the form parameters of IAM and STS requests."""

import binascii
import re
from base64 import b64decode, urlsafe_b64encode
from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import parse_qsl

from gateway.domain.identity import iam
from gateway.domain.identity.iam import EntityKind, IamError, IamErrorCode
from gateway.domain.identity.iam_tags import (
    TAG_KEY_LENGTH_MAX,
    TAG_PATTERN,
    TAG_VALUE_LENGTH_MAX,
    TAGS_MAX,
    validate_tags,
)
from gateway.domain.tags import Tags

FIELDS_MAX: Final = 400
PAGE_ITEMS_MAX: Final = 1000
PAGE_ITEMS_DEFAULT: Final = 100
DOCUMENT_LENGTH_MAX: Final = 131_072
"""Maximum length of a policy as sent. The policy size quotas do not count whitespace."""
_NAME_LENGTH_MAX: Final = 128
"""Maximum length of a name to look up. The limit for new names may be lower."""
_MARKER_LENGTH_MAX: Final = 1024
_TAG_PARAMETER_PREFIX: Final = "Tags.member."
_POLICY_DOCUMENT_PATTERN: Final = re.compile(r"[\t\n\r\x20-\xff]+")


class IamForm:
    """The decoded parameters of an IAM or STS request. The methods raise ValidationError."""

    def __init__(self, fields: Mapping[str, str]) -> None:
        self._fields = fields

    def get(self, name: str) -> str | None:
        """Return a parameter without validating it, or None if it is absent."""
        return self._fields.get(name)

    def text(
        self,
        name: str,
        *,
        length_max: int,
        length_min: int = 1,
        pattern: re.Pattern[str] | None = None,
    ) -> str | None:
        """Validate and return an optional string parameter."""
        value = self._fields.get(name)
        if value is None:
            return None
        if len(value) > length_max:
            raise constraint_violation_error(
                name, value, f"have length less than or equal to {length_max}"
            )
        if len(value) < length_min:
            raise constraint_violation_error(
                name, value, f"have length greater than or equal to {length_min}"
            )
        if pattern is not None and pattern.fullmatch(value) is None:
            raise constraint_violation_error(
                name, value, f"satisfy regular expression pattern: {pattern.pattern}"
            )
        return value

    def required(
        self,
        name: str,
        *,
        length_max: int,
        length_min: int = 1,
        pattern: re.Pattern[str] | None = None,
    ) -> str:
        value = self.text(name, length_max=length_max, length_min=length_min, pattern=pattern)
        if value is None:
            raise missing_parameter_error(name)
        return value

    def name(self, kind: EntityKind) -> str:
        """Return the required UserName, GroupName, RoleName or PolicyName parameter."""
        pattern = iam.MINIO_NAME_PATTERN if kind is iam.GROUP else iam.NAME_PATTERN
        return self.required(f"{kind.title}Name", length_max=_NAME_LENGTH_MAX, pattern=pattern)

    def validated_new_name(self, kind: EntityKind, argument: str = "") -> str:
        """Return the name for a new or renamed entity, checked against its type's length limit."""
        return self.required(
            argument or f"{kind.title}Name",
            length_max=kind.name_length_max,
            pattern=iam.NAME_PATTERN,
        )

    def optional_name(self, kind: EntityKind) -> str | None:
        """Return the entity's name parameter, such as UserName, or None if it is absent."""
        argument = f"{kind.title}Name"
        return self.name(kind) if argument in self._fields else None

    def policy_name(self) -> str:
        """Return the required PolicyName parameter of an inline policy."""
        return self.required(
            "PolicyName", length_max=iam.POLICY_NAME_LENGTH_MAX, pattern=iam.NAME_PATTERN
        )

    def path(self, argument: str = "Path") -> str | None:
        """Validate and return a path parameter, or None if it is absent."""
        return self.text(argument, length_max=iam.PATH_LENGTH_MAX, pattern=iam.PATH_PATTERN)

    def path_prefix(self) -> str:
        """Return the PathPrefix parameter, which defaults to "/"."""
        prefix = self.text(
            "PathPrefix", length_max=iam.PATH_LENGTH_MAX, pattern=iam.PATH_PREFIX_PATTERN
        )
        return prefix or "/"

    def document(self, name: str) -> str:
        """Return a required parameter that holds a policy document."""
        return self.required(name, length_max=DOCUMENT_LENGTH_MAX, pattern=_POLICY_DOCUMENT_PATTERN)

    def choice(self, name: str, known: Sequence[str]) -> str | None:
        """Return an optional parameter whose value must be one of `known`."""
        value = self._fields.get(name)
        if value is not None and value not in known:
            raise constraint_violation_error(
                name, value, f"satisfy enum value set: [{', '.join(known)}]"
            )
        return value

    def flag(self, name: str) -> bool:
        """Return a boolean parameter, which defaults to false."""
        return self.choice(name, ("true", "false")) == "true"

    def number(self, name: str, lowest: int, highest: int) -> int | None:
        """Return an optional integer parameter, which must be within the inclusive bounds."""
        value = self._fields.get(name)
        if value is None:
            return None
        if re.fullmatch(r"[0-9]{1,9}", value) is None:
            raise IamError(IamErrorCode.VALIDATION, f"{name} must be an integer.")
        number = int(value)
        if number < lowest:
            raise constraint_violation_error(
                name, value, f"have value greater than or equal to {lowest}"
            )
        if number > highest:
            raise constraint_violation_error(
                name, value, f"have value less than or equal to {highest}"
            )
        return number

    def members(self, name: str, *, count_max: int, length_max: int) -> tuple[str, ...]:
        """Return the values of the list parameter `name`, in order and without duplicates."""
        values: list[str] = []
        for number in range(1, count_max + 2):
            value = self.text(f"{name}.member.{number}", length_max=length_max)
            if value is None:
                break
            if number > count_max:
                raise iam.limit_exceeded_error(name, count_max)
            values.append(value)
        return tuple(dict.fromkeys(values))

    def tags(self, kind: EntityKind) -> Tags:
        """Validate and return the Tags.member.N parameters as tags for this type of entity."""
        values: list[tuple[str, str]] = []
        for number in range(1, TAGS_MAX + 2):
            key = self.text(
                f"{_TAG_PARAMETER_PREFIX}{number}.Key",
                length_max=TAG_KEY_LENGTH_MAX,
                pattern=TAG_PATTERN,
            )
            if key is None:
                break
            if number > TAGS_MAX:
                raise iam.limit_exceeded_error(f"TagsPer{kind.title}", TAGS_MAX)
            value = self.text(
                f"{_TAG_PARAMETER_PREFIX}{number}.Value",
                length_max=TAG_VALUE_LENGTH_MAX,
                length_min=0,
                pattern=TAG_PATTERN,
            )
            values.append((key, value or ""))
        return validate_tags(kind, values)

    def raw_tags(self) -> Tags:
        """Return the Tags.member.N parameters without validating them."""
        keys = self._raw_members(_TAG_PARAMETER_PREFIX + "{}.Key")
        return tuple(
            (key, self._fields.get(f"{_TAG_PARAMETER_PREFIX}{number}.Value", ""))
            for number, key in enumerate(keys, 1)
        )

    def raw_removed_tag_keys(self) -> tuple[str, ...]:
        """Return the TagKeys.member.N parameters without validating them."""
        return tuple(self._raw_members("TagKeys.member.{}"))

    def _raw_members(self, name: str) -> list[str]:
        values: list[str] = []
        while (value := self._fields.get(name.format(len(values) + 1))) is not None:
            values.append(value)
        return values

    @property
    def has_tags(self) -> bool:
        return f"{_TAG_PARAMETER_PREFIX}1.Key" in self._fields

    def limit(self) -> int:
        """Return the page size from the MaxItems parameter."""
        return self.number("MaxItems", 1, PAGE_ITEMS_MAX) or PAGE_ITEMS_DEFAULT

    def name_prefix(self) -> str:
        """Return a listing's NamePrefix, an Ostraka extension, in lower case."""
        return (self.text("NamePrefix", length_max=128) or "").lower()

    def marker(self) -> str:
        """Decode the Marker parameter into the name after which the page starts, or ""."""
        value = self.text("Marker", length_max=_MARKER_LENGTH_MAX)
        if value is None:
            return ""
        try:
            return b64decode(value.encode("ascii"), b"-_", validate=True).decode()
        except ValueError, binascii.Error:
            raise IamError(IamErrorCode.VALIDATION, "Invalid Marker.") from None


def encode_marker(name: str) -> str:
    """Encode the last name of a page as the Marker for the next page."""
    return urlsafe_b64encode(name.encode()).decode()


def parse_form(body: bytes) -> IamForm:
    """Parse a URL-encoded request body. The first value of a repeated name wins.

    Raises ValidationError.
    """
    try:
        pairs = parse_qsl(
            body.decode("ascii"),
            keep_blank_values=True,
            encoding="utf-8",
            errors="strict",
            max_num_fields=FIELDS_MAX,
        )
    except ValueError:
        raise IamError(
            IamErrorCode.VALIDATION, "The request body is not a valid URL-encoded form."
        ) from None
    fields: dict[str, str] = {}
    for name, value in pairs:
        fields.setdefault(name, value)
    return IamForm(fields)


def missing_parameter_error(name: str) -> IamError:
    return IamError(
        IamErrorCode.VALIDATION,
        f"1 validation error detected: Value null at '{_lower_first(name)}' failed to satisfy "
        "constraint: Member must not be null",
    )


def constraint_violation_error(name: str, value: str, constraint: str) -> IamError:
    """Return AWS's ValidationError for a violated constraint. Long values are truncated."""
    truncated = value if len(value) <= 256 else value[:256] + "..."
    return IamError(
        IamErrorCode.VALIDATION,
        f"1 validation error detected: Value '{truncated}' at "
        f"'{_lower_first(name)}' failed to satisfy "
        f"constraint: Member must {constraint}",
    )


def _lower_first(name: str) -> str:
    return name[:1].lower() + name[1:]
