"""Converts between role trust policies and the form that edits their common cases."""

import json
from typing import Any, Final, NamedTuple

_OIDC_ARN_INFIX: Final = ":oidc-provider/"


class TrustedPrincipal(NamedTuple):
    """Describes who may assume a role.

    If `kind` is "account", `principal` is the ID of an account whose users may do so. If it is
    "person", `principal` is the ARN of a user or role. If it is "provider", `principal` is the ARN
    of an OpenID Connect provider and `client` its client ID, and an optional `claim` in the token
    must match `value`.
    """

    kind: str
    principal: str
    client: str = ""
    claim: str = ""
    value: str = ""


def trust_policy(trust: TrustedPrincipal) -> str:
    """Build the JSON trust policy that lets the given principal assume a role."""
    statement: dict[str, Any] = {"Effect": "Allow"}
    if trust.kind == "provider":
        name = trust.principal.partition(_OIDC_ARN_INFIX)[2]
        equals = {f"{name}:aud": trust.client}
        statement |= {
            "Principal": {"Federated": trust.principal},
            "Action": "sts:AssumeRoleWithWebIdentity",
            "Condition": {"StringEquals": equals},
        }
        if trust.claim == "sub":
            equals[f"{name}:sub"] = trust.value
        elif trust.claim:  # Claims such as groups are often lists.
            condition = {f"{name}:{trust.claim}": trust.value}
            statement["Condition"]["ForAnyValue:StringEquals"] = condition
    else:
        arn = f"arn:aws:iam::{trust.principal}:root" if trust.kind == "account" else trust.principal
        statement |= {"Principal": {"AWS": arn}, "Action": "sts:AssumeRole"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]}, indent=2)


def parse_trust(text: str) -> TrustedPrincipal | None:
    """Parse a trust policy. Return None if the trust form cannot represent it exactly."""
    try:
        document = json.loads(text)
        trust = _infer_trust(document["Statement"][0])
    except ValueError, LookupError, TypeError, AttributeError:
        return None
    return trust if json.loads(trust_policy(trust)) == document else None


def _infer_trust(statement: dict[str, Any]) -> TrustedPrincipal:
    principal = statement["Principal"]
    if "Federated" not in principal:
        arn = str(principal["AWS"])
        is_account = arn.endswith(":root")
        return (
            TrustedPrincipal("account", arn.split(":")[4])
            if is_account
            else TrustedPrincipal("person", arn)
        )
    arn = str(principal["Federated"])
    name = arn.partition(_OIDC_ARN_INFIX)[2]
    conditions = statement["Condition"]
    claims = {**conditions["StringEquals"], **conditions.get("ForAnyValue:StringEquals", {})}
    client = claims.pop(f"{name}:aud")
    claim, value = next(iter(claims.items()), ("", ""))
    return TrustedPrincipal("provider", arn, client, claim.removeprefix(f"{name}:"), value)
