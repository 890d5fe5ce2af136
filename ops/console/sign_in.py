"""Sign-in by an OpenID Connect provider: the authorization code flow with PKCE, which ends in a session of
a role that trusts the provider.

The store verifies the token's signature, audience and time before it gives out the role's credentials;
the console verifies that the token is the answer to its own question. Sources: OpenID Connect Core 1.0,
3.1; RFC 7636 (PKCE); RFC 9207 (issuer in the answer)."""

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
    """What its discovery document says. `takes_basic`: the secret goes into a header."""

    authorization: str
    token: str
    takes_basic: bool


class SignIn:
    """For people of one provider. Every call raises Refused, which says what to do."""

    def __init__(self, settings: SignInSettings, place: Place, randomness: Randomness) -> None:
        self.settings = settings
        self._place = place
        self._randomness = randomness

    async def begin(self, back: str) -> tuple[str, Begun]:
        """The provider's page for this sign-in, and what must be known when people return from it."""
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
        """The session, from what the provider's answer says. It ends with the role's credentials."""
        name = self.settings.name
        if begun is None or not compare_digest(
            begun.state.encode(), told.get("state", "").encode()
        ):
            raise Refused(400, "", say("sign_in.expired"))
        if not is_issuer(told.get("iss", self.settings.issuer), self.settings):
            raise Refused(400, "", say("sign_in.expired"))
        if "code" not in told:
            log.warning("%s refused a sign-in: %.200r", name, told.get("error", ""))
            raise Refused(403, "", say("sign_in.rejected", name=name))
        text = await self._exchange(told["code"], begun.verifier)
        try:
            token = read_token(text)
            check_answer(token, self.settings, begun.nonce)
        except TokenInvalid as error:
            raise self._odd(f"its token is not for this sign-in: {error}") from error
        return await self._assume(text, person_in(token))

    async def _discover(self) -> Provider:
        issuer = self.settings.issuer
        found = await self._json(issuer.rstrip("/") + _DISCOVERY)
        urls = [found.get(f"{name}_endpoint") for name in ("authorization", "token")]
        if not is_issuer(str(found.get("issuer")), self.settings):
            raise self._odd("its discovery document is another issuer's")
        if not all(isinstance(url, str) and is_protected(url) for url in urls):
            raise self._odd("its endpoints are not served over https")
        methods = found.get("token_endpoint_auth_methods_supported", ["client_secret_basic"])
        return Provider(str(urls[0]), str(urls[1]), "client_secret_basic" in methods)

    async def _exchange(self, code: str, verifier: str) -> str:
        """The identity token for a code, which is good once."""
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
            raise self._odd("it sent no identity token")
        return token

    def _secret(self) -> str:
        try:
            return Path(self.settings.client_secret_file).read_text().strip()
        except (OSError, UnicodeDecodeError) as error:
            raise self._odd(f"{self.settings.client_secret_file} cannot be read") from error

    async def _assume(self, token: str, person: str) -> Session:
        """Of the first role that trusts the token, for as many hours as it allows."""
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
                if code != "ValidationError":  # the session would be too long
                    break
            log.warning("%s does not take %s: %s %s", role, self.settings.name, code, message)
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
            log.warning("%s cannot be reached: %s: %s", url, type(error).__name__, error)
            raise Refused(502, "", say("sign_in.unreachable", name=self.settings.name)) from error
        try:
            found = json.loads(body)
        except (ValueError, RecursionError):
            found = None
        if status != 200 or not isinstance(found, dict):
            why = found.get("error") if isinstance(found, dict) else "no JSON"
            raise self._odd(f"{url} answered {status}, {str(why)[:200]!r}")
        return found

    def _odd(self, why: str) -> Refused:
        """For what only who runs the console can mend: the log tells."""
        log.error("sign-in with %s does not work: %s", self.settings.name, why)
        return Refused(502, "", say("sign_in.misconfigured", name=self.settings.name))


def is_protected(url: str) -> bool:
    """Whether nobody on the way can read what is sent there."""
    try:
        parts = urlsplit(url)
        return bool(parts.hostname) and (parts.scheme == "https" or is_loopback_http(parts))
    except ValueError:
        return False


def is_issuer(name: str, settings: SignInSettings) -> bool:
    """Whether it names our provider. The slash at the end of some is often forgotten."""
    return name.rstrip("/") == settings.issuer.rstrip("/")


def check_answer(token: WebToken, settings: SignInSettings, nonce: str) -> None:
    """Raises TokenInvalid unless the provider made it for this sign-in at this console."""
    if not is_issuer(token.issuer, settings):
        raise TokenInvalid("another issuer")
    if settings.client_id not in token.audiences:
        raise TokenInvalid("another client")
    if token.claims.get("azp", settings.client_id) != settings.client_id:
        raise TokenInvalid("another party")
    if not compare_digest(str(token.claims.get("nonce")).encode(), nonce.encode()):
        raise TokenInvalid("another nonce")


def person_in(token: WebToken) -> str:
    """How the provider calls who signed in."""
    named = (token.claims.get(name) for name in _NAMES)
    return next((name[:64] for name in named if isinstance(name, str) and name), "")


def session_name(person: str) -> str:
    """Stands in logs and in the session's ARN, which have fewer characters."""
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
    """Status and body of an answer; a GET without a form. Redirects are not followed. Raises one of
    FAILURES."""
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
