"""The admin port: health and metrics for everyone, status and accounts for root."""

from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass
from typing import Annotated, Any, Protocol

import msgspec
from fastapi import Depends, FastAPI, HTTPException, Request, Response
from pydantic import BaseModel, Field

from gateway.http.audit_log import AuditLog
from ops.admin.api.audited_names import named_in, signer_of
from ops.admin.api.bucket_sizes import bucket_size_routes
from ops.admin.api.destinations import destination_routes
from ops.admin.api.drives import drive_map_routes
from ops.admin.api.history import history_routes
from ops.admin.api.limits import limits_routes
from ops.admin.api.operations import operator_routes
from ops.admin.api.remotes import remote_routes
from ops.admin.api.request_trace import sight_routes
from ops.admin.api.schemes import Schemes, scheme_routes
from ops.admin.api.unchecked_route import json_app
from ops.admin.destinations import DestinationsOfStore
from ops.admin.doctor import Facts
from ops.admin.drives.service import DriveService
from ops.admin.errors import AdminError
from ops.admin.history import History
from ops.admin.limits import Limits
from ops.admin.lost_objects import LostObjects
from ops.admin.metadata_copy import MetadataCopy
from ops.admin.object_locate import ObjectShards
from ops.admin.remotes import RemotesOfStore
from ops.admin.request_trace import RequestSights
from ops.admin.status import Status, status_document
from ops.monitoring.metrics import StoreCounts, render
from placement.errors import MetastoreUnavailable, PeerUnavailable, PlacementError

DOCUMENT_SIZE_BYTES_MAX = 1 << 16


@dataclass(frozen=True, slots=True)
class Account:
    """An account as operators see it; `secret_key` only when it was just made."""

    name: str
    email: str
    account_id: str
    canonical_id: str
    access_key: str
    secret_key: str = ""


@dataclass(frozen=True, slots=True)
class MasterKey:
    """A master key of the local key ring as operators see it; times in ms since the epoch."""

    key_id: str
    versions: int
    created_ms: int
    rotated_ms: int


class Backend(Protocol):
    """What the admin port asks of its process."""

    @property
    def schemes(self) -> Schemes:
        """The schemes of storage classes and buckets. Raises AdminError."""
        ...

    async def why_unready(self) -> str:
        """Why clients are not served here, "" when they are: m + 1 drives are reached."""
        ...

    async def counts(self) -> StoreCounts:
        """Everything for /metrics."""
        ...

    async def status(self) -> Status:
        """Everything for /api/v1/status."""
        ...

    async def create_account(
        self, name: str, email: str, access_key: str | None, secret_key: str | None
    ) -> Account:
        """Raises AdminError."""
        ...

    async def list_accounts(self) -> list[Account]:
        """All accounts, without secrets."""
        ...

    async def delete_account(self, name: str) -> None:
        """Raises AdminError."""
        ...

    async def iam(self, account: str, action: str, parameters: dict[str, str]) -> dict[str, Any]:
        """An action of IAM as an account's root. Raises AdminError."""
        ...

    @property
    def limits(self) -> Limits:
        """Buckets, quotas and settings. Raises AdminError."""
        ...

    @property
    def destinations(self) -> DestinationsOfStore:
        """Of event notifications. Raises AdminError."""
        ...

    @property
    def remotes(self) -> RemotesOfStore:
        """Stores that buckets may be replicated to. Raises AdminError."""
        ...

    @property
    def lost_objects(self) -> LostObjects:
        """Which objects cannot be read. Raises AdminError."""
        ...

    @property
    def object_shards(self) -> ObjectShards:
        """Where an object's shards are, and whether they are whole. Raises AdminError."""
        ...

    @property
    def request_sights(self) -> RequestSights:
        """Requests as they finish."""
        ...

    @property
    def drive_map(self) -> DriveService:
        """The drives, and changes of them."""
        ...

    @property
    def history(self) -> History:
        """What the store was like over time."""
        ...

    @property
    def metadata_copy(self) -> MetadataCopy:
        """For backups. Raises AdminError."""
        ...

    async def facts(self) -> Facts:
        """What `ostraka admin doctor` judges."""
        ...

    async def create_kms_key(self, key_id: str) -> MasterKey:
        """Raises AdminError."""
        ...

    async def list_kms_keys(self) -> list[MasterKey]:
        """All master keys."""
        ...

    async def rotate_kms_key(self, key_id: str) -> MasterKey:
        """Raises AdminError."""
        ...


