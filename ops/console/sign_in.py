"""OpenID Connect sign-in: the authorization code flow with PKCE, ending in a role session.

The store verifies the token's signature, audience and expiry before it issues the role's
credentials. The console verifies that the token belongs to its own authorization request. See
OpenID Connect Core 1.0, section 3.1; RFC 7636 (PKCE); and RFC 9207 (the `iss` parameter).
"""

import asyncio
import json
import logging
import re
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Mapping
from datetime import datetime
from hashlib import sha256
from hmac import compare_digest
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import quote_plus, urlencode, urlsplit

from gateway.domain.identity.web_tokens import TokenInvalid, WebToken, read_token
from gateway.http_client.client import (
    REQUEST_ERRORS,
    USER_AGENT,
    Response,
    connect,
    is_loopback_http,
)
from gateway.http_client.client import Origin as Server
from ops.config.sign_in_settings import SignInSettings
from ops.console import responses as answers
from ops.console.session import Begun, Session
from ops.console.store import Place, Refused, read
from ops.text.language import say
from placement.runtime.clock import Randomness

TIMEOUT_SECONDS: Final = 10.0
ANSWER_SIZE_BYTES_MAX: Final = 256 << 10
HOURS_MAX: Final = 12
_DISCOVERY: Final = "/.well-known/openid-configuration"
_NAMES: Final = ("preferred_username", "email", "name", "sub")
_ASSUME: Final = "AssumeRoleWithWebIdentity"

log = logging.getLogger("ostraka.console")


class Provider(NamedTuple):
    """The endpoints from a provider's discovery document.

    `takes_basic` is true if the client secret is sent with HTTP Basic authentication.
    """

    authorization: str
    token: str
    takes_basic: bool


