"""OpenID Connect tokens: signatures and claims."""

import contextlib
import json
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from hypothesis import given
from hypothesis import strategies as st

from gateway.domain.identity.web_tokens import (
    CLOCK_SKEW_SECONDS_MAX,
    TokenExpired,
    TokenInvalid,
    check_claims,
    claims_as_condition_values,
    has_signing_key_for_token,
    parse_jwk_set,
    parse_unverified_token,
    verify,
)
from tests.support.doubles.web_token_maker import TokenMaker, encoded

MAKER = TokenMaker()
KEYS = parse_jwk_set(MAKER.jwks())
CLAIMS: dict[str, Any] = {"iss": "https://idp", "sub": "me", "aud": ["app", "x"], "exp": 1000}


@pytest.mark.parametrize(("algorithm", "kid"), [("RS256", "r"), ("ES256", "e"), ("RS256", "")])
def test_token_signed_by_the_provider_is_accepted(algorithm: str, kid: str) -> None:
    token = parse_unverified_token(MAKER.token(CLAIMS, algorithm=algorithm, kid=kid))
    assert has_signing_key_for_token(token, KEYS)
    verify(token, KEYS)
    assert (token.issuer, token.subject, token.audiences) == ("https://idp", "me", ("app", "x"))
    assert check_claims(token, ("app",), 999) == "app"


@pytest.mark.parametrize(
    ("algorithm", "kid"),
    [("none", "r"), ("none", ""), ("HS256", "r"), ("RS256", "e"), ("ES256", "r"), ("RS256", "z")],
)
def test_token_with_wrong_algorithm_or_key_is_rejected(algorithm: str, kid: str) -> None:
    with pytest.raises(TokenInvalid):
        verify(parse_unverified_token(MAKER.token(CLAIMS, algorithm=algorithm, kid=kid)), KEYS)


@pytest.mark.parametrize("algorithm", ["PS256", "ES512", "EdDSA", "HS256", "none"])
def test_an_unsupported_algorithm_is_named_with_the_supported_ones(algorithm):
    with pytest.raises(TokenInvalid, match=f"'{algorithm}' is not supported.* RS256, .* ES384"):
        verify(parse_unverified_token(MAKER.token(CLAIMS, algorithm=algorithm)), KEYS)


def test_tampered_token_is_rejected() -> None:
    header, _, signature = MAKER.token(CLAIMS).split(".")
    forged = f"{header}.{encoded(b'{}')}.{signature}"
    with pytest.raises(TokenInvalid):
        verify(parse_unverified_token(forged), KEYS)
    with pytest.raises(TokenInvalid):
        verify(parse_unverified_token(MAKER.token(CLAIMS)), parse_jwk_set(TokenMaker().jwks()))


@pytest.mark.parametrize(
    ("change", "now", "error"),
    [
        ({}, 1000 + CLOCK_SKEW_SECONDS_MAX + 1, TokenExpired),
        ({"nbf": 500}, 500 - CLOCK_SKEW_SECONDS_MAX - 1, TokenInvalid),
        ({"aud": "other"}, 1, TokenInvalid),
        ({"aud": None}, 1, TokenInvalid),
        ({"exp": None}, 1, TokenInvalid),
        ({"exp": "1000"}, 1, TokenInvalid),
        ({"exp": True}, 0, TokenInvalid),
    ],
)
def test_invalid_claims_are_rejected(
    change: dict[str, Any], now: float, error: type[Exception]
) -> None:
    token = parse_unverified_token(MAKER.token({**CLAIMS, **change}))
    with pytest.raises(error):
        check_claims(token, ("app",), now)


def test_google_token_matches_by_azp_or_audience() -> None:
    """Service account tokens have an ID in `azp` and the requested audience in `aud`."""
    claims = {**CLAIMS, "iss": "https://accounts.google.com", "azp": "app", "aud": "backend"}
    token = parse_unverified_token(MAKER.token(claims))
    assert check_claims(token, ("app",), 1) == "app"
    assert check_claims(token, ("backend",), 1) == "backend"
    values = claims_as_condition_values(token)
    assert (values["aud"], values["oaud"]) == (("app", "backend"), ("backend",))
    del claims["azp"]
    values = claims_as_condition_values(parse_unverified_token(MAKER.token(claims)))
    assert (values["aud"], values["oaud"]) == (("backend",), ("backend",))


@pytest.mark.parametrize("client", ["7-a.apps.googleusercontent.com", "108"])
def test_google_service_account_cannot_impersonate_another_client(client: str) -> None:
    """Google issues tokens with any audience to a service account."""
    claims = {**CLAIMS, "iss": "https://accounts.google.com", "azp": "109", "aud": client}
    token = parse_unverified_token(MAKER.token(claims))
    with pytest.raises(TokenInvalid):
        check_claims(token, (client,), 1)
    assert claims_as_condition_values(token)["aud"] == ("109",)
    token = parse_unverified_token(MAKER.token({**claims, "aud": "backend"}))
    assert check_claims(token, ("backend",), 1) == "backend"
    token = parse_unverified_token(MAKER.token({**claims, "azp": "7-b.apps.googleusercontent.com"}))
    assert check_claims(token, (client,), 1) == client  # two clients in one project


