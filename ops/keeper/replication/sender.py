"""Copies one version or delete marker to a bucket of a remote store."""

import contextlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from typing import Any, Final, Protocol

from gateway.context import Context
from gateway.domain.replication import REPLICA_HEADER, ReplicationRule
from gateway.domain.versions import format_version_id
from gateway.http.response_head import SERVER_NAME
from gateway.http_client.client import OVERLOAD_STATUSES
from gateway.http_client.documents import (
    SentPart,
    legal_hold_body,
    parse_error,
    retention_body,
    tagging_body,
)
from gateway.http_client.object_writer import Body, ObjectWriter, Query, part_query
from gateway.http_client.s3_client import RemoteRequestError, RemoteResponse
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.records import ObjectRecord
from gateway.operations.objects.encryption import data_key_for_copy_source
from gateway.operations.objects.lock_headers import BYPASS_GOVERNANCE_HEADER, format_legal_hold
from gateway.operations.objects.ranges import stream_range
from gateway.s3.elements import name_of, parse_document
from gateway.s3.errors import S3Error
from gateway.s3.headers import format_iso8601
from ops.keeper.replication import requests
from ops.keeper.replication.upload_layout import UploadPart, describe_upload
from placement.runtime.progress import note_each

_RETRYABLE_STATUSES: Final = frozenset({401, 407, 408, 425, 429})
_STORE_ERROR_CODES: Final = frozenset(
    {
        *("InvalidAccessKeyId", "SignatureDoesNotMatch", "RequestTimeTooSkewed", "NoSuchBucket"),
        *("AuthorizationHeaderMalformed", "PermanentRedirect", "TemporaryRedirect"),
    }
)
"""Error codes that indicate a problem of the remote store, so that the version is retried soon.

Treating them as rejections would keep old versions from ever reaching a store that assigns its own
ids.
"""
_REJECTION_STATUSES: Final = frozenset({400, 411, 413, 414, 431, 501})
"""Statuses that reject the version even without an S3 error code.

Any other response without a code probably comes from a proxy, a login page or a maintenance page.
"""
_DELETED_ERROR_CODES: Final = frozenset({"NoSuchKey", "NoSuchVersion", "MethodNotAllowed"})
"""Error codes for modifying a remote version that was deleted or is behind a delete marker."""
_PART_RETRY_DELAYS_SECONDS: Final = (1.0, 4.0, 16.0)
"""The delays before each retry of a part, so that one failure does not restart the upload."""
OnUploadStarted = Callable[[str], Awaitable[None]]


class ReplicaRejected(Exception):
    """The remote store rejected this version but may accept others. `code` is its error code."""

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class RemoteOverloaded(RemoteRequestError):
    """The remote store asked for fewer requests."""


class RemoteInternalError(RemoteRequestError):
    """The remote store returned 500, which may concern only this version."""


class _InvalidRequest(ReplicaRejected):
    """The remote store returned InvalidRequest, for example for a part without a checksum."""


class _AlreadyReplicated(ReplicaRejected):
    """The remote store already has this version, because an earlier response was lost.

    Requests that modify a version are unconditional, so for them this is an ordinary rejection.
    """


class RemoteStoreClient(Protocol):
    """A client of a remote S3 store, as implemented by `gateway.http_client.s3_client.S3Client`."""

    async def request(
        self,
        method: str,
        bucket: str,
        key: str = "",
        query: Query = (),
        headers: Mapping[str, str] | None = None,
        body: Body = b"",
        size_bytes: int = 0,
    ) -> RemoteResponse:
        """Send one S3 request. Raises RemoteRequestError if there is no response."""
        ...

    def close(self) -> None: ...


