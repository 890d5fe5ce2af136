"""What UploadPart and UploadPartCopy share: finding the upload and storing a part."""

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
"""Computed over every part of an upload that names none, so that the object has a checksum."""
STALE_COMPLETION_MS = 60_000
"""A completion that has not ended by then was cut off: a further part reopens the upload."""


@dataclass(frozen=True, slots=True)
class UploadNamed:
    """An upload as a request names it."""

    bucket: str
    key: str
    upload_id: str
    principal: Principal


@dataclass(frozen=True, slots=True)
class NewPart:
    """A part that is stored."""

    record: PartRecord
    upload: UploadRecord


def upload_named(request: S3Request) -> UploadNamed:
    """The upload of a request with an uploadId argument."""
    assert request.bucket is not None
    assert request.key is not None
    return UploadNamed(
        request.bucket, request.key, request.query["uploadId"], get_principal(request)
    )


def no_such_upload(named: UploadNamed) -> S3Error:
    """The answer for an upload that never was, was aborted, or is completed."""
    return S3Error(ErrorCode.NO_SUCH_UPLOAD, details={"UploadId": named.upload_id})


async def look_up(
    context: Context, named: UploadNamed
) -> tuple[BucketEntry, UploadId, UploadEntry | None, ObjectEntry | None]:
    """What is there of an upload, in whatever state, and the object of its key. Raises NoSuchUpload
    for what is no id, NoSuchBucket, NotBucketOwner."""
    bucket = await context.metadata.bucket(named.bucket, named.principal)
    upload_id = uploads.parse_upload_id(named.upload_id)
    if upload_id is None:
        raise no_such_upload(named)
    upload, current = await uploads.find(context.metadata, bucket, named.key, upload_id)
    return bucket, upload_id, upload, current


async def find_unfinished(context: Context, named: UploadNamed) -> tuple[BucketEntry, UploadEntry]:
    """The upload, open or completing. Raises NoSuchUpload, NoSuchBucket, NotBucketOwner."""
    bucket, _, upload, _ = await look_up(context, named)
    if upload is None or upload.record.state == DONE:
        raise no_such_upload(named)
    return bucket, upload


async def find_open(context: Context, named: UploadNamed) -> tuple[BucketEntry, UploadEntry]:
    """The upload, open for parts. OperationAborted while a completion is under way; one that was
    cut off is undone."""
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
    """The checksum that every part of the upload gets."""
    return (
        ChecksumAlgorithm(upload.checksum_algorithm)
        if upload.checksum_algorithm
        else DEFAULT_ALGORITHM
    )


def checksum_type_of(upload: UploadRecord) -> ChecksumType:
    """What the checksum of the upload's object covers."""
    return ChecksumType(upload.checksum_type) if upload.checksum_type else ChecksumType.FULL_OBJECT


def shown_checksum(upload: UploadRecord, part: PartRecord) -> tuple[ChecksumAlgorithm, bytes]:
    """The checksum that answers tell of a part: the client's own, if it sent one."""
    if part.declared_algorithm:
        return ChecksumAlgorithm(part.declared_algorithm), part.declared
    return algorithm_of(upload), part.checksum


async def key_for_part(
    context: Context, upload: UploadRecord, asked: EncryptionAsked | None
) -> bytes | None:
    """The upload's data key; None when its parts are stored plain. A part of an upload with a
    customer's key must bring the same one. Raises EncryptionRefused."""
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
    """The digests of a part: what the client's body demands, and the upload's checksum, when that is
    another one."""

    def __init__(self, asked: Digests, algorithm: ChecksumAlgorithm) -> None:
        self._asked = asked
        self._own = None if asked.algorithm is algorithm else Digests(algorithm, md5=False)

    def update_md5(self, buffer: memoryview) -> None:
        """Feed MD5."""
        self._asked.update_md5(buffer)

    def update_rest(self, buffer: memoryview) -> None:
        """Feed every other algorithm."""
        self._asked.update_rest(buffer)
        if self._own is not None:
            self._own.update_rest(buffer)

    @property
    def etag(self) -> bytes:
        """MD5 of the part."""
        return self._asked.md5

    @property
    def checksum(self) -> bytes:
        """Of the upload's algorithm."""
        value = (self._own or self._asked).checksum
        assert value is not None
        return value

    @property
    def declared(self) -> tuple[str, bytes]:
        """Name and value of the client's checksum, when it is not the upload's; else ("", b"")."""
        value = self._asked.checksum
        if self._own is None or self._asked.algorithm is None or value is None:
            return "", b""
        return self._asked.algorithm.text, value


async def _demand_room(
    context: Context, bucket: BucketEntry, upload: UploadEntry, number: int, size_bytes: int
) -> None:
    """Before the part is received. The one that it replaces is only looked at where it matters."""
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
    """Receive a part, `verify` it, make it durable and the upload's part of that number.
    `data_key` as `key_for_part` gives it."""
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
        await find_open(context, named)  # says what became of the upload
        raise S3Error(ErrorCode.OPERATION_ABORTED) from error
    return NewPart(part, upload.record)


def _etag(
    upload: UploadRecord, digests: PartDigests, data_key: bytes | None, size_bytes: int
) -> bytes:
    if keeps_md5(upload.encryption):
        return digests.etag
    assert data_key is not None
    return hidden_etag(data_key, digests.checksum, size_bytes)
