"""Injects errors, delays and dropped connections in front of a sandbox's gateway."""

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Annotated, Final, NamedTuple

import msgspec

from gateway.http.message import Application, HttpRequest
from gateway.minio.admin.service import MINIO_BUCKET
from gateway.operation import Operation
from gateway.router import Router
from gateway.s3.addressing import parse_address, parse_query, split_path_and_query
from gateway.s3.dialect import Dialect
from gateway.s3.errors import ClientDisconnected, ErrorCode, S3Error, invalid_value
from gateway.s3.message import S3Response
from gateway.s3.xml import DECLARATION, XML_HEADERS, element
from placement.runtime.stages import require_task

FAULTS_MAX: Final = 10_000
DELAY_SECONDS_MAX: Final = 3600
_ERRORS_BY_CODE: Final = {error.code: error for error in reversed(ErrorCode)}
"""Maps each S3 error code to the first, most general error that has this code."""


class FaultRule(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Which requests a fault applies to, and what happens to them. Empty selectors match all."""

    operation: str = ""
    bucket: str = ""
    prefix: str = ""
    times: Annotated[int, msgspec.Meta(ge=1)] | None = None
    """How often the fault fires, or None until it is cleared."""
    delay: Annotated[float, msgspec.Meta(ge=0, le=DELAY_SECONDS_MAX)] = 0.0
    error: Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9.]*\Z")] = ""
    status: Annotated[int, msgspec.Meta(ge=400, le=599)] | None = None
    drop: bool = False
    after: bool = False
    """Whether the request is executed first, so that only its response is affected."""


class FaultOwner(NamedTuple):
    """The account of an attached test run, whose faults must not affect other runs."""

    account_id: str
    access_key: str


@dataclass(slots=True)
class Fault:
    """An active fault injection rule, and the number of requests that it has affected."""

    rule: FaultRule
    owner: FaultOwner | None = None
    fired: int = 0
    cleared: asyncio.Event = field(default_factory=asyncio.Event)

    def matches(self, operation: str, bucket: str, keys: Sequence[str]) -> bool:
        rule = self.rule
        return (
            self.fired != rule.times
            and rule.operation in ("", operation)
            and rule.bucket in ("", bucket)
            and any(key.startswith(rule.prefix) for key in keys)
        )

    def is_in_scope(self, http: HttpRequest, bucket_owner: str) -> bool:
        """Return whether a request has the key or a bucket of the run that added this fault."""
        if self.owner is None or self.rule.bucket:
            return True
        return (
            bucket_owner == self.owner.account_id
            or self.owner.access_key in http.headers.get("authorization", "")
            or self.owner.access_key.encode() in http.target  # a presigned URL
        )


class FaultInjector:
    """The active faults of a sandbox. The oldest one that matches a request fires."""

    def __init__(
        self,
        operations: Sequence[Operation],
        domains: Sequence[str],
        find_bucket_owner: Callable[[str], Awaitable[str]],
        get_dialect: Callable[[], Dialect],
    ) -> None:
        self._get_dialect = get_dialect
        self._find_bucket_owner = find_bucket_owner
        self._names = {operation.name for operation in operations}
        self._router = Router(operations)
        self._domains = tuple(domain.lower() for domain in domains)
        self._ids = itertools.count(1)
        self.faults: dict[int, Fault] = {}

    def add(self, rule: FaultRule, owner: FaultOwner | None) -> int:
        """Activate a rule and return its ID. Raises InvalidArgument."""
        if rule.operation and rule.operation not in self._names:
            raise invalid_value(
                f"{rule.operation!r} is not a supported S3 operation. Use a name like PutObject."
            )
        if not (rule.error or rule.drop or rule.delay):
            raise invalid_value("The fault has no effect. Give an error, a delay or drop.")
        if rule.error and rule.drop:
            raise invalid_value("A dropped connection gets no error. Give either error or drop.")
        if rule.status is not None and not rule.error:
            raise invalid_value("A status needs an error code. Give error too.")
        if rule.error and rule.status is None and rule.error not in _ERRORS_BY_CODE:
            raise invalid_value(
                f"{rule.error!r} is not a known S3 error code. Correct it, or give its HTTP status."
            )
        if len(self.faults) >= FAULTS_MAX:
            raise invalid_value(f"There are already {FAULTS_MAX} faults. Clear them first.")
        fault_id = next(self._ids)
        self.faults[fault_id] = Fault(rule, owner)
        return fault_id

    def select(self, owner: FaultOwner | None) -> dict[int, Fault]:
        """Return the faults of one run by their IDs, or all faults if `owner` is None."""
        return {n: fault for n, fault in self.faults.items() if owner in (None, fault.owner)}

    def clear(self, owner: FaultOwner | None) -> None:
        """Remove the faults that `select` returns, and drop the requests that they are delaying."""
        for fault_id in self.select(owner):
            self.faults.pop(fault_id).cleared.set()

    async def handle(self, gateway: Application, http: HttpRequest) -> S3Response:
        """Pass a request to the gateway, unless a fault says otherwise."""
        fault = await self._find_fault(http) if self.faults else None
        if fault is None:
            return await gateway(http)
        fault.fired += 1
        await require_task()
        rule = fault.rule
        response = await gateway(http) if rule.after else None
        if rule.delay:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(fault.cleared.wait(), rule.delay)
                # Executing the request now would change a bucket during the next test.
                raise ClientDisconnected
        if rule.drop:
            raise ClientDisconnected
        if rule.error:
            return _error_response(http, rule)
        return response or await gateway(http)

    async def _find_fault(self, http: HttpRequest) -> Fault | None:
        """Return the fault for a request, and label the request for the logs and metrics."""
        dialect = self._get_dialect()
        try:
            path, query = split_path_and_query(http.target)
            address = parse_address(
                dialect.escape_path(path), http.headers.get("host", ""), self._domains
            )
            operation = self._router.resolve(
                http.method, address.bucket, address.key, parse_query(query), http.headers
            ).name
        except S3Error:
            return None  # not an S3 operation, so the gateway handles or rejects it
        bucket, key = address.bucket or "", address.key or ""
        if bucket == MINIO_BUCKET and key.startswith(("health/", "admin/v")):
            return None  # a container's health check must not use up a fault
        bucket_owner = ""
        if bucket and any(fault.owner for fault in self.faults.values()):
            await require_task()
            bucket_owner = await self._find_bucket_owner(bucket)
        keys = (key, key.lstrip("/")) if dialect.drops_leading_slashes else (key,)
        for fault in self.faults.values():
            if fault.matches(operation, bucket, keys) and fault.is_in_scope(http, bucket_owner):
                http.operation, http.bucket, http.key = operation, bucket, key
                return fault
        return None


def _error_response(http: HttpRequest, rule: FaultRule) -> S3Response:
    """Build the rule's error, whose code may be one that the gateway itself never returns."""
    known = _ERRORS_BY_CODE.get(rule.error)
    http.error_code = rule.error
    document = (
        f"{DECLARATION}<Error>{element('Code', rule.error)}"
        f"{element('Message', known.message if known else 'An injected error.')}"
        f"{element('RequestId', http.request_id)}{element('HostId', http.host_id)}</Error>"
    ).encode()
    status = rule.status or _ERRORS_BY_CODE[rule.error].status
    if http.method == "HEAD":
        return S3Response(status, list(XML_HEADERS), content_length=len(document))
    return S3Response(status, list(XML_HEADERS), document)
