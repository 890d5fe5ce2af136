"""Verifies OpenID Connect tokens and checks their claims.

PyJWT parses tokens and keys and verifies signatures. It is imported on first use, because most
processes never see a token. Only public-key algorithms are accepted, so a token that names "none"
or an HMAC is always rejected. The rules for claims follow OpenID Connect Core, "ID Token
Validation".
"""

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec
from cryptography.hazmat.primitives.asymmetric import ec, rsa

TOKEN_LENGTH_MAX: Final = 20_000
CLOCK_SKEW_SECONDS_MAX: Final = 60
JWK_SET_KEYS_MAX: Final = 100
_SESSION_CLAIMS: Final = ("https://aws.amazon.com/tags", "https://aws.amazon.com/source_identity")
_ROLES_CLAIM: Final = "https://aws.amazon.com/roles"
_GOOGLE_ISSUERS: Final = ("https://accounts.google.com", "accounts.google.com")
_GOOGLE_CLIENT_ID: Final = re.compile(r"\d+|.*\.apps\.googleusercontent\.com", re.ASCII)
"""Matches the client id of a Google service account or application."""
_RSA_ALGORITHMS: Final = ("RS256", "RS384", "RS512")
_ALGORITHM_BY_CURVE: Final = {"P-256": "ES256", "P-384": "ES384"}
_ALGORITHMS: Final = (*_RSA_ALGORITHMS, *_ALGORITHM_BY_CURVE.values())
_RSA_BITS_MIN, _RSA_BITS_MAX = 2048, 8192
_PUBLIC_KEY_FIELDS: Final = ("kty", "n", "e", "crv", "x", "y")
"""The JWK fields that are passed to PyJWT. Private fields would make it build a private key."""


class TokenInvalid(Exception):
    """A token is malformed, has a bad signature, or was issued for another client."""


class TokenExpired(Exception):
    """A token's expiry time has passed."""


class ProviderKey(msgspec.Struct, frozen=True):
    """An identity provider's public key and the algorithms it can verify. `key_id` may be empty."""

    key_id: str
    key: rsa.RSAPublicKey | ec.EllipticCurvePublicKey
    algorithms: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class WebToken:
    """A parsed JSON Web Token. Its contents cannot be trusted until `verify` has accepted it."""

    algorithm: str
    key_id: str
    claims: Mapping[str, Any]
    encoded: str = field(repr=False)

    @property
    def issuer(self) -> str:
        return self._required_string_claim("iss")

    @property
    def subject(self) -> str:
        """The provider's id for the user whom the token identifies."""
        return self._required_string_claim("sub")

    @property
    def audiences(self) -> tuple[str, ...]:
        """The token's intended recipients, from the `aud` claim."""
        return self._claim_strings("aud")

    @property
    def clients(self) -> tuple[str, ...]:
        """The client ids that the token is valid for: the `azp` claim, then the audiences.

        AWS also treats `azp` as the audience (IAM User Guide, "Create an OpenID Connect (OIDC)
        identity provider"). Google lets a service account request a token for any audience, so in
        such a token, audiences that are Google client ids are ignored.
        """
        authorized, audiences = self._claim_strings("azp"), self.audiences
        if self.claims.get("iss") in _GOOGLE_ISSUERS and any(map(str.isdecimal, authorized)):
            audiences = tuple(a for a in audiences if not _GOOGLE_CLIENT_ID.fullmatch(a))
        return (*authorized, *audiences)

    def claims_role(self, role_arn: str) -> bool | None:
        """Return whether the roles claim lists this role, or None without such a claim."""
        return (
            role_arn in self._claim_strings(_ROLES_CLAIM) if _ROLES_CLAIM in self.claims else None
        )

    def _claim_strings(self, name: str) -> tuple[str, ...]:
        claim = self.claims.get(name)
        values = claim if isinstance(claim, list) else [claim]
        return tuple(value for value in values if isinstance(value, str))

    def _required_string_claim(self, name: str) -> str:
        value = self.claims.get(name)
        if not isinstance(value, str) or not value:
            raise TokenInvalid(f"The token has no {name} claim.")
        return value


def parse_unverified_token(text: str) -> WebToken:
    """Parse a token without verifying it. Raise TokenInvalid if it is malformed."""
    import jwt

    if len(text) > TOKEN_LENGTH_MAX:
        raise TokenInvalid(f"The token is longer than {TOKEN_LENGTH_MAX} characters.")
    try:
        decoded = jwt.decode_complete(text, options={"verify_signature": False})
    except jwt.PyJWTError, ValueError, RecursionError:
        raise TokenInvalid("The token is not a signed JSON Web Token.") from None
    header = decoded["header"]
    if "crit" in header:
        raise TokenInvalid("The token requires extensions that are not supported.")
    if not isinstance(header.get("alg"), str):
        raise TokenInvalid("The token's header does not name a signing algorithm.")
    return WebToken(header["alg"], header.get("kid", ""), decoded["payload"], text)


