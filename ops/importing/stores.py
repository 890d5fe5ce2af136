"""Requests to the source and the destination: errors, retries and XML responses.

They use Ostraka's own S3 client. boto3 costs several times as much CPU per request,
and drops both MinIO's extensions and the order between versions and delete markers.
"""

import asyncio
import contextlib
import json
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping, Sequence
from enum import Enum, auto
from http import HTTPStatus
from typing import Any, Final, TypeVar
from xml.etree import ElementTree
from xml.etree.ElementTree import Element

from gateway.domain.imports import IMPORT_HEADER
from gateway.http_client.object_writer import Body
from gateway.http_client.s3_client import RemoteRequestError, RemoteResponse, S3Client
from ops.config.errors import ConfigError
from ops.importing.endpoints import REGION_PATTERN, Endpoint
from placement.runtime.clock import SystemClock
from placement.runtime.tls import TlsFiles, client_context

Query = Sequence[tuple[str, str]]
T = TypeVar("T")

RETRY_DELAYS_SECONDS: Final = (0.0, 0.2, 1.0, 2.0, 4.0, 8.0)
_OUTAGE_FAILURE_THRESHOLD: Final = 32
"""After this many requests in a row have used up their retries, requests fail without retries."""
_RESPONSE_SIZE_BYTES_MAX: Final = 64 << 20
ADMIN_HEADERS: Final = {"user-agent": "MinIO (ostraka) madmin-compatible"}
"""Ostraka recognizes requests to MinIO's admin API by a user agent of this form."""
_ROOT_NAMESPACE: Final = re.compile(rb'(<\w+) xmlns="[^"]*"')
BLOCKED_STATUSES: Final = (401, 403, 404, 405)
"""The statuses with which a store or a proxy refuses access."""
TRANSIENT_STATUSES: Final = (408, 429, 500, 502, 503, 504)
_TRANSIENT_CODES: Final = frozenset(
    {"InternalError", "OperationAborted", "RequestTimeout", "ServiceUnavailable", "SlowDown"}
)
_DENIED_CODES: Final = frozenset({"AccessDenied", "Forbidden", ""})
_EXPIRED_CODES: Final = frozenset({"ExpiredToken", "TokenRefreshRequired"})
_BAD_KEY_CODES: Final = frozenset({"InvalidAccessKeyId", "InvalidToken", "InvalidTokenId"})
_EXPIRED_KEYS_MESSAGE: Final = (
    "Its keys have expired or are wrong. Repeat the command with new ones to resume. Keys from "
    "--source-profile or from _FILE variables are read again automatically."
)


class StoreKind(Enum):
    """The stores whose extensions an import uses, or whose faults it allows for."""

    MINIO = auto()
    OSTRAKA = auto()
    SEAWEEDFS = auto()
    OTHER = auto()


class ImportStopped(Exception):
    """No further item can be imported. The message tells the user what to do."""

    def __init__(self, message: str, *, is_full: bool = False) -> None:
        super().__init__(message)
        self.is_full = is_full


class ImportFailure(Exception):
    """An item cannot be imported. The message is a sentence for the report.

    `code`, `status`, `region` and `has_body` describe an error response. A transient failure may
    not recur.
    """

    def __init__(
        self,
        reason: str,
        *,
        code: str = "",
        status: int = 0,
        region: str = "",
        has_body: bool = False,
        is_transient: bool = False,
    ) -> None:
        super().__init__(reason)
        self.code = code
        self.status = status
        self.region = region
        self.has_body = has_body
        self.is_transient = is_transient

    @property
    def is_denied(self) -> bool:
        """Whether the key is valid but lacks a permission."""
        return self.status == HTTPStatus.FORBIDDEN and self.code in _DENIED_CODES

    @property
    def is_unsupported(self) -> bool:
        """Whether the store itself, and not a proxy, says that it lacks the operation."""
        statuses = (HTTPStatus.NOT_IMPLEMENTED, HTTPStatus.METHOD_NOT_ALLOWED)
        return self.code == "NotImplemented" or (bool(self.code) and self.status in statuses)

    def with_advice(self, advice: str) -> ImportFailure:
        return ImportFailure(
            f"{self} {advice}", code=self.code, status=self.status, region=self.region
        )