Authorize = Callable[[str, bytes, bytes, dict[str, str], bytes], Awaitable[None]]
"""Method, raw path, raw query, headers, body: raises AdminError unless root signed the request."""


AdminApplication = FastAPI
"""What an admin port serves."""


class NewAccount(BaseModel, extra="forbid"):
    """Body of POST /api/v1/accounts."""

    name: str = Field(min_length=1, max_length=64, pattern=r"^[A-Za-z0-9+=,.@_-]+$")
    email: str = Field(default="", max_length=254)
    access_key: str | None = Field(default=None, min_length=3, max_length=128)
    secret_key: str | None = Field(default=None, min_length=8, max_length=128)


class IamCall(BaseModel, extra="forbid"):
    """Body of POST /api/v1/iam: an action of IAM's query API and its parameters."""

    account: str = Field(min_length=1, max_length=64)
    action: str = Field(min_length=1, max_length=128)
    parameters: dict[str, str] = Field(default_factory=dict)


class NewMasterKey(BaseModel, extra="forbid"):
    """Body of POST /api/v1/kms-keys."""

    key_id: str = Field(min_length=1, max_length=128)


def admin_app(
    backend: Backend,
    authorize: Authorize,
    audit_log: Callable[[], AuditLog | None] = lambda: None,
) -> FastAPI:
    """The FastAPI application of the admin port. What changes anything is told to the audit log."""
    app = json_app("Ostraka admin")

    @app.middleware("http")
    async def audited(
        request: Request, answer: Callable[[Request], Awaitable[Response]]
    ) -> Response:
        response = await answer(request)
        log = audit_log()
        if log is not None and request.method != "GET":
            log.write_action(
                remote=request.client.host if request.client else "",
                access_key=signer_of(request.headers.get("authorization", "")),
                operation=f"{request.method} {request.url.path}",
                identity=getattr(request.state, "identity", ""),
                status=response.status_code,
            )
        return response

    async def signed(request: Request) -> None:
        body = b""
        async for chunk in request.stream():
            body += chunk
            if len(body) > DOCUMENT_SIZE_BYTES_MAX:
                raise AdminError(
                    413, "EntityTooLarge", "The request is too large.", "body_too_large"
                )
        request._body = body  # noqa: SLF001 - Starlette's cache, so that FastAPI can read it again
        request.state.identity = named_in(body)
        headers = {name.lower(): value for name, value in request.headers.items()}
        raw_path = request.scope.get("raw_path") or request.url.path.encode()
        await authorize(request.method, raw_path, request.scope["query_string"], headers, body)

    @app.exception_handler(AdminError)
    async def refused(_: Request, error: AdminError) -> Response:
        from fastapi.responses import JSONResponse

        return JSONResponse(
            {
                "code": error.code,
                "message": error.message,
                "reason": error.reason,
                "values": error.values,
            },
            error.status,
        )

    @app.exception_handler(MetastoreUnavailable)
    @app.exception_handler(PeerUnavailable)
    async def unreachable(request: Request, error: PlacementError) -> Response:
        return await refused(
            request, AdminError(503, "ServiceUnavailable", str(error), "store_unavailable")
        )

    async def metrics() -> bytes:
        return render(await backend.counts())

    _health_routes(app, backend.why_unready, metrics)
    _cluster_health_route(app, backend)
    _api_routes(app, backend, signed)
    _kms_routes(app, backend, signed)
    scheme_routes(app, lambda: backend.schemes, [Depends(signed)])
    limits_routes(app, lambda: backend.limits, signed)
    bucket_size_routes(app, lambda names: backend.limits.sizes(names), [Depends(signed)])
    destination_routes(app, lambda: backend.destinations, signed)
    remote_routes(app, lambda: backend.remotes, signed)
    drive_map_routes(app, lambda: backend.drive_map, [Depends(signed)])
    history_routes(app, lambda: backend.history, [Depends(signed)])
    sight_routes(app, lambda: backend.request_sights, signed)
    operator_routes(app, backend.facts, lambda: backend.metadata_copy, signed)
    return app


