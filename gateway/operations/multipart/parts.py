"""Helpers shared by the multipart operations for finding an upload and storing a part."""

from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from gateway.blobs.content.body_staging import stage_body
from gateway.blobs.content.encrypted import SALT_SIZE_BYTES, BlobCipher
from gateway.blobs.write.commit import commit_blob
from gateway.context import Context
from gateway.domain.encryption import require_part_key
from gateway.domain.quotas import UsageAmount
from gateway.domain.storage_classes import scheme_from_record
from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import CommitPreconditionFailed, QuotaExceeded
from gateway.metadata.multipart import upload_commits, uploads
from gateway.metadata.multipart.uploads import COMPLETING, DONE, OPEN, UploadEntry
from gateway.metadata.records import BlobRef, PartRecord, UploadRecord, decode, encode
from gateway.metadata.transactions.stored_blob import StoredBlob
from gateway.operation import get_principal
from gateway.operations.objects.encryption import (
    RequestedEncryption,
    decode_envelope,
    has_md5_etag,
    opaque_part_etag,
    part_customer_key,
    unwrap_data_key,
)
from gateway.s3.checksums import ChecksumAlgorithm, ChecksumType, Digests
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import DecodedBody, Principal, S3Request
from placement.ids import GroupId, UploadId

DEFAULT_ALGORITHM = ChecksumAlgorithm.CRC64NVME
"""The checksum computed for uploads that specify none, so that every object has a checksum."""
STALE_COMPLETION_MS = 60_000
"""Age at which a CompleteMultipartUpload counts as interrupted, so new parts are accepted."""


@dataclass(frozen=True, slots=True)
class UploadTarget:
    """The multipart upload that a request addresses, and the caller."""

    bucket: str
    key: str
    upload_id: str
    principal: Principal


def decode_upload_target(request: S3Request) -> UploadTarget:
    assert request.bucket is not None
    assert request.key is not None
    return UploadTarget(
        request.bucket, request.key, request.query["uploadId"], get_principal(request)
    )


def no_such_upload(target: UploadTarget) -> S3Error:
    """Return the error for an upload that does not exist, was aborted or is complete."""
    return S3Error(ErrorCode.NO_SUCH_UPLOAD, details={"UploadId": target.upload_id})


async def look_up_upload(
    context: Context, target: UploadTarget
) -> tuple[BucketEntry, UploadId, UploadEntry | None, ObjectEntry | None]:
    """Return the bucket, the upload ID, the upload in any state and the key's current object.

    Raises NoSuchUpload for a malformed ID, NoSuchBucket or NotBucketOwner.
    """
    bucket = await context.metadata.bucket(target.bucket, target.principal)
    upload_id = uploads.parse_upload_id(target.upload_id)
    if upload_id is None:
        raise no_such_upload(target)
    upload, current = await uploads.find(context.metadata, bucket, target.key, upload_id)
    return bucket, upload_id, upload, current


async def find_unfinished_upload(
    context: Context, target: UploadTarget
) -> tuple[BucketEntry, UploadEntry]:
    """Find an upload that is open or completing.

    Raises NoSuchUpload, NoSuchBucket or NotBucketOwner.
    """
    bucket, _, upload, _ = await look_up_upload(context, target)
    if upload is None or upload.record.state == DONE:
        raise no_such_upload(target)
    return bucket, upload


async def find_open_upload(
    context: Context, target: UploadTarget
) -> tuple[BucketEntry, UploadEntry]:
    """Find an upload that accepts parts, reopening it if its completion was interrupted.

    Raises OperationAborted while a completion is in progress.
    """
    bucket, upload = await find_unfinished_upload(context, target)
    if upload.record.state == COMPLETING:
        age_ms = context.clock.now_ms() - upload.record.completing_ms
        reopened = None
        if age_ms >= STALE_COMPLETION_MS:
            reopened = await upload_commits.reopen_upload(context.metadata, upload)
        if reopened is None:
            raise S3Error(ErrorCode.OPERATION_ABORTED)
        upload = reopened
    assert upload.record.state == OPEN
    return bucket, upload


def upload_checksum_algorithm(upload: UploadRecord) -> ChecksumAlgorithm:
    """Return the checksum algorithm that is computed for every part of the upload."""
    return (
        ChecksumAlgorithm(upload.checksum_algorithm)
        if upload.checksum_algorithm
        else DEFAULT_ALGORITHM
    )


def upload_checksum_type(upload: UploadRecord) -> ChecksumType:
    """Return the checksum type of the object that the upload will create."""
    return ChecksumType(upload.checksum_type) if upload.checksum_type else ChecksumType.FULL_OBJECT


def part_response_checksum(
    upload: UploadRecord, part: PartRecord
) -> tuple[ChecksumAlgorithm, bytes]:
    """Return the part checksum to show in responses, preferring the one that the client sent."""
    if part.declared_algorithm:
        return ChecksumAlgorithm(part.declared_algorithm), part.declared
    return upload_checksum_algorithm(upload), part.checksum


