"""Parses multipart/form-data browser uploads: the fields first, then one streamed file.

POST policies are checked elsewhere. Sources: RFC 7578; S3 User Guide, "Browser-based uploads using
POST".
"""

import re
from enum import Enum, auto
from typing import Final, Protocol
from urllib.parse import unquote

from gateway.s3.errors import ErrorCode, S3Error

FORM_LIMIT_BYTES: Final = 20 * 1024
"""Maximum size of a form without the file's content. Source: S3 API Reference, POST Object."""
BOUNDARY_LIMIT_BYTES: Final = 256
"""Maximum length of a form boundary. RFC 2046 allows 70 bytes, but some clients use more."""
FILE_FIELD: Final = "file"

_READ_SIZE_BYTES: Final = 4 * 1024
_HEADER_PARAMETER_PATTERN: Final = re.compile(
    r';[ \t]*([!#$%&\'*+.^_`|~0-9A-Za-z-]+)[ \t]*=[ \t]*(?:"((?:[^"\\]|\\.)*)"|([^;"\s]*))[ \t]*',
    re.DOTALL,
)
_ESCAPE: Final = re.compile(r'\\(["\\])')


class SizedBody(Protocol):
    """A request body of known size. Reading raises S3Error if the body ends early."""

    size_bytes: int

    @property
    def is_paced(self) -> bool: ...

    async def read_into(self, buffer: memoryview) -> int:
        """Fill the buffer and return the byte count, which is short only at the end of the body."""
        ...


def malformed_form(reason: str) -> S3Error:
    """Return a MalformedPOSTRequest error whose Reason element explains what is wrong."""
    return S3Error(ErrorCode.MALFORMED_POST_REQUEST, details={"Reason": reason})


def is_form(content_type: str) -> bool:
    return content_type.partition(";")[0].strip().lower() == "multipart/form-data"


def parse_boundary(content_type: str) -> bytes:
    """Return the boundary in a form's Content-Type. Raises MalformedPOSTRequest."""
    _, parameters = _parse_parameters(content_type)
    boundary = parameters.get("boundary", "").encode("latin-1")
    if not 0 < len(boundary) <= BOUNDARY_LIMIT_BYTES or boundary != boundary.strip():
        raise malformed_form("the Content-Type has no usable boundary")
    return boundary


def _parse_parameters(text: str) -> tuple[str, dict[str, str]]:
    """Split `value; name=word; name="quoted"` into the value and parameters by lowercase name."""
    value, semicolon, _ = text.partition(";")
    position = len(value)
    parameters: dict[str, str] = {}
    while semicolon and position < len(text) and text[position:].strip("; \t"):
        match = _HEADER_PARAMETER_PATTERN.match(text, position)
        if match is None:
            raise malformed_form("a header has malformed parameters")
        position = match.end()
        name = match[1].lower()
        if name in parameters:
            raise malformed_form(f"a header repeats the parameter {name}")
        # Undo only \" and \\, because old browsers send paths with unescaped backslashes.
        quoted, word = match[2], match[3]
        parameters[name] = word if quoted is None else _ESCAPE.sub(r"\1", quoted)
    return value.strip().lower(), parameters


class _ParserState(Enum):
    PREAMBLE = auto()
    DELIMITER = auto()
    HEADERS = auto()
    VALUE = auto()
    FILE = auto()
    END = auto()


