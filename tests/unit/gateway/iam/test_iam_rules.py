"""IAM rules: assuming roles, sessions, parameters and policies."""

import contextlib
import json
from collections.abc import Sequence
from typing import Any
from urllib.parse import urlencode

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gateway.domain.access import (
    BucketAccessRules,
    is_allowed_by_identity,
    is_caller_trusted_directly,
    is_denied,
    is_permitted,
    may_assume_role,
)
from gateway.domain.identity import iam
from gateway.domain.identity.iam import USER, IamError, IamErrorCode
from gateway.domain.identity.managed_policies import BUILT_IN_POLICIES, managed_policy
from gateway.domain.policy.access_request import AccessRequest, PolicyCaller
from gateway.domain.policy.document import Policy
from gateway.iam.registry import ACTIONS
from gateway.iam.request_form import IamForm, encode_marker, parse_form
from gateway.iam.responses import EntryMap, error_response, success_response

OWN_ACCOUNT, OTHER_ACCOUNT = "111111111111", "222222222222"
ROLE = f"arn:aws:iam::{OWN_ACCOUNT}:role/r"
ROOT, USER_ARN = f"arn:aws:iam::{OWN_ACCOUNT}:root", f"arn:aws:iam::{OWN_ACCOUNT}:user/u"
OTHER_USER = f"arn:aws:iam::{OTHER_ACCOUNT}:user/u"


class NoConditionKeys:
    def values(self, key: str) -> Sequence[str] | None:
        return None


def access_request(
    caller: PolicyCaller, action: str = "sts:AssumeRole", resource: str = ROLE
) -> AccessRequest:
    return AccessRequest(caller, action, resource, NoConditionKeys())


def identity(effect: str, action: str = "*") -> Policy:
    statement = {"Effect": effect, "Action": action, "Resource": "*"}
    return iam.parse_identity_policy(
        json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    )


def trust(effect: str, *principals: str) -> Policy:
    statement = {
        "Effect": effect,
        "Principal": {"AWS": list(principals)},
        "Action": "sts:AssumeRole",
    }
    return iam.parse_trust_policy(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))


@pytest.mark.parametrize(
    ("arn", "trusted", "own", "expected"),
    [
        (USER_ARN, trust("Allow", USER_ARN), (), True),
        (USER_ARN, trust("Allow", "*"), (), True),
        (USER_ARN, trust("Allow", ROOT), (), False),
        (USER_ARN, trust("Allow", OWN_ACCOUNT), (identity("Allow"),), True),
        (USER_ARN, trust("Allow", USER_ARN), (identity("Deny"),), False),
        (USER_ARN, trust("Deny", USER_ARN), (identity("Allow"),), False),
        (USER_ARN, trust("Allow", OTHER_USER), (identity("Allow"),), False),
        (ROOT, trust("Allow", ROOT), (), True),
        (ROOT, trust("Allow", USER_ARN), (), False),
        (OTHER_USER, trust("Allow", OTHER_USER), (), False),
        (OTHER_USER, trust("Allow", OTHER_USER), (identity("Allow", "s3:*"),), False),
        (OTHER_USER, trust("Allow", OTHER_USER), (identity("Allow", "sts:*"),), True),
        (OTHER_USER, trust("Allow", OTHER_ACCOUNT), (identity("Allow"),), True),
        (f"arn:aws:iam::{OTHER_ACCOUNT}:root", trust("Allow", OTHER_ACCOUNT), (), True),
    ],
)
def test_assuming_a_role_needs_trust_and_identity_policies_to_agree(
    arn: str, trusted: Policy, own: tuple[Policy, ...], expected: bool
) -> None:
    caller = PolicyCaller(arn.split(":")[4], arn)
    assert may_assume_role(access_request(caller), trusted, OWN_ACCOUNT, own) is expected


def test_session_policy_limits_every_grant() -> None:
    arn = iam.session_arn(OWN_ACCOUNT, "r", "s")
    caller = PolicyCaller(OWN_ACCOUNT, arn, role_arn=ROLE)
    request = access_request(caller, "s3:GetObject", "arn:aws:s3:::b/k")
    rules, all_of_it = BucketAccessRules(OWN_ACCOUNT), (identity("Allow"),)
    assert is_permitted(request, rules, None, all_of_it)
    assert is_permitted(request, rules, None, all_of_it, identity("Allow", "s3:Get*"))
    assert not is_permitted(request, rules, None, all_of_it, identity("Allow", "s3:Put*"))
    assert not is_permitted(request, rules, None, (), identity("Allow"))
    assert is_denied(request, rules, all_of_it, identity("Allow", "s3:Put*"))
    assert not is_denied(request, rules, all_of_it, identity("Allow"))
    assert not is_allowed_by_identity(request, all_of_it, identity("Deny"))
    assert is_allowed_by_identity(request, all_of_it)


def test_principal_matches_a_role_or_one_of_its_sessions() -> None:
    arn = iam.session_arn(OWN_ACCOUNT, "r", "s")
    caller = PolicyCaller(OWN_ACCOUNT, arn, role_arn=ROLE)
    for named, expected in (
        (ROLE, True),
        (arn, True),
        (iam.session_arn(OWN_ACCOUNT, "r", "t"), False),
    ):
        assert (
            may_assume_role(access_request(caller), trust("Allow", named), OWN_ACCOUNT, ())
            is expected
        )


