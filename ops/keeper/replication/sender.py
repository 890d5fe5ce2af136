"""Copies one version or delete marker to a bucket of a remote store."""

import contextlib
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence, Set
from functools import partial
from http import HTTPStatus
from typing import Any, Final

import msgspec

from gateway.context import Context
from gateway.domain.encryption import EncryptionKind
from gateway.domain.replication import CHANGED_HEADER, Attribute, ReplicationRule
from gateway.domain.versions import format_version_id
from gateway.http_client.documents import (
    SentPart,
    legal_hold_body,
    retention_body,
    tagging_body,
)
from gateway.http_client.object_writer import ObjectWriter, Query, part_query
from gateway.http_client.s3_client import RemoteRequestError, RemoteResponse
from gateway.metadata.buckets.replica_state import is_replica, read_replica_state
from gateway.metadata.entries import ObjectEntry
from gateway.metadata.records import ObjectRecord
from gateway.operations.objects.encryption import data_key_for_copy_source
from gateway.operations.objects.lock_headers import BYPASS_GOVERNANCE_HEADER, format_legal_hold
from gateway.operations.objects.ranges import stream_range
from gateway.operations.objects.versions import VERSION_ID
from gateway.s3.headers import format_iso8601
from ops.keeper.replication import requests
from ops.keeper.replication.remote_bucket import LearnedTraits, RemoteBucket
from ops.keeper.replication.responses import (
    AlreadyReplicated,
    InvalidRequest,
    RemoteInternalError,
    RemoteStoreClient,
    ReplicaRejected,
    element_text,
    not_s3_error,
    require_healthy,
    require_success,
)
from ops.keeper.replication.upload_layout import UploadPart, describe_upload
from placement.runtime.progress import note_each

_DELETED_ERROR_CODES: Final = frozenset({"NoSuchKey", "NoSuchVersion", "MethodNotAllowed"})
"""Error codes for modifying a remote version that was deleted or is behind a delete marker."""
_PART_RETRY_DELAYS_SECONDS: Final = (1.0, 4.0, 16.0)
"""The delays before each retry of a part, so that one failure does not restart the upload."""
_SSE_RETRY_SECONDS: Final = 900.0
OnUploadStarted = Callable[[str], Awaitable[None]]

log = logging.getLogger("ostraka.keeper.replication")