class FormParser:
    """An incremental form parser that stops at the file's content or at the end of the form.

    Raises MalformedPOSTRequest or MaxPostPreDataLengthExceededError. With `after_file`, it parses
    the data after the file's closing delimiter, and a second file raises
    IncorrectNumberOfFilesInPostRequest.
    """

    def __init__(self, boundary: bytes, *, after_file: bool = False) -> None:
        self.fields: list[tuple[str, bytes]] = []
        """The fields in order. Names are lowercased, because S3 ignores their case."""
        self.file_name: str | None = None
        """The file name that the client sent, or None if it sent none."""
        self._delimiter = b"\r\n--" + boundary
        self._after_file = after_file
        self._state = _ParserState.DELIMITER if after_file else _ParserState.PREAMBLE
        # The first delimiter is not preceded by a line break, so supply one.
        self._data = bytearray(b"" if after_file else b"\r\n")
        self._form_bytes = 0
        self._name = ""

    @property
    def stopped(self) -> bool:
        """Whether the parser has reached the file or the end of the form and takes no more data."""
        return self._state in (_ParserState.FILE, _ParserState.END)

    @property
    def at_file(self) -> bool:
        """Whether the parser has stopped at the file's content."""
        return self._state is _ParserState.FILE

    @property
    def unparsed(self) -> bytes:
        """The bytes fed but not parsed: the start of the file, or data after the form."""
        assert self.stopped
        return bytes(self._data)

    def feed(self, data: bytes) -> None:
        assert not self.stopped
        self._data += data
        while not self.stopped and self._run_parse_step():
            pass
        buffered_bytes = 0 if self.stopped else len(self._data)
        if self._form_bytes + buffered_bytes > FORM_LIMIT_BYTES:
            raise S3Error(
                ErrorCode.MAX_POST_PRE_DATA_LENGTH_EXCEEDED,
                details={"MaxPostPreDataLengthBytes": str(FORM_LIMIT_BYTES)},
            )

    def _run_parse_step(self) -> bool:
        """Run one parsing step. Return False if more data is needed."""
        match self._state:
            case _ParserState.PREAMBLE | _ParserState.VALUE:
                return self._read_until_delimiter()
            case _ParserState.DELIMITER:
                return self._read_delimiter_end()
            case _:
                assert self._state is _ParserState.HEADERS
                return self._read_part_headers()

    def _consume_bytes(self, count: int) -> bytes:
        taken = bytes(self._data[:count])
        del self._data[:count]
        self._form_bytes += count
        return taken

    def _read_until_delimiter(self) -> bool:
        position = self._data.find(self._delimiter)
        if position < 0:
            return False
        value = self._consume_bytes(position)
        if self._state is _ParserState.VALUE:
            self.fields.append((self._name, value))
        self._consume_bytes(len(self._delimiter))
        self._state = _ParserState.DELIMITER
        return True

    def _read_delimiter_end(self) -> bool:
        if len(self._data) < 2:
            return False
        if self._data.startswith(b"--"):
            self._consume_bytes(2)
            self._state = _ParserState.END
            return True
        end = self._data.find(b"\r\n")
        padding = self._data[: len(self._data) - 1 if end < 0 else end]
        if padding.strip(b" \t"):
            raise malformed_form("the boundary is followed by unexpected data")
        if end < 0:
            return False
        self._consume_bytes(end)
        self._state = _ParserState.HEADERS
        return True

    def _read_part_headers(self) -> bool:
        # The preceding line break is still in the buffer, so a part without headers is found too.
        end = self._data.find(b"\r\n\r\n")
        if end < 0:
            return False
        block = self._consume_bytes(end + 4)
        self._name, file_name = _parse_part_headers(block[2:end])
        if self._name != FILE_FIELD:
            self._state = _ParserState.VALUE
            return True
        if self._after_file:
            raise S3Error(ErrorCode.INCORRECT_NUMBER_OF_FILES)
        self.file_name = file_name
        self._state = _ParserState.FILE
        return True


def _parse_part_headers(block: bytes) -> tuple[str, str | None]:
    """Return the lowercase field name and the file name, if any, from a part's headers."""
    try:
        text = block.decode("utf-8")
    except UnicodeDecodeError:
        raise malformed_form("a part's headers are not UTF-8") from None
    disposition: str | None = None
    for line in text.split("\r\n"):
        name, colon, value = line.partition(":")
        if not colon:
            raise malformed_form("a part has a header line without a colon")
        if name.strip().lower() == "content-disposition":
            if disposition is not None:
                raise malformed_form("a part has two Content-Disposition headers")
            disposition = value
    if disposition is None:
        raise malformed_form("a part has no Content-Disposition")
    kind, parameters = _parse_parameters(disposition)
    field = parameters.get("name", "")
    if kind != "form-data" or not field:
        raise malformed_form("a part's Content-Disposition has no form field name")
    file_name = parameters.get("filename")
    extended = parameters.get("filename*")
    # RFC 7578 forbids filename*, but some clients use it for non-ASCII names
    if extended is not None:
        charset, _, encoded = extended.partition("'")
        if charset.lower() == "utf-8":
            file_name = unquote(encoded.partition("'")[2])
    return field.lower(), file_name