class ReplicaSender:
    """Sends object versions to one bucket of a remote store."""

    def __init__(self, context: Context, store: RemoteStoreClient, bucket: str) -> None:
        self._context = context
        self._store = store
        self._bucket = bucket
        self.sent_bytes = 0
        self._wants_checksums = False

    async def send(
        self, version: ObjectEntry, rule: ReplicationRule, on_upload: OnUploadStarted
    ) -> bool:
        """Send a version, and return False if the remote store already had it.

        `on_upload` gets the id of a new multipart upload, so that another keeper can abort it.
        Raises ReplicaRejected, RemoteRequestError if the store is unhealthy, and read errors.
        """
        record, parts = await describe_upload(self._context, self._record_to_replicate(version))
        writer = self._object_writer(version.key)
        with contextlib.suppress(_AlreadyReplicated):
            if record.delete_marker:
                done = await writer.delete((), requests.replica_header(record))
                if done.status != HTTPStatus.NO_CONTENT:
                    raise _not_s3_error(done)
            elif parts:
                await self._send_parts(record, parts, writer, rule, on_upload)
            else:
                headers = {
                    **requests.headers_of_object(record, rule),
                    **requests.single_part_checksum_headers(record),
                    **requests.replica_header(record),
                }
                await self._send_bytes(record, writer, (), headers, 0, record.size_bytes)
            return True
        return False

    async def abort_upload(self, key: str, upload_id: str) -> None:
        """Abort a remote multipart upload if it still exists. Raises RemoteRequestError."""
        unchecked = ObjectWriter(self._store.request, self._bucket, key)
        _require_healthy(await unchecked.abort_upload(upload_id))

    async def preserves_version_ids(self) -> bool:
        """Return whether the remote store preserves version ids. Raises RemoteRequestError."""
        response = await self._store.request("HEAD", self._bucket)
        _require_healthy(response)
        if response.status == HTTPStatus.NOT_FOUND:
            raise _not_s3_error(response)
        # Check both headers, because many proxies replace the Server header.
        return REPLICA_HEADER in response.headers or response.headers.get("server") == SERVER_NAME

    async def update_tags_and_lock(
        self, version: ObjectEntry, *, is_current: bool, may_end_retention: bool
    ) -> None:
        """Send the tags, retention and legal hold of a version that is already replicated.

        In a store that assigns its own ids, only the current version is updated.
        `may_end_retention` allows shortening the remote retention, which may have come from here.
        Otherwise it is the remote bucket's own, and stays. Raises the same errors as `send`.
        """
        record, key = self._record_to_replicate(version), version.key
        query: Query = (("versionId", format_version_id(requests.replica_version_id(record))),)
        found = await self._head(key, query)
        if found.status >= 300 and not await self.preserves_version_ids():
            if not is_current:
                return
            query = ()
            found = await self._head(key, query)
        bypass_governance = may_end_retention and requests.needs_governance_bypass(
            found.headers, record.retention, self._context.clock.machine_ms()
        )
        try:
            await self._put_tags_and_lock(record, key, query, bypass_governance=bypass_governance)
        except ReplicaRejected as rejection:
            # A HEAD response has no body, so only this error shows whether the version was deleted.
            if found.status < 300 or rejection.code not in _DELETED_ERROR_CODES:
                raise

    async def _head(self, key: str, query: Query) -> RemoteResponse:
        found = await self._store.request("HEAD", self._bucket, key, query)
        _require_healthy(found)
        if found.status < 300 and "etag" not in found.headers:
            raise _not_s3_error(found)
        return found

    async def _put_tags_and_lock(
        self, record: ObjectRecord, key: str, query: Query, *, bypass_governance: bool
    ) -> None:
        """Write the remote version's tags, retention and legal hold."""
        writer = self._object_writer(key)
        if record.tags:
            await writer.put_attribute("tagging", query, tagging_body(record.tags), {})
        else:
            await writer.delete((("tagging", ""), *query), {})
        if record.retention is not None or bypass_governance:
            headers = {BYPASS_GOVERNANCE_HEADER: "true"} if bypass_governance else {}
            mode, until_ms = record.retention or ("", 0)
            body = retention_body(mode, format_iso8601(until_ms))
            await writer.put_attribute("retention", query, body, headers)
        if record.hold is not None:
            body = legal_hold_body(format_legal_hold(hold=record.legal_hold))
            await writer.put_attribute("legal-hold", query, body, {})

    def _record_to_replicate(self, version: ObjectEntry) -> ObjectRecord:
        return requests.without_past_retention(version.record, self._context.clock.machine_ms())

    async def _send_parts(
        self,
        record: ObjectRecord,
        parts: Sequence[UploadPart],
        writer: ObjectWriter,
        rule: ReplicationRule,
        on_upload: OnUploadStarted,
    ) -> None:
        force_checksums = self._wants_checksums
        try:
            await self._send_upload(
                record, parts, writer, rule, on_upload, force_checksums=force_checksums
            )
        except _InvalidRequest:
            if force_checksums or requests.is_locked(record):
                raise
            # A bucket with a default retention requires part checksums, which only a rejected part
            # reveals.
            await self._send_upload(record, parts, writer, rule, on_upload, force_checksums=True)
            self._wants_checksums = True

    async def _send_upload(
        self,
        record: ObjectRecord,
        parts: Sequence[UploadPart],
        writer: ObjectWriter,
        rule: ReplicationRule,
        on_upload: OnUploadStarted,
        *,
        force_checksums: bool,
    ) -> None:
        """Send the object as one multipart upload, optionally with checksums on all parts."""
        headers = {
            **requests.headers_of_object(record, rule),
            **requests.multipart_checksum_headers(record, force_checksums=force_checksums),
        }
        begun = await writer.create_upload(headers)
        upload_id = _element_text(begun, "InitiateMultipartUploadResult", "UploadId")
        try:
            await on_upload(upload_id)
            sent, offset = [], 0
            for part in parts:
                headers, checksum = requests.part_checksum(
                    record, part.checksum, force_checksums=force_checksums
                )
                query = part_query(upload_id, part.number)
                response = await self._retry_part(
                    partial(
                        self._send_bytes, record, writer, query, headers, offset, part.size_bytes
                    )
                )
                is_encrypted = "x-amz-server-side-encryption" in response.headers
                sent.append(SentPart(part.number, response.headers["etag"], checksum, is_encrypted))
                offset += part.size_bytes
            if not requests.etags_match(record, sent):
                raise ReplicaRejected("the remote store computed different ETags for the parts")
            done = await writer.complete_upload(upload_id, sent, requests.replica_header(record))
            _element_text(done, "CompleteMultipartUploadResult", "ETag")
        except Exception:  # not on cancellation, which must not wait for the remote store
            with contextlib.suppress(RemoteRequestError):
                await self.abort_upload(writer.key, upload_id)
            raise

    async def _retry_part(self, send: Callable[[], Awaitable[RemoteResponse]]) -> RemoteResponse:
        for seconds in _PART_RETRY_DELAYS_SECONDS:
            with contextlib.suppress(RemoteRequestError):
                return await send()
            await self._context.clock.sleep(seconds)
        return await send()

    async def _send_bytes(
        self,
        record: ObjectRecord,
        writer: ObjectWriter,
        query: Query,
        headers: Mapping[str, str],
        offset: int,
        size_bytes: int,
    ) -> RemoteResponse:
        data_key = await data_key_for_copy_source(self._context, record.encryption, None)
        stream = await stream_range(self._context, record, offset, size_bytes, data_key)
        pieces = (piece async for group in note_each(stream.chunks()) for piece in group)
        response = await writer.put(headers, pieces, size_bytes, query)
        if "etag" not in response.headers:
            raise _not_s3_error(response)
        self.sent_bytes += size_bytes
        return response

    def _object_writer(self, key: str) -> ObjectWriter:
        async def send(*request: Any) -> RemoteResponse:
            response = await self._store.request(*request)
            _require_success(response)
            return response

        return ObjectWriter(send, self._bucket, key)


