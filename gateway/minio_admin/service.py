"""The MinIO admin API pipeline: authenticate, decrypt the body, execute and respond with JSON.

Users, groups and policies map to IAM. Every other request gets an error, which mc displays, that
names the equivalent Ostraka command.
"""

import asyncio
import json
import re
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from gateway.context import Context
from gateway.domain.identity.iam import IamError
from gateway.failures import classify_failure
from gateway.http.message import BodyTooLargeError, HttpRequest
from gateway.iam.action import Wire
from gateway.iam.provider_keys import ProviderKeys
from gateway.iam.service import read_signed
from gateway.metadata.errors import TooMuchContention
from gateway.minio_admin import policies, users
from gateway.minio_admin.caller import Caller
from gateway.minio_admin.encryption import (
    NONCE_SIZE_BYTES,
    SALT_SIZE_BYTES,
    Undecipherable,
    open_message,
    seal_message,
)
from gateway.minio_admin.request import AdminRequest
from gateway.s3 import sigv4
from gateway.s3.errors import ClientDisconnected, ErrorCode, S3Error
from gateway.s3.headers import format_iso8601
from gateway.s3.message import Principal, S3Request, S3Response

MINIO: Final = "minio"
MINIO_ADMIN: Final = "MinioAdmin"
"""The operation label for MinIO admin API requests in logs and metrics."""
_KEY: Final = re.compile(r"admin/v\d+/(.+)")
_CLIENTS: Final = re.compile(r"MinIO \([^)]*\) (?!minio-go/)")
_REGION: Final = re.compile(r"Credential=[^,\s]*/\d{8}/([^/,]*)/s3/aws4_request")


class Route(NamedTuple):
    """A MinIO admin API handler, and whether its request and response bodies are encrypted."""

    handle: Callable[[Caller, AdminRequest], Awaitable[Any]]
    opens: bool = False
    seals: bool = False


_ROUTES: Final = {
    ("PUT", "add-user"): Route(users.add_user, opens=True),
    ("DELETE", "remove-user"): Route(users.remove_user),
    ("PUT", "set-user-status"): Route(users.set_user_status),
    ("GET", "user-info"): Route(users.user_info),
    ("GET", "list-users"): Route(users.list_users, seals=True),
    ("PUT", "update-group-members"): Route(users.update_group),
    ("GET", "group"): Route(users.group_info),
    ("GET", "groups"): Route(users.list_groups),
    ("PUT", "add-canned-policy"): Route(policies.add_policy),
    ("DELETE", "remove-canned-policy"): Route(policies.remove_policy),
    ("GET", "info-canned-policy"): Route(policies.policy_info),
    ("GET", "list-canned-policies"): Route(policies.list_policies),
    ("PUT", "set-user-or-group-policy"): Route(policies.set_policies),
    ("POST", "idp/builtin/policy/attach"): Route(policies.attach, opens=True, seals=True),
    ("POST", "idp/builtin/policy/detach"): Route(policies.detach, opens=True, seals=True),
    ("GET", "idp/builtin/policy-entities"): Route(policies.policy_entities, seals=True),
}
_NAMING: Final = ("accessKey", "group", "name", "policyName", "userOrGroup")
"""Query parameters that identify a user, group or policy."""
_INSTEAD: Final = {
    "info": "On one of the store's machines, run: ostraka admin status",
    "storageinfo": "On one of the store's machines, run: ostraka admin status",
    "datausageinfo": "On one of the store's machines, run: ostraka admin bucket list",
    "service": "To restart the store, run: systemctl restart ostraka, or kubectl rollout restart",
    "set-group-status": "Groups cannot be disabled. Detach their policies: mc admin policy detach",
    "add-service-account": "To add an access key to a user, run: ostraka admin access-key create",
    "list-service-accounts": "To list a user's access keys, run: ostraka admin user show",
    "set-bucket-quota": "On one of the store's machines, run: ostraka admin bucket quota",
    "kms/key/create": "On one of the store's machines, run: ostraka admin kms-key create",
}
"""Maps the path prefix of an unsupported request to advice on what to do instead."""


