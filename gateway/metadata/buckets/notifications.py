"""Storage format of event notification rules."""

from gateway.domain.notifications import NotificationRules
from gateway.metadata.buckets.compressed_settings import CompressedSettingCodec

_CODEC: CompressedSettingCodec[NotificationRules] = CompressedSettingCodec(
    NotificationRules, "notifications", 4 << 20
)
pack_notifications = _CODEC.pack


def unpack_notifications(stored: bytes, bucket: str) -> NotificationRules:
    """Decode a bucket's notification rules. Unreadable rules send no events."""
    return _CODEC.unpack(stored, bucket) or ()
