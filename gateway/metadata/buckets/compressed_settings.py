"""Bucket settings as stored: packed and compressed inside the bucket's record."""

import logging
import zlib
from typing import Any, Generic, TypeVar

import msgspec

T = TypeVar("T")
_log = logging.getLogger("ostraka.metadata")
_encode = msgspec.msgpack.Encoder().encode


class CompressedSetting(Generic[T]):
    """Settings of one kind. `meaning` names them in the log; unpacked they have `size_bytes_max`."""

    def __init__(self, kind: Any, meaning: str, size_bytes_max: int) -> None:
        self._decode = msgspec.msgpack.Decoder(kind).decode
        self._meaning = meaning
        self._size_bytes_max = size_bytes_max

    def pack(self, settings: T) -> bytes:
        """The stored form."""
        return zlib.compress(_encode(settings), 6)

    def unpack(self, stored: bytes, bucket: str) -> T | None:
        """The settings of a bucket; None when it has none, or, as the log then says, none that can be read
        any more."""
        if not stored:
            return None
        try:
            settings: T = self._decode(
                zlib.decompressobj().decompress(stored, self._size_bytes_max)
            )
        except (zlib.error, msgspec.MsgspecError):
            _log.exception("the %s of bucket %s cannot be read", self._meaning, bucket)
            return None
        return settings