async def run_in_task_group(*jobs: Coroutine[Any, Any, None]) -> None:
    """Run jobs concurrently. The first exception cancels the others and is raised."""
    try:
        async with asyncio.TaskGroup() as group:
            for job in jobs:
                group.create_task(job)
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


def parse_xml(body: bytes) -> Element:
    """Parse a document and remove its namespaces. Raises ImportFailure."""
    body = _ROOT_NAMESPACE.sub(rb"\1", body[:200], 1) + body[200:]  # saves the loop below
    try:
        root = ElementTree.fromstring(body)  # noqa: S314 - expat limits the expansion of entities
    except (ElementTree.ParseError, ValueError, LookupError) as error:
        raise ImportFailure(f"A document is not valid XML: {error}.") from None
    for element in root.iter() if b"xmlns" in body else ():
        element.tag = element.tag.rpartition("}")[2]
    return root


def error_field(response: RemoteResponse, name: str) -> str:
    """Return a field of an error response, or "" if the response has no such field."""
    with contextlib.suppress(ImportFailure, ValueError, KeyError):
        if response.body.startswith(b"{"):  # from the admin API
            return str(json.loads(response.body)[name])
        return parse_xml(response.body).findtext(name, "")
    return ""


def s3_client_for(endpoint: Endpoint) -> S3Client:
    tls = None
    if endpoint.url.startswith("https:"):
        tls = client_context(TlsFiles(endpoint.ca_file), pinned=endpoint.is_pinned)
    return S3Client(
        endpoint.url,
        endpoint.credentials,
        SystemClock(),
        tls=tls,
        response_size_bytes_max=_RESPONSE_SIZE_BYTES_MAX,
        is_direct=endpoint.is_direct,
    )


