"""Principal and NotPrincipal: which callers a statement applies to.

Source: IAM User Guide, "AWS JSON policy elements: Principal".
"""

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Final

from gateway.domain.policy.access_request import PolicyCaller, root_arn
from gateway.domain.policy.errors import Fault, MalformedPolicy, Problem

INVALID_PRINCIPAL_MESSAGE: Final = "Invalid principal in policy"
_ACCOUNT_ID_PATTERN: Final = re.compile(r"[0-9]{12}")
_IAM_ARN: Final = re.compile(
    r"arn:aws[a-z-]*:(iam|sts)::([A-Za-z0-9_+=,.@-]*):"
    r"(root|(?:user|role|assumed-role|federated-user)/[^*?\s]{1,512})"
)
_MATCHABLE_ARN_PATTERN: Final = re.compile(
    r"arn:[^:]*:(?:iam::[^:]*:(?:root|(?:user|role)/.*)|sts::[^:]*:(?:assumed-role|federated-user)/.*)"
)
"""An ARN whose kind of principal belongs to its service. Any other matches nobody."""
_UNIQUE_ID: Final = re.compile(
    r"AIDA[A-Z0-9]{12,124}|AROA[A-Z0-9]{12,124}(?::[A-Za-z0-9_+=,.@-]{2,64})?"
)
_SERVICE_PATTERN: Final = re.compile(
    r"(?:[a-z0-9-]+\.)+(?:amazonaws\.com(?:\.cn)?|aws\.internal|amazon\.com)"
)
_PROVIDER_PATTERN: Final = re.compile(
    r"arn:aws[a-z-]*:iam::[0-9]{12}:(?:oidc|saml)-provider/\S+|(?:[a-z0-9-]+\.)+[a-z]+"
)
_EXAMPLES_BY_PRINCIPAL_TYPE: Final = {
    "AWS": ("arn:aws:iam::000000000000:user/NAME", "000000000000", "*"),
    "Federated": ("arn:aws:iam::000000000000:oidc-provider/HOST",),
    "Service": ("logging.s3.amazonaws.com",),
    "CanonicalUser": ("0123456789abcdef0123456789abcdef",),
}
"""Valid names for each type of principal."""
_OIDC_ARN_INFIX: Final = ":oidc-provider/"
_CANONICAL_ID_PATTERN: Final = re.compile(r"[0-9a-fA-F]{32,64}")


class PrincipalMatch(IntEnum):
    """How a statement matches a caller.

    ACCOUNT: through the caller's account. DIRECT: by name or by "*". SESSION: by naming this
    particular role session.
    """

    NONE = 0
    ACCOUNT = 1
    DIRECT = 2
    SESSION = 3


@dataclass(frozen=True, slots=True)
class Principals:
    """The principals of a statement. If `negated` (NotPrincipal), it covers everybody else.

    `services` never sign requests here: their writes are authorized when they are configured.
    """

    anybody: bool
    arns: frozenset[str]
    canonical_ids: frozenset[str]
    negated: bool = False
    federated: frozenset[str] = frozenset()
    services: frozenset[str] = frozenset()
    ids: frozenset[str] = frozenset()
    """Unique ids of users and roles. A session's id is followed by its name."""

    def with_unique_ids(self, ids: Mapping[str, str]) -> Principals:
        """Return a copy in which each ARN that `ids` maps is replaced by its unique id."""
        return replace(
            self,
            arns=self.arns - ids.keys(),
            ids=self.ids | {ids[arn] for arn in self.arns if arn in ids},
        )

    def outside_accounts(self, accounts: Collection[str]) -> set[str]:
        """Return the names that belong to none of these account IDs and canonical IDs."""
        arns = {arn for arn in self.arns if arn.split(":")[4] not in accounts}
        return arns | self.canonical_ids.difference(accounts)

    def match(self, caller: PolicyCaller) -> PrincipalMatch:
        """Return how these principals match the caller.

        An account in NotPrincipal excludes only its root user.
        """
        found = self._match(caller)
        if not self.negated:
            return found
        return PrincipalMatch.NONE if found >= PrincipalMatch.DIRECT else PrincipalMatch.DIRECT

    def _match(self, caller: PolicyCaller) -> PrincipalMatch:
        if caller.service:
            matches = self.anybody or caller.service in self.services
            return PrincipalMatch.DIRECT if matches else PrincipalMatch.NONE
        if caller.federated:
            # A trailing slash is ignored, and trust policies may give only the host.
            arn = caller.federated.rstrip("/")
            if not self.federated.isdisjoint((arn, arn.partition(_OIDC_ARN_INFIX)[2])):
                return PrincipalMatch.DIRECT
            # "*" in a Deny covers federated callers, but "*" in an Allow does not admit them.
            return PrincipalMatch.ACCOUNT if self.anybody else PrincipalMatch.NONE
        is_written = caller.written_arn is None
        if caller.role_arn and (
            caller.user_id in self.ids or (is_written and caller.arn in self.arns)
        ):
            return PrincipalMatch.SESSION
        if self.anybody:
            return PrincipalMatch.DIRECT
        if caller.is_anonymous:
            return PrincipalMatch.NONE
        if caller.user_id.partition(":")[0] in self.ids:
            return PrincipalMatch.DIRECT
        if (caller.role_arn or caller.arn if is_written else caller.written_arn) in self.arns:
            return PrincipalMatch.DIRECT
        if caller.canonical_id in self.canonical_ids:
            return PrincipalMatch.DIRECT if caller.is_root else PrincipalMatch.ACCOUNT
        return (
            PrincipalMatch.ACCOUNT
            if root_arn(caller.account_id) in self.arns
            else PrincipalMatch.NONE
        )


