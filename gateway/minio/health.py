"""MinIO's health checks on the S3 port, which `mc ready` and many container images use.

They need no signature, so they must be cheap: the drives are judged by what this process already
knows about them, and the result is reused for a second.

Source: MinIO's documentation, "Healthcheck API".
"""

import asyncio
import math
from typing import Final, NamedTuple

from gateway.context import Context
from gateway.metadata import keys
from gateway.s3.message import S3Request, S3Response
from placement.cluster_map import ClusterMap
from placement.errors import MetastoreUnavailable
from placement.failure_margins import margins_of
from placement.hashing import drive_accepts_writes
from placement.ids import DriveId

READ_ONLY_SITE_HEADER: Final = "x-ostraka-read-only-site"
"""Tells the console that the site refuses writes, which any anonymous write reveals too."""
_PROCESS_HEALTH_PATHS: Final = ("health/live", "health/ready")
_READ_HEALTH_PATH: Final = "health/cluster/read"
_PATHS: Final = frozenset({*_PROCESS_HEALTH_PATHS, _READ_HEALTH_PATH, "health/cluster"})
_RESULT_CACHE_TTL_SECONDS: Final = 1.0
_METADATA_TIMEOUT_SECONDS: Final = 2.0


class _Availability(NamedTuple):
    reads_work: bool
    writes_work: bool


_UNAVAILABLE: Final = _Availability(reads_work=False, writes_work=False)


def is_health_probe(request: S3Request) -> bool:
    """Return whether an anonymous request is one of MinIO's health checks."""
    return request.bucket == "minio" and request.key in _PATHS and request.method in ("GET", "HEAD")


class MinioHealth:
    """Responds to the health checks of one gateway process."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._lock = asyncio.Lock()
        self._availability, self._checked_at = _UNAVAILABLE, -math.inf

    async def __call__(self, request: S3Request) -> S3Response:
        if request.key in _PROCESS_HEALTH_PATHS:
            is_read_only = self._context.metadata.site_fence.seems_read_only
            return S3Response(200, [(READ_ONLY_SITE_HEADER, "true")] if is_read_only else [])
        if request.query.get("maintenance") == "true":
            # This asks whether the server may be stopped, which a gateway cannot promise.
            return S3Response(412)
        async with self._lock:
            if self._context.clock.monotonic() >= self._checked_at + _RESULT_CACHE_TTL_SECONDS:
                self._availability = await self._check_availability()
                self._checked_at = self._context.clock.monotonic()
        reads_work, writes_work = self._availability
        is_healthy = reads_work and (writes_work or request.key == _READ_HEALTH_PATH)
        return S3Response(200 if is_healthy else 503)

    async def _check_availability(self) -> _Availability:
        try:
            async with asyncio.timeout(_METADATA_TIMEOUT_SECONDS):
                await self._context.metadata.metastore.get_many([keys.MAP_CURRENT])
        except MetastoreUnavailable, TimeoutError:
            return _UNAVAILABLE
        topology = self._context.objects.topology
        cluster = topology.map
        writable = [
            d
            for d in cluster.drives
            if drive_accepts_writes(d) and d.slot in topology.health.writable
        ]
        return _Availability(
            reads_work=await _are_all_partitions_readable(cluster, topology.offline),
            writes_work=len(writable) > cluster.scheme.m,
        )


async def _are_all_partitions_readable(cluster: ClusterMap, offline: frozenset[DriveId]) -> bool:
    missing = sum(
        drive_accepts_writes(drive) and drive.drive_id in offline for drive in cluster.drives
    )
    if missing <= cluster.tolerance:
        return True
    # Ranking the drives of a large map takes long the first time.
    return (await asyncio.to_thread(margins_of, cluster, offline)).drives >= 0
