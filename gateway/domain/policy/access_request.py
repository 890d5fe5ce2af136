"""An access request as policies see it: caller, action, resource and condition keys."""

from collections.abc import Sequence
from typing import Protocol

import msgspec


class PolicyCaller(msgspec.Struct, frozen=True):
    """The sender of a request, as policies see it.

    An account's root has the `arn` "arn:aws:iam::<account>:root", and an anonymous caller has no
    account. `role_arn` is a session's role; policies may name the session or the role. `federated`
    is the provider of a caller that has only a web identity token. `service` is a service that
    writes on its own behalf.
    """

    account_id: str
    arn: str
    canonical_id: str = ""
    user_id: str = ""
    role_arn: str = ""
    federated: str = ""
    service: str = ""
    written_arn: str | None = None
    """The ARN under which old policies, saved without unique ids, refer to this user or role. None
    means its current ARN, and "" means that it is newer than all such policies.
    """

    @property
    def is_anonymous(self) -> bool:
        return not self.account_id

    @property
    def is_root(self) -> bool:
        return self.arn.endswith(":root")


def root_arn(account_id: str) -> str:
    return f"arn:aws:iam::{account_id}:root"


ANONYMOUS_CALLER = PolicyCaller("", "")
"""The caller of unsigned requests."""


class ConditionKeySource(Protocol):
    """Supplies the values of a request's condition keys."""

    def values(self, key: str) -> Sequence[str] | None:
        """Return the values of a condition key, or None if the request does not have it.

        `key` is in lower case, except for the part after "/".
        """
        ...


class AccessRequest(msgspec.Struct, frozen=True):
    """A request to authorize. `action` has the form "s3:GetObject", and `resource` is an ARN."""

    caller: PolicyCaller
    action: str
    resource: str
    condition_keys: ConditionKeySource

    def variable(self, name: str) -> str | None:
        """Return the value of a policy variable, or None unless its key has exactly one value."""
        found = self.condition_keys.values(name)
        return found[0] if found is not None and len(found) == 1 else None