class ReplicaSender:
    """Sends object versions to one bucket of a remote store."""

    def __init__(
        self,
        context: Context,
        store: RemoteStoreClient,
        bucket: str,
        traits: LearnedTraits | None = None,
    ) -> None:
        self._context = context
        self._store = store
        self._bucket = bucket
        self.remote = RemoteBucket(store, bucket, traits or LearnedTraits())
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

        async def upload(encryption: Mapping[str, str]) -> RemoteResponse:
            headers = {**requests.headers_of_object(record, rule), **encryption}
            if parts:
                return await self._send_parts(record, parts, writer, headers, on_upload)
            headers |= requests.single_part_checksum_headers(record)
            headers |= requests.replica_header(record)
            return await self._send_bytes(record, writer, (), headers, 0, record.size_bytes)

        try:
            if record.delete_marker:
                done = await writer.delete((), requests.replica_header(record))
                if done.status != HTTPStatus.NO_CONTENT:
                    raise not_s3_error(done)
            elif (
                requests.is_encrypted_at_rest(record)
                and not (await self.remote.describe()).is_ostraka
            ):
                done = await self._upload_encrypted(upload)
            else:
                done = await upload({})
        except AlreadyReplicated:
            return False
        self.remote.traits.drops_version_ids = done.headers.get(VERSION_ID) in (None, "null")
        return True

    async def _upload_encrypted(
        self, upload: Callable[[Mapping[str, str]], Awaitable[RemoteResponse]]
    ) -> RemoteResponse:
        """Upload with SSE-S3 if the bucket would store plain text, unless the store rejects that.

        Other buckets are not asked, because the header would override their own key.
        """
        traits, now = self.remote.traits, self._context.clock.monotonic()
        if await self.remote.encrypts_by_default() is False and now >= traits.sse_rejected_until:
            try:
                done = await upload({requests.ENCRYPTION_HEADER: EncryptionKind.SSE_S3.value})
            except RemoteInternalError:  # It may be transient, so the next object asks again.
                done = await upload({})
            except ReplicaRejected:
                done = await upload({})
                traits.sse_rejected_until = now + _SSE_RETRY_SECONDS
        else:
            done = await upload({})
            traits.encrypts_by_default = requests.ENCRYPTION_HEADER in done.headers
        traits.stores_plaintext = requests.ENCRYPTION_HEADER not in done.headers
        return done

    async def is_current_at_remote(self, version: ObjectEntry, *, is_strict: bool = False) -> bool:
        """Return whether the remote key's current version is known to equal this one."""
        record, _ = await describe_upload(self._context, version.record)
        return await self.remote.shows(version.key, record, is_strict=is_strict)

    async def make_current(
        self,
        version: ObjectEntry,
        rule: ReplicationRule,
        on_upload: OnUploadStarted,
        *,
        is_strict: bool,
    ) -> None:
        """Send a promoted version as a new one, unless the remote store shows it already."""
        if await self.is_current_at_remote(version, is_strict=is_strict):
            return
        record = version.record
        copy = msgspec.structs.replace(
            record,
            version_id=requests.promoted_version_id(
                record, read_replica_state(record).promoted_order
            ),
            # Lifecycle rules count a version's age from the time of its successor.
            modified_ms=self._context.clock.now_ms(),
        )
        await self.send(msgspec.structs.replace(version, record=copy), rule, on_upload)
        if requests.has_long_tags(record):
            await self.update_attributes(version, {Attribute.TAGS}, is_current=True)

    async def abort_upload(self, key: str, upload_id: str) -> None:
        """Abort a remote multipart upload if it still exists. Raises RemoteRequestError."""
        unchecked = ObjectWriter(self._store.request, self._bucket, key)
        require_healthy(await unchecked.abort_upload(upload_id))

    async def update_attributes(
        self,
        version: ObjectEntry,
        attributes: Set[Attribute],
        *,
        is_current: bool,
        may_end_retention: bool = False,
        adds_missing: bool = False,
    ) -> None:
        """Send some attributes of a version that is already replicated.

        In a store that assigns its own ids, an older version is found only by its ETag, which may
        be another version's too. Its locks are therefore only strengthened, and its tags stay.
        `may_end_retention` allows shortening the remote retention, which may have come from here.
        Otherwise it is the remote bucket's own, and stays. `adds_missing` also sends the attributes
        that the remote version may lack. Raises the same errors as `send`.
        """
        record, now_ms = self._record_to_replicate(version), self._context.clock.machine_ms()
        copies = await self._find_copies(version, is_current=is_current)
        if not copies:
            self._report_dropped(version, attributes)
        for version_id, found in copies:
            bypass = may_end_retention and requests.needs_governance_bypass(
                found.headers, record.retention, now_ms
            )
            missing = requests.missing_attributes(record, found.headers, now_ms)
            wanted = attributes | missing if adds_missing else attributes
            if not is_current and not await self.remote.preserves_version_ids():
                wanted = (wanted & missing) - {Attribute.TAGS}
                self._report_dropped(
                    version, attributes - wanted - requests.equal_locks(record, found.headers)
                )
            try:
                # The legal hold sorts first, so that no rejected attribute keeps it back.
                for each in sorted(wanted):
                    await self._put_attribute(record, version.key, version_id, each, bypass=bypass)
            except ReplicaRejected as rejection:
                # A HEAD response has no body, so only this error shows that the version was deleted.
                if found.status < 300 or rejection.code not in _DELETED_ERROR_CODES:
                    raise

    def _report_dropped(self, version: ObjectEntry, attributes: Set[Attribute]) -> None:
        """Such a version does not fail: no retry would succeed, and it could then never expire."""
        if attributes:
            self.remote.traits.dropped_changes += 1
            log.warning(
                "a change to the %s of version %s of %r cannot be replicated to the bucket %s",
                " and ".join(sorted(attributes)),
                format_version_id(version.record.version_id),
                version.key,
                self._bucket,
            )

    async def _find_copies(
        self, version: ObjectEntry, *, is_current: bool
    ) -> list[tuple[str, RemoteResponse]]:
        """Return the remote ids of a version ("" for the current one) and their HEAD responses."""
        record, key, remote = version.record, version.key, self.remote
        own = format_version_id(requests.replica_version_id(record))
        found = await remote.head(key, own)
        if found.status >= 300 and not await remote.preserves_version_ids():
            return await self._find_copies_by_etag(version, is_current=is_current)
        if found.status >= 300 and is_replica(record):
            own = await remote.find_version(key, record) or own
            found = await remote.head(key, own)
        copies = [(own, found)]
        if order := read_replica_state(record).promoted_order:
            promoted = format_version_id(requests.promoted_version_id(record, order))
            copies.append((promoted, await remote.head(key, promoted)))
        return copies

    async def _find_copies_by_etag(
        self, version: ObjectEntry, *, is_current: bool
    ) -> list[tuple[str, RemoteResponse]]:
        """Find a version in a store with its own ids, whose current object may be a deleted version."""
        record, key, remote = version.record, version.key, self.remote
        if not is_current:
            ids = await remote.find_by_etag(key, record) if requests.is_locked(record) else []
            return [(ids[0], await remote.head(key, ids[0]))] if len(ids) == 1 else []
        current = await remote.head(key)
        if requests.has_etag(record, current.headers.get("etag", "")):
            return [("", current)]
        if ids := await remote.find_by_etag(key, record):
            return [(ids[0], await remote.head(key, ids[0]))]
        # Encryption and appends change the ETag, so only another size proves another version.
        size = current.headers.get("content-length") if current.status < 300 else None
        return [("", current)] if size in (None, str(record.size_bytes)) else []

    async def _put_attribute(
        self, record: ObjectRecord, key: str, version: str, attribute: Attribute, *, bypass: bool
    ) -> None:
        writer, query = self._object_writer(key), requests.version_query(version)
        headers = {CHANGED_HEADER: str(read_replica_state(record).changed_ms.get(attribute, 0))}
        match attribute:
            case Attribute.TAGS if record.tags:
                await writer.put_attribute(attribute, query, tagging_body(record.tags), headers)
            case Attribute.TAGS:
                await writer.delete(((attribute, ""), *query), headers)
            case Attribute.RETENTION if record.retention is not None or bypass:
                headers |= {BYPASS_GOVERNANCE_HEADER: "true"} if bypass else {}
                mode, until_ms = record.retention or ("", 0)
                body = retention_body(mode, format_iso8601(until_ms))
                await writer.put_attribute(attribute, query, body, headers)
            case Attribute.LEGAL_HOLD if record.hold is not None:
                body = legal_hold_body(format_legal_hold(hold=record.legal_hold))
                await writer.put_attribute(attribute, query, body, headers)

    def _record_to_replicate(self, version: ObjectEntry) -> ObjectRecord:
        return requests.without_past_retention(version.record, self._context.clock.machine_ms())

    async def _send_parts(
        self,
        record: ObjectRecord,
        parts: Sequence[UploadPart],
        writer: ObjectWriter,
        object_headers: Mapping[str, str],
        on_upload: OnUploadStarted,
    ) -> RemoteResponse:
        force_checksums = self._wants_checksums
        try:
            done = await self._send_upload(
                record, parts, writer, object_headers, on_upload, force_checksums=force_checksums
            )
        except InvalidRequest:
            if force_checksums or requests.is_locked(record):
                raise
            # A bucket with a default retention requires part checksums, which only a rejected part
            # reveals.
            done = await self._send_upload(
                record, parts, writer, object_headers, on_upload, force_checksums=True
            )
            self._wants_checksums = True
        return done

    async def _send_upload(
        self,
        record: ObjectRecord,
        parts: Sequence[UploadPart],
        writer: ObjectWriter,
        object_headers: Mapping[str, str],
        on_upload: OnUploadStarted,
        *,
        force_checksums: bool,
    ) -> RemoteResponse:
        """Send the object as one multipart upload, optionally with checksums on all parts."""
        headers = {
            **object_headers,
            **requests.multipart_checksum_headers(record, force_checksums=force_checksums),
        }
        begun = await writer.create_upload(headers)
        upload_id = element_text(begun, "InitiateMultipartUploadResult", "UploadId")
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
                is_encrypted = requests.ENCRYPTION_HEADER in response.headers
                sent.append(SentPart(part.number, response.headers["etag"], checksum, is_encrypted))
                offset += part.size_bytes
            if not requests.etags_match(record, sent):
                raise ReplicaRejected("the remote store computed different ETags for the parts")
            done = await writer.complete_upload(upload_id, sent, requests.replica_header(record))
            element_text(done, "CompleteMultipartUploadResult", "ETag")
        except Exception:  # not on cancellation, which must not wait for the remote store
            with contextlib.suppress(RemoteRequestError):
                await self.abort_upload(writer.key, upload_id)
            raise
        # Some stores name the encryption only when the upload begins.
        return done._replace(headers=begun.headers | done.headers)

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
            raise not_s3_error(response)
        self.sent_bytes += size_bytes
        return response

    def _object_writer(self, key: str) -> ObjectWriter:
        async def send(*request: Any) -> RemoteResponse:
            response = await self._store.request(*request)
            require_success(response)
            return response

        return ObjectWriter(send, self._bucket, key)
