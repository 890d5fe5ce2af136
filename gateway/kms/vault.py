"""A key service backed by HashiCorp Vault's transit engine.

Data keys are generated locally and sent to `encrypt` with the KMS context as associated data. The
returned ciphertext ("vault:v1:…") is the wrapped key. It names the master key's version, so Vault
can rotate keys on its own. Source: Vault's API documentation, "Transit secrets engine".
"""

import asyncio
import base64
import json
import logging
from collections import OrderedDict
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote, urlsplit

from gateway.domain.encryption import DEFAULT_KMS_KEY
from gateway.http_client.client import REQUEST_ERRORS, HttpClient, Response, is_loopback_http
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
from placement.runtime.user_files import read_secret_file

CIPHERTEXT_PREFIX: Final = b"vault:"
TIMEOUT_SECONDS: Final = 5.0
CONCURRENT_REQUESTS_MAX: Final = 4
OPERATION_TIMEOUT_SECONDS: Final = 10.0
"""Time limit for an operation, including its time in the queue. Without it, a hung Vault would tie
up all of a worker's requests."""
RESPONSE_SIZE_BYTES_MAX: Final = 64 << 10
REDIRECTS_MAX: Final = 3
PROBE_CIPHERTEXT: Final = "vault:v1:" + "A" * 64
"""A well-formed ciphertext that no key can decrypt."""
CACHED_KEYS_MAX: Final = 4096
KEY_CACHE_TTL_SECONDS: Final = 60.0
"""How long data keys are cached, and thus stay usable after Vault disables their master key."""

log = logging.getLogger("ostraka.kms")