class SignIn:
    """Signs users in with one OpenID Connect provider. Failures raise Refused with advice."""

    def __init__(self, settings: SignInSettings, place: Place, randomness: Randomness) -> None:
        self.settings = settings
        self._place = place
        self._randomness = randomness

    async def begin(self, back: str) -> tuple[str, Begun]:
        """Return the provider's authorization URL, and the state needed to verify its response."""
        provider = await self._discover()
        state, nonce, verifier = (_unguessable(self._randomness) for _ in range(3))
        challenge = urlsafe_b64encode(sha256(verifier.encode()).digest()).rstrip(b"=").decode()
        asked = {
            "response_type": "code",
            "client_id": self.settings.client_id,
            "redirect_uri": self.settings.redirect,
            "scope": " ".join(self.settings.scopes),
            "state": state,
            "nonce": nonce,
            "code_challenge": challenge,
            "code_challenge_method": "S256",
        }
        joint = "&" if urlsplit(provider.authorization).query else "?"
        url = f"{provider.authorization}{joint}{urlencode(asked)}"
        return url, Begun(state, nonce, verifier, back)

    async def finish(self, begun: Begun | None, told: Mapping[str, str]) -> Session:
        """Verify the provider's callback parameters, and return a session with a role's
        credentials.
        """
        name = self.settings.name
        if begun is None or not compare_digest(
            begun.state.encode(), told.get("state", "").encode()
        ):
            raise Refused(400, "", say("sign_in.expired"))
        if not is_issuer(told.get("iss", self.settings.issuer), self.settings):
            raise Refused(400, "", say("sign_in.expired"))
        if "code" not in told:
            log.warning("%s rejected a sign-in: %.200r", name, told.get("error", ""))
            raise Refused(403, "", say("sign_in.rejected", name=name))
        text = await self._exchange(told["code"], begun.verifier)
        try:
            token = read_token(text)
            check_answer(token, self.settings, begun.nonce)
        except TokenInvalid as error:
            raise self._odd(f"the ID token is not valid for this sign-in: {error}") from error
        return await self._assume(text, person_in(token))

    async def _discover(self) -> Provider:
        issuer = self.settings.issuer
        found = await self._json(issuer.rstrip("/") + _DISCOVERY)
        urls = [found.get(f"{name}_endpoint") for name in ("authorization", "token")]
        if not is_issuer(str(found.get("issuer")), self.settings):
            raise self._odd(
                "the issuer in the discovery document differs from the configured issuer"
            )
        if not all(isinstance(url, str) and is_protected(url) for url in urls):
            raise self._odd(
                "the discovery document must give HTTPS authorization and token endpoints"
            )
        methods = found.get("token_endpoint_auth_methods_supported", ["client_secret_basic"])
        return Provider(str(urls[0]), str(urls[1]), "client_secret_basic" in methods)

    async def _exchange(self, code: str, verifier: str) -> str:
        """Exchange a single-use authorization code for an ID token."""
        provider, settings = await self._discover(), self.settings
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": settings.redirect,
            "code_verifier": verifier,
        }
        headers = {}
        if settings.client_secret_file:
            secret = await asyncio.to_thread(self._secret)
            if provider.takes_basic:
                pair = f"{quote_plus(settings.client_id)}:{quote_plus(secret)}"
                headers["Authorization"] = f"Basic {b64encode(pair.encode()).decode()}"
            else:
                form["client_secret"] = secret
        if "Authorization" not in headers:
            # RFC 6749, 4.1.3. Okta rejects a request that names the client in both places.
            form["client_id"] = settings.client_id
        token = (await self._json(provider.token, form, headers)).get("id_token")
        if not isinstance(token, str):
            raise self._odd("the token response contains no ID token")
        return token

    def _secret(self) -> str:
        try:
            return Path(self.settings.client_secret_file).read_text().strip()
        except (OSError, UnicodeDecodeError) as error:
            raise self._odd(
                f"cannot read the client secret file {self.settings.client_secret_file}"
            ) from error

    async def _assume(self, token: str, person: str) -> Session:
        """Assume the first configured role that trusts the token, for the longest duration
        allowed.
        """
        for role in self.settings.roles:
            for hours in range(HOURS_MAX, 0, -1):
                told = {
                    "RoleArn": role,
                    "RoleSessionName": session_name(person),
                    "WebIdentityToken": token,
                    "DurationSeconds": str(hours * 3600),
                }
                form = {"Action": _ASSUME, "Version": "2011-06-15", **told}
                try:
                    status, body = await _ask(self._place.endpoint, form, {}, self._place.trusted)
                except REQUEST_ERRORS as error:
                    raise Refused(502, "", say("store_unreachable", reason=error)) from error
                if status < 300:
                    found = read(lambda text: answers.result_in(text, _ASSUME), body)
                    return _session(found["Credentials"], person)
                code, message = answers.refusal_in(body)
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
        raise Refused(403, "", say("sign_in.no_role", name=self.settings.name))

    async def _json(
        self,
        url: str,
        form: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> dict[str, Any]:
        try:
            status, body = await _ask(url, form, headers or {})
        except REQUEST_ERRORS as error:
            log.warning("cannot reach %s: %s: %s", url, type(error).__name__, error)
            raise Refused(502, "", say("sign_in.unreachable", name=self.settings.name)) from error
        try:
            found = json.loads(body)
        except (ValueError, RecursionError):
            found = None
        if status != 200 or not isinstance(found, dict):
            why = found.get("error") if isinstance(found, dict) else "not a JSON object"
            raise self._odd(f"{url} answered {status}, {str(why)[:200]!r}")
        return found

    def _odd(self, why: str) -> Refused:
        """Log a configuration problem, and return an error that refers the user to an
        administrator.
        """
        log.error("sign-in with %s failed: %s", self.settings.name, why)
        return Refused(502, "", say("sign_in.misconfigured", name=self.settings.name))


def is_protected(url: str) -> bool:
    """Return whether a URL is safe for secrets, because it uses HTTPS or a loopback address."""
    try:
        parts = urlsplit(url)
        return bool(parts.hostname) and (parts.scheme == "https" or is_loopback_http(parts))
    except ValueError:
        return False


def is_issuer(name: str, settings: SignInSettings) -> bool:
    """Return whether `name` is the configured issuer, ignoring a trailing slash."""
    return name.rstrip("/") == settings.issuer.rstrip("/")


def check_answer(token: WebToken, settings: SignInSettings, nonce: str) -> None:
    """Raise TokenInvalid unless an ID token's issuer, audience and nonce match this sign-in."""
    if not is_issuer(token.issuer, settings):
        raise TokenInvalid("the iss claim names a different issuer")
    if settings.client_id not in token.audiences:
        raise TokenInvalid("the aud claim does not include the console's client ID")
    if token.claims.get("azp", settings.client_id) != settings.client_id:
        raise TokenInvalid("the azp claim names a different client")
    if not compare_digest(str(token.claims.get("nonce")).encode(), nonce.encode()):
        raise TokenInvalid("the nonce does not match the authorization request")


def person_in(token: WebToken) -> str:
    """Return the user's display name from an ID token's claims, truncated to 64 characters."""
    named = (token.claims.get(name) for name in _NAMES)
    return next((name[:64] for name in named if isinstance(name, str) and name), "")


def session_name(person: str) -> str:
    """Convert a display name to a valid RoleSessionName, which appears in logs and in the ARN."""
    return re.sub(r"[^A-Za-z0-9_+=,.@-]", "-", person).ljust(2, "-")


def _session(credentials: dict[str, str], person: str) -> Session:
    ends = datetime.fromisoformat(credentials["Expiration"])
    return Session(
        credentials["AccessKeyId"],
        credentials["SecretAccessKey"],
        int(ends.timestamp() * 1000),
        credentials["SessionToken"],
        person=person,
    )


def _unguessable(randomness: Randomness) -> str:
    return urlsafe_b64encode(randomness.token(32)).rstrip(b"=").decode()


async def _ask(
    url: str, form: Mapping[str, str] | None, headers: Mapping[str, str], trusted: str = ""
) -> tuple[int, bytes]:
    """POST a form, or GET if `form` is None, and return the response's status and body.

    Redirects are not followed. Raises one of REQUEST_ERRORS.
    """
    parts = urlsplit(url)
    body = b"" if form is None else urlencode(form).encode()
    sent = {
        "Host": parts.netloc,
        "User-Agent": USER_AGENT,
        "Accept": "application/json",
        "Connection": "close",
        **headers,
        **({} if form is None else {"Content-Type": "application/x-www-form-urlencoded"}),
        **({} if form is None else {"Content-Length": str(len(body))}),
    }
    path = f"{parts.path or '/'}?{parts.query}" if parts.query else parts.path or "/"
    lines = [f"{'GET' if form is None else 'POST'} {path} HTTP/1.1"]
    lines += [f"{name}: {value}" for name, value in sent.items()]
    answer = Response(body_size_bytes_max=ANSWER_SIZE_BYTES_MAX)
    async with asyncio.timeout(TIMEOUT_SECONDS):
        connection = await connect(Server.from_url(url), trusted)
        try:
            connection.begin(answer)
            await connection.send("\r\n".join((*lines, "", "")).encode() + body)
            await connection.wait_until(lambda: answer.is_complete or answer.is_truncated)
        finally:
            connection.close()
    return answer.status, bytes(answer.body)
