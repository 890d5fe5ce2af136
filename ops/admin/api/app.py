"""The application on the admin port: health and metrics for everyone, and the signed API."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Any, Final

import msgspec
from fastapi import FastAPI, Request, Response
from fastapi.encoders import jsonable_encoder
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse
from starlette.exceptions import HTTPException

from gateway.http.audit_log import AuditLog
from ops.admin.api import (
    access_keys,
    administrators,
    bucket_changes,
    bucket_history,
    buckets,
    compression,
    deleted_buckets,
    diagnostics,
    drives,
    identities,
    ldap,
    maintenance,
    offsite,
    rate_limits,
    reencoding,
    sites,
    targets,
)
from ops.admin.api.audited_names import claimed_access_key
from ops.admin.api.probes import LIVE_PATH, LIVE_RESPONSE, READY_PATH, readiness_response
from ops.admin.api.routing import (
    JSON,
    BackendReadinessGate,
    is_audited,
    openapi_schema,
    signed_router,
)
from ops.admin.errors import AdminError, ErrorResponse, unavailable
from ops.admin.trends import read_usable_space
from ops.monitoring.metrics import render_store_metrics
from placement.errors import MetastoreUnavailable, PeerUnavailable, PlacementError

_schema_router = signed_router("schema")
ROUTERS: Final = (
    *(module.router for module in (diagnostics, drives, identities, buckets, targets)),
    access_keys.router,
    administrators.router,
    bucket_history.router,
    bucket_changes.router,
    deleted_buckets.router,
    compression.router,
    reencoding.router,
    ldap.router,
    maintenance.router,
    rate_limits.router,
    sites.router,
    offsite.router,
    _schema_router,
)


@_schema_router.get("/openapi.json")
async def get_openapi_schema() -> dict[str, Any]:
    """Return the OpenAPI schema of this API."""
    return await asyncio.to_thread(openapi_schema, ROUTERS)


def build_health_app(
    why_unready: Callable[[], Awaitable[str]],
    metrics: Callable[[], Awaitable[bytes]],
    why_rollout_must_wait: Callable[[], Awaitable[str]] | None = None,
) -> FastAPI:
    """Return an application with only the routes that need no signature: health and metrics.

    `why_rollout_must_wait` is the stricter readiness check of a storage node, for rolling restarts.
    """
    app = FastAPI(docs_url=None, redoc_url=None, openapi_url=None)

    @app.get(LIVE_PATH)
    async def live() -> Response:
        return JSONResponse(*LIVE_RESPONSE)

    @app.get(READY_PATH)
    async def ready(request: Request) -> Response:
        wants_settled = request.query_params.get("settled") == "true"
        check = why_rollout_must_wait if wants_settled and why_rollout_must_wait else why_unready
        return JSONResponse(*readiness_response(await check()))

    @app.get("/metrics")
    async def scrape() -> Response:
        return Response(await metrics(), media_type="text/plain; version=0.0.4; charset=utf-8")

    return app


def build_admin_app(
    gate: BackendReadinessGate, audit_log: Callable[[], AuditLog | None]
) -> FastAPI:
    """Return the full application of an admin port. Changes and metadata copies are audited."""

    async def metrics() -> bytes:
        backend = gate.require_backend()
        status = await backend.status()
        counts = await backend.counts(status)
        counts.space = await read_usable_space(backend.clients.metastore, status)
        return render_store_metrics(counts)

    app = build_health_app(gate.why_unready, metrics)
    app.state.gate = gate
    for router in ROUTERS:
        app.include_router(router)
    _add_error_handlers(app)

    @app.middleware("http")
    async def audit(
        request: Request, call_next: Callable[[Request], Awaitable[Response]]
    ) -> Response:
        response = await call_next(request)
        log = audit_log()
        if log is not None and is_audited(request):
            log.log_admin_request(
                remote=request.client.host if request.client else "",
                requester=getattr(request.state, "requester", ""),
                access_key=claimed_access_key(request.headers.get("authorization", "")),
                operation=f"{request.method} {request.url.path}",
                identity=getattr(request.state, "identity", ""),
                status=response.status_code,
            )
        return response

    @app.get("/health/cluster")
    async def cluster_health() -> Response:
        """Report the whole store's health. No signature is needed, so name no drive or machine."""
        health = (await gate.require_backend().status()).health
        summary = {
            "state": health.state.value,
            "reads_work": health.reads_work,
            "writes_work": health.writes_work,
            "tolerance": msgspec.structs.asdict(health.tolerance),
            "problems": list(dict.fromkeys(problem.code for problem in health.problems)),
        }
        return JSONResponse(summary, 200 if health.reads_work and health.writes_work else 503)

    return app


def _add_error_handlers(app: FastAPI) -> None:
    """Make every error an `ErrorResponse`. FastAPI's own errors keep their field `detail`."""

    @app.exception_handler(AdminError)
    async def rejected(_: Request, error: AdminError) -> Response:
        return _error_response(error)

    @app.exception_handler(MetastoreUnavailable)
    @app.exception_handler(PeerUnavailable)
    async def unreachable(_: Request, error: PlacementError) -> Response:
        return _error_response(unavailable(error))

    @app.exception_handler(RequestValidationError)
    async def invalid(_: Request, error: RequestValidationError) -> Response:
        # The message omits the rejected values, which may be secrets.
        faults = error.errors()
        message = "; ".join(f"{fault['loc'][-1]}: {fault['msg']}" for fault in faults)
        fields = ", ".join(str(fault["loc"][-1]) for fault in faults)
        rejection = AdminError(422, "InvalidInput", message, "invalid_fields", fields=fields)
        return _error_response(rejection, detail=jsonable_encoder(faults))

    @app.exception_handler(HTTPException)
    async def unroutable(_: Request, error: HTTPException) -> Response:
        reason = "no_such_route" if error.status_code in (404, 405) else "malformed_request"
        rejection = AdminError(error.status_code, "InvalidRequest", error.detail, reason)
        response = _error_response(rejection, detail=error.detail)
        response.headers.update(error.headers or {})
        return response


def _error_response(error: AdminError, **more: object) -> Response:
    body = ErrorResponse(error.code, error.message, error.reason, error.values)
    # Escape everything, because a rejected value may not be valid Unicode.
    return Response(json.dumps(msgspec.to_builtins(body) | more), error.status, media_type=JSON)