class VaultTransit:
    """A `KeyService` that uses Vault. Keys that Vault did not wrap are unwrapped by `fallback`."""

    def __init__(
        self,
        settings: VaultSettings,
        fallback: KeyService,
        *,
        clock: Clock,
        randomness: Randomness,
    ) -> None:
        parts = urlsplit(settings.url)
        if parts.scheme not in ("http", "https") or not parts.netloc:
            raise ValueError(f"{settings.url!r} is not an http or https address")
        path = f"{parts.path.rstrip('/')}/v1/{quote(settings.mount.strip('/'))}"
        self._mount_url = f"{parts.scheme}://{parts.netloc}{path}"
        self._settings = settings
        self._uses_tls = parts.scheme == "https"
        self._fallback = fallback
        self._clock = clock
        self._randomness = randomness
        self._client = HttpClient(
            timeout_seconds=TIMEOUT_SECONDS,
            body_size_bytes_max=RESPONSE_SIZE_BYTES_MAX,
            tls=client_context(TlsFiles(settings.ca_file)) if self._uses_tls else None,
        )
        self._concurrency = asyncio.Semaphore(CONCURRENT_REQUESTS_MAX)
        self._cache: OrderedDict[tuple[str, bytes, bytes], tuple[float, bytes]] = OrderedDict()

    async def close(self) -> None:
        self._client.close()

    async def new_data_key(self, key_id: str, context: bytes) -> DataKey:
        key = self._randomness.token(DATA_KEY_SIZE_BYTES)
        return DataKey(key, await self.wrap_data_key(key_id, key, context))

    async def wrap_data_key(self, key_id: str, key: bytes, context: bytes) -> bytes:
        payload = {"plaintext": _base64(key), "associated_data": _base64(context)}
        wrapped = (await self._run_transit_operation("encrypt", key_id, payload)).get("ciphertext")
        if not isinstance(wrapped, str) or not wrapped.startswith("vault:"):
            raise KeyServiceUnavailable("Vault's response contains no ciphertext")
        self._cache_data_key((key_id, wrapped.encode(), context), key)
        return wrapped.encode()

    async def unwrap_data_key(self, key_id: str, wrapped: bytes, context: bytes) -> bytes:
        if not wrapped.startswith(CIPHERTEXT_PREFIX):
            return await self._fallback.unwrap_data_key(key_id, wrapped, context)
        cache_key = (key_id, wrapped, context)
        cached = self._cache.get(cache_key)
        if cached is not None and self._clock.monotonic() - cached[0] < KEY_CACHE_TTL_SECONDS:
            return cached[1]
        payload = {"ciphertext": wrapped.decode(), "associated_data": _base64(context)}
        plaintext = (await self._run_transit_operation("decrypt", key_id, payload)).get("plaintext")
        try:
            key = base64.b64decode(plaintext, validate=True) if isinstance(plaintext, str) else b""
        except ValueError:
            key = b""
        if len(key) != DATA_KEY_SIZE_BYTES:
            raise KeyUnusable(f"what Vault decrypted with key {key_id!r} is not a valid data key")
        self._cache_data_key(cache_key, key)
        return key

    def _cache_data_key(self, cache_key: tuple[str, bytes, bytes], key: bytes) -> None:
        self._cache[cache_key] = (self._clock.monotonic(), key)
        self._cache.move_to_end(cache_key)
        if len(self._cache) > CACHED_KEYS_MAX:
            self._cache.popitem(last=False)

    async def _run_transit_operation(
        self, verb: str, key_id: str, payload: Mapping[str, str]
    ) -> Mapping[str, Any]:
        """Run a transit operation and return the response's `data`, or raise a KeyServiceError."""
        try:
            async with asyncio.timeout(OPERATION_TIMEOUT_SECONDS), self._concurrency:
                status, document = await self._request(verb, key_id, payload)
                if status == HTTPStatus.FORBIDDEN and verb == "encrypt":
                    # Encrypting with a missing key would create it, which policies usually deny.
                    # Decrypting creates nothing, so its error shows whether the key exists.
                    probe = await self._request("decrypt", key_id, {"ciphertext": PROBE_CIPHERTEXT})
                    if _is_key_missing(*probe):
                        status, document = probe
        except TimeoutError:
            raise KeyServiceUnavailable("the key service did not respond in time") from None
        if status == HTTPStatus.OK and isinstance(data := document.get("data"), dict):
            return data
        raise _translate_error(status, key_id, document)

    async def _request(
        self, verb: str, key_id: str, payload: Mapping[str, str]
    ) -> tuple[int, Mapping[str, Any]]:
        """Send one operation and return the status and the JSON body, which may be empty."""
        # The name of AWS's default key contains a slash, which Vault does not allow.
        name = self._settings.default_key if key_id == DEFAULT_KMS_KEY else key_id
        url = f"{self._mount_url}/{verb}/{quote(name, safe='')}"
        try:
            response = await self._post(url, json.dumps(payload).encode())
        except REQUEST_ERRORS as error:
            log.warning("Vault cannot be reached: %s", error)
            raise KeyServiceUnavailable("the key service cannot be reached") from error
        try:
            document = json.loads(response.body)
        except ValueError:
            document = None
        return response.status, document if isinstance(document, dict) else {}

    async def _post(self, url: str, body: bytes) -> Response:
        """Post to Vault with the current token, following a standby's redirects."""
        token = await asyncio.to_thread(read_secret_file, self._settings.token_file)
        headers = {
            "Content-Type": "application/json",
            "X-Vault-Request": "true",
            "X-Vault-Token": token,
        }
        if self._settings.namespace:
            headers["X-Vault-Namespace"] = self._settings.namespace
        response = await self._client.request("POST", url, headers, body)
        for _ in range(REDIRECTS_MAX):
            if response.status != HTTPStatus.TEMPORARY_REDIRECT:
                break
            location = response.headers.get("location", "")
            self._require_safe_redirect(location)
            response = await self._client.request("POST", location, headers, body)
        return response

    def _require_safe_redirect(self, location: str) -> None:
        """Raise ValueError if following a redirect could expose the token and the data key."""
        parts = urlsplit(location)
        is_safe = parts.scheme == "https" if self._uses_tls else is_loopback_http(parts)
        if not is_safe or not parts.netloc or "@" in parts.netloc:
            raise ValueError(f"the redirect to {location!r} is not safe to follow")


def _translate_error(status: int, key_id: str, document: Mapping[str, Any]) -> Exception:
    """Return the key service error for an unsuccessful response from Vault."""
    errors = str(document.get("errors", ""))
    if _is_key_missing(status, document):
        return KeyNotFound(key_id)
    if status == HTTPStatus.FORBIDDEN:
        log.warning("Vault denies the use of key %r: %s", key_id, errors)
        return KeyServiceDenied(f"the key service denies the use of key '{key_id}'")
    if status == HTTPStatus.BAD_REQUEST:
        return KeyUnusable(f"Vault cannot use key {key_id!r} for this data key: {errors}")
    log.warning("Vault responded with status %d: %s", status, errors)
    return KeyServiceUnavailable(f"the key service responded with status {status}")


def _is_key_missing(status: int, document: Mapping[str, Any]) -> bool:
    return status == HTTPStatus.NOT_FOUND or (
        status == HTTPStatus.BAD_REQUEST and "key not found" in str(document.get("errors", ""))
    )


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()