class Store:
    """A client for the source or destination S3 store. `name` labels it in error messages."""

    def __init__(self, name: str, endpoint: Endpoint, kind: StoreKind = StoreKind.OTHER) -> None:
        self.name = name
        self.endpoint = endpoint
        self.kind = kind
        self._failures_in_a_row = 0
        self._client = s3_client_for(endpoint)
        self._headers = {"x-amz-request-payer": "requester"} if endpoint.is_requester_paying else {}
        self._regions: dict[str, Store] = {}
        self._renewal = asyncio.Lock()

    @property
    def is_minio(self) -> bool:
        return self.kind is StoreKind.MINIO

    @property
    def is_ostraka(self) -> bool:
        return self.kind is StoreKind.OSTRAKA

    @property
    def is_seaweedfs(self) -> bool:
        return self.kind is StoreKind.SEAWEEDFS

    @property
    def is_minio_or_ostraka(self) -> bool:
        """Whether the store has MinIO's admin API, reliable paging and fixed creation times."""
        return self.is_minio or self.is_ostraka

    async def connect(self) -> None:
        """Check the keys, and find out the store's region and kind. Raises ImportFailure."""
        try:
            response = await self._client.request("GET", "")
            if response.status >= 300 and (region := _region_of(response)):
                self._use_endpoint(self.endpoint.in_region(region))
                response = await self._client.request("GET", "")
        except RemoteRequestError as error:
            raise ImportFailure(f"{self.endpoint.url} cannot be reached: {error}.") from None
        is_s3_error = response.status >= 300 and b"<Error" in response.body
        if is_s3_error or response.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            failure = await self._failure_from_response(response, self.endpoint)
            if not failure.is_denied:  # a key for one bucket cannot list them
                raise failure
        elif b"ListAllMyBucketsResult" not in response.body:
            raise ImportFailure(
                f"{self.endpoint.url} is not the S3 port of a store, or a proxy has rejected the "
                f"request (status {response.status})."
            )
        self.kind = await self._detect_kind()

    async def _detect_kind(self) -> StoreKind:
        """Detect the kind of server, from responses that pass proxies and no object can imitate."""
        if "XMinioInvalidResourceName" in await self._probe_error_message(
            "", "", [("prefix", "..")]
        ):
            return StoreKind.MINIO
        if "The import header" in await self._probe_error_message("minio", "", [("versions", "")]):
            return StoreKind.OSTRAKA
        # Earlier releases of both are known by their admin API, unless a proxy blocks it.
        error = await self._probe_error_message("minio", "admin/v3/ostraka-import-probe", ())
        if "XMinioAdminVersionMismatch" in error:
            return StoreKind.MINIO
        if "This is not MinIO" in error:
            return StoreKind.OSTRAKA
        return StoreKind.SEAWEEDFS if await self._has_status_path() else StoreKind.OTHER

    async def _has_status_path(self) -> bool:
        """Return whether `/status` is a health check, as in SeaweedFS, and not a bucket."""
        try:
            response = await self.request("GET", "status", "", [("max-keys", "0")])
        except ImportFailure as failure:
            if failure.is_transient:
                raise
            return False
        return not response.body and "x-amz-request-id" in response.headers

    async def _probe_error_message(self, bucket: str, key: str, query: Query) -> str:
        try:
            await self.read_headers(bucket, key, query, {**ADMIN_HEADERS, IMPORT_HEADER: "probe"})
        except ImportFailure as failure:
            if failure.is_transient:
                raise
            # A bucket's owner can choose the body of these two errors, for a website.
            return "" if failure.status in (403, 404) else str(failure)
        return ""

    def in_region(self, region: str) -> Store:
        """Return the same store in another region. It is closed together with this one."""
        if region not in self._regions:
            self._regions[region] = Store(self.name, self.endpoint.in_region(region), self.kind)
        return self._regions[region]

    def close(self) -> None:
        self._client.close()
        for store in self._regions.values():
            store.close()

    async def send(
        self,
        method: str,
        bucket: str,
        key: str = "",
        query: Query = (),
        headers: Mapping[str, str] | None = None,
        body: Body = b"",
        size_bytes: int = 0,
    ) -> RemoteResponse:
        """Send a request once. Raises ImportFailure unless it succeeds."""
        endpoint, headers = self.endpoint, {**self._headers, **(headers or {})}
        try:
            response = await self._client.request(
                method, bucket, key, query, headers, body, size_bytes
            )
        except RemoteRequestError as error:
            raise _no_response_error(error) from None
        # CompleteMultipartUpload can fail after it has sent the status 200.
        if response.status >= 300 or (method == "POST" and b"<Error>" in response.body):
            raise await self._failure_from_response(response, endpoint, method)
        return response

    async def request(
        self,
        method: str,
        bucket: str,
        key: str = "",
        query: Query = (),
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
    ) -> RemoteResponse:
        """Send a request, with retries. Raises ImportFailure unless it succeeds."""
        return await self.retry(lambda: self.send(method, bucket, key, query, headers, body))

    @contextlib.asynccontextmanager
    async def download(
        self, bucket: str, key: str, query: Query, headers: Mapping[str, str]
    ) -> AsyncIterator[tuple[RemoteResponse, AsyncIterator[bytes]]]:
        """Send a GET once, and provide its response and body. Raises ImportFailure."""
        endpoint, headers = self.endpoint, {**self._headers, **headers}
        try:
            async with self._client.download(bucket, key, query, headers) as (response, pieces):
                if response.status >= 300:
                    raise await self._failure_from_response(response, endpoint)
                yield response, pieces
        except RemoteRequestError as error:
            raise _no_response_error(error) from None

    async def read_first_bytes(
        self, bucket: str, key: str, query: Query, headers: Mapping[str, str], size_bytes: int
    ) -> RemoteResponse:
        """Send a GET with retries, and stop reading after `size_bytes`. Raises ImportFailure."""

        async def attempt() -> RemoteResponse:
            body = b""
            async with self.download(bucket, key, query, headers) as (response, pieces):
                async for piece in pieces:
                    if len(body := body + piece) > size_bytes:
                        break
            return response._replace(body=body)

        return await self.retry(attempt)

    async def read_headers(
        self, bucket: str, key: str, query: Query, headers: Mapping[str, str]
    ) -> dict[str, str]:
        """Return an object's headers using GET, because HEAD errors do not name their cause."""
        return (await self.read_first_bytes(bucket, key, query, headers, 1)).headers

    async def admin(self, method: str, path: str, query: Query = (), body: bytes = b"") -> bytes:
        """Call MinIO's admin API, which Ostraka serves too. Raises ImportFailure."""
        assert self.is_minio_or_ostraka
        key = f"admin/v3/{path}"
        return (await self.request(method, "minio", key, query, ADMIN_HEADERS, body)).body

    async def retry(self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat `attempt` while it fails transiently, for about 15 seconds."""
        delays = iter(RETRY_DELAYS_SECONDS)
        while True:
            try:
                result = await attempt()
            except ImportFailure as failure:
                if not failure.is_transient:
                    raise
                delay = next(delays, None)
                if delay is None or self._failures_in_a_row >= _OUTAGE_FAILURE_THRESHOLD:
                    self._failures_in_a_row += 1
                    raise
                await asyncio.sleep(delay)
            else:
                self._failures_in_a_row = 0
                return result

    async def _failure_from_response(
        self, response: RemoteResponse, used: Endpoint, method: str = "GET"
    ) -> ImportFailure:
        """Convert an error response to a failure. Raises ImportStopped if no request can work."""
        status, code = response.status, error_field(response, "Code")
        message = error_field(response, "Message")
        # A full store accepts deletes, at the latest when the writes in progress have failed.
        if self.is_ostraka and method != "DELETE" and message.startswith("The store is full"):
            raise ImportStopped(f"{message} Then repeat the import to resume.", is_full=True)
        is_transient = code in _TRANSIENT_CODES or status in TRANSIENT_STATUSES
        is_temporary = bool(used.credentials.session_token)
        has_expired = code in _EXPIRED_CODES or (is_temporary and code in _BAD_KEY_CODES)
        # The response to a HEAD has no code.
        if has_expired or (is_temporary and not code and status in (400, 403)):
            is_transient = await self._renew_keys(used)
            if has_expired and not is_transient:
                raise ImportStopped(f"{self.name} responded with {code}. {_EXPIRED_KEYS_MESSAGE}")
        detail = f": {message.rstrip('.')}" if message else ""
        return ImportFailure(
            f"{self.name} responded with {code or status}{detail}.",
            code=code,
            status=status,
            region=_region_of(response),
            has_body=bool(response.body),
            is_transient=is_transient,
        )

    async def _renew_keys(self, used: Endpoint) -> bool:
        """Reload the credentials, and return whether they differ from those that a request used."""
        async with self._renewal:
            if self.endpoint == used and used.read_keys is not None:
                try:
                    self._use_endpoint(used.with_keys(await asyncio.to_thread(used.read_keys)))
                except ConfigError as error:
                    raise ImportStopped(f"The source's keys cannot be renewed: {error}.") from None
        return self.endpoint != used

    def _use_endpoint(self, endpoint: Endpoint) -> None:
        if endpoint != self.endpoint:
            self._client.close()
            self.endpoint, self._client = endpoint, s3_client_for(endpoint)


def _region_of(response: RemoteResponse) -> str:
    region = response.headers.get("x-amz-bucket-region") or error_field(response, "Region")
    return region if REGION_PATTERN.fullmatch(region) else ""


def _no_response_error(error: RemoteRequestError) -> ImportFailure:
    return ImportFailure(f"A request got no complete response: {error}.", is_transient=True)
