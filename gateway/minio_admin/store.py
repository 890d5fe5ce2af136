"""MinIO admin API handlers that concern the whole store: bucket quotas and server information."""

from typing import Any

from gateway.context import Context
from gateway.domain.identity.iam import IamError, IamErrorCode
from gateway.domain.quotas import Quota
from gateway.metadata import keys, limit_changes
from gateway.minio_admin.request import MinioAdminRequest
from placement.cluster_map import DriveState


async def set_bucket_quota(context: Context, request: MinioAdminRequest) -> None:
    """Set a bucket's limit on bytes, or remove it if it is 0. A limit on objects is kept."""
    document = request.document()
    size_bytes = document.get("size") or document.get("quota") or None  # clients send either
    if size_bytes is not None and type(size_bytes) is not int:
        raise IamError(IamErrorCode.INVALID_INPUT, "The quota must be a number of bytes.")
    if document.get("quotatype", "") not in ("", "hard") or any(
        map(document.get, ("rate", "requests"))
    ):
        raise IamError(IamErrorCode.INVALID_INPUT, "Only hard quotas on the size are supported.")
    bucket = request.required_parameter("bucket")
    quota = (await _read_quota(context, bucket))._replace(size_bytes_max=size_bytes)
    await limit_changes.set_bucket_quota(
        context.metadata, bucket, None if quota == Quota() else quota
    )


async def get_bucket_quota(context: Context, request: MinioAdminRequest) -> dict[str, Any]:
    size_bytes = (await _read_quota(context, request.required_parameter("bucket"))).size_bytes_max
    if size_bytes is None:
        return {"quota": 0, "size": 0}
    return {"quota": size_bytes, "size": size_bytes, "quotatype": "hard"}


async def _read_quota(context: Context, bucket: str) -> Quota:
    entry = await context.metadata.buckets.read_unchecked(bucket)
    key = keys.bucket_quota_key(entry.bucket_id)
    return await limit_changes.read_quota(context.metadata, key) or Quota()


async def server_info(context: Context, _request: MinioAdminRequest) -> dict[str, Any]:
    """Describe each machine and its drives. Gateways do not know their uptime or usage."""
    topology = context.objects.topology
    offline = topology.offline
    drives = [drive for drive in topology.map.drives if drive.state is not DriveState.OUT]
    drives_by_host: dict[str, list[dict[str, str]]] = {}
    for drive in drives:
        state = "offline" if drive.drive_id in offline else "ok"
        drives_by_host.setdefault(drive.host, []).append(
            {"uuid": drive.drive_id.hex(), "state": state}
        )
    offline_count = sum(drive.drive_id in offline for drive in drives)
    return {
        "mode": "online",
        "backend": {
            "backendType": "Erasure",
            "onlineDisks": len(drives) - offline_count,
            "offlineDisks": offline_count,
            "standardSCParity": topology.map.scheme.m,
        },
        "servers": [
            {
                "endpoint": host,
                "state": "online" if any(drive["state"] == "ok" for drive in own) else "offline",
                "version": "Ostraka",
                "drives": own,
            }
            for host, own in drives_by_host.items()
        ],
    }