def test_provider_is_allowed_only_by_arn_but_denied_by_wildcard() -> None:
    provider = f"arn:aws:iam::{OWN_ACCOUNT}:oidc-provider/idp"
    caller = PolicyCaller(OWN_ACCOUNT, provider, federated=provider)
    assert not is_caller_trusted_directly(trust("Allow", "*"), access_request(caller))
    allowed, denied = (
        {"Effect": effect, "Principal": principal, "Action": "sts:*"}
        for effect, principal in (("Allow", {"Federated": provider}), ("Deny", "*"))
    )
    for statements, expected in (([allowed], True), ([allowed, denied], False)):
        document = json.dumps({"Version": "2012-10-17", "Statement": statements})
        trusted = iam.parse_trust_policy(document)
        assert is_caller_trusted_directly(trusted, access_request(caller)) is expected


@pytest.mark.parametrize(
    "change",
    [
        {"Resource": "*"},
        {"Principal": None},
        {"Effect": "Maybe"},
        {"Condition": {"StringEquals": {"nocolon": "x"}}},
    ],
)
def test_invalid_trust_policies_are_rejected(change: dict[str, Any]) -> None:
    statement = {"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "sts:AssumeRole"} | change
    with pytest.raises(IamError) as raised:
        iam.parse_trust_policy(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    assert raised.value.code is IamErrorCode.MALFORMED_POLICY


@pytest.mark.parametrize(
    ("arn", "expected"),
    [
        (f"arn:aws:iam::{OWN_ACCOUNT}:role/r", (OWN_ACCOUNT, "r")),
        (f"arn:aws:iam::{OWN_ACCOUNT}:role/a/b/r", (OWN_ACCOUNT, "r")),
        (f"arn:aws:iam::{OWN_ACCOUNT}:user/r", None),
        ("arn:aws:iam:::role/r", None),
        (f"arn:aws:iam::{OWN_ACCOUNT}:role/", None),
    ],
)
def test_role_arns_are_parsed(arn: str, expected: tuple[str, str] | None) -> None:
    assert iam.parse_role_arn(arn) == expected


def test_built_in_policies_are_found_by_arn() -> None:
    for policy in BUILT_IN_POLICIES:
        assert managed_policy(policy.arn) is policy
    assert managed_policy("arn:aws:iam::aws:policy/Nothing") is None


@pytest.mark.parametrize(
    ("fields", "read"),
    [
        ({}, lambda form: form.name(USER)),
        ({"UserName": ""}, lambda form: form.name(USER)),
        ({"UserName": "a/b"}, lambda form: form.name(USER)),
        ({"Path": "a/"}, lambda form: form.path()),
        ({"Path": "/" + "a" * 512 + "/"}, lambda form: form.path()),
        ({"MaxItems": "0"}, lambda form: form.limit()),
        ({"MaxItems": "1001"}, lambda form: form.limit()),
        ({"MaxItems": "-1"}, lambda form: form.limit()),
        ({"Marker": "%%%"}, lambda form: form.marker()),
        ({"Marker": "é"}, lambda form: form.marker()),
    ],
)
def test_invalid_parameters_are_rejected(fields: dict[str, str], read: Any) -> None:
    with pytest.raises(IamError) as raised:
        read(IamForm(fields))
    assert raised.value.code is IamErrorCode.VALIDATION


@given(st.text(min_size=1, max_size=64))
def test_markers_round_trip(name: str) -> None:
    assert IamForm({"Marker": encode_marker(name)}).marker() == name


@given(st.binary(max_size=200))
def test_random_bodies_are_parsed_or_rejected(body: bytes) -> None:
    with contextlib.suppress(IamError):
        assert parse_form(body).get("a") is None or b"a" in body or b"%61" in body


def test_lists_and_tags_are_read_in_order() -> None:
    body = urlencode(
        {
            "Tags.member.1.Key": "a b",
            "Tags.member.1.Value": "ü",
            "Tags.member.2.Key": "c",
            "L.member.1": "x",
            "L.member.2": "y",
            "L.member.4": "lost",
        }
    ).encode()
    form = parse_form(body)
    assert form.tags(USER) == (("a b", "ü"), ("c", ""))
    assert form.members("L", count_max=5, length_max=9) == ("x", "y")
    with pytest.raises(IamError):
        form.members("L", count_max=1, length_max=9)


def test_responses_have_the_xml_that_sdks_expect() -> None:
    response = success_response(
        "iam",
        "Do",
        {"A": "<", "B": True, "C": None, "D": [{"E": 1}], "F": EntryMap({"g": 2})},
        "id",
    )
    assert isinstance(response.body, bytes)
    assert response.body.decode().strip() == (
        '<DoResponse xmlns="https://iam.amazonaws.com/doc/2010-05-08/"><DoResult><A>&lt;</A>'
        "<B>true</B><D><member><E>1</E></member></D><F><entry><key>g</key><value>2</value></entry>"
        "</F></DoResult><ResponseMetadata><RequestId>id</RequestId></ResponseMetadata></DoResponse>"
    )
    error = error_response("sts", "AccessDenied", 403, "no", "id")
    assert error.status == 403
    assert isinstance(error.body, bytes)
    assert b"<Type>Sender</Type><Code>AccessDenied</Code>" in error.body


def test_each_action_is_registered_under_its_name() -> None:
    assert all(name == action.name for name, action in ACTIONS.items())
    assert {action.service for action in ACTIONS.values()} == {"iam", "sts"}
    unsigned = [name for name, action in ACTIONS.items() if action.allows_unsigned]
    assert unsigned == [
        "AssumeRoleWithWebIdentity",
        "AssumeRoleWithLDAPIdentity",
        "GetSignInMethods",
    ]
    free = {name for name, action in ACTIONS.items() if action.skips_authorization}
    decides_itself = {"AssumeRole", "SimulatePrincipalPolicy", "GetAccessKeyLastUsed"}
    assert free == {*unsigned, *decides_itself, "GetCallerIdentity", "GetSessionToken"}
