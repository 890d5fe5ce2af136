"""MinIO admin API handlers that concern the whole store: bucket quotas, machines and drives."""

from typing import Any, Final

from gateway.context import Context
from gateway.domain.quotas import Quota
from gateway.metadata import keys, limit_changes
from gateway.minio.admin.request import MinioAdminRequest, invalid_input
from gateway.minio.admin.usage import summarize_usage
from placement.cluster_map import DriveState
from placement.ids import DriveId

_ERASURE_BACKEND: Final = 2


async def set_bucket_quota(context: Context, request: MinioAdminRequest) -> None:
    """Set a bucket's limit on bytes, or remove it if it is 0. A limit on objects is kept."""
    document = request.document()
    size_bytes = document.get("size") or document.get("quota") or None  # clients send either
    if size_bytes is not None and type(size_bytes) is not int:
        raise invalid_input("The quota must be a number of bytes.")
    if document.get("quotatype", "") not in ("", "hard") or any(
        map(document.get, ("rate", "requests"))
    ):
        raise invalid_input("Only hard quotas on the size are supported.")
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


async def storage_info(context: Context, _request: MinioAdminRequest) -> dict[str, Any]:
    """Describe each drive, with the space of its filesystem unless its node does not respond."""
    topology = context.objects.topology
    reports = {report.drive: report for report in await topology.health.poll()}
    disks = []
    for drive in topology.map.drives:
        if drive.state is DriveState.OUT:
            continue
        disk: dict[str, Any] = {"endpoint": drive.host, **_describe_drive(context, drive.drive_id)}
        if report := reports.get(drive.drive_id):
            disk |= {
                "path": report.path,
                "totalspace": report.capacity_bytes,
                "usedspace": report.capacity_bytes - report.free_bytes,
                "availspace": report.free_bytes,
            }
        disks.append(disk)
    scheme = topology.map.scheme
    backend = {"Type": _ERASURE_BACKEND, "StandardSCData": [scheme.k], "StandardSCParity": scheme.m}
    return {"Disks": disks, "Backend": backend}


def _describe_drive(context: Context, drive_id: DriveId) -> dict[str, str]:
    is_offline = drive_id in context.objects.topology.offline
    return {"uuid": drive_id.hex(), "state": "offline" if is_offline else "ok"}


async def server_info(context: Context, _request: MinioAdminRequest) -> dict[str, Any]:
    """Describe each machine and its drives, and the total usage. Uptimes are not available."""
    usage = summarize_usage(context.metadata.quotas.usage.values())
    topology = context.objects.topology
    offline = topology.offline
    drives = [drive for drive in topology.map.drives if drive.state is not DriveState.OUT]
    drives_by_host: dict[str, list[dict[str, str]]] = {}
    for drive in drives:
        drives_by_host.setdefault(drive.host, []).append(_describe_drive(context, drive.drive_id))
    offline_count = sum(drive.drive_id in offline for drive in drives)
    return {
        "mode": "online",
        "buckets": {"count": usage["bucketsCount"]},
        "objects": {"count": usage["objectsCount"]},
        "versions": {"count": usage["versionsCount"]},
        "usage": {"size": usage["objectsTotalSize"]},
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
