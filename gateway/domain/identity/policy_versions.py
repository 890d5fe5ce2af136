"""Versions of a managed policy: at most five, one of them the default; numbers are never reused.

Source: IAM User Guide, "Versioning IAM policies"; IAM API Reference, CreatePolicyVersion and
DeletePolicyVersion.
"""

import re
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from gateway.domain.identity.iam import IamError, IamErrorCode

VERSIONS_MAX: Final = 5
VERSION_ID_PATTERN: Final = re.compile(r"v[1-9][0-9]*(\.[A-Za-z0-9-]*)?")
"""The version ids that requests may use. Ids that the store assigns never contain a dot."""
_VERSION_NUMBER_PATTERN: Final = re.compile(r"v([1-9][0-9]{0,17})")


class PolicyVersion(NamedTuple):
    """One version of a managed policy. `document` is compressed."""

    number: int
    created_ms: int
    document: bytes

    @property
    def version_id(self) -> str:
        """The version's id as clients see it, such as "v2"."""
        return f"v{self.number}"


def parse_version_number(version_id: str) -> int:
    """Return the number in a policy version id, or 0 (which no version has) if it is malformed."""
    found = _VERSION_NUMBER_PATTERN.fullmatch(version_id)
    return 0 if found is None else int(found[1])


@dataclass(frozen=True, slots=True)
class PolicyVersions:
    """All versions of a managed policy. `highest_number` is the highest number ever assigned."""

    default: PolicyVersion
    others: tuple[PolicyVersion, ...] = ()
    highest_number: int = 1

    @property
    def newest_first(self) -> tuple[PolicyVersion, ...]:
        return tuple(sorted((self.default, *self.others), reverse=True))

    def find(self, number: int) -> PolicyVersion | None:
        return next((each for each in self.newest_first if each.number == number), None)

    def with_new_version(self, document: bytes, now_ms: int, *, as_default: bool) -> PolicyVersions:
        """Return a copy with a new, next-numbered version. Raises IamError (LimitExceeded)."""
        if 1 + len(self.others) >= VERSIONS_MAX:
            raise IamError(
                IamErrorCode.LIMIT_EXCEEDED,
                f"A managed policy can have up to {VERSIONS_MAX} versions. Before you create a new "
                "version, you must delete an existing version.",
            )
        new = PolicyVersion(self.highest_number + 1, now_ms, document)
        if as_default:
            return PolicyVersions(new, (*self.others, self.default), new.number)
        return replace(self, others=(*self.others, new), highest_number=new.number)

    def with_default(self, chosen: PolicyVersion) -> PolicyVersions:
        if chosen == self.default:
            return self
        left = tuple(each for each in self.others if each != chosen)
        return replace(self, default=chosen, others=(*left, self.default))

    def without(self, version: PolicyVersion) -> PolicyVersions:
        """Return a copy without `version`. Raises IamError if it is the default version."""
        if version == self.default:
            raise IamError(
                IamErrorCode.DELETE_CONFLICT, "Cannot delete the default version of a policy."
            )
        return replace(self, others=tuple(each for each in self.others if each != version))
