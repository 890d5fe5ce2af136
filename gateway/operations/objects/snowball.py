"""PutObjectExtract: MinIO's snowball upload, a tar archive whose entries become objects.

The archive is received and verified first. It is then read twice: to validate all of it, and to
run one PutObject per entry. Neither a wrong checksum nor a damaged archive therefore stores
anything.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from typing import Final

from msgspec.structs import replace

from gateway.access.authorization import PUT_OBJECT, attach_authorizer, get_authorizer
from gateway.context import Context
from gateway.metadata.record_authorization import check_object_access
from gateway.operation import Operation, ResourceKind, RouteMatch, get_principal
from gateway.operations.error_map import to_s3_error
from gateway.operations.objects.copy_object import COPY_SOURCE_HEADER
from gateway.operations.objects.held_bodies import spool_verified_body
from gateway.operations.objects.object_writes import PutObjectInput, check_object_size, get_payload
from gateway.operations.objects.put_object import decode_put_object, put_object
from gateway.s3.archives import ArchiveEntry, read_entries
from gateway.s3.decompression import open_decompressed
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.headers import REPLICATION_AND_IMPORT_HEADERS, quote_etag
from gateway.s3.message import DecodedBody, S3Request, S3Response
from gateway.s3.payload import BytesBody, Payload, UndecodedBody
from gateway.s3.snowball import (
    build_entry_headers,
    build_entry_key,
    parse_snowball_options,
)
from gateway.s3.unsupported_headers import SNOWBALL_HEADER, reject_unsupported_headers
from placement.runtime.supervised_tasks import gather_all

EXPANDED_BYTES_ALWAYS_ALLOWED: Final = 1 << 30
EXPANSION_FACTOR_MAX: Final = 20
"""How many times its size a compressed archive may expand to, if that exceeds 1 GiB."""
_BATCH_ENTRIES_MAX: Final = 64
_BATCH_BYTES_MAX: Final = 1 << 20
"""Small entries are written concurrently, in batches of this size, so that they share flushes."""
_DATA_KEY_BYTES: Final = 32
_ERRORS_OF_THE_BUCKET: Final = (ErrorCode.NO_SUCH_BUCKET, ErrorCode.QUOTA_EXCEEDED)
"""Errors that concern the whole bucket, and abort an extraction even if errors are ignored."""


class _EntryPayload(Payload):
    """The body of one file in a tar archive. The archive's checksum has already verified it."""

    def __init__(self, raw: UndecodedBody, size_bytes: int, archive: Payload) -> None:
        super().__init__(
            raw, size_bytes, None, content_sha256=None, content_md5=None, checksum=None
        )
        self.is_protected = archive.is_protected


