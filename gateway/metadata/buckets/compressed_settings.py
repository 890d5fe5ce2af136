"""Serialization of bucket settings, which are stored compressed inside the bucket's record."""

import logging
import zlib
from typing import Any

import msgspec

_log = logging.getLogger("ostraka.metadata")
_encode = msgspec.msgpack.Encoder().encode


class CompressedSettingCodec[T]:
    """Serializes one type of bucket setting.

    `description` names the setting in log messages. `size_bytes_max` limits its uncompressed size.
    """

    def __init__(self, kind: Any, description: str, size_bytes_max: int) -> None:
        self._decode = msgspec.msgpack.Decoder(kind).decode
        self._description = description
        self._size_bytes_max = size_bytes_max

    def pack(self, settings: T) -> bytes:
        return zlib.compress(_encode(settings), 6)

    def unpack(self, stored: bytes, bucket: str) -> T | None:
        """Decode a bucket's setting. Return None if it is unset or unreadable (and log that)."""
        if not stored:
            return None
        try:
            settings: T = self._decode(
                zlib.decompressobj().decompress(stored, self._size_bytes_max)
            )
        except zlib.error, msgspec.MsgspecError:
            _log.exception("cannot decode the %s of bucket %s", self._description, bucket)
            return None
        return settings