def test_azp_claim_is_accepted_for_every_provider() -> None:
    token = parse_unverified_token(MAKER.token({**CLAIMS, "azp": "app", "aud": "account"}))
    assert token.audiences == ("account",)
    assert check_claims(token, ("app",), 1) == "app"
    assert check_claims(token, ("account",), 1) == "account"
    with pytest.raises(TokenInvalid):
        check_claims(token, ("other",), 1)
    values = claims_as_condition_values(token)
    assert (values["aud"], values["oaud"]) == (("app", "account"), ("account",))
    same = claims_as_condition_values(
        parse_unverified_token(MAKER.token({**CLAIMS, "azp": "app", "aud": "app"}))
    )
    assert same["aud"] == ("app",)


def test_token_can_restrict_its_roles() -> None:
    def authorizes(roles: Any) -> bool | None:
        claims = {**CLAIMS, "https://aws.amazon.com/roles": roles}
        return parse_unverified_token(MAKER.token(claims)).claims_role("arn:role/a")

    assert parse_unverified_token(MAKER.token(CLAIMS)).claims_role("arn:role/a") is None
    assert authorizes("arn:role/a")
    assert authorizes(["arn:role/b", "arn:role/a"])
    for roles in ("arn:role/*", ["arn:role/b"], [], None, 7):
        assert authorizes(roles) is False


def test_only_string_claims_become_condition_values() -> None:
    token = parse_unverified_token(
        MAKER.token({"Sub": "me", "aud": ["a", "b"], "n": 1, "mixed": ["a", 1]})
    )
    assert claims_as_condition_values(token) == {
        "Sub": ("me",),
        "aud": ("a", "b"),
        "oaud": ("a", "b"),
    }


@given(st.text(max_size=60) | st.binary(max_size=40).map(lambda data: f"{encoded(data)}.e30.AA"))
def test_random_text_is_rejected_as_a_token(text: str) -> None:
    with contextlib.suppress(TokenInvalid):
        verify(parse_unverified_token(text), KEYS)


@given(st.binary(max_size=60))
def test_random_bytes_yield_no_keys(data: bytes) -> None:
    with contextlib.suppress(TokenInvalid):
        assert parse_jwk_set(data) == ()
    assert parse_jwk_set(b'{"keys": [{"kty": "RSA", "n": 1, "e": []}, {"kty": "EC"}, 3]}') == ()


@pytest.mark.parametrize(
    ("algorithm", "curve"),
    [("RS384", None), ("RS512", None), ("ES256", ec.SECP256R1()), ("ES384", ec.SECP384R1())],
)
def test_each_supported_algorithm_is_verified_with_the_public_part_of_a_key(algorithm, curve):
    private = ec.generate_private_key(curve) if curve else rsa.generate_private_key(65537, 2048)
    jwk = jwt.get_algorithm_by_name(algorithm).to_jwk(private, as_dict=True)
    keys = parse_jwk_set(json.dumps({"keys": [jwk]}).encode())
    encoded_token = jwt.encode(CLAIMS, jwt.Key.load(private, algorithm))
    verify(parse_unverified_token(encoded_token), (*KEYS, *keys))


def test_weak_symmetric_and_encryption_keys_are_skipped():
    def jwk(algorithm, key):
        return jwt.get_algorithm_by_name(algorithm).to_jwk(key, as_dict=True)

    entries = [
        jwk("RS256", rsa.generate_private_key(65537, 1024).public_key()),
        jwk("ES512", ec.generate_private_key(ec.SECP521R1()).public_key()),
        jwk("HS256", b"s" * 32),
        {**jwk("RS256", KEYS[0].key), "use": "enc"},
        {"kty": "RSA", "n": encoded(b"\xff" * 1025), "e": "AQAB"},
    ]
    assert parse_jwk_set(json.dumps({"keys": entries}).encode()) == ()


@pytest.mark.parametrize(
    "header",
    [
        {"alg": "RS256", "crit": ["exp"], "exp": 1},
        {"alg": "RS256", "crit": ["b64"], "b64": True},
        {"alg": "RS256", "kid": 1},
        {"alg": ["RS256"]},
        {},
    ],
)
def test_a_token_with_an_unusable_header_is_rejected(header):
    with pytest.raises(TokenInvalid):
        parse_unverified_token(f"{encoded(json.dumps(header).encode())}.e30.AA")


@given(
    st.fixed_dictionaries(
        {"kty": st.sampled_from(["RSA", "EC", "OKP", "oct"])},
        optional=dict.fromkeys(
            ["n", "e", "crv", "x", "y"],
            st.sampled_from(["P-256", "Ed25519", "AQAB", "", "é", "A" * 43, None, 1, [], {}]),
        ),
    )
)
def test_malformed_keys_are_skipped(jwk):
    assert parse_jwk_set(json.dumps({"keys": [jwk]}).encode()) == ()
