"""OpenID Connect sign-in: the authorization code flow with PKCE, ending in a role session.

The store verifies the token's signature, audience and expiry before it issues the role's
credentials. The console verifies that the token belongs to its own authorization request. See
OpenID Connect Core 1.0, section 3.1; RFC 7636 (PKCE); and RFC 9207 (the `iss` parameter).
"""

import asyncio
import contextlib
import json
import logging
import re
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Mapping
from datetime import datetime
from hashlib import sha256
from hmac import compare_digest
from typing import Any, Final, NamedTuple
from urllib.parse import quote_plus, urlencode, urlsplit

from gateway.domain.identity.web_tokens import TokenInvalid, WebToken, parse_unverified_token
from gateway.http_client.client import REQUEST_ERRORS, HttpClient, is_secure_url
from gateway.http_client.documents import parse_error
from ops.config.sign_in_settings import SignInSettings
from ops.console import responses
from ops.console.session import PendingSignIn, Session
from ops.console.store import ConsoleError, StoreEndpoints, parse_response
from ops.text.language import translate
from placement.runtime.clock import Randomness
from placement.runtime.tls import TlsFiles, client_context
from placement.runtime.user_files import UserFileError, read_secret_file

TIMEOUT_SECONDS: Final = 10.0
RESPONSE_SIZE_BYTES_MAX: Final = 256 << 10
SESSION_HOURS_MAX: Final = 12
_DISCOVERY_PATH: Final = "/.well-known/openid-configuration"
_NAME_CLAIMS: Final = ("preferred_username", "email", "name", "sub")
_ASSUME_ACTION: Final = "AssumeRoleWithWebIdentity"

log = logging.getLogger("ostraka.console")


class ProviderEndpoints(NamedTuple):
    """The endpoints from a provider's discovery document.

    `takes_basic` is true if the client secret is sent with HTTP Basic authentication.
    """

    authorization: str
    token: str
    takes_basic: bool


