"""Converts between role trust policies and the form that edits their common cases."""

import json
from typing import Any, Final, NamedTuple

_PROVIDER: Final = ":oidc-provider/"


class Trust(NamedTuple):
    """Describes who may assume a role.

    If `kind` is "account", `who` is the ID of an account whose users may do so. If it is "person",
    `who` is the ARN of a user or role. If it is "provider", `who` is the ARN of an OpenID Connect
    provider and `client` its client ID, and an optional `claim` in the token must match `value`.
    """

    kind: str
    who: str
    client: str = ""
    claim: str = ""
    value: str = ""


def trust_policy(trust: Trust) -> str:
    """Build the JSON trust policy that lets the given principal assume a role."""
    statement: dict[str, Any] = {"Effect": "Allow"}
    if trust.kind == "provider":
        name = trust.who.partition(_PROVIDER)[2]
        equal = {f"{name}:aud": trust.client}
        statement |= {
            "Principal": {"Federated": trust.who},
            "Action": "sts:AssumeRoleWithWebIdentity",
            "Condition": {"StringEquals": equal},
        }
        if trust.claim == "sub":
            equal[f"{name}:sub"] = trust.value
        elif trust.claim:  # Claims such as groups are often lists.
            wanted = {f"{name}:{trust.claim}": trust.value}
            statement["Condition"]["ForAnyValue:StringEquals"] = wanted
    else:
        arn = f"arn:aws:iam::{trust.who}:root" if trust.kind == "account" else trust.who
        statement |= {"Principal": {"AWS": arn}, "Action": "sts:AssumeRole"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]}, indent=2)


def trust_in(text: str) -> Trust | None:
    """Parse a trust policy. Return None if the trust form cannot represent it exactly."""
    try:
        document = json.loads(text)
        found = _guess(document["Statement"][0])
    except (ValueError, LookupError, TypeError, AttributeError):
        return None
    return found if json.loads(trust_policy(found)) == document else None


def _guess(statement: dict[str, Any]) -> Trust:
    principal = statement["Principal"]
    if "Federated" not in principal:
        arn = str(principal["AWS"])
        is_account = arn.endswith(":root")
        return Trust("account", arn.split(":")[4]) if is_account else Trust("person", arn)
    arn = str(principal["Federated"])
    name = arn.partition(_PROVIDER)[2]
    conditions = statement["Condition"]
    asked = {**conditions["StringEquals"], **conditions.get("ForAnyValue:StringEquals", {})}
    client = asked.pop(f"{name}:aud")
    claim, value = next(iter(asked.items()), ("", ""))
    return Trust("provider", arn, client, claim.removeprefix(f"{name}:"), value)
