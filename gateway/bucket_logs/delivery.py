"""Buffers server access log lines and writes them to their target buckets.

Logs are delivered every few minutes, or sooner if they grow large. As in AWS, delivery is best
effort: a killed process loses its buffered lines. Requests never wait for delivery, and lines
beyond the memory limit are counted and dropped.
"""

import asyncio
import logging
from collections.abc import Sequence
from typing import Final

import msgspec

from gateway.blobs.errors import ObjectsError
from gateway.bucket_logs.line import format_log_line, operation_log_name
from gateway.context import Context
from gateway.domain.bucket_logging import EVENT_TIME, build_log_object_key
from gateway.domain.encryption import EncryptionError
from gateway.domain.versions import format_version_id
from gateway.http.message import HttpRequest
from gateway.kms.interface import KeyServiceError
from gateway.metadata.entries import BucketEntry
from gateway.metadata.errors import MetadataError, NoSuchBucket
from gateway.operation import Operation
from gateway.operations.buckets.cors import PREFLIGHT
from gateway.operations.history.past_objects import cached_source_bucket
from gateway.operations.objects.copy_object import COPY_SOURCE_HEADER, parse_copy_source
from gateway.operations.objects.service_objects import put_service_object
from gateway.s3.errors import S3Error
from gateway.s3.history_names import parse_history_bucket_name
from gateway.s3.message import ObjectAccessLogRecord
from gateway.website.endpoint import WEBSITE_OPERATION_NAME
from placement.errors import PlacementError
from placement.ids import BucketId

DELIVERY_INTERVAL_SECONDS: Final = 300.0
DELIVERY_THRESHOLD_BYTES: Final = 4 << 20
"""The buffered size at which a log is delivered immediately."""
BUFFERED_BYTES_MAX: Final = 32 << 20
_DAY_SECONDS: Final = 24 * 3600
_KEY_SUFFIX_SIZE_BYTES: Final = 8
_SPECIAL_OPERATION_LOG_NAMES: Final = {
    WEBSITE_OPERATION_NAME: "WEBSITE.{}.OBJECT",
    PREFLIGHT: "REST.{}.PREFLIGHT",
}
_BATCH_DELETE_LOG_NAME: Final = "BATCH.DELETE.OBJECT"
_COPY_SOURCE_LOG_NAMES: Final = {
    "CopyObject": "REST.COPY.OBJECT_GET",
    "UploadPartCopy": "REST.COPY.PART_GET",
}
_COPY_SOURCE_ERROR_CODES: Final = frozenset({"AccessDenied", "NoSuchKey", "NoSuchVersion"})

log = logging.getLogger("ostraka.bucket-logs")


class _LogBuffer(msgspec.Struct):
    """The buffered log lines of one bucket for one day."""

    entry: BucketEntry
    size_bytes: int = 0
    lines: list[str] = msgspec.field(default_factory=list)


