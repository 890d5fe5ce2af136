"""Storage format of CORS rules."""

from gateway.domain.cors import CorsRules
from gateway.metadata.buckets.compressed_settings import CompressedSettingCodec

_CODEC: CompressedSettingCodec[CorsRules] = CompressedSettingCodec(CorsRules, "CORS rules", 1 << 20)
pack_cors = _CODEC.pack


def unpack_cors(stored: bytes, bucket: str) -> CorsRules:
    """Decode a bucket's CORS rules. Unreadable rules allow no cross-origin requests."""
    return _CODEC.unpack(stored, bucket) or ()
