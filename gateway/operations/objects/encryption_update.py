"""UpdateObjectEncryption: encrypts an object's data key with another master key. The object's bytes
do not change.

Source: S3 API Reference, UpdateObjectEncryption.
"""

from dataclasses import dataclass

import msgspec

from gateway.context import Context
from gateway.domain.encryption import Wanted, demand_updatable, updated_encryption
from gateway.domain.object_lock import Lock, is_locked
from gateway.metadata.records import EncryptionEnvelope, ObjectRecord, encode
from gateway.operation import AnyOperation, Operation, ResourceKind, RouteMatch
from gateway.operations.objects.encryption import envelope_of, open_key
from gateway.operations.objects.metadata_update import change_object
from gateway.operations.objects.versions import ObjectNamed, find_version, object_named
from gateway.s3.documents.encryption import parse_encryption_update
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response


@dataclass(frozen=True, slots=True)
class UpdateEncryption:
    """Input of UpdateObjectEncryption."""

    named: ObjectNamed
    wanted: Wanted


def _decode(request: S3Request) -> UpdateEncryption:
    return UpdateEncryption(
        object_named(request), updated_encryption(*parse_encryption_update(request.document))
    )


async def _update(context: Context, asked: UpdateEncryption) -> None:
    named = asked.named
    _, found = await find_version(
        context, named.bucket, named.key, named.principal, named.version, changing="PUT"
    )
    before = found.record.encryption
    envelope = envelope_of(before)
    demand_updatable(None if envelope is None else envelope.kind)
    assert envelope is not None
    after = encode(await _rewrapped(context, envelope, asked.wanted))

    def change(record: ObjectRecord) -> ObjectRecord:
        _demand_unlocked(context, record)
        if record.encryption != before:  # overwritten concurrently, with another data key
            raise S3Error(ErrorCode.OPERATION_ABORTED)
        return msgspec.structs.replace(record, encryption=after)

    await change_object(context, named, change)


async def _rewrapped(
    context: Context, envelope: EncryptionEnvelope, wanted: Wanted
) -> EncryptionEnvelope:
    """Wrap the envelope's data key with another KMS key, keeping the encryption context."""
    data_key = await open_key(context, envelope, None)
    assert data_key is not None
    assert context.encryption is not None
    wrapped = await context.encryption.kms.wrap_data_key(
        wanted.key_id, data_key, envelope.context.encode()
    )
    return msgspec.structs.replace(
        envelope,
        kind=wanted.kind.value,
        wrapped_key=wrapped,
        key_id=wanted.key_id,
        bucket_key=wanted.bucket_key,
    )


def _demand_unlocked(context: Context, record: ObjectRecord) -> None:
    lock, now_ms = Lock(record.retention, record.hold), context.clock.now_ms()
    if is_locked(lock, now_ms=now_ms, bypass=False):
        raise S3Error(
            ErrorCode.ACCESS_DENIED,
            "The encryption type for the specified object can't be updated because that object is "
            "protected by S3 Object Lock.",
        )


OPERATIONS: tuple[AnyOperation, ...] = (
    Operation(
        name="UpdateObjectEncryption",
        match=RouteMatch("PUT", ResourceKind.OBJECT, ("encryption",)),
        permission="s3:UpdateObjectEncryption",
        decode=_decode,
        handle=_update,
        encode=lambda _: S3Response(200),
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
        authorize_after_body=True,
    ),
)
