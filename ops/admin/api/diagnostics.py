"""Admin routes that report on a store: status, time, history, requests, shards and backups."""

from gateway.http.request_watch import TraceFilter, TracePoll
from ops.admin.api.routing import Backend, audited, signed_router
from ops.admin.doctor import DoctorReport, applicable_checks, list_suggestions, run_checks
from ops.admin.doctor_inputs import gather_doctor_inputs
from ops.admin.lost_objects import LostObjectsPage
from ops.admin.metadata_copy import (
    SnapshotIndex,
    SnapshotPartData,
    read_snapshot_index,
    read_snapshot_part,
)
from ops.admin.object_locate import ShardsPage
from ops.admin.request_trace import RequestTallies, TracedRequests, merge_requests, merge_tallies
from ops.admin.status import StatusResponse, status_response
from ops.admin.store_time import ClockReport, read_clock_report
from ops.admin.trends import HistoryResponse, read_trends

router = signed_router("diagnostics")


@router.get("/status")
async def get_status(backend: Backend) -> StatusResponse:
    """Return the store's health, drives and background jobs."""
    return status_response(await backend.status())


@router.get("/doctor")
async def run_doctor(backend: Backend) -> DoctorReport:
    """Run the checks of `ostraka admin doctor`."""
    inputs = await gather_doctor_inputs(backend)
    now_seconds = backend.clients.clock.machine_ns() / 1e9
    return DoctorReport(
        run_checks(inputs),
        now_seconds,
        inputs.etcd_version,
        applicable_checks(inputs),
        list_suggestions(inputs),
    )


@router.get("/clock")
async def get_clock(backend: Backend) -> ClockReport:
    """Compare the store's time with the wall clock."""
    return await read_clock_report(backend.clients.store_clock)


@router.post("/clock-confirmations")
async def confirm_clock(backend: Backend) -> ClockReport:
    """Declare the wall clock right, so that data is dated, expired and unlocked by it."""
    await backend.clients.store_clock.confirm()
    return await read_clock_report(backend.clients.store_clock)


@router.get("/history")
async def get_history(backend: Backend, span: str = "hour") -> HistoryResponse:
    """Return the traffic of the last hour, day or month."""
    return await read_trends(backend.clients.metastore, backend.clients.clock, span)


@router.get("/requests")
async def trace_requests(
    backend: Backend,
    watcher: str,
    bucket: str = "",
    prefix: str = "",
    status: str = "",
    slower_ms: float = 0.0,
) -> TracedRequests:
    """List the requests since the previous call with the same `watcher`, a name of your choice."""
    poll = TracePoll(watcher[:64], False, TraceFilter(bucket, prefix, status, slower_ms))
    return merge_requests(await backend.traffic.workers.trace(poll))


@router.get("/request-counts")
async def count_requests(backend: Backend, watcher: str) -> RequestTallies:
    """Count the requests since the previous call with the same `watcher`, a name of your choice."""
    samples = await backend.traffic.workers.trace(TracePoll(watcher[:64], True))
    return RequestTallies(merge_tallies(samples), await backend.drive_counts())


@router.get("/lost-objects")
async def list_lost_objects(
    backend: Backend, after: str = "", bucket: str = "", prefix: str = ""
) -> LostObjectsPage:
    """List a page of the objects that cannot be read from the online drives."""
    return await backend.lost_objects.page(after, bucket, prefix)


@router.get("/object-shards")
async def locate_shards(
    backend: Backend, bucket: str, key: str, version_id: str = "", after: str = ""
) -> ShardsPage:
    """Locate and verify a page of an object's shards."""
    return await backend.object_shards.page(bucket, key, version_id, after)


@router.get("/metadata-copy")
@audited
async def get_snapshot_index(backend: Backend) -> SnapshotIndex:
    """List the parts of the newest metadata snapshot, for a backup."""
    return await read_snapshot_index(backend.clients)


@router.get("/metadata-copy-part")
@audited
async def get_snapshot_part(backend: Backend, number: int, part: int) -> SnapshotPartData:
    """Return one part of a metadata snapshot."""
    return await read_snapshot_part(backend.clients, number, part)
