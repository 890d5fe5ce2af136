"""Writes objects that the store itself creates, such as logs and reports."""

from gateway.blobs.content.body_staging import stage_body
from gateway.blobs.read.reader import BlobStream
from gateway.blobs.write.bodies import StreamBody
from gateway.context import Context
from gateway.domain import requesters
from gateway.domain.encryption import EncryptionSpec
from gateway.domain.notifications import SERVICE_PRINCIPAL, EventCause
from gateway.domain.object_lock import UNLOCKED
from gateway.metadata.entries import BucketEntry
from gateway.operations.acl_grants import ObjectOwnership
from gateway.operations.objects.encryption import (
    ObjectEncryptionKey,
    generate_encryption_key,
    new_encryption_key,
)
from gateway.operations.objects.headers import parse_object_headers
from gateway.operations.objects.lock_headers import resolve_version_lock
from gateway.operations.objects.object_writes import CREATED_EVENT, ObjectWrite, commit_object
from gateway.operations.storage_class import resolve_storage
from gateway.s3.checksums import ChecksumAlgorithm, Digests


async def put_service_object(
    context: Context,
    entry: BucketEntry,
    key: str,
    data: bytes,
    *,
    content_type: str = "text/plain",
    encryption: EncryptionSpec | None = None,
) -> None:
    """Store an object on behalf of the store itself, with the same errors as PutObject.

    If `encryption` is None, the bucket's default encryption applies.
    """
    storage = resolve_storage(context, entry, "")
    if encryption is not None:
        encryption_key: ObjectEncryptionKey | None = await generate_encryption_key(
            context, encryption
        )
    else:
        encryption_key = await new_encryption_key(context, None, entry)
    digests = Digests(
        ChecksumAlgorithm.CRC64NVME, md5=encryption_key is None or encryption_key.has_md5_etag
    )
    body = StreamBody(BlobStream.of(data))
    cipher = None if encryption_key is None else encryption_key.cipher
    staged = await stage_body(
        context.objects,
        body,
        len(data),
        digests,
        cipher,
        scheme=storage.scheme,
        may_compress=context.may_compress(entry.record, is_encrypted=cipher is not None),
    )
    upload = ObjectWrite(
        entry,
        None,
        key,
        EventCause(
            CREATED_EVENT, SERVICE_PRINCIPAL, SERVICE_PRINCIPAL, requester=requesters.REPORT_WRITER
        ),
        ObjectOwnership(entry.record.owner, None),
        parse_object_headers({"content-type": content_type}),
        None,
        (),
        resolve_version_lock(entry.record, UNLOCKED, context.clock),
        encryption_key,
        storage,
    )
    await commit_object(context, upload, staged, digests)
