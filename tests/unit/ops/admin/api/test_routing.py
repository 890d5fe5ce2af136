"""The admin API's schema and error bodies, and authentication before body parsing."""

import asyncio
import hashlib
import json
import re
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import httpx
import pytest
from fastapi import Request

from gateway.s3.signing import SigningCredentials, authorization_header
from ops.admin.api.app import ROUTERS, build_admin_app
from ops.admin.api.auth import BODY_BYTES_MAX, REGION, authenticate
from ops.admin.api.routing import BackendReadinessGate, SignedRoute, openapi_schema
from ops.admin.errors import AdminError
from ops.cli.admin.client import signature_timestamp
from placement.cluster_map import NEWEST_FORMAT
from placement.runtime.clock import SystemClock

ROUTES = [route for router in ROUTERS for route in router.routes]


def send(method, path, content=b"", *, signed=True):
    """Send one request to an admin application whose backend knows only root."""
    root = SimpleNamespace(secret="secret", principal=SimpleNamespace(is_root=True, arn="root"))
    metadata = SimpleNamespace(identity=AsyncMock(return_value=root), key_uses=Mock())
    topology = Mock(refresh=AsyncMock(), map=Mock(stored_format=NEWEST_FORMAT - 1))
    gate = BackendReadinessGate()
    gate.backend = cast(
        "Any",
        SimpleNamespace(
            clients=SimpleNamespace(metadata=metadata, topology=topology, clock=SystemClock())
        ),
    )
    headers = {"host": "admin", "content-type": "application/json"}
    if signed:
        headers["x-amz-date"] = signature_timestamp()
        headers["x-amz-content-sha256"] = hashlib.sha256(content).hexdigest()
        credentials = SigningCredentials("ROOT", "secret", REGION)
        headers["authorization"] = authorization_header(credentials, method, path, headers)

    async def request():
        transport = httpx.ASGITransport(build_admin_app(gate, lambda: None))
        async with httpx.AsyncClient(transport=transport, base_url="http://admin") as client:
            return await client.request(method, path, content=content, headers=headers)

    return asyncio.run(request())


def test_every_route_has_a_response_schema():
    schema = openapi_schema(ROUTERS)
    operations = {
        (method, path): one
        for path, item in schema["paths"].items()
        for method, one in item.items()
    }
    assert len(operations) == len(ROUTES) > 40
    untyped = []
    for (method, path), operation in operations.items():
        (status,) = (status for status in operation["responses"] if status.startswith("2"))
        if status != "204":
            model = operation["responses"][status]["content"]["application/json"]["schema"]
            if "$ref" not in model.get("items", model):
                untyped.append((method, path, model))
    # IAM's results and OpenAPI are defined elsewhere.
    assert untyped == [
        ("post", "/api/v1/iam", {"type": "object"}),
        ("get", "/api/v1/openapi.json", {"type": "object"}),
    ]
    references = set(re.findall(r"#/components/schemas/(\w+)", json.dumps(schema)))
    assert references <= schema["components"]["schemas"].keys()


def test_schema_is_served_to_root_without_a_docs_page():
    assert "/api/v1/status" in send("GET", "/api/v1/openapi.json").json()["paths"]
    assert [send("GET", path).status_code for path in ("/docs", "/redoc", "/openapi.json")] == [
        404
    ] * 3


def test_every_route_rejects_an_unsigned_request_before_it_parses_the_body():
    for route in ROUTES:
        assert isinstance(route, SignedRoute)
        (method,) = route.methods or set()
        response = send(method, re.sub(r"\{\w+\}", "x", route.path), b"{" * 100_000, signed=False)
        assert (response.status_code, response.json()["reason"]) == (403, "unsigned"), route.path


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "reason"),
    [
        ("POST", "/api/v1/accounts", b" " * (BODY_BYTES_MAX + 1), 413, "body_too_large"),
        ("POST", "/api/v1/accounts", b"{}", 422, "invalid_fields"),
        ("POST", "/api/v1/accounts", b"{", 422, "invalid_fields"),
        ("POST", "/api/v1/accounts", b"[" * 1500 + b"]" * 1500, 400, "malformed_request"),
        ("GET", "/api/v1/none", b"", 404, "no_such_route"),
        ("PUT", "/api/v1/status", b"", 405, "no_such_route"),
    ],
    ids=["large", "incomplete", "not-json", "deep", "path", "method"],
)
def test_errors_have_a_reason(method, path, body, status, reason):
    response = send(method, path, body)
    assert (response.status_code, response.json()["reason"]) == (status, reason)
    assert response.json().keys() >= {"code", "message", "values"}


@pytest.mark.parametrize("query", [b"a=%zz", b"a&" * 200])
def test_a_malformed_query_is_rejected(query):
    scope = {
        "type": "http",
        "method": "GET",
        "raw_path": b"/api/v1/status",
        "query_string": query,
        "headers": [],
    }
    with pytest.raises(AdminError) as raised:
        asyncio.run(authenticate(Request(scope), cast("Any", None), cast("Any", None)))
    assert (raised.value.status, raised.value.reason) == (400, "invalid_query")


def test_granting_admin_rights_needs_a_finished_upgrade():
    grant = json.dumps({"kind": "user", "name": "ada", "rights": "observer"}).encode()
    response = send("POST", "/api/v1/administrators", grant)
    assert (response.status_code, response.json()["reason"]) == (409, "upgrade_unfinished")