class _ArchiveExtractor:
    """Validates and stores the entries of one archive."""

    def __init__(self, context: Context, request: S3Request) -> None:
        self._context = context
        self._request = request
        principal = get_principal(request)
        authorizer = get_authorizer(principal)
        self._principal = principal if authorizer is None else authorizer.principal
        """The caller without an authorizer, since each entry gets its own."""
        self._options = parse_snowball_options(request.headers)
        self._archive = get_payload(request)
        self.skipped = 0
        self._first_error: S3Error | None = None
        self._has_stored = False

    async def authorize(self) -> None:
        """Raise AccessDenied unless the caller may write the prefix or the archive's own key."""
        request = self._request
        assert request.bucket is not None
        assert request.key is not None
        bucket = await self._context.metadata.buckets.read_unchecked(request.bucket)
        headers = dict(self._options.headers)
        by_prefix = self._build_request(self._options.prefix, headers)
        try:
            check_object_access(bucket, None, get_principal(by_prefix))
        except S3Error:
            by_key = self._build_request(request.key, headers)
            check_object_access(bucket, None, get_principal(by_key))

    async def validate(self, archive: DecodedBody) -> None:
        """Validate the whole archive without writing any object, and raise the first error."""
        async for entry in self._read_entries(archive):
            with self._handle_errors(entry.path):
                self._decode_entry(entry, entry.body)
        self.skipped = 0

    async def store(self, archive: DecodedBody) -> None:
        """Write all entries. Entries with the same key are written in order."""
        batch: dict[str, PutObjectInput] = {}
        batch_bytes = 0
        async for entry in self._read_entries(archive):
            is_small = entry.size_bytes <= _BATCH_BYTES_MAX // 4
            body = BytesBody(await entry.body.read_all()) if is_small else entry.body
            put = None
            with self._handle_errors(entry.path):
                put = self._decode_entry(entry, body)
            if put is None:
                continue
            if put.key in batch:
                await self._write_batch(batch)
            batch_bytes = entry.size_bytes + (batch_bytes if batch else 0)
            batch[put.key] = put
            # A large entry is read from the archive while it is written.
            if not is_small or batch_bytes >= _BATCH_BYTES_MAX or len(batch) >= _BATCH_ENTRIES_MAX:
                await self._write_batch(batch)
        await self._write_batch(batch)
        if self._first_error is not None and not self._has_stored:
            raise self._first_error  # probably an error of the request, such as a missing KMS key

    async def _read_entries(self, archive: DecodedBody) -> AsyncIterator[ArchiveEntry]:
        limit_bytes = max(EXPANDED_BYTES_ALWAYS_ALLOWED, EXPANSION_FACTOR_MAX * archive.size_bytes)
        count = 0
        async for entry in read_entries(await open_decompressed(archive, limit_bytes)):
            yield entry
            count += 1
            if count % _BATCH_ENTRIES_MAX == 0:
                await asyncio.sleep(0)

    def _build_request(self, key: str, headers: dict[str, str]) -> S3Request:
        """Return the PutObject request for a key, with its own authorizer."""
        request = replace(self._request, key=key, headers=headers, principal=None)
        # The authorizer gets a copy without the principal, which avoids a reference cycle.
        principal = attach_authorizer(
            self._context, request, self._principal, PUT_OBJECT, name="PutObject"
        )
        return replace(request, principal=principal)

    def _decode_entry(self, entry: ArchiveEntry, body: UndecodedBody) -> PutObjectInput | None:
        key = build_entry_key(entry, self._options)
        if key is None:
            return None
        request = self._build_request(key, build_entry_headers(entry, self._options))
        reject_unsupported_headers("PutObject", request.headers, {})
        request.body = _EntryPayload(body, entry.size_bytes, self._archive)
        return decode_put_object(request)

    async def _write_batch(self, batch: dict[str, PutObjectInput]) -> None:
        await gather_all(map(self._write_entry, batch.values()))
        batch.clear()

    async def _write_entry(self, put: PutObjectInput) -> None:
        with self._handle_errors(put.key):
            await put_object(self._context, put)
            self._has_stored = True

    @contextmanager
    def _handle_errors(self, name: str) -> Iterator[None]:
        """Add the archive entry's name to an error, or suppress the error if the client asked to.

        Failures of the store are never ignored, because repeating the request may succeed.
        """
        try:
            yield
        except Exception as failure:
            error = to_s3_error(failure)
            if error is None or (
                error.code.status >= 500 and error.code is not ErrorCode.NOT_IMPLEMENTED
            ):
                raise
            printable = name[:1024].encode(errors="replace").decode()
            message = f"Archive entry {printable!r}: {error.message}"
            named = S3Error(error.code, message, details=error.details)
            if not self._options.ignores_errors or error.code in _ERRORS_OF_THE_BUCKET:
                raise named from None
            self._first_error = self._first_error or named
            self.skipped += 1


async def _extract_archive(context: Context, request: S3Request) -> S3Response:
    check_object_size(get_payload(request))
    principal = get_principal(request)
    if principal.access_key and "authorization" not in request.headers:
        raise S3Error(
            ErrorCode.NOT_IMPLEMENTED,
            "A presigned URL is valid for one key, so it cannot upload a snowball archive.",
        )
    extraction, payload = _ArchiveExtractor(context, request), get_payload(request)
    await extraction.authorize()
    digests, data_key = payload.digests(), context.randomness.token(_DATA_KEY_BYTES)
    async with spool_verified_body(context.objects, payload, digests, data_key) as open_archive:
        await extraction.validate(await open_archive())
        await extraction.store(await open_archive())
    etag, skipped = quote_etag(digests.md5.hex()), str(extraction.skipped)
    return S3Response(200, [("ETag", etag), ("x-ostraka-skipped-entries", skipped)])


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="PutObjectExtract",
        match=RouteMatch(
            "PUT",
            ResourceKind.OBJECT,
            headers=(f"{SNOWBALL_HEADER}=true",),
            absent_headers=(COPY_SOURCE_HEADER, *REPLICATION_AND_IMPORT_HEADERS),
        ),
        permission="s3:PutObject",
        handle=_extract_archive,
        length_required=True,
    ),
)
