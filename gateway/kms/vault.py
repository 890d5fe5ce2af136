"""The key service on HashiCorp Vault's transit engine.

Data keys are made here and sent to `encrypt` with the KMS context as associated data; what comes back
("vault:v1:…") is the wrapped form. Rotation is Vault's own: the ciphertext names its version. Requests
are made by a few threads over connections that are kept. Source: Vault's API documentation, "Transit
secrets engine".
"""

import asyncio
import base64
import contextlib
import http.client
import json
import logging
from collections import OrderedDict, deque
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import quote, urlsplit

from gateway.domain.encryption import DEFAULT_KMS_KEY
from gateway.http_client.client import CONNECTION_CLOSED, USER_AGENT, is_loopback_http
from gateway.kms.interface import (
    DATA_KEY_SIZE_BYTES,
    DataKey,
    KeyNotFound,
    KeyService,
    KeyServiceDenied,
    KeyServiceUnavailable,
    KeyUnusable,
)
from gateway.kms.settings import VaultSettings
from placement.runtime.clock import Clock, Randomness
from placement.runtime.tls import TlsFiles, client_context

PREFIX: Final = b"vault:"
TIMEOUT_SECONDS: Final = 5.0
THREADS: Final = 4
WAIT_SECONDS: Final = 10.0
"""Nobody waits longer, be it for a thread or for an answer: while Vault hangs, a queue would hold all requests
that a worker may serve."""
ANSWER_SIZE_BYTES_MAX: Final = 64 << 10
REDIRECTS_MAX: Final = 3
NO_CIPHERTEXT: Final = "vault:v1:" + "A" * 64
"""Of the right form, and opened by no key."""
CACHED_MAX: Final = 4096
CACHED_SECONDS: Final = 60.0
"""How long an opened data key serves again: so long a key that was disabled in Vault still reads."""

log = logging.getLogger("ostraka.kms")


class _Answer(NamedTuple):
    """`location` is where a redirect leads."""

    status: int
    content: bytes
    location: str