def is_admin_request(request: S3Request) -> bool:
    """Return whether this is a MinIO admin request rather than one for a bucket called "minio"."""
    return (
        request.bucket == MINIO
        and _KEY.fullmatch(request.key or "") is not None
        and _CLIENTS.match(request.headers.get("user-agent", "")) is not None
        and "authorization" in request.headers
    )


def _identity_of(request: S3Request) -> str:
    """Describe the action and its subject for the audit log, as in `add-user accessKey=alice`."""
    named = [f"{name}={request.query[name]}" for name in _NAMING if request.query.get(name)]
    return " ".join([(request.key or "").partition("/v")[2].partition("/")[2], *named])


class MinioAdmin:
    """Serves the MinIO admin API requests of one gateway process."""

    def __init__(self, context: Context, provider_keys: ProviderKeys) -> None:
        self._context = context
        self._provider_keys = provider_keys
        self._one_at_a_time = asyncio.Lock()
        """Serializes key derivations, each of which takes 64 MiB."""

    async def __call__(self, request: S3Request, http: HttpRequest) -> S3Response:
        """Handle one request. Errors become error responses."""
        http.operation = MINIO_ADMIN
        http.identity = _identity_of(request)
        try:
            return await self._answer(request, http)
        except ClientDisconnected:
            raise
        except IamError as refused:
            code, status = refused.code.value
            message = refused.message
        except TooMuchContention:
            code, status, message = (
                "SlowDown",
                503,
                "The request conflicts with a concurrent change. Try again.",
            )
        except Undecipherable:
            code, status = "XMinioAdminConfigBadJSON", 400
            message = "The request body was not encrypted with the caller's secret key."
        except BodyTooLargeError:
            code, status, message = "EntityTooLarge", 400, "The request body is too large."
        except Exception as error:
            known = classify_failure(http, error)
            code, status, message = known.code.code, known.code.status, known.message
        http.error_code = code
        told = {
            "Code": code,
            "Message": message,
            "Resource": f"/{request.bucket}/{request.key}",
            "RequestId": http.request_id,
            "HostId": http.host_id,
        }
        return _json(told, status)

    async def _answer(self, request: S3Request, http: HttpRequest) -> S3Response:
        principal, secret, body = await self._authenticate(request, http)
        match = _KEY.fullmatch(request.key or "")
        assert match is not None
        route = _ROUTES.get((request.method, match[1]))
        if route is None:
            raise S3Error(ErrorCode.NOT_IMPLEMENTED, _instead_of(match[1]))
        if route.opens:
            async with self._one_at_a_time:
                body = await asyncio.to_thread(open_message, secret, body)
        now = format_iso8601(self._context.clock.now_ms())
        caller = Caller(Wire(self._context, request, self._provider_keys), principal)
        told = await route.handle(caller, AdminRequest(request.query, body, now))
        if told is None:
            return S3Response(200)
        if not route.seals:
            return _json(told)
        token = self._context.randomness.token
        salt, nonce = token(SALT_SIZE_BYTES), token(NONCE_SIZE_BYTES)
        async with self._one_at_a_time:
            sealed = await asyncio.to_thread(
                seal_message, secret, json.dumps(told).encode(), salt=salt, nonce=nonce
            )
        return S3Response(200, [("Content-Type", "application/octet-stream")], sealed)

    async def _authenticate(
        self, request: S3Request, http: HttpRequest
    ) -> tuple[Principal, str, bytes]:
        """Return (principal, secret key, body). Any region is accepted, as MinIO clients send
        none.
        """
        region = _REGION.search(request.headers["authorization"])
        claim = sigv4.parse_header(request, self._context.region if region is None else region[1])
        signed = await read_signed(self._context, claim, request, http)
        request.principal = signed[0]
        return signed


def _instead_of(path: str) -> str:
    for start, said in _INSTEAD.items():
        if path.startswith(start):
            return f"This is not MinIO. {said}"
    return "This is not MinIO. On one of the store's machines, run: ostraka admin --help"


def _json(told: Any, status: int = 200) -> S3Response:
    return S3Response(status, [("Content-Type", "application/json")], json.dumps(told).encode())
