"""Helpers shared by the multipart operations for finding an upload and storing a part."""

from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from gateway.context import Context
from gateway.domain.encryption import demand_part_key
from gateway.domain.quotas import Amount
from gateway.domain.storage_classes import scheme_named
from gateway.metadata import keys
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.errors import QuotaExceeded, RelianceBroken
from gateway.metadata.multipart import upload_commits, uploads
from gateway.metadata.multipart.uploads import COMPLETING, DONE, OPEN, UploadEntry
from gateway.metadata.records import BlobRef, PartRecord, UploadRecord, decode, encode
from gateway.metadata.transactions.stored_blob import Stored
from gateway.objects.commit import commit_blob
from gateway.objects.encrypted import SALT_SIZE_BYTES, BlobCipher, stage_body
from gateway.operation import get_principal
from gateway.operations.objects.encryption import (
    EncryptionAsked,
    envelope_of,
    hidden_etag,
    keeps_md5,
    open_key,
    part_customer,
)
from gateway.s3.checksums import ChecksumAlgorithm, ChecksumType, Digests
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import Principal, RequestBody, S3Request
from placement.ids import GroupId, UploadId

DEFAULT_ALGORITHM = ChecksumAlgorithm.CRC64NVME
"""The checksum computed for uploads that specify none, so that every object has a checksum."""
STALE_COMPLETION_MS = 60_000
"""The age at which a completion counts as interrupted, so that a new part reopens the upload."""


@dataclass(frozen=True, slots=True)
class UploadNamed:
    """The multipart upload that a request addresses, and the caller."""

    bucket: str
    key: str
    upload_id: str
    principal: Principal


@dataclass(frozen=True, slots=True)
class NewPart:
    """A newly stored part and the record of its upload."""

    record: PartRecord
    upload: UploadRecord


def upload_named(request: S3Request) -> UploadNamed:
    assert request.bucket is not None
    assert request.key is not None
    return UploadNamed(
        request.bucket, request.key, request.query["uploadId"], get_principal(request)
    )


def no_such_upload(named: UploadNamed) -> S3Error:
    """Return the error for an upload that does not exist, was aborted or is complete."""
    return S3Error(ErrorCode.NO_SUCH_UPLOAD, details={"UploadId": named.upload_id})


async def look_up(
    context: Context, named: UploadNamed
) -> tuple[BucketEntry, UploadId, UploadEntry | None, ObjectEntry | None]:
    """Return the bucket, the upload ID, the upload in any state and the key's current object.

    Raises NoSuchUpload for a malformed ID, NoSuchBucket or NotBucketOwner.
    """
    bucket = await context.metadata.bucket(named.bucket, named.principal)
    upload_id = uploads.parse_upload_id(named.upload_id)
    if upload_id is None:
        raise no_such_upload(named)
    upload, current = await uploads.find(context.metadata, bucket, named.key, upload_id)
    return bucket, upload_id, upload, current


async def find_unfinished(context: Context, named: UploadNamed) -> tuple[BucketEntry, UploadEntry]:
    """Find an upload that is open or completing.

    Raises NoSuchUpload, NoSuchBucket or NotBucketOwner.
    """
    bucket, _, upload, _ = await look_up(context, named)
    if upload is None or upload.record.state == DONE:
        raise no_such_upload(named)
    return bucket, upload


async def find_open(context: Context, named: UploadNamed) -> tuple[BucketEntry, UploadEntry]:
    """Find an upload that accepts parts, reopening it if its completion was interrupted.

    Raises OperationAborted while a completion is in progress.
    """
    bucket, upload = await find_unfinished(context, named)
    if upload.record.state == COMPLETING:
        age_ms = context.clock.now_ms() - upload.record.completing_ms
        reopened = None
        if age_ms >= STALE_COMPLETION_MS:
            reopened = await upload_commits.reopen(context.metadata, upload)
        if reopened is None:
            raise S3Error(ErrorCode.OPERATION_ABORTED)
        upload = reopened
    assert upload.record.state == OPEN
    return bucket, upload


def algorithm_of(upload: UploadRecord) -> ChecksumAlgorithm:
    """Return the checksum algorithm that is computed for every part of the upload."""
    return (
        ChecksumAlgorithm(upload.checksum_algorithm)
        if upload.checksum_algorithm
        else DEFAULT_ALGORITHM
    )


def checksum_type_of(upload: UploadRecord) -> ChecksumType:
    """Return the checksum type of the object that the upload will create."""
    return ChecksumType(upload.checksum_type) if upload.checksum_type else ChecksumType.FULL_OBJECT


