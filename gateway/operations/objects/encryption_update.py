"""UpdateObjectEncryption: rewraps an object's data key without changing the object's data.

Source: S3 API Reference, UpdateObjectEncryption.
"""

import msgspec

from gateway.context import Context
from gateway.domain.encryption import (
    EncryptionSpec,
    require_updatable_encryption,
    validate_encryption_update,
)
from gateway.domain.object_lock import ObjectLock, is_locked
from gateway.metadata.records import EncryptionEnvelope, ObjectRecord, encode
from gateway.operation import Operation, ResourceKind, RouteMatch
from gateway.operations.objects.encryption import decode_envelope, unwrap_data_key
from gateway.operations.objects.metadata_update import update_version_record
from gateway.operations.objects.versions import decode_object_target, find_version
from gateway.s3.documents.encryption import parse_encryption_update
from gateway.s3.documents.requests import SETTINGS_DOCUMENT_LIMIT_BYTES
from gateway.s3.errors import ErrorCode, S3Error
from gateway.s3.message import S3Request, S3Response


async def _update_object_encryption(context: Context, request: S3Request) -> S3Response:
    target = decode_object_target(request)
    settings = validate_encryption_update(*parse_encryption_update(request.document))
    _, current = await find_version(
        context, target.bucket, target.key, target.principal, target.version, changing="PUT"
    )
    before = current.record.encryption
    envelope = decode_envelope(before)
    require_updatable_encryption(None if envelope is None else envelope.kind)
    assert envelope is not None
    after = encode(await _rewrap_data_key(context, envelope, settings))

    def change(record: ObjectRecord) -> ObjectRecord:
        _require_unlocked(context, record)
        if record.encryption != before:  # overwritten concurrently, with another data key
            raise S3Error(ErrorCode.OPERATION_ABORTED)
        return msgspec.structs.replace(record, encryption=after)

    await update_version_record(context, target, change)
    return S3Response(200)


async def _rewrap_data_key(
    context: Context, envelope: EncryptionEnvelope, settings: EncryptionSpec
) -> EncryptionEnvelope:
    """Wrap the envelope's data key with another KMS key, keeping the encryption context."""
    data_key = await unwrap_data_key(context, envelope, None)
    assert data_key is not None
    assert context.encryption is not None
    wrapped = await context.encryption.kms.wrap_data_key(
        settings.key_id, data_key, envelope.context.encode()
    )
    return msgspec.structs.replace(
        envelope,
        kind=settings.kind.value,
        wrapped_key=wrapped,
        key_id=settings.key_id,
        bucket_key=settings.bucket_key,
    )


def _require_unlocked(context: Context, record: ObjectRecord) -> None:
    lock, now_ms = ObjectLock(record.retention, record.hold), context.clock.confirmed_ms()
    if is_locked(lock, now_ms=now_ms, bypass=False):
        raise S3Error(
            ErrorCode.ACCESS_DENIED,
            "The encryption type for the specified object can't be updated because that object is "
            "protected by S3 Object Lock.",
        )


OPERATIONS: tuple[Operation, ...] = (
    Operation(
        name="UpdateObjectEncryption",
        match=RouteMatch("PUT", ResourceKind.OBJECT, ("encryption",)),
        permission="s3:UpdateObjectEncryption",
        handle=_update_object_encryption,
        document_limit_bytes=SETTINGS_DOCUMENT_LIMIT_BYTES,
        authorize_after_body=True,
    ),
)
