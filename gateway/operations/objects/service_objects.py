"""Writes objects that the store itself creates, such as logs and reports."""

from gateway.context import Context
from gateway.domain.encryption import Wanted
from gateway.domain.notifications import SERVICE, Cause
from gateway.domain.object_lock import UNLOCKED
from gateway.metadata.entries import BucketEntry
from gateway.objects.bodies import StreamBody
from gateway.objects.encrypted import stage_body
from gateway.objects.reader import BlobStream
from gateway.operations.acl_grants import ObjectAccess
from gateway.operations.objects.encryption import Sealed, new_encryption, seal
from gateway.operations.objects.headers import object_headers
from gateway.operations.objects.lock_headers import lock_of_version
from gateway.operations.objects.put_object import CREATED, Upload, publish_upload
from gateway.operations.storage_class import kept_in
from gateway.s3.checksums import ChecksumAlgorithm, Digests


async def put_service_object(
    context: Context,
    entry: BucketEntry,
    key: str,
    data: bytes,
    *,
    content_type: str = "text/plain",
    encryption: Wanted | None = None,
) -> None:
    """Store an object on behalf of the store itself, with the same errors as PutObject.

    If `encryption` is None, the bucket's default encryption applies.
    """
    kept = kept_in(context, entry, "")
    if encryption is not None:
        sealed: Sealed | None = await seal(context, encryption)
    else:
        sealed = await new_encryption(context, None, entry)
    digests = Digests(ChecksumAlgorithm.CRC64NVME, md5=sealed is None or sealed.keeps_md5)
    body = StreamBody(BlobStream.of(data))
    cipher = None if sealed is None else sealed.cipher
    staged = await stage_body(context.objects, body, len(data), digests, cipher, scheme=kept.scheme)
    upload = Upload(
        entry,
        None,
        key,
        Cause(CREATED, SERVICE, SERVICE),
        ObjectAccess(entry.record.owner, None),
        object_headers({"content-type": content_type}),
        None,
        (),
        lock_of_version(entry.record, UNLOCKED, context.clock),
        sealed,
        kept,
    )
    await publish_upload(context, upload, staged, digests)
