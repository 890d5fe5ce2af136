"""Sends requests to the copy's bucket. Methods raise SiteError."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from hashlib import sha256
from http import HTTPStatus
from typing import Final, NamedTuple, TypeVar

from gateway.http_client.documents import content_md5_header, parse_entries, parse_error
from gateway.http_client.object_writer import Headers, Query
from gateway.http_client.s3_client import RemoteRequestError, RemoteResponse, S3Client
from gateway.metadata.errors import SiteError
from gateway.metadata.records import Record
from gateway.metadata.sites.offsite import OffsiteRecord
from gateway.operations.objects.versions import VERSION_ID
from gateway.s3.headers import parse_iso8601
from gateway.s3.signing import SigningCredentials
from ops.keeper.offsite.layout import CopyCipher, StoredData
from ops.keeper.replication.responses import RemoteOverloaded, require_healthy
from ops.store.clients import Clients
from placement.runtime.progress import note_progress

REQUESTS_AT_ONCE: Final = 96
NAMES_PER_PAGE = 1000
RETRY_SECONDS = 1.0
SETTLE_SECONDS = 60.0
"""How long after its failure a write is assumed to be able to take effect."""
_RESPONSE_SIZE_BYTES_MAX: Final = 64 << 20

R = TypeVar("R", bound=Record)


class ProviderRefused(SiteError):
    """The provider has rejected a request. `code` is its S3 error code, if it has sent one."""

    def __init__(self, response: RemoteResponse) -> None:
        self.status, (self.code, message) = response.status, parse_error(response.body)
        detail = f" {self.code}: {message[:300].rstrip('.')}" if self.code else ""
        super().__init__(f"the provider responds with {self.status}{detail}")


class ListedVersion(NamedTuple):
    """A version of an object, or a delete marker if `version` is None."""

    name: str
    version: str | None
    modified_ms: int
    is_latest: bool


class Provider:
    """A client of the copy's bucket, which repeats a failed request up to `retries` times."""

    def __init__(self, clients: Clients, record: OffsiteRecord, retries: int = 3) -> None:
        opened = record.open_secrets(clients.metadata.credentials)
        self.bucket = record.bucket
        self.cipher = CopyCipher(clients.key_chain, opened.copy_keys, clients.randomness)
        self._clock = clients.clock
        self._retries = retries
        self.unsettled: dict[str, float] = {}
        """The monotonic time until which a failed write may still change each name."""
        self._requests = asyncio.Semaphore(REQUESTS_AT_ONCE)
        self._client = S3Client(
            record.url,
            SigningCredentials(record.access_key, opened.secret_key, record.region),
            clients.clock,
            response_size_bytes_max=_RESPONSE_SIZE_BYTES_MAX,
        )

    def close(self) -> None:
        self._client.close()

    async def send(
        self,
        method: str,
        name: str = "",
        query: Query = (),
        headers: Headers | None = None,
        body: bytes = b"",
    ) -> RemoteResponse:
        """Return a successful response. A request keeps its turn while it waits for a retry."""
        headers = {**(headers or {}), **content_md5_header(body)}

        async def attempt() -> RemoteResponse:
            try:
                response = await self._client.request(
                    method, self.bucket, name, query, headers, body
                )
                if response.status >= HTTPStatus.BAD_REQUEST:
                    require_healthy(response)
            except RemoteRequestError as error:
                if method not in ("GET", "HEAD") and not isinstance(error, RemoteOverloaded):
                    self.unsettled[name] = self._clock.monotonic() + SETTLE_SECONDS
                raise
            if response.status >= 300 or (method != "GET" and b"<Error>" in response.body):
                raise ProviderRefused(response)
            note_progress()
            return response

        async with self._requests:
            for number in range(self._retries):
                with suppress(RemoteRequestError):
                    return await attempt()
                await self._clock.sleep(RETRY_SECONDS * 4 ** (number - 1))
            try:
                return await attempt()
            except RemoteRequestError as error:
                raise SiteError(str(error)) from error

    async def find(
        self, method: str, name: str, version: str = "", headers: Headers | None = None
    ) -> RemoteResponse | None:
        """Send a GET or HEAD, and return None if there is no such object or version."""
        try:
            return await self.send(method, name, (("versionId", version),) * bool(version), headers)
        except ProviderRefused as error:
            is_absent = method == "HEAD" or error.code in ("NoSuchKey", "NoSuchVersion")
            if error.status == HTTPStatus.NOT_FOUND and is_absent:
                return None
            raise

    async def is_current(self, data: StoredData) -> bool:
        """Return whether a version is its object's current one, which the provider never expires."""
        found = await self.find("HEAD", data.name)
        return found is not None and found.headers.get(VERSION_ID) == data.version

    async def put(self, name: str, body: bytes, headers: Headers | None = None) -> StoredData:
        version = require_version(await self.send("PUT", name, (), headers, body))
        digest = sha256(body).digest()
        return StoredData(name=name, version=version, size_bytes=len(body), sha256=digest)

    async def write_record(self, name: str, record: Record) -> StoredData:
        return await self.put(name, self.cipher.seal(name, record))

    async def read_record(self, name: str, kind: type[R], version: str = "") -> R | None:
        found = await self.find("GET", name, version)
        return None if found is None else self.cipher.open(name, kind, found.body)

    async def list_names(self, prefix: str, after: str = "", limit: int = 0) -> list[str]:
        """Return the next names of current objects. The list is empty only at the end."""
        query = {"list-type": "2", "prefix": prefix, "max-keys": str(limit or NAMES_PER_PAGE)}
        position = {"start-after": after}
        while True:
            page, entries = await self._list(query | position, "ListBucketResult")
            names = [
                each["Key"] for each in entries if each["Key"] != after
            ]  # SeaweedFS repeats it
            if names or page.get("IsTruncated") != "true":
                return names
            position = _continue(
                position, {"continuation-token": page.get("NextContinuationToken", "")}
            )

    async def list_versions(
        self, prefix: str, after: str = ""
    ) -> AsyncIterator[list[ListedVersion]]:
        """Yield the versions of each name, newest first."""
        query = {"versions": "", "prefix": prefix, "max-keys": str(NAMES_PER_PAGE)}
        position, by_name = {"key-marker": after}, dict[str, list[ListedVersion]]()
        while True:
            page, entries = await self._list(query | position, "ListVersionsResult")
            for each in map(_parse_version, entries):
                if each.name != after:
                    by_name.setdefault(each.name, []).append(each)
            has_more = page.get("IsTruncated") == "true"
            for name in sorted(by_name)[: -1 if has_more else None]:
                yield sorted(by_name.pop(name), key=lambda v: (not v.is_latest, -v.modified_ms))
            if not has_more:
                return
            markers = {
                "key-marker": page.get("NextKeyMarker", ""),
                "version-id-marker": page.get("NextVersionIdMarker", ""),
            }
            position = _continue(position, markers)

    async def _list(
        self, query: dict[str, str], root: str
    ) -> tuple[dict[str, str], list[dict[str, str]]]:
        given = tuple((name, value) for name, value in query.items() if value or name == "versions")
        response = await self.send("GET", "", given)
        return fields_of(response, root), parse_entries(response.body, root, "*/{*}Key/..") or []


def _continue(last: dict[str, str], position: dict[str, str]) -> dict[str, str]:
    if position == last or not any(position.values()):
        raise SiteError("the provider has truncated a listing, and does not continue it")
    return position


def _parse_version(entry: dict[str, str]) -> ListedVersion:
    if (modified_ms := parse_iso8601(entry.get("LastModified", ""))) is None:
        raise SiteError("the provider lists a version without its time")
    version = entry.get("VersionId", "") if entry.get("ETag", "").strip('"') else None
    return ListedVersion(entry["Key"], version, modified_ms, entry.get("IsLatest") == "true")


def version_at(versions: Sequence[ListedVersion], at_ms: int) -> str | None:
    """Return the id of the version that was current at a time, if any."""
    return next((each.version for each in versions if each.modified_ms <= at_ms), None)


def fields_of(response: RemoteResponse, root: str) -> dict[str, str]:
    if not (found := parse_entries(response.body, root, ".")):
        raise SiteError(f"the provider's response is no {root}, so this may not be its S3 address")
    return found[0]


def require_version(response: RemoteResponse) -> str:
    if (version := response.headers.get(VERSION_ID, "null")) == "null":
        raise SiteError("the bucket does not keep versions; enable its versioning")
    return version