class VaultTransit:
    """Implements `KeyService`. What another service (`elsewhere`) wrapped before is opened by that."""

    def __init__(
        self,
        settings: VaultSettings,
        elsewhere: KeyService,
        *,
        clock: Clock,
        randomness: Randomness,
    ) -> None:
        parts = urlsplit(settings.url)
        if parts.scheme not in ("http", "https") or not parts.netloc:
            raise ValueError(f"{settings.url!r} is not an http or https address")
        self._netloc = parts.netloc
        self._root = f"{parts.path.rstrip('/')}/v1/{quote(settings.mount.strip('/'))}"
        self._settings = settings
        self._tls = client_context(TlsFiles(settings.ca_file)) if parts.scheme == "https" else None
        self._elsewhere = elsewhere
        self._clock = clock
        self._randomness = randomness
        self._threads = ThreadPoolExecutor(THREADS, thread_name_prefix="vault")
        self._idle: deque[http.client.HTTPConnection] = deque()
        """To the configured address; connections to where that sends us are not kept."""
        self._opened: OrderedDict[tuple[str, bytes, bytes], tuple[float, bytes]] = OrderedDict()

    async def close(self) -> None:
        """Wait for requests under way, release connections."""
        await asyncio.to_thread(self._threads.shutdown)
        while self._idle:
            self._idle.pop().close()

    async def new_data_key(self, key_id: str, context: bytes) -> DataKey:
        """See `KeyService`."""
        key = self._randomness.token(DATA_KEY_SIZE_BYTES)
        return DataKey(key, await self.wrap_data_key(key_id, key, context))

    async def wrap_data_key(self, key_id: str, key: bytes, context: bytes) -> bytes:
        """See `KeyService`."""
        told = {"plaintext": _text(key), "associated_data": _text(context)}
        wrapped = (await self._ask("encrypt", key_id, told)).get("ciphertext")
        if not isinstance(wrapped, str) or not wrapped.startswith("vault:"):
            raise KeyServiceUnavailable("Vault's answer has no ciphertext")
        self._remember((key_id, wrapped.encode(), context), key)
        return wrapped.encode()

    async def unwrap_data_key(self, key_id: str, wrapped: bytes, context: bytes) -> bytes:
        """See `KeyService`."""
        if not wrapped.startswith(PREFIX):
            return await self._elsewhere.unwrap_data_key(key_id, wrapped, context)
        place = (key_id, wrapped, context)
        cached = self._opened.get(place)
        if cached is not None and self._clock.monotonic() - cached[0] < CACHED_SECONDS:
            return cached[1]
        told = {"ciphertext": wrapped.decode(), "associated_data": _text(context)}
        plain = (await self._ask("decrypt", key_id, told)).get("plaintext")
        try:
            key = base64.b64decode(plain, validate=True) if isinstance(plain, str) else b""
        except ValueError:
            key = b""
        if len(key) != DATA_KEY_SIZE_BYTES:
            raise KeyUnusable(f"Vault opened something else than a data key with {key_id!r}")
        self._remember(place, key)
        return key

    def _remember(self, place: tuple[str, bytes, bytes], key: bytes) -> None:
        self._opened[place] = (self._clock.monotonic(), key)
        self._opened.move_to_end(place)
        if len(self._opened) > CACHED_MAX:
            self._opened.popitem(last=False)

    async def _ask(self, verb: str, key_id: str, told: Mapping[str, str]) -> Mapping[str, Any]:
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(WAIT_SECONDS):
                return await loop.run_in_executor(self._threads, self._call, verb, key_id, told)
        except TimeoutError:
            raise KeyServiceUnavailable("the key service does not answer in time") from None

    # In threads

    def _call(self, verb: str, key_id: str, told: Mapping[str, str]) -> Mapping[str, Any]:
        status, answer = self._answer(verb, key_id, told)
        if status == HTTPStatus.OK and isinstance(answer.get("data"), dict):
            return answer["data"]  # type: ignore[no-any-return]
        if status == HTTPStatus.FORBIDDEN and verb == "encrypt":
            # To encrypt with a key that does not exist is to create it, which a policy should deny.
            # To decrypt with one creates nothing, so that Vault says whether the key exists.
            seen = self._answer("decrypt", key_id, {"ciphertext": NO_CIPHERTEXT})
            if _is_key_missing(*seen):
                status, answer = seen
        raise self._refusal(status, key_id, answer)

    def _answer(
        self, verb: str, key_id: str, told: Mapping[str, str]
    ) -> tuple[int, Mapping[str, Any]]:
        """Status and document of Vault's answer; an empty document where there is none."""
        # Vault's names have no slash: AWS's name for the key of those who name none cannot be one.
        name = self._settings.default_key if key_id == DEFAULT_KMS_KEY else key_id
        path = f"{self._root}/{verb}/{quote(name, safe='')}"
        try:
            status, content = self._exchange(path, json.dumps(told))
        except (OSError, http.client.HTTPException) as error:
            log.warning("Vault cannot be reached: %s", error)
            raise KeyServiceUnavailable("the key service cannot be reached") from error
        try:
            answer = json.loads(content)
        except ValueError:
            answer = None
        return status, answer if isinstance(answer, dict) else {}

    def _exchange(self, path: str, body: str) -> tuple[int, bytes]:
        """One request, over a kept connection while there is one that still works."""
        headers = {
            "Content-Type": "application/json",
            "User-Agent": USER_AGENT,
            "X-Vault-Request": "true",
            "X-Vault-Token": Path(self._settings.token_file).read_text().strip(),
        }
        if self._settings.namespace:
            headers["X-Vault-Namespace"] = self._settings.namespace
        answer: _Answer | None = None
        while answer is None:
            try:
                kept = self._idle.pop()
            except IndexError:  # none is left, or another thread was faster
                answer = self._over(self._connect(self._netloc), path, body, headers)
            else:
                # Vault may have closed it meanwhile: encrypting or decrypting again does no harm.
                with contextlib.suppress(*CONNECTION_CLOSED, http.client.BadStatusLine):
                    answer = self._over(kept, path, body, headers)
        for _ in range(REDIRECTS_MAX):
            if answer.status != HTTPStatus.TEMPORARY_REDIRECT:
                break
            # A standby that cannot reach the active server sends us there.
            netloc, path = self._redirected(answer.location)
            answer = self._over(self._connect(netloc), path, body, headers, keeps=False)
        return answer.status, answer.content

    def _redirected(self, location: str) -> tuple[str, str]:
        """Host and path of the active server. Raises HTTPException for what could not be it: the token
        and the data key go there."""
        parts = urlsplit(location)
        is_safe = parts.scheme == "https" if self._tls is not None else is_loopback_http(parts)
        if not is_safe or not parts.netloc or "@" in parts.netloc:
            raise http.client.HTTPException(f"a redirect to {location!r} is not followed")
        return parts.netloc, parts.path

    def _over(
        self,
        connection: http.client.HTTPConnection,
        path: str,
        body: str,
        headers: Mapping[str, str],
        *,
        keeps: bool = True,
    ) -> _Answer:
        try:
            connection.request("POST", path, body, headers)
            answer = connection.getresponse()
            content = answer.read(ANSWER_SIZE_BYTES_MAX)
        except BaseException:
            connection.close()
            raise
        if answer.isclosed() and keeps:
            self._idle.append(connection)
        else:
            connection.close()  # or the answer was longer than any of Vault's
        return _Answer(answer.status, content, answer.getheader("Location") or "")

    def _connect(self, netloc: str) -> http.client.HTTPConnection:
        if self._tls is None:
            return http.client.HTTPConnection(netloc, timeout=TIMEOUT_SECONDS)
        return http.client.HTTPSConnection(netloc, timeout=TIMEOUT_SECONDS, context=self._tls)

    def _refusal(self, status: int, key_id: str, answer: Mapping[str, Any]) -> Exception:
        errors = str(answer.get("errors", ""))
        if _is_key_missing(status, answer):
            return KeyNotFound(key_id)
        if status == 403:
            log.warning("Vault denies the use of key %r: %s", key_id, errors)
            return KeyServiceDenied(f"the key service denies the use of key '{key_id}'")
        if status == 400:
            return KeyUnusable(f"Vault does not open a data key with key {key_id!r}: {errors}")
        log.warning("Vault answered %d: %s", status, errors)
        return KeyServiceUnavailable(f"the key service answered {status}")


def _is_key_missing(status: int, answer: Mapping[str, Any]) -> bool:
    return status == HTTPStatus.NOT_FOUND or (
        status == HTTPStatus.BAD_REQUEST and "key not found" in str(answer.get("errors", ""))
    )


def _text(data: bytes) -> str:
    return base64.b64encode(data).decode()