def read_principals(value: object, *, negated: bool) -> Principals:
    """Parse a Principal or NotPrincipal element. Raises MalformedPolicy."""
    if value == "*":
        return Principals(True, frozenset(), frozenset(), negated)
    if not isinstance(value, dict) or not value:
        raise MalformedPolicy(
            INVALID_PRINCIPAL_MESSAGE,
            fault=Fault(Problem.INVALID_PRINCIPAL, _principal_field_name(negated)),
        )
    anybody = False
    arns: set[str] = set()
    canonical: set[str] = set()
    federated: set[str] = set()
    services: set[str] = set()
    ids: set[str] = set()
    for kind, given in value.items():
        if kind not in _EXAMPLES_BY_PRINCIPAL_TYPE:
            fault = Fault(
                Problem.UNKNOWN_FIELD,
                _principal_field_name(negated),
                kind,
                _EXAMPLES_BY_PRINCIPAL_TYPE,
            )
            raise MalformedPolicy(INVALID_PRINCIPAL_MESSAGE, fault=fault)
        listed = given if isinstance(given, list) else [given]
        if not listed or not all(isinstance(each, str) for each in listed):
            fault = Fault(Problem.NOT_STRINGS, f"{_principal_field_name(negated)}.{kind}")
            raise MalformedPolicy(INVALID_PRINCIPAL_MESSAGE, fault=fault)
        for each in listed:
            if kind == "AWS" and each == "*":
                anybody = True
            elif kind == "AWS" and _UNIQUE_ID.fullmatch(each):
                ids.add(each)
            elif kind == "AWS" and _ACCOUNT_ID_PATTERN.fullmatch(each):
                arns.add(root_arn(each))
            elif kind == "AWS" and _IAM_ARN.fullmatch(each):
                arns.add(each)
            elif kind == "CanonicalUser" and _CANONICAL_ID_PATTERN.fullmatch(each):
                canonical.add(each.lower())
            elif kind == "Federated" and each:
                federated.add(each.rstrip("/"))
            elif kind == "Service" and each:
                services.add(each)
            else:
                raise _invalid_name_error(kind, each, negated)
    return Principals(
        anybody,
        frozenset(arns),
        frozenset(canonical),
        negated,
        frozenset(federated),
        frozenset(services),
        frozenset(ids),
    )


def reject_malformed_principals(principals: Principals) -> None:
    """Raise MalformedPolicy if an ARN or the name of a service or identity provider is malformed.

    Use this only on new policies. Stored policies must keep their meaning.
    """
    for kind, names, pattern in (
        ("AWS", principals.arns, _MATCHABLE_ARN_PATTERN),
        ("Service", principals.services, _SERVICE_PATTERN),
        ("Federated", principals.federated, _PROVIDER_PATTERN),
    ):
        for name in sorted(names):
            if pattern.fullmatch(name) is None:
                raise _invalid_name_error(kind, name, principals.negated)


def _principal_field_name(negated: bool) -> str:
    return "NotPrincipal" if negated else "Principal"


def _invalid_name_error(kind: str, name: str, negated: bool) -> MalformedPolicy:
    field = f"{_principal_field_name(negated)}.{kind}"
    fault = Fault(Problem.INVALID_PRINCIPAL_NAME, field, name, _EXAMPLES_BY_PRINCIPAL_TYPE[kind])
    return MalformedPolicy(INVALID_PRINCIPAL_MESSAGE, fault=fault)
