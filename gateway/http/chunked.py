"""A strict decoder for HTTP's chunked transfer coding (RFC 9112, 7.1). No I/O.

This is not aws-chunked, which is a separate encoding inside the payload.
"""

from gateway.http.error_responses import BAD_CHUNK, InvalidHttpError

_LINE_BYTES_MAX = 4096
"""Limit on a chunk size line, including extensions, and on each trailer field."""
_TRAILERS_BYTES_MAX = 8192
_SIZE_DIGITS_MAX = 15
_HEX = frozenset(b"0123456789abcdefABCDEF")
_HEADER_NAME_CHARACTERS = frozenset(
    b"!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
)


class ChunkedDecoder:
    """Decodes a chunked body incrementally. HTTP trailers are validated and discarded."""

    def __init__(self) -> None:
        self.finished = False
        self.surplus = b""
        """The bytes that followed the body. Valid once `finished` is set."""
        self._line = b""
        self._missing_bytes = 0
        self._after_data = False
        self._in_trailers = False
        self._trailers_bytes = 0

    def decode(self, data: bytes) -> bytes:
        """Return the payload in received bytes. Raise InvalidHttpError if they are invalid."""
        already_finished = self.finished
        assert not already_finished
        payload: list[bytes] = []
        position = 0
        while position < len(data) and not self.finished:
            if self._missing_bytes:
                piece = data[position : position + self._missing_bytes]
                payload.append(piece)
                position += len(piece)
                self._missing_bytes -= len(piece)
                self._after_data = not self._missing_bytes
            else:
                position = self._take_line(data, position)
        if self.finished:
            self.surplus = data[position:]
        return payload[0] if len(payload) == 1 else b"".join(payload)

    def _take_line(self, data: bytes, position: int) -> int:
        """Consume bytes up to a line feed, process a complete line, and return the position."""
        end = data.find(b"\n", position)
        stop = len(data) if end < 0 else end + 1
        line = self._line + data[position:stop]
        if self._after_data:
            if not b"\r\n".startswith(line):
                raise InvalidHttpError(BAD_CHUNK)
        elif len(line) > _LINE_BYTES_MAX:
            raise InvalidHttpError(BAD_CHUNK)
        if end < 0:
            self._line = line
            return stop
        self._line = b""
        if not line.endswith(b"\r\n"):
            raise InvalidHttpError(BAD_CHUNK)
        if self._after_data:
            self._after_data = False
        elif self._in_trailers:
            self._parse_trailer(line[:-2])
        else:
            self._parse_size(line[:-2])
        return stop

    def _parse_size(self, line: bytes) -> None:
        digits, semicolon, extension = line.partition(b";")
        if semicolon:
            digits = digits.rstrip(b" \t")
        if not 0 < len(digits) <= _SIZE_DIGITS_MAX or not _HEX.issuperset(digits):
            raise InvalidHttpError(BAD_CHUNK)
        _reject_control_characters(extension)
        self._missing_bytes = int(digits, 16)
        self._in_trailers = not self._missing_bytes

    def _parse_trailer(self, line: bytes) -> None:
        if not line:
            self.finished = True
            return
        self._trailers_bytes += len(line)
        name, colon, value = line.partition(b":")
        if (
            self._trailers_bytes > _TRAILERS_BYTES_MAX
            or not colon
            or not name
            or not _HEADER_NAME_CHARACTERS.issuperset(name)
        ):
            raise InvalidHttpError(BAD_CHUNK)
        _reject_control_characters(value)


def _reject_control_characters(text: bytes) -> None:
    if any((byte < 0x20 and byte != 0x09) or byte == 0x7F for byte in text):
        raise InvalidHttpError(BAD_CHUNK)
