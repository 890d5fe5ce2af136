"""Decodes the text and JSON that people supply, whichever editor or shell saved it.

Errors give a position and a cause, but never quote the input, which may contain secrets.
"""

import codecs
import json
import math
import re
from enum import Enum
from typing import Any, Final

JSON_DEPTH_MAX: Final = 64
_REQUEST_DEPTH_MAX: Final = 2 * JSON_DEPTH_MAX
"""A request may wrap a document that has the maximum depth."""
_NUMBER_LENGTH_MAX: Final = 100
_BOM: Final = "\ufeff"
_ENCODINGS_BY_BOM: Final = (
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # begins like UTF-16's mark, so it must come first
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_JSON_TOKEN_PATTERN: Final = re.compile(
    r'(?P<string>"(?:[^"\\]|\\.)*+"?)(?P<colon>\s*+:)?|[\[\]{}]|(?P<number>-?[0-9NI][-+.\w]*+)'
)
_CURLY_QUOTES: Final = "\u201c\u201d\u201e\u201f\u2018\u2019\u00ab\u00bb"


class TextErrorCause(Enum):
    """Why text was rejected. The value is the English message; the console translates the name."""

    BINARY = "the content is binary data, not text"
    ENCODING = "the text is not UTF-8 or UTF-16. Save it as UTF-8"
    EMPTY = "the document is empty"
    TRAILING_COMMA = "JSON does not allow a comma after the last item. Remove it"
    COMMENT = "JSON does not allow comments. Remove the comment"
    CODE_FENCE = "a Markdown code fence (```) is not part of JSON. Remove that line"
    CURLY_QUOTES = 'JSON does not allow curly quotes. Replace them with straight quotes (")'
    SINGLE_QUOTES = 'JSON does not allow single quotes. Replace them with double quotes (")'
    INVISIBLE_CHARACTER = "there is an invisible character, such as a no-break space. Remove it"
    DUPLICATE_KEY = "this key appears twice in the same object. Remove or merge one of them"
    EXPECTED_COMMA = "expected a comma or a closing bracket before this point"
    EXPECTED_COLON = "expected a colon after the key"
    EXPECTED_KEY = "expected a key in double quotes"
    EXPECTED_VALUE = "expected a JSON value. Text must be in double quotes"
    UNCLOSED_STRING = "a string has no closing quote, or contains a line break or a tab"
    INVALID_ESCAPE = "a string has an invalid escape sequence. Write a backslash as \\\\"
    INVALID_NUMBER = "this number is out of range"
    TRUNCATED = "the document ends too early. Check for a missing closing bracket"
    EXTRA_TEXT = "there is more text after the end of the JSON document. Remove it"
    TOO_DEEP = f"the document is nested more than {JSON_DEPTH_MAX} levels deep"


_CAUSES_BY_PARSER_MESSAGE: Final = {
    "Expecting ','": TextErrorCause.EXPECTED_COMMA,
    "Expecting ':'": TextErrorCause.EXPECTED_COLON,
    "Expecting property name": TextErrorCause.EXPECTED_KEY,
    "Unterminated string": TextErrorCause.UNCLOSED_STRING,
    "Invalid control character": TextErrorCause.UNCLOSED_STRING,
    "Invalid \\": TextErrorCause.INVALID_ESCAPE,
    "Extra data": TextErrorCause.EXTRA_TEXT,
}


class TextError(ValueError):
    """Text cannot be decoded or parsed. `line` and `column` start at 1, or are 0 if unknown."""

    def __init__(self, cause: TextErrorCause, line: int = 0, column: int = 0) -> None:
        super().__init__(cause, line, column)
        self.cause, self.line, self.column = cause, line, column

    def __str__(self) -> str:
        position = f"line {self.line}, column {self.column}: " if self.line else ""
        return position + self.cause.value


def decode_text(data: bytes) -> str:
    """Decode UTF-8 or UTF-16, with or without a byte order mark, and apply `clean_text`.

    Raises TextError.
    """
    encoding = _detect_encoding(data)
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        if encoding == "utf-8" and b"\0" in data:
            raise TextError(TextErrorCause.BINARY) from None
        valid = _normalize_line_ends(data[: error.start].decode(encoding)).lstrip(_BOM)
        raise _error_at(TextErrorCause.ENCODING, valid, len(valid)) from None
    if "\0" in text:
        raise TextError(TextErrorCause.BINARY)
    return clean_text(text)


def clean_text(text: str) -> str:
    """Remove byte order marks and trailing whitespace, and convert line ends to LF.

    Lines keep their numbers. Any line may have a mark, because people concatenate PEM files.
    """
    lines = _normalize_line_ends(text).split("\n")
    return "\n".join(line.lstrip(_BOM).rstrip() for line in lines).rstrip()


def parse_json(text: str, *, allow_duplicate_keys: bool = False) -> Any:
    """Clean and parse a JSON document. Raises TextError, also for duplicate keys and deep nesting.

    The time is linear in the length of the text, which the caller must limit.
    """
    text = clean_text(text)
    if not text:
        raise TextError(TextErrorCause.EMPTY)
    try:
        document = json.loads(text)
    except json.JSONDecodeError as error:
        raise _explain_syntax_error(error) from None
    except RecursionError, ValueError:
        _check_tokens(text, allow_duplicate_keys)  # finds the deep bracket or the long number
        raise TextError(TextErrorCause.TOO_DEEP) from None
    _check_tokens(text, allow_duplicate_keys)
    return document


def is_nested_too_deeply(document: object) -> bool:
    """Return whether a request's parsed JSON could overflow the stack of recursive functions."""
    level = [document]
    for _ in range(_REQUEST_DEPTH_MAX):
        containers = [each for each in level if isinstance(each, dict | list)]
        level = [
            v for each in containers for v in (each.values() if isinstance(each, dict) else each)
        ]
        if not level:
            return False
    return True


def _detect_encoding(data: bytes) -> str:
    for mark, encoding in _ENCODINGS_BY_BOM:
        if data.startswith(mark):
            return encoding
    # In UTF-16, every ASCII character has one zero byte. UTF-8 text has none.
    even, odd = data[0::2].count(0), data[1::2].count(0)
    if len(data) % 2 == 0 and abs(even - odd) > len(data) / 4:
        return "utf-16-le" if odd > even else "utf-16-be"
    return "utf-8"


def _normalize_line_ends(text: str) -> str:
    # CR CR LF results from converting a file to CRLF twice.
    return text.replace("\r\r\n", "\n").replace("\r\n", "\n").replace("\r", "\n")


def _error_at(cause: TextErrorCause, text: str, offset: int) -> TextError:
    return TextError(cause, text.count("\n", 0, offset) + 1, offset - text.rfind("\n", 0, offset))


def _explain_syntax_error(error: json.JSONDecodeError) -> TextError:
    """Return the likely cause of the parser's error, at the position that the user must edit."""
    text, offset = error.doc, error.pos
    before, found = text[:offset].rstrip(), text[offset : offset + 1]
    cause = next(
        (one for start, one in _CAUSES_BY_PARSER_MESSAGE.items() if error.msg.startswith(start)),
        TextErrorCause.EXPECTED_VALUE,
    )
    if cause is TextErrorCause.UNCLOSED_STRING:
        end = offset if found != '"' else len(text)
        start = text.rfind('"', 0, end) + 1
        if curly := re.search(f"[{_CURLY_QUOTES}]", text[start:end]):
            cause, offset = TextErrorCause.CURLY_QUOTES, start + curly.start()
    elif cause is TextErrorCause.INVALID_ESCAPE:
        pass
    elif not found:
        cause = TextErrorCause.TRUNCATED
    elif error.msg.startswith("Illegal trailing comma"):  # Python 3.13
        cause = TextErrorCause.TRAILING_COMMA
    elif found in "]}" and before.endswith(","):
        cause, offset = TextErrorCause.TRAILING_COMMA, len(before) - 1
    elif cause is TextErrorCause.EXTRA_TEXT and text[offset:] == ",":
        cause = TextErrorCause.TRAILING_COMMA
    elif text.startswith(("//", "/*", "#"), offset):
        cause = TextErrorCause.COMMENT
    elif text.startswith(("```", "~~~"), offset):
        cause = TextErrorCause.CODE_FENCE
    elif found in _CURLY_QUOTES:
        cause = TextErrorCause.CURLY_QUOTES
    elif found == "'":
        cause = TextErrorCause.SINGLE_QUOTES
    elif not found.isprintable():
        cause = TextErrorCause.INVISIBLE_CHARACTER
    return _error_at(cause, text, offset)


def _check_tokens(text: str, allow_duplicate_keys: bool) -> None:
    """Raise TextError for the mistakes that Python's JSON parser accepts or cannot locate."""
    keys_by_depth: list[set[str]] = []
    for token in _JSON_TOKEN_PATTERN.finditer(text):
        cause = None
        if string := token["string"]:
            value = json.loads(string) if "\\" in string else string[1:-1]
            if re.search("[\ud800-\udfff]", value):
                cause = TextErrorCause.INVALID_ESCAPE
            elif token["colon"] and not allow_duplicate_keys:
                if value in keys_by_depth[-1]:
                    cause = TextErrorCause.DUPLICATE_KEY
                keys_by_depth[-1].add(value)
        elif number := token["number"]:
            if len(number) > _NUMBER_LENGTH_MAX or not math.isfinite(float(number)):
                cause = TextErrorCause.INVALID_NUMBER
        elif token[0] in "[{":
            keys_by_depth.append(set())
            if len(keys_by_depth) > JSON_DEPTH_MAX:
                cause = TextErrorCause.TOO_DEEP
        else:
            keys_by_depth.pop()
        if cause is not None:
            raise _error_at(cause, text, token.start())
