"""Storage format of lifecycle rules."""

from gateway.domain.lifecycle import LifecycleRules
from gateway.metadata.buckets.compressed_settings import CompressedSettingCodec

_PACKED: CompressedSettingCodec[LifecycleRules] = CompressedSettingCodec(
    LifecycleRules, "lifecycle rules", 4 << 20
)
pack_lifecycle = _PACKED.pack


def unpack_lifecycle(stored: bytes, bucket: str) -> LifecycleRules:
    """Decode a bucket's lifecycle rules. Unreadable rules expire nothing."""
    return _PACKED.unpack(stored, bucket) or ()