class OidcSignInFlow:
    """Signs users in with one OpenID Connect provider. Failures raise ConsoleError with advice."""

    def __init__(
        self, settings: SignInSettings, endpoints: StoreEndpoints, randomness: Randomness
    ) -> None:
        self.settings = settings
        self._endpoints = endpoints
        self._randomness = randomness

    async def begin(self, back: str) -> tuple[str, PendingSignIn]:
        """Return the provider's authorization URL, and the state needed to verify its response."""
        provider = await self._discover_endpoints()
        state, nonce, verifier = (_random_token(self._randomness) for _ in range(3))
        challenge = urlsafe_b64encode(sha256(verifier.encode()).digest()).rstrip(b"=").decode()
        query = {
            "response_type": "code",
            "client_id": self.settings.client_id,
            "redirect_uri": self.settings.redirect,
            "scope": " ".join(self.settings.scopes),
            "state": state,
            "nonce": nonce,
            "code_challenge": challenge,
            "code_challenge_method": "S256",
        }
        separator = "&" if urlsplit(provider.authorization).query else "?"
        url = f"{provider.authorization}{separator}{urlencode(query)}"
        return url, PendingSignIn(state, nonce, verifier, back)

    async def finish(self, pending: PendingSignIn | None, callback: Mapping[str, str]) -> Session:
        """Verify the provider's callback, and return a session with a role's credentials."""
        name = self.settings.name
        if pending is None or not compare_digest(
            pending.state.encode(), callback.get("state", "").encode()
        ):
            raise ConsoleError(400, "", translate("sign_in.expired"))
        if not is_issuer(callback.get("iss", self.settings.issuer), self.settings):
            raise ConsoleError(400, "", translate("sign_in.expired"))
        if "code" not in callback:
            log.warning("%s rejected a sign-in: %.200r", name, callback.get("error", ""))
            raise ConsoleError(403, "", translate("sign_in.rejected", name=name))
        text = await self._exchange_code_for_token(callback["code"], pending.verifier)
        try:
            token = parse_unverified_token(text)
            verify_id_token(token, self.settings, pending.nonce)
        except TokenInvalid as error:
            raise self._configuration_error(
                f"the ID token is not valid for this sign-in: {error}"
            ) from error
        return await self._assume_first_trusting_role(text, display_name(token))

    async def _discover_endpoints(self) -> ProviderEndpoints:
        issuer = self.settings.issuer
        document = await self._fetch_json(issuer.rstrip("/") + _DISCOVERY_PATH)
        urls = [document.get(f"{name}_endpoint") for name in ("authorization", "token")]
        if not is_issuer(str(document.get("issuer")), self.settings):
            raise self._configuration_error(
                "the issuer in the discovery document differs from the configured issuer"
            )
        if not all(isinstance(url, str) and is_secure_url(url) for url in urls):
            raise self._configuration_error(
                "the discovery document must give HTTPS authorization and token endpoints"
            )
        methods = document.get("token_endpoint_auth_methods_supported", ["client_secret_basic"])
        return ProviderEndpoints(str(urls[0]), str(urls[1]), "client_secret_basic" in methods)

    async def _exchange_code_for_token(self, code: str, verifier: str) -> str:
        """Exchange a single-use authorization code for an ID token."""
        provider, settings = await self._discover_endpoints(), self.settings
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": settings.redirect,
            "code_verifier": verifier,
        }
        headers = {}
        if settings.client_secret_file:
            secret = await asyncio.to_thread(self._read_secret)
            if provider.takes_basic:
                pair = f"{quote_plus(settings.client_id)}:{quote_plus(secret)}"
                headers["Authorization"] = f"Basic {b64encode(pair.encode()).decode()}"
            else:
                form["client_secret"] = secret
        if "Authorization" not in headers:
            # RFC 6749, 4.1.3. Okta rejects a request that names the client in both places.
            form["client_id"] = settings.client_id
        token = (await self._fetch_json(provider.token, form, headers)).get("id_token")
        if not isinstance(token, str):
            raise self._configuration_error("the token response contains no ID token")
        return token

    def _read_secret(self) -> str:
        try:
            return read_secret_file(self.settings.client_secret_file)
        except UserFileError as error:
            raise self._configuration_error(
                f"cannot read the client secret file {error.path}: {error.reason}"
            ) from error

    async def _assume_first_trusting_role(self, token: str, person: str) -> Session:
        """Assume the first configured role that trusts the token, for as long as it allows."""
        for role in self.settings.roles:
            for hours in range(SESSION_HOURS_MAX, 0, -1):
                parameters = {
                    "RoleArn": role,
                    "RoleSessionName": session_name(person),
                    "WebIdentityToken": token,
                    "DurationSeconds": str(hours * 3600),
                }
                form = {"Action": _ASSUME_ACTION, "Version": "2011-06-15", **parameters}
                try:
                    status, body = await http_request(
                        self._endpoints.endpoint, form, {}, self._endpoints.pinned_certificate
                    )
                except REQUEST_ERRORS as error:
                    raise ConsoleError(
                        502, "", translate("store_unreachable", reason=error)
                    ) from error
                if status < 300:
                    result = parse_response(
                        lambda text: responses.parse_iam_result(text, _ASSUME_ACTION), body
                    )
                    return temporary_session(result["Credentials"], person)
                code, message = parse_error(body)
                # ValidationError means that the duration is too long.
                if code != "ValidationError":
                    break
            log.warning(
                "cannot assume role %s with a token from %s: %s %s",
                role,
                self.settings.name,
                code,
                message,
            )
        raise ConsoleError(403, "", translate("sign_in.no_role", name=self.settings.name))

    async def _fetch_json(
        self,
        url: str,
        form: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> dict[str, Any]:
        try:
            status, body = await http_request(url, form, headers or {}, is_direct=False)
        except REQUEST_ERRORS as error:
            log.warning("cannot reach %s: %s: %s", url, type(error).__name__, error)
            raise ConsoleError(
                502, "", translate("sign_in.unreachable", name=self.settings.name)
            ) from error
        try:
            document = json.loads(body)
        except ValueError, RecursionError:
            document = None
        if status != 200 or not isinstance(document, dict):
            reason = document.get("error") if isinstance(document, dict) else "not a JSON object"
            raise self._configuration_error(f"{url} answered {status}, {str(reason)[:200]!r}")
        return document

    def _configuration_error(self, reason: str) -> ConsoleError:
        """Log a configuration problem, and return a generic error to show the user."""
        log.error("sign-in with %s failed: %s", self.settings.name, reason)
        return ConsoleError(502, "", translate("sign_in.misconfigured", name=self.settings.name))


def is_issuer(name: str, settings: SignInSettings) -> bool:
    """Return whether `name` is the configured issuer, ignoring a trailing slash."""
    return name.rstrip("/") == settings.issuer.rstrip("/")


def verify_id_token(token: WebToken, settings: SignInSettings, nonce: str) -> None:
    """Raise TokenInvalid unless an ID token's issuer, audience and nonce match this sign-in."""
    if not is_issuer(token.issuer, settings):
        raise TokenInvalid("the iss claim names a different issuer")
    if settings.client_id not in token.audiences:
        raise TokenInvalid("the aud claim does not include the console's client ID")
    if token.claims.get("azp", settings.client_id) != settings.client_id:
        raise TokenInvalid("the azp claim names a different client")
    if not compare_digest(str(token.claims.get("nonce")).encode(), nonce.encode()):
        raise TokenInvalid("the nonce does not match the authorization request")


def display_name(token: WebToken) -> str:
    """Return the user's display name from an ID token's claims, truncated to 64 characters."""
    values = (token.claims.get(name) for name in _NAME_CLAIMS)
    return next((name[:64] for name in values if isinstance(name, str) and name), "")


def session_name(person: str) -> str:
    """Convert a display name to a valid RoleSessionName, which appears in logs and in the ARN."""
    return re.sub(r"[^A-Za-z0-9_+=,.@-]", "-", person).ljust(2, "-")


def temporary_session(credentials: dict[str, str], person: str) -> Session:
    expires = datetime.fromisoformat(credentials["Expiration"])
    return Session(
        credentials["AccessKeyId"],
        credentials["SecretAccessKey"],
        int(expires.timestamp() * 1000),
        credentials["SessionToken"],
        person=person,
    )


def _random_token(randomness: Randomness) -> str:
    return urlsafe_b64encode(randomness.token(32)).rstrip(b"=").decode()


async def http_request(
    url: str,
    form: Mapping[str, str] | None,
    headers: Mapping[str, str],
    pinned_certificate: str = "",
    timeout_seconds: float = 0.0,
    *,
    is_direct: bool = True,
) -> tuple[int, bytes]:
    """POST a form, or GET if `form` is None, and return the response's status and body.

    Unset `is_direct` for a server other than the store, which may need a proxy. Redirects are not
    followed. Raises one of REQUEST_ERRORS.
    """
    headers = {"Accept": "application/json", "Connection": "close", **headers}
    if form is not None:
        headers = {**headers, "Content-Type": "application/x-www-form-urlencoded"}
    tls, timeout_seconds = None, timeout_seconds or TIMEOUT_SECONDS
    if pinned_certificate:
        tls = await asyncio.to_thread(client_context, TlsFiles(pinned_certificate), pinned=True)
    client = HttpClient(
        timeout_seconds=timeout_seconds,
        body_size_bytes_max=RESPONSE_SIZE_BYTES_MAX,
        tls=tls,
        is_direct=is_direct,
    )
    method, body = ("GET", b"") if form is None else ("POST", urlencode(form).encode())
    with contextlib.closing(client):
        async with asyncio.timeout(timeout_seconds):
            response = await client.request(method, url, headers, body)
    return response.status, bytes(response.body)
