"""Conversion between the trust policies of roles and the trust form."""

import json

import pytest

from ops.console.pages.roles import require_principal, trust_from_form
from ops.console.store import ConsoleError
from ops.console.trust import TrustedPrincipal, parse_trust, trust_policy

PROVIDER = "arn:aws:iam::123456789012:oidc-provider/idp.example.com/realms/main"


@pytest.mark.parametrize(
    "trust",
    [
        TrustedPrincipal("account", "123456789012"),
        TrustedPrincipal("person", "arn:aws:iam::123456789012:user/ann"),
        TrustedPrincipal("provider", PROVIDER, "console"),
        TrustedPrincipal("provider", PROVIDER, "console", "sub", "4711"),
        TrustedPrincipal("provider", PROVIDER, "console", "groups", "storage"),
    ],
)
def test_trust_round_trips_through_its_policy(trust: TrustedPrincipal) -> None:
    assert parse_trust(trust_policy(trust)) == trust


def test_provider_is_trusted_for_one_audience_only() -> None:
    (statement,) = json.loads(trust_policy(TrustedPrincipal("provider", PROVIDER, "console")))[
        "Statement"
    ]
    assert statement["Condition"] == {
        "StringEquals": {"idp.example.com/realms/main:aud": "console"}
    }


@pytest.mark.parametrize(
    "text",
    [
        *("", "[]", "{}", '{"Statement": []}', '{"Statement": [{"Principal": "*"}]}'),
        '{"Statement": [{"Principal": {"AWS": ["a", "b"]}}]}',
        trust_policy(TrustedPrincipal("account", "1")).replace("Allow", "Deny"),
        trust_policy(TrustedPrincipal("provider", PROVIDER, "a", "b", "c")).replace(
            "ForAnyValue:", ""
        ),
    ],
)
def test_unsupported_trust_policy_is_not_converted_to_a_form(text: str) -> None:
    assert parse_trust(text) is None


@pytest.mark.parametrize(("claim", "value"), [("groups", ""), ("", "storage")])
def test_claim_without_value_or_value_without_claim_is_rejected(claim: str, value: str) -> None:
    form = {
        "trust": ["provider"],
        "program": [f"{PROVIDER} console"],
        "claim": [claim],
        "value": [value],
    }
    with pytest.raises(ConsoleError, match="leave both empty"):
        require_principal(trust_from_form(form))
    require_principal(trust_from_form({**form, "claim": [""], "value": [""]}))
    require_principal(trust_from_form({**form, "claim": ["groups"], "value": ["storage"]}))
