"""The route class of the admin API: authentication, JSON encoding and the OpenAPI schema.

Responses are msgspec Structs or dataclasses. msgspec encodes them directly, which is much faster for
large responses than FastAPI's validation, and generates their schemas.
"""

import functools
import inspect
import json
from collections.abc import Callable, Coroutine, Iterable
from typing import Annotated, Any, Final, get_type_hints

import msgspec
from fastapi import APIRouter, Depends, HTTPException, Request, Response
from fastapi.openapi.utils import get_openapi
from fastapi.routing import APIRoute

from gateway.metadata.identities.admin_grants import AdminRights
from ops.admin.api.audited_names import format_audited_entities
from ops.admin.api.auth import (
    BODY_BYTES_MAX,
    AdminCaller,
    authenticate,
    read_body,
    replay_body,
    require_signed_body,
)
from ops.admin.api.observers import OBSERVER_ROUTES, observer_denied
from ops.admin.api.rejections import translate_errors
from ops.admin.api.root_keys import RootKeyCache
from ops.admin.backend.backend import AdminBackend
from ops.admin.errors import AdminError, ErrorResponse
from placement.runtime.user_text import is_nested_too_deeply

JSON: Final = "application/json"
_LARGE_BODY_BYTES_MAX: Final = {"/api/v1/settings-restore": 512 << 20}
_PATHS_SERVED_IN_OUTAGE: Final = ("/api/v1/status", "/api/v1/doctor")
"""The routes that accept root's cached access keys while the metadata is unavailable."""


class BackendReadinessGate:
    """Holds the admin backend, and fails requests until the process has reached its cluster."""

    def __init__(self) -> None:
        self.backend: AdminBackend | None = None
        self.root_keys: RootKeyCache | None = None
        self._is_leaving = False

    def leave(self) -> None:
        """Start failing readiness checks, so that load balancers stop sending clients."""
        self._is_leaving = True

    def require_backend(self) -> AdminBackend:
        if self.backend is None:
            message = "The cluster cannot be reached yet."
            raise AdminError(503, "ServiceUnavailable", message, "not_connected")
        return self.backend

    async def why_unready(self) -> str:
        """Return why clients should not be sent to this process, or "" if they should."""
        if self._is_leaving:
            return "this gateway is stopping"
        if self.backend is None:
            return (
                "the cluster was not reached yet: etcd or PostgreSQL does not respond, or there is "
                "no cluster map"
            )
        return await self.backend.deployment.why_unready()


async def _backend_of(request: Request) -> AdminBackend:
    gate: BackendReadinessGate = request.app.state.gate
    return gate.require_backend()


Backend = Annotated[AdminBackend, Depends(_backend_of)]
"""The type of the route parameter that receives the backend."""


async def _caller_of(request: Request) -> AdminCaller:
    caller: AdminCaller = request.state.caller
    return caller


Caller = Annotated[AdminCaller, Depends(_caller_of)]
"""The type of the route parameter that receives the authenticated caller."""


_audited_reads: set[object] = set()


def audited[Endpoint](endpoint: Endpoint) -> Endpoint:
    """Declare that a GET route is written to the audit log, as all other methods are."""
    _audited_reads.add(endpoint)
    return endpoint


def _routed_method(request: Request) -> str:
    """Return the method of a request's route. FastAPI serves HEAD with the route for GET."""
    return "GET" if request.method == "HEAD" else request.method


def is_audited(request: Request) -> bool:
    """Return whether a request that has been routed belongs in the audit log."""
    endpoint = request.scope.get("endpoint")
    return _routed_method(request) != "GET" or (
        endpoint is not None and inspect.unwrap(endpoint) in _audited_reads
    )


class SignedRoute(APIRoute):
    """A route for root and administrators. The endpoint's return type is its response model."""

    def __init__(self, path: str, endpoint: Callable[..., Any], **options: Any) -> None:
        # FastAPI may construct the route again, from the wrapper, when it includes a router.
        function = inspect.unwrap(endpoint)
        self.model = get_type_hints(function)["return"]
        status = options.get("status_code") or 200

        @functools.wraps(function)
        async def encode(**arguments: Any) -> Response:
            with translate_errors():
                result = await function(**arguments)
            if result is None:
                return Response(status_code=status)
            return Response(msgspec.json.encode(result), status, media_type=JSON)

        options["response_model"] = None
        super().__init__(path, encode, **options)

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        # A dependency would be too late: FastAPI reads and parses the body before it runs those.
        handle = super().get_route_handler()

        async def handle_signed(request: Request) -> Response:
            gate: BackendReadinessGate = request.app.state.gate
            clients = gate.require_backend().clients
            root_keys = gate.root_keys if self.path in _PATHS_SERVED_IN_OUTAGE else None
            find_identity = None if root_keys is None else root_keys.identity
            caller, signed_sha256 = await authenticate(
                request, clients.metadata, clients.clock, find_identity
            )
            is_administrator = caller.rights is AdminRights.ADMINISTRATOR
            limits = _LARGE_BODY_BYTES_MAX if is_administrator else {}
            body = await read_body(request, limits.get(self.path, BODY_BYTES_MAX))
            request.state.identity = format_audited_entities(body)
            require_signed_body(signed_sha256, body)
            request.state.caller, request.state.requester = caller, caller.name
            if not is_administrator and (_routed_method(request), self.path) not in OBSERVER_ROUTES:
                raise observer_denied()
            if self.body_field is not None and _is_body_too_deep(body):
                raise HTTPException(400, "The body is nested too deeply.")
            return await handle(replay_body(request, body))

        return handle_signed


def _is_body_too_deep(body: bytes) -> bool:
    try:
        return is_nested_too_deeply(json.loads(body))
    except ValueError, RecursionError:
        return False  # FastAPI reports these errors


def signed_router(tag: str) -> APIRouter:
    """Return a router for `/api/v1` whose routes require an administrator's signature."""
    return APIRouter(prefix="/api/v1", tags=[tag], route_class=SignedRoute)


def openapi_schema(routers: Iterable[APIRouter]) -> dict[str, Any]:
    """Build the OpenAPI document: FastAPI describes the requests, and msgspec the responses."""
    routes = [one for router in routers for one in router.routes if isinstance(one, SignedRoute)]
    document = get_openapi(
        title="Ostraka admin API",
        version="1",
        description="Sign each request with AWS Signature Version 4 in the Authorization"
        " header, for the service s3 and the region us-east-1.",
        routes=routes,
    )
    (error, *schemas), components = msgspec.json.schema_components(
        [ErrorResponse, *(route.model for route in routes)],
        ref_template="#/components/schemas/{name}",
    )
    assert components.keys().isdisjoint(document["components"]["schemas"])
    document["components"]["schemas"] |= components
    for route, schema in zip(routes, schemas, strict=True):
        for method in route.methods or ():
            responses = document["paths"][route.path_format][method.lower()]["responses"]
            responses["default"] = {"description": "Error", "content": {JSON: {"schema": error}}}
            if route.status_code != 204:
                responses[str(route.status_code or 200)]["content"] = {JSON: {"schema": schema}}
    return document
