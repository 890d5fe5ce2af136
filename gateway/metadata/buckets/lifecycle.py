"""Storage format of lifecycle rules."""

from gateway.domain.lifecycle import LifecycleRules
from gateway.metadata.buckets.compressed_settings import CompressedSettingCodec

_CODEC: CompressedSettingCodec[LifecycleRules] = CompressedSettingCodec(
    LifecycleRules, "lifecycle rules", 4 << 20
)
pack_lifecycle = _CODEC.pack


def unpack_lifecycle(stored: bytes, bucket: str) -> LifecycleRules:
    """Decode a bucket's lifecycle rules. Unreadable rules expire nothing."""
    return _CODEC.unpack(stored, bucket) or ()
