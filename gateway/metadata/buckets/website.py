"""Storage format of website configurations."""

from gateway.domain.website import Website
from gateway.metadata.buckets.compressed_settings import CompressedSettingCodec

_CODEC: CompressedSettingCodec[Website] = CompressedSettingCodec(Website, "website", 1 << 20)
pack_website = _CODEC.pack


def unpack_website(stored: bytes, bucket: str) -> Website | None:
    """Decode a bucket's website configuration. Return None if it is unset or unreadable."""
    return _CODEC.unpack(stored, bucket)