class FormFile:
    """The content of a form's file, as a `message.DecodedBody` whose size is known only at its end.

    `size_bytes` is an upper bound. The caller sets `bounds` from the POST policy. Reading raises
    EntityTooLarge as soon as the file exceeds them, EntityTooSmall at the end of a short file, and
    MalformedPOSTRequest if the file is not followed by valid form data.
    """

    def __init__(
        self, body: SizedBody, boundary: bytes, buffered: bytes, unread_bytes: int
    ) -> None:
        self._body = body
        self._boundary = boundary
        self._delimiter = b"\r\n--" + boundary
        self._buffered = buffered
        self._unread_bytes = unread_bytes
        self._ended = False
        self.received_bytes = 0
        self.size_bytes = max(0, len(buffered) + unread_bytes - len(self._delimiter) - len(b"--"))
        self.trailers: dict[str, str] = {}
        self.bounds = (0, self.size_bytes)

    @property
    def is_paced(self) -> bool:
        return self._body.is_paced

    async def read_into(self, buffer: memoryview) -> int:
        """Fill the buffer and return the byte count, which is short only at the end of the file."""
        if self._ended or not buffer:
            return 0
        count = min(len(self._buffered), len(buffer))
        buffer[:count] = self._buffered[:count]
        self._buffered = self._buffered[count:]
        if count < len(buffer):
            count += await self._read(buffer[count:])
        # A delimiter may straddle the end of the buffer.
        lookahead_bytes = len(self._delimiter) - 1
        if len(self._buffered) < lookahead_bytes:
            self._buffered += await self._read_bytes(lookahead_bytes - len(self._buffered))
        window = b"".join((buffer[:count], self._buffered[:lookahead_bytes]))
        position = window.find(self._delimiter)
        if position < 0:
            if count < len(buffer):
                raise malformed_form("the form has no closing boundary")
            self._count_received(count)
            return count
        self._count_received(position)
        self._ended = True
        behind = position + len(self._delimiter)
        # `_buffered` directly follows the buffer, and may start with the rest of the delimiter.
        after = bytes(buffer[behind:count]) + self._buffered[max(0, behind - count) :]
        await self._read_fields_after_file(after)
        self._check_minimum_size()
        return position

    async def read_all(self, limit_bytes: int) -> bytes:
        """Read the rest of the file. Raises EntityTooLarge if it exceeds the limit."""
        data = bytearray(min(limit_bytes, self.size_bytes) + 1)
        count = await self.read_into(memoryview(data))
        if count > limit_bytes:
            raise S3Error(ErrorCode.ENTITY_TOO_LARGE)
        return bytes(memoryview(data)[:count])

    def _count_received(self, count: int) -> None:
        self.received_bytes += count
        if self.received_bytes > self.size_bytes:
            raise malformed_form("the form has no closing boundary")
        maximum = self.bounds[1]
        if self.received_bytes > maximum:
            raise S3Error(
                ErrorCode.ENTITY_TOO_LARGE,
                details={"ProposedSize": str(self.received_bytes), "MaxSizeAllowed": str(maximum)},
            )

    def _check_minimum_size(self) -> None:
        minimum = self.bounds[0]
        if self.received_bytes < minimum:
            raise S3Error(
                ErrorCode.ENTITY_TOO_SMALL,
                details={"ProposedSize": str(self.received_bytes), "MinSizeAllowed": str(minimum)},
            )

    async def _read_fields_after_file(self, data: bytes) -> None:
        """Read the rest of the form. Fields after the file are validated but ignored."""
        parser = FormParser(self._boundary, after_file=True)
        parser.feed(data)
        while not parser.stopped:
            data = await self._read_bytes(_READ_SIZE_BYTES)
            if not data:
                raise malformed_form("the form has no closing boundary")
            parser.feed(data)

    async def _read(self, buffer: memoryview) -> int:
        size_bytes = min(len(buffer), self._unread_bytes)
        if size_bytes == 0:
            return 0
        count = await self._body.read_into(buffer[:size_bytes])
        self._unread_bytes -= count
        return count

    async def _read_bytes(self, count: int) -> bytes:
        piece = bytearray(min(count, self._unread_bytes))
        received = await self._read(memoryview(piece))
        return bytes(memoryview(piece)[:received])


async def read_form(body: SizedBody, boundary: bytes) -> tuple[FormParser, FormFile]:
    """Read the fields up to the file's content.

    Raises MalformedPOSTRequest, MaxPostPreDataLengthExceededError, and
    IncorrectNumberOfFilesInPostRequest for a form without a file.
    """
    parser = FormParser(boundary)
    unread_bytes = body.size_bytes
    while not parser.stopped:
        piece = memoryview(bytearray(min(_READ_SIZE_BYTES, unread_bytes)))
        count = await body.read_into(piece) if piece else 0
        if count == 0:
            raise malformed_form("the form has no closing boundary")
        unread_bytes -= count
        parser.feed(bytes(piece[:count]))
    if not parser.at_file:
        raise S3Error(ErrorCode.INCORRECT_NUMBER_OF_FILES)
    return parser, FormFile(body, boundary, parser.unparsed, unread_bytes)
