"""Fetches and caches the signing keys of OpenID Connect providers.

Only URLs that an account registered are asked, and where their discovery documents point: without https
only to the provider itself. Redirects are not followed, answers and waiting are bounded.
"""

import asyncio
import http.client
import json
import logging
from collections import OrderedDict
from concurrent.futures import ThreadPoolExecutor
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from gateway.domain.identity.web_tokens import (
    ProviderKey,
    TokenInvalid,
    WebToken,
    has_key,
    read_keys,
)
from gateway.http_client.client import USER_AGENT
from placement.runtime.clock import Clock
from placement.runtime.tls import client_context

KEPT_SECONDS: Final = 300.0
ASKED_AGAIN_SECONDS: Final = 10.0
"""How soon a provider is asked again when a token names a key that it had not."""
TIMEOUT_SECONDS: Final = 5.0
WAIT_SECONDS: Final = 10.0
"""Nobody waits longer, be it for a thread or for an answer: while a provider hangs, those who come with its
tokens would hold all requests that a worker may serve."""
DOCUMENT_SIZE_BYTES_MAX: Final = 256 * 1024
_PROVIDERS_MAX: Final = 100
_DISCOVERY: Final = "/.well-known/openid-configuration"

log = logging.getLogger("ostraka.iam")


class ProviderUnreachable(Exception):
    """The provider did not tell its keys."""


class _Kept(NamedTuple):
    keys: tuple[ProviderKey, ...]
    read_at: float


class ProviderKeys:
    """One a process."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._kept: OrderedDict[str, _Kept] = OrderedDict()
        self._failed: dict[str, float] = {}
        self._asking: dict[str, asyncio.Task[tuple[ProviderKey, ...] | None]] = {}
        self._threads = ThreadPoolExecutor(2, "oidc")

    async def of(self, url: str, token: WebToken) -> tuple[ProviderKey, ...]:
        """The keys of the provider, among them the token's where there is one. Raises
        ProviderUnreachable."""
        kept = self._kept.get(url)
        age = 0.0 if kept is None else self._clock.monotonic() - kept.read_at
        if kept is not None and (
            age < ASKED_AGAIN_SECONDS or (age < KEPT_SECONDS and has_key(token, kept.keys))
        ):
            return kept.keys
        failed_at = self._failed.get(url)
        if failed_at is not None and self._clock.monotonic() - failed_at < ASKED_AGAIN_SECONDS:
            # Nobody signed these requests: they must not make us knock without end.
            raise ProviderUnreachable("the provider was not reached just now")
        asking = self._asking.get(url)
        if asking is None:  # else all who come meanwhile take the same answer
            asking = self._asking[url] = asyncio.ensure_future(self._ask(url))
            asking.add_done_callback(lambda _: self._asking.pop(url))
        await asyncio.wait((asking,), timeout=WAIT_SECONDS)
        keys = asking.result() if asking.done() else None
        if keys is None:
            raise ProviderUnreachable("the provider does not tell its keys")
        return keys

    async def _ask(self, url: str) -> tuple[ProviderKey, ...] | None:
        """What the provider tells, which is kept; None when it does not."""
        loop = asyncio.get_running_loop()
        try:
            keys = await loop.run_in_executor(self._threads, _fetch_keys, url)
        except (OSError, http.client.HTTPException, ValueError, TokenInvalid) as error:
            log.warning("the identity provider %s does not tell its keys: %s", url, error)
            if len(self._failed) >= _PROVIDERS_MAX:
                self._failed.clear()
            self._failed[url] = self._clock.monotonic()
            return None
        self._failed.pop(url, None)
        self._kept[url] = _Kept(keys, self._clock.monotonic())
        self._kept.move_to_end(url)
        if len(self._kept) > _PROVIDERS_MAX:
            self._kept.popitem(last=False)
        return keys


def _fetch_keys(url: str) -> tuple[ProviderKey, ...]:
    discovery = json.loads(_fetch(url.rstrip("/") + _DISCOVERY))
    where = str(discovery.get("jwks_uri")) if isinstance(discovery, dict) else ""
    if not where.startswith("https:") and urlsplit(where)[:2] != urlsplit(url)[:2]:
        # Whoever registers a provider must not have the store call its neighbours.
        raise ValueError("the provider's keys are neither served over https nor by itself")
    return read_keys(_fetch(where))


def _fetch(url: str) -> bytes:
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise ValueError(f"not a URL to ask: {url}")
    connection = (
        http.client.HTTPSConnection(
            parts.hostname,
            parts.port,
            timeout=TIMEOUT_SECONDS,
            context=client_context(),
        )
        if parts.scheme == "https"
        else http.client.HTTPConnection(parts.hostname, parts.port, timeout=TIMEOUT_SECONDS)
    )
    try:
        target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        headers = {"Accept": "application/json", "User-Agent": USER_AGENT}
        connection.request("GET", target, headers=headers)
        answer = connection.getresponse()
        body = answer.read(DOCUMENT_SIZE_BYTES_MAX + 1)
    finally:
        connection.close()
    if answer.status != 200 or len(body) > DOCUMENT_SIZE_BYTES_MAX:
        raise ValueError(f"the provider answered {answer.status} with {len(body)} bytes")
    return body