def _require_healthy(response: RemoteResponse) -> None:
    is_unable = response.status >= 500 and response.status != HTTPStatus.NOT_IMPLEMENTED
    is_elsewhere = 300 <= response.status < 400
    if is_unable or is_elsewhere or response.status in _RETRYABLE_STATUSES:
        code, _ = parse_error(response.body)
        kind = RemoteOverloaded if response.status in OVERLOAD_STATUSES else RemoteRequestError
        kind = RemoteInternalError if response.status == HTTPStatus.INTERNAL_SERVER_ERROR else kind
        raise kind(f"the remote store returned {response.status} {code}".strip())


def _require_success(response: RemoteResponse) -> None:
    """Raise ReplicaRejected or RemoteRequestError unless the response is a success."""
    _require_healthy(response)
    if response.status == HTTPStatus.PRECONDITION_FAILED:  # the only condition is `REPLICA_HEADER`
        raise _AlreadyReplicated(f"the remote store returned {response.status}")
    if not 200 <= response.status < 300:
        code, _ = parse_error(response.body)
        if not code and response.status not in _REJECTION_STATUSES:
            raise _not_s3_error(response)
        message = f"the remote store returned {response.status} {code}".strip()
        if code in _STORE_ERROR_CODES:
            raise RemoteRequestError(message)
        raise (_InvalidRequest if code == "InvalidRequest" else ReplicaRejected)(message, code)


def _not_s3_error(response: RemoteResponse) -> RemoteRequestError:
    return RemoteRequestError(
        f"the remote store returned {response.status}, but not as an S3 response"
    )


def _element_text(response: RemoteResponse, root: str, name: str) -> str:
    """Return the text of the element `name` in an XML response.

    A 200 response can still hold an error (S3 API Reference, CompleteMultipartUpload).
    """
    try:
        tree = parse_document(response.body, root)
    except S3Error as error:
        code, _ = parse_error(response.body)
        if not code:
            raise _not_s3_error(response) from error
        if code in ("InternalError", "ServiceUnavailable", "SlowDown"):
            raise RemoteRequestError(f"the remote store returned {code}") from error
        raise ReplicaRejected(
            f"the remote store returned {code} instead of a {root}", code
        ) from error
    for child in tree:
        if name_of(child) == name:
            return child.text or ""
    raise ReplicaRejected(f"the remote store returned a {root} without {name}")