def shown_checksum(upload: UploadRecord, part: PartRecord) -> tuple[ChecksumAlgorithm, bytes]:
    """Return the part checksum to show in responses, preferring the one that the client sent."""
    if part.declared_algorithm:
        return ChecksumAlgorithm(part.declared_algorithm), part.declared
    return algorithm_of(upload), part.checksum


async def key_for_part(
    context: Context, upload: UploadRecord, asked: EncryptionAsked | None
) -> bytes | None:
    """Return the upload's data key, or None if the upload is not encrypted.

    For SSE-C, the part must come with the same customer key as the upload, or it is rejected.
    """
    if not upload.encryption and asked is None:
        return None
    envelope = envelope_of(upload.encryption)
    customer = part_customer(context, asked)
    if envelope is None:
        demand_part_key("", "", customer)
        return None
    demand_part_key(envelope.kind, envelope.key_md5, customer)
    return await open_key(context, envelope, customer)


class PartDigests:
    """The digests of a part: those that the request needs, plus the upload's checksum if
    different.
    """

    def __init__(self, asked: Digests, algorithm: ChecksumAlgorithm) -> None:
        self._asked = asked
        self._own = None if asked.algorithm is algorithm else Digests(algorithm, md5=False)

    def update_md5(self, buffer: memoryview) -> None:
        self._asked.update_md5(buffer)

    def update_rest(self, buffer: memoryview) -> None:
        """Update all digests except MD5."""
        self._asked.update_rest(buffer)
        if self._own is not None:
            self._own.update_rest(buffer)

    @property
    def etag(self) -> bytes:
        """The part's MD5."""
        return self._asked.md5

    @property
    def checksum(self) -> bytes:
        """The part's checksum in the upload's algorithm."""
        value = (self._own or self._asked).checksum
        assert value is not None
        return value

    @property
    def declared(self) -> tuple[str, bytes]:
        """The client's checksum as (algorithm, value) if not the upload's algorithm, or ("",
        b"").
        """
        value = self._asked.checksum
        if self._own is None or self._asked.algorithm is None or value is None:
            return "", b""
        return self._asked.algorithm.text, value


async def _demand_room(
    context: Context, bucket: BucketEntry, upload: UploadEntry, number: int, size_bytes: int
) -> None:
    """Raise QuotaExceeded if a part would not fit, before its body is received.

    The part that it replaces is read only if the quota would otherwise be exceeded.
    """
    quotas = context.metadata.quotas
    try:
        quotas.demand(bucket, Amount(size_bytes))
    except QuotaExceeded:
        key = keys.part(upload.upload_id, number)
        (found,) = await context.metadata.metastore.get_many((key,))
        if found is None:
            raise
        replaced = decode(PartRecord, found.value)
        quotas.demand(bucket, Amount(size_bytes - replaced.size_bytes))


async def store_part(
    context: Context,
    named: UploadNamed,
    found: tuple[BucketEntry, UploadEntry],
    number: int,
    body: RequestBody,
    asked: Digests,
    verify: Callable[[], None],
    data_key: bytes | None,
) -> NewPart:
    """Receive a part, call `verify`, store the part durably and commit it to the upload.

    `data_key` is the result of `key_for_part`.
    """
    bucket, upload = found
    if context.metadata.quotas.active:
        await _demand_room(context, bucket, upload, number, body.size_bytes)
    digests = PartDigests(asked, algorithm_of(upload.record))
    salt = b"" if data_key is None else context.randomness.token(SALT_SIZE_BYTES)
    staged = await stage_body(
        context.objects,
        body,
        body.size_bytes,
        digests,
        None if data_key is None else BlobCipher(data_key, salt),
        group=GroupId(upload.upload_id),
        scheme=scheme_named(upload.record.scheme),
    )
    try:
        verify()
    except S3Error:
        await context.objects.discard(staged)
        raise
    etag = _etag(upload.record, digests, data_key, body.size_bytes)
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
        )

    async def publish(part: PartRecord, value: bytes, stored: Stored) -> PartRecord:
        if stored.narrow:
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
        part = await commit_blob(context.objects, staged, upload.key, build, publish)
    except RelianceBroken as error:
        if error.key != upload.key:
            raise
        await find_open(context, named)  # raises NoSuchUpload if the upload has ended
        raise S3Error(ErrorCode.OPERATION_ABORTED) from error
    return NewPart(part, upload.record)


def _etag(
    upload: UploadRecord, digests: PartDigests, data_key: bytes | None, size_bytes: int
) -> bytes:
    if keeps_md5(upload.encryption):
        return digests.etag
    assert data_key is not None
    return hidden_etag(data_key, digests.checksum, size_bytes)