class BucketLogs:
    """Buffers and delivers the server access logs of one worker process."""

    def __init__(self, context: Context, operations: Sequence[Operation]) -> None:
        self.lost_total = 0
        """The number of lines that were dropped or could not be stored."""
        self._context = context
        self._verbs = {operation.name: operation_log_name(operation) for operation in operations}
        self._buffers: dict[tuple[BucketId, int], _LogBuffer] = {}
        """Log buffers by bucket ID (a re-created bucket may have another owner) and day."""
        self._buffered_bytes = 0
        self._deliveries: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None

    def write(self, http: HttpRequest) -> None:
        """Log a finished request if its bucket or its copy source has logging enabled.

        This must be called on the event loop.
        """
        entry = self._context.metadata.buckets.cached.get(http.bucket)
        if entry is not None and entry.record.logging is not None:
            self._buffer_log_line(entry, http, self._log_operation_name(http))
            for each in http.deletes:
                self._buffer_log_line(entry, http, _BATCH_DELETE_LOG_NAME, each)
        if COPY_SOURCE_HEADER in http.headers:
            self._log_copy_source_read(http)

    def _log_copy_source_read(self, http: HttpRequest) -> None:
        """Log the read of a copy's source, unless the request failed for an unrelated reason."""
        verb = _COPY_SOURCE_LOG_NAMES.get(http.operation)
        if verb is None or not (
            200 <= http.status < 300 or http.error_code in _COPY_SOURCE_ERROR_CODES
        ):
            return
        try:
            source = parse_copy_source(http.headers)
        except S3Error:
            return
        metadata, history = self._context.metadata, parse_history_bucket_name(source.bucket)
        name = source.bucket if history is None else cached_source_bucket(metadata, history)
        entry = metadata.buckets.cached.get(name or "")
        if entry is not None and entry.record.logging is not None:
            version = "" if source.version is None else format_version_id(source.version)
            access = ObjectAccessLogRecord(source.key, version, http.status, http.error_code)
            self._buffer_log_line(entry, http, verb, access)

    def _buffer_log_line(
        self,
        entry: BucketEntry,
        http: HttpRequest,
        verb: str,
        access: ObjectAccessLogRecord | None = None,
    ) -> None:
        if self._context.metadata.site_fence.seems_read_only:
            return  # the target bucket belongs to the primary site
        if self._buffered_bytes >= BUFFERED_BYTES_MAX:
            self.lost_total += 1
            return
        at_seconds = self._context.clock.now_ns() / 1e9 - http.total_seconds
        line = format_log_line(
            http,
            bucket=entry.name,
            region=entry.record.region,
            requester=self._requester(http.access_key),
            verb=verb,
            at_seconds=at_seconds,
            access=access,
        )
        buffer_key = (entry.bucket_id, int(at_seconds // _DAY_SECONDS))
        buffer = self._buffers.setdefault(buffer_key, _LogBuffer(entry))
        buffer.entry = entry
        buffer.lines.append(line)
        buffer.size_bytes += len(line)
        self._buffered_bytes += len(line)
        if buffer.size_bytes >= DELIVERY_THRESHOLD_BYTES:
            self._deliver(buffer_key)
        elif self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(
                DELIVERY_INTERVAL_SECONDS, self._deliver_all
            )

    async def close(self) -> None:
        """Deliver all buffered lines and wait for the deliveries to finish."""
        self._deliver_all()
        if self._deliveries:
            await asyncio.wait(self._deliveries)

    def _log_operation_name(self, http: HttpRequest) -> str:
        verb = self._verbs.get(http.operation)
        return verb or _SPECIAL_OPERATION_LOG_NAMES.get(http.operation, "REST.{}.UNKNOWN").format(
            http.method
        )

    def _requester(self, access_key: str) -> str:
        """Return the log's Requester field: a root's canonical ID, or a user or session ARN."""
        identity = self._context.metadata.cached_identity(access_key) if access_key else None
        if identity is None:
            return ""
        principal = identity.principal
        return principal.arn if principal.user or principal.session else principal.canonical_id

    def _deliver_all(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for buffer_key in tuple(self._buffers):
            self._deliver(buffer_key)

    def _deliver(self, buffer_key: tuple[BucketId, int]) -> None:
        _, day = buffer_key
        task = asyncio.get_running_loop().create_task(
            self._write_log_object(self._buffers.pop(buffer_key), day)
        )
        self._deliveries.add(task)
        task.add_done_callback(self._deliveries.discard)

    async def _write_log_object(self, buffer: _LogBuffer, day: int) -> None:
        metadata, source = self._context.metadata, buffer.entry
        target = source.record.logging
        assert target is not None
        at_seconds = self._context.clock.now_ns() // 1_000_000_000
        key = build_log_object_key(
            target,
            account=source.record.owner,
            region=source.record.region,
            source=source.name,
            at_seconds=day * _DAY_SECONDS if target.partition == EVENT_TIME else at_seconds,
            unique=self._context.randomness.token(_KEY_SUFFIX_SIZE_BYTES).hex().upper(),
        )
        try:
            entry = await metadata.buckets.read_unchecked(target.bucket)
            owner = await metadata.accounts.account(source.record.owner)
            if owner is None or entry.record.owner != owner.account_id:
                raise NoSuchBucket(target.bucket)
            text = "".join(f"{owner.canonical_id} {line}" for line in buffer.lines)
            await put_service_object(self._context, entry, key, text.encode())
        # the owner deleted the target, so this is not counted as loss
        except NoSuchBucket as error:
            log.warning("cannot deliver the access log of bucket %s: %s", source.name, error)
        except (
            *(S3Error, MetadataError, PlacementError, ObjectsError),
            *(EncryptionError, KeyServiceError),
        ) as error:
            self.lost_total += len(buffer.lines)
            log.warning("cannot deliver the access log of bucket %s: %s", source.name, error)
        finally:
            self._buffered_bytes -= buffer.size_bytes
