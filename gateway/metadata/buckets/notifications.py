"""Storage format of event notification rules."""

import msgspec
from msgspec.structs import replace

from gateway.domain.notifications import EventFormat, NotificationRules, has_uncertain_format
from gateway.metadata.buckets.compressed_settings import CompressedSettingCodec
from gateway.metadata.records import BucketRecord

_CODEC: CompressedSettingCodec[NotificationRules] = CompressedSettingCodec(
    NotificationRules, "notifications", 4 << 20
)
pack_notifications = _CODEC.pack
_BUCKET_FIELDS_BEFORE_MINIO_FORMAT = 26
"""The number of fields in a bucket record of 0.2.0. Later releases always write more."""


def unpack_notifications(stored: bytes, bucket: str) -> NotificationRules:
    """Decode a bucket's notification rules. Unreadable rules send no events."""
    return _CODEC.unpack(stored, bucket) or ()


def with_original_event_format(
    record: BucketRecord, stored: bytes | msgspec.Raw, bucket: str
) -> BucketRecord:
    """Record AWS's format in the rules of a bucket that 0.2.0 or an earlier release last wrote.

    Those releases sent no other format. Their rules look like those of 0.3.0, so only the length of
    `stored`, the record's MessagePack array, identifies them. The next write keeps the result.
    """
    fields = msgspec.msgpack.decode(stored, type=list[msgspec.Raw])
    if len(fields) > _BUCKET_FIELDS_BEFORE_MINIO_FORMAT:
        return record
    rules = unpack_notifications(record.notifications, bucket)
    if not any(map(has_uncertain_format, rules)):
        return record
    rules = tuple(replace(rule, format=rule.format or EventFormat.AWS.value) for rule in rules)
    return replace(record, notifications=pack_notifications(rules))