def health_app(
    why_unready: Callable[[], Awaitable[str]], metrics: Callable[[], Awaitable[bytes]]
) -> FastAPI:
    """What a process tells everybody who asks, and nothing else."""
    app = json_app("Ostraka")
    _health_routes(app, why_unready, metrics)
    return app


def _health_routes(
    app: FastAPI,
    why_unready: Callable[[], Awaitable[str]],
    exposition: Callable[[], Awaitable[bytes]],
) -> None:
    @app.get("/health/live")
    async def live() -> dict[str, str]:
        return {"status": "live"}

    @app.get("/health/ready")
    async def ready() -> dict[str, str]:
        if reason := await why_unready():
            raise HTTPException(503, reason)
        return {"status": "ready"}

    @app.get("/metrics")
    async def metrics() -> Response:
        return Response(await exposition(), media_type="text/plain; version=0.0.4; charset=utf-8")


def _cluster_health_route(app: FastAPI, backend: Backend) -> None:
    @app.get("/health/cluster")
    async def cluster(response: Response) -> dict[str, Any]:
        """Report the health of the whole store. The route needs no signature, so it names no drive or machine."""
        health = (await backend.status()).health
        response.status_code = 200 if health.reads_work and health.writes_work else 503
        return {
            "state": health.state.value,
            "reads_work": health.reads_work,
            "writes_work": health.writes_work,
            "tolerance": msgspec.structs.asdict(health.tolerance),
            "problems": list(dict.fromkeys(problem.code for problem in health.problems)),
        }


def _api_routes(
    app: FastAPI, backend: Backend, signed: Callable[[Request], Awaitable[None]]
) -> None:
    guard = [Depends(signed)]

    @app.get("/api/v1/status", dependencies=guard)
    async def status() -> dict[str, Any]:
        return status_document(await backend.status())

    @app.get("/api/v1/lost-objects", dependencies=guard)
    async def lost_objects(after: str = "", bucket: str = "", prefix: str = "") -> dict[str, Any]:
        return asdict(await backend.lost_objects.page(after, bucket, prefix))

    @app.get("/api/v1/object-shards", dependencies=guard)
    async def object_shards(
        bucket: str, key: str, version_id: str = "", after: str = ""
    ) -> dict[str, Any]:
        return asdict(await backend.object_shards.page(bucket, key, version_id, after))

    @app.get("/api/v1/accounts", dependencies=guard)
    async def list_accounts() -> list[dict[str, str]]:
        return [_shown(account) for account in await backend.list_accounts()]

    @app.post("/api/v1/accounts", dependencies=guard, status_code=201)
    async def create_account(new: NewAccount) -> dict[str, str]:
        made = await backend.create_account(new.name, new.email, new.access_key, new.secret_key)
        return _shown(made) | {"secret_key": made.secret_key}

    @app.delete("/api/v1/accounts/{name}", dependencies=guard, status_code=204)
    async def delete_account(name: Annotated[str, ...]) -> None:
        await backend.delete_account(name)

    @app.post("/api/v1/iam", dependencies=guard)
    async def iam(asked: IamCall) -> dict[str, Any]:
        return await backend.iam(asked.account, asked.action, asked.parameters)


def _kms_routes(
    app: FastAPI, backend: Backend, signed: Callable[[Request], Awaitable[None]]
) -> None:
    guard = [Depends(signed)]

    @app.get("/api/v1/kms-keys", dependencies=guard)
    async def list_kms_keys() -> list[dict[str, Any]]:
        return [asdict(key) for key in await backend.list_kms_keys()]

    @app.post("/api/v1/kms-keys", dependencies=guard, status_code=201)
    async def create_kms_key(new: NewMasterKey) -> dict[str, Any]:
        return asdict(await backend.create_kms_key(new.key_id))

    @app.post("/api/v1/kms-key-rotations", dependencies=guard, status_code=201)
    async def rotate_kms_key(named: NewMasterKey) -> dict[str, Any]:
        return asdict(await backend.rotate_kms_key(named.key_id))


def _shown(account: Account) -> dict[str, str]:
    return {
        "name": account.name,
        "email": account.email,
        "account_id": account.account_id,
        "canonical_id": account.canonical_id,
        "access_key": account.access_key,
    }
