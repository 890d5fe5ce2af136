"""Validates a PutObject request with `x-amz-write-offset-bytes` against the object that it extends.

Source: S3 User Guide, "Appending data to objects in directory buckets".
"""

from typing import Final

from gateway.access.authorization import get_authorizer
from gateway.context import Context
from gateway.domain.access import BUCKET_OWNER_ENFORCED
from gateway.domain.multipart import PART_NUMBER_MAX
from gateway.metadata.entries import BucketEntry, ObjectEntry
from gateway.metadata.objects.preconditions import check_write_conditions
from gateway.metadata.records import Checksum, ObjectRecord
from gateway.metadata.unreadable import require_readable
from gateway.operations.acl_grants import default_ownership, new_object_ownership
from gateway.operations.objects.copy_encryption import has_same_encryption
from gateway.operations.objects.encryption import (
    decode_envelope,
    part_customer_key,
    resolve_encryption,
    unwrap_data_key,
)
from gateway.operations.objects.object_writes import PutObjectInput
from gateway.s3.checksums import ChecksumAlgorithm, ChecksumType, full_object_checksum
from gateway.s3.errors import ErrorCode, S3Error, invalid_argument, invalid_request, invalid_value

WRITE_OFFSET_HEADER: Final = "x-amz-write-offset-bytes"
_OFFSET_DIGITS_MAX: Final = 19


def parse_write_offset(text: str) -> int:
    """Parse the offset of an append. Raises InvalidArgument."""
    if not (text.isascii() and text.isdigit() and len(text) <= _OFFSET_DIGITS_MAX):
        message = "The write offset must be a non-negative integer."
        raise invalid_argument(WRITE_OFFSET_HEADER, text, message)
    return int(text)


def require_appendable(
    put: PutObjectInput, offset: int, entry: BucketEntry, previous: ObjectEntry | None
) -> ObjectEntry:
    """Return the object if the request's data can be appended to it at `offset`, or raise."""
    if previous is None:
        raise S3Error(ErrorCode.NO_SUCH_KEY, details={"Key": put.key})
    require_readable(previous)
    record = previous.record
    check_write_conditions(put.conditions, entry.object_key(put.key), previous)
    if offset != record.size_bytes:
        raise S3Error(ErrorCode.INVALID_WRITE_OFFSET)
    if not put.payload.size_bytes:
        raise invalid_value("Request body cannot be empty when 'write offset' is specified.")
    if record.etag_parts >= PART_NUMBER_MAX:
        raise S3Error(ErrorCode.TOO_MANY_PARTS)
    return previous


async def require_same_attributes(
    context: Context, put: PutObjectInput, entry: BucketEntry, record: ObjectRecord
) -> None:
    """Reject an append that asks for other attributes than the object has, because it keeps them.

    The new data gets the object's owner, tags and ACL, which can grant access to it. So the caller
    must be allowed to upload an object with them.
    """
    if (authorizer := get_authorizer(put.principal)) is not None:
        has_acl = record.acl is not None and entry.record.ownership != BUCKET_OWNER_ENFORCED
        for action, is_needed in (
            ("s3:PutObjectTagging", record.tags),
            ("s3:PutObjectAcl", has_acl),
        ):
            if is_needed and not authorizer.may_put_with(entry, action):
                raise S3Error(ErrorCode.ACCESS_DENIED, f"Appending to this object needs {action}.")
    ownership = default_ownership(entry, put.principal)
    if put.acl is not None:
        ownership = await new_object_ownership(context, entry, put.principal, put.acl)
    if ownership.owner != record.owner and entry.record.ownership != BUCKET_OWNER_ENFORCED:
        raise S3Error(ErrorCode.ACCESS_DENIED, "The object belongs to another account.")
    for name, is_changed in (
        ("user metadata", put.headers.metadata and {*put.headers.metadata} != {*record.metadata}),
        ("tags", put.tags and {*put.tags} != {*record.tags}),
        ("ACL", put.acl is not None and ownership.grants != record.acl),
        ("storage class", put.storage_class not in (None, record.storage_class)),
    ):
        if is_changed:
            raise invalid_request(f"An append cannot change the object's {name}.")


async def data_key_for_append(
    context: Context, put: PutObjectInput, entry: BucketEntry, record: ObjectRecord
) -> bytes | None:
    """Return the object's data key, which also encrypts appended data, or None if it has none.

    Raises InvalidRequest if the request asks for other encryption, or if new data must be encrypted
    and the object is not.
    """
    settings = resolve_encryption(context, put.encryption, entry)
    envelope = decode_envelope(record.encryption)
    if (envelope is None or put.encryption is not None) and not has_same_encryption(
        envelope, settings
    ):
        raise invalid_request(
            "An append cannot change the object's encryption. Copy the object onto itself with the"
            " encryption that the request or the bucket requires, and append again."
        )
    return await unwrap_data_key(context, envelope, part_customer_key(context, put.encryption))


def extensible_algorithm(
    checksum: Checksum | None, sent: ChecksumAlgorithm | None
) -> ChecksumAlgorithm | None:
    """Return the algorithm of the object's checksum if an append can extend it: only a full CRC.

    Raises InvalidRequest if the request has another checksum than the one that the uploader chose.
    Nobody chooses among CRCs, which are the clients' defaults. CRC64NVME is accepted with any other,
    because it is added to objects that came without one.
    """
    if checksum is None:
        return None
    algorithm = ChecksumAlgorithm(checksum.algorithm)
    is_alike = sent is None or sent is algorithm or (sent.is_crc and algorithm.is_crc)
    if not is_alike and algorithm is not ChecksumAlgorithm.CRC64NVME:
        raise invalid_request(
            f"Checksum Type mismatch occurred, expected checksum Type: {algorithm.lower()}, actual"
            f" checksum Type: {str(sent).lower()}"
        )
    return algorithm if algorithm.is_crc and checksum.type == ChecksumType.FULL_OBJECT else None


def extend_checksum(record: ObjectRecord, crc: bytes | None, size_bytes: int) -> Checksum | None:
    """Return the object's checksum after `size_bytes` with this CRC have been appended."""
    checksum = record.checksum
    if checksum is None or crc is None:
        return None
    pieces = [(checksum.value, record.size_bytes), (crc, size_bytes)]
    value = full_object_checksum(ChecksumAlgorithm(checksum.algorithm), pieces)
    return Checksum(algorithm=checksum.algorithm, type=checksum.type, value=value)