def parse_jwk_set(document: bytes) -> tuple[ProviderKey, ...]:
    """Parse a JWK set, skipping unsupported keys. Raise TokenInvalid if the set is malformed."""
    try:
        entries = json.loads(document)["keys"]
    except ValueError, RecursionError, KeyError, TypeError:
        entries = None
    if not isinstance(entries, list):
        raise TokenInvalid("The provider's key set is malformed.")
    keys = (_parse_key(entry) for entry in entries[:JWK_SET_KEYS_MAX] if isinstance(entry, dict))
    return tuple(key for key in keys if key is not None)


def _parse_key(jwk: dict[str, Any]) -> ProviderKey | None:
    """Return the public key in a JWK, or None if it is malformed or not an accepted signing key."""
    import jwt

    if jwk.get("use", "sig") != "sig":
        return None
    try:
        key = jwt.PyJWK({name: jwk[name] for name in _PUBLIC_KEY_FIELDS if name in jwk}).key
    except jwt.PyJWTError, KeyError, ValueError, TypeError:
        return None
    key_id = str(jwk.get("kid", ""))
    if isinstance(key, rsa.RSAPublicKey) and _RSA_BITS_MIN <= key.key_size <= _RSA_BITS_MAX:
        return ProviderKey(key_id, key, _RSA_ALGORITHMS)
    if isinstance(key, ec.EllipticCurvePublicKey) and jwk["crv"] in _ALGORITHM_BY_CURVE:
        return ProviderKey(key_id, key, (_ALGORITHM_BY_CURVE[jwk["crv"]],))
    return None


def has_signing_key_for_token(token: WebToken, keys: Sequence[ProviderKey]) -> bool:
    """Return whether `keys` has the token's key id. A token without a key id matches any key."""
    return any(token.key_id in ("", key.key_id) for key in keys)


def verify(token: WebToken, keys: Sequence[ProviderKey]) -> None:
    """Raise TokenInvalid unless the token was signed with one of the provider's keys."""
    import jwt

    if token.algorithm not in _ALGORITHMS:
        raise TokenInvalid(
            f"The token's signing algorithm {token.algorithm[:20]!a} is not supported."
            f" Configure the provider to use one of {', '.join(_ALGORITHMS)}."
        )
    for key in keys:
        if token.key_id in ("", key.key_id) and token.algorithm in key.algorithms:
            try:
                jwt.PyJWS().decode(token.encoded, jwt.Key.load(key.key, token.algorithm))
            except jwt.PyJWTError:
                continue
            return
    raise TokenInvalid("The token's signature does not match any of the provider's keys.")


def check_claims(token: WebToken, clients: Sequence[str], now_seconds: float) -> str:
    """Check a token's validity period and audience, and return the matching entry of `clients`.

    Raise TokenExpired or TokenInvalid if a check fails.
    """
    expires, begins = _time_claim(token, "exp"), _time_claim(token, "nbf", default=0)
    if now_seconds > expires + CLOCK_SKEW_SECONDS_MAX:
        raise TokenExpired("The token is expired.")
    if now_seconds < begins - CLOCK_SKEW_SECONDS_MAX:
        raise TokenInvalid("The token is not valid yet.")
    for client in token.clients:
        if client in clients:
            return client
    raise TokenInvalid("Incorrect token audience")


def _time_claim(token: WebToken, name: str, default: float | None = None) -> float:
    value = token.claims.get(name, default)
    if not isinstance(value, int | float) or isinstance(value, bool):
        raise TokenInvalid(f"The token's {name} claim is missing or is not a number.")
    return value


def find_aws_session_claim(token: WebToken) -> str | None:
    """Return the name of the token's AWS claim for session tags or source identity, if any."""
    return next((name for name in token.claims if name.startswith(_SESSION_CLAIMS)), None)


def claims_as_condition_values(token: WebToken) -> dict[str, tuple[str, ...]]:
    """Return the claims that policy conditions can test: strings and lists of strings.

    In AWS, `aud` is the `azp` claim if there is one, and `oaud` is the original audience (IAM User
    Guide, "AWS OIDC federation condition keys"). Here `aud` contains both, because existing trust
    policies rely on that.
    """
    claims: dict[str, tuple[str, ...]] = {}
    for name, claim in token.claims.items():
        values = claim if isinstance(claim, list) else [claim]
        if values and all(isinstance(value, str) for value in values):
            claims[name] = tuple(values)
    if "aud" in claims:
        claims["oaud"] = claims["aud"]
        claims["aud"] = tuple(dict.fromkeys(token.clients))
    return claims