async def part_data_key(
    context: Context, upload: UploadRecord, requested: RequestedEncryption | None
) -> bytes | None:
    """Return the upload's data key, or None if the upload is not encrypted.

    For SSE-C, the part must come with the same customer key as the upload, or it is rejected.
    """
    if not upload.encryption and requested is None:
        return None
    envelope = decode_envelope(upload.encryption)
    customer = part_customer_key(context, requested)
    if envelope is None:
        require_part_key("", "", customer)
        return None
    require_part_key(envelope.kind, envelope.key_md5, customer)
    return await unwrap_data_key(context, envelope, customer)


class PartDigests:
    """The running digests of a part: those the request needs, plus the upload's checksum."""

    def __init__(self, request_digests: Digests, algorithm: ChecksumAlgorithm) -> None:
        self._request_digests = request_digests
        self._upload_digests = (
            None if request_digests.algorithm is algorithm else Digests(algorithm, md5=False)
        )

    def update_md5(self, buffer: memoryview) -> None:
        self._request_digests.update_md5(buffer)

    def update_other_digests(self, buffer: memoryview) -> None:
        """Update the digests that `update_md5` does not."""
        self._request_digests.update_other_digests(buffer)
        if self._upload_digests is not None:
            self._upload_digests.update_other_digests(buffer)

    @property
    def etag(self) -> bytes:
        """The part's MD5."""
        return self._request_digests.md5

    @property
    def checksum(self) -> bytes:
        """The part's checksum in the upload's algorithm."""
        value = (self._upload_digests or self._request_digests).checksum
        assert value is not None
        return value

    @property
    def declared(self) -> tuple[str, bytes]:
        """The client's (algorithm, checksum), or ("", b"") if absent or the upload's algorithm."""
        value = self._request_digests.checksum
        if self._upload_digests is None or self._request_digests.algorithm is None or value is None:
            return "", b""
        return self._request_digests.algorithm.text, value


async def _check_part_quota(
    context: Context, bucket: BucketEntry, upload: UploadEntry, number: int, size_bytes: int
) -> None:
    """Raise QuotaExceeded if a part would not fit, before its body is received.

    The part that it replaces is read only if the quota would otherwise be exceeded.
    """
    quotas = context.metadata.quotas
    try:
        quotas.require_room(bucket, UsageAmount(size_bytes))
    except QuotaExceeded:
        key = keys.part(upload.upload_id, number)
        (existing,) = await context.metadata.metastore.get_many((key,))
        if existing is None:
            raise
        replaced = decode(PartRecord, existing.value)
        quotas.require_room(bucket, UsageAmount(size_bytes - replaced.size_bytes))


async def store_part(
    context: Context,
    target: UploadTarget,
    bucket_and_upload: tuple[BucketEntry, UploadEntry],
    number: int,
    body: DecodedBody,
    request_digests: Digests,
    verify: Callable[[], None],
    data_key: bytes | None,
) -> PartRecord:
    """Receive a part, call `verify`, store the part durably and commit it to the upload.

    `data_key` is the result of `part_data_key`.
    """
    bucket, upload = bucket_and_upload
    if context.metadata.quotas.active:
        await _check_part_quota(context, bucket, upload, number, body.size_bytes)
    digests = PartDigests(request_digests, upload_checksum_algorithm(upload.record))
    salt = b"" if data_key is None else context.randomness.token(SALT_SIZE_BYTES)
    staged = await stage_body(
        context.objects,
        body,
        body.size_bytes,
        digests,
        None if data_key is None else BlobCipher(data_key, salt),
        group=GroupId(upload.upload_id),
        scheme=scheme_from_record(upload.record.scheme),
        may_compress=context.may_compress(bucket.record, is_encrypted=data_key is not None),
    )
    try:
        verify()
    except S3Error:
        await context.objects.discard(staged.blob)
        raise
    etag = _part_etag(upload.record, digests, data_key, body.size_bytes)
    declared_algorithm, declared = digests.declared
    commit_id = context.randomness.token(8)
    now_ms = context.clock.now_ms()

    def build(ref: BlobRef) -> PartRecord:
        return PartRecord(
            data=ref,
            etag=etag,
            modified_ms=now_ms,
            commit_id=commit_id,
            checksum=digests.checksum,
            number=number,
            declared_algorithm=declared_algorithm,
            declared=declared,
            salt=salt,
            encryption=upload.record.encryption,
            plain_size_bytes=0 if staged.compression is None else staged.size_bytes,
            compression=staged.compression,
        )

    async def publish(part: PartRecord, value: bytes, stored: StoredBlob) -> PartRecord:
        if stored.reduced_width:
            part = msgspec.structs.replace(part, narrow=True)
            value = encode(part)
        await upload_commits.commit_part(
            context.metadata,
            bucket,
            upload,
            number,
            part,
            value=value,
            stored=stored,
            now_ms=now_ms,
        )
        return part

    try:
        return await commit_blob(context.objects, staged.blob, upload.key, build, publish)
    except CommitPreconditionFailed as error:
        if error.key != upload.key:
            raise
        await find_open_upload(context, target)  # raises NoSuchUpload if the upload has ended
        raise S3Error(ErrorCode.OPERATION_ABORTED) from error


def _part_etag(
    upload: UploadRecord, digests: PartDigests, data_key: bytes | None, size_bytes: int
) -> bytes:
    if has_md5_etag(upload.encryption):
        return digests.etag
    assert data_key is not None
    return opaque_part_etag(data_key, digests.checksum, size_bytes)
