"""Finds out whether the store is a read-only standby, without needing any user's permissions."""

import asyncio
import logging
import math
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
        client = HttpClient(
            timeout_seconds=_TIMEOUT_SECONDS,
            body_size_bytes_max=0,
            pinned_certificate=self._endpoints.pinned_certificate,
            is_direct=True,
        )
        url = f"{self._endpoints.endpoint}/minio/health/live"
        with closing(client):
            response = await client.request("HEAD", url, {})
        if response.status == 200:
            self.is_standby = READ_ONLY_SITE_HEADER in response.headers
