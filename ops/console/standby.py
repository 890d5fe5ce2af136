"""Finds out whether the store is a read-only standby, without needing any user's permissions."""

import asyncio
import logging
import math
from collections.abc import Mapping
from contextlib import closing
from typing import Final

from gateway.http_client.client import REQUEST_ERRORS, HttpClient
from gateway.minio.health import READ_ONLY_SITE_HEADER
from ops.console.store import StoreEndpoints
from placement.runtime.clock import Clock

_CACHE_SECONDS: Final = 5.0
_TIMEOUT_SECONDS: Final = 1.0

log = logging.getLogger("ostraka.console")


class StandbyProbe:
    """Caches the site's role for all sessions. The gateway responds from memory."""

    def __init__(self, endpoints: StoreEndpoints, clock: Clock) -> None:
        self._endpoints = endpoints
        self._clock = clock
        self._lock = asyncio.Lock()
        self._expires_at = -math.inf
        self.is_standby = False

    async def refresh(self) -> None:
        """Update an expired `is_standby`. It keeps its value if the store does not respond."""
        async with self._lock:
            if self._clock.monotonic() < self._expires_at:
                return
            try:
                await self._probe()
            except REQUEST_ERRORS as error:
                log.info("cannot ask the store whether it is a standby: %r", error)
            self._expires_at = self._clock.monotonic() + _CACHE_SECONDS

    async def _probe(self) -> None:
        status, headers = await probe_store(self._endpoints, "/minio/health/live", _TIMEOUT_SECONDS)
        if status == 200:
            self.is_standby = READ_ONLY_SITE_HEADER in headers


async def probe_store(
    endpoints: StoreEndpoints, path: str, timeout_seconds: float
) -> tuple[int, Mapping[str, str]]:
    """Return the status and headers of a health check on the S3 port. Raises REQUEST_ERRORS."""
    client = HttpClient(
        timeout_seconds=timeout_seconds,
        body_size_bytes_max=0,
        pinned_certificate=endpoints.pinned_certificate,
        is_direct=True,
    )
    with closing(client):
        response = await client.request("HEAD", endpoints.endpoint + path, {})
    return response.status, response.headers
