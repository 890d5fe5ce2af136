"""Renders XML responses. Parsing is in `elements` and `documents`."""

import re
from collections.abc import Iterable
from typing import Final

from gateway.s3.message import S3Response

DECLARATION: Final = '<?xml version="1.0" encoding="UTF-8"?>\n'
NAMESPACE: Final = "http://s3.amazonaws.com/doc/2006-03-01/"
XML_HEADERS: Final = (("Content-Type", "application/xml"),)

# Escaped: markup characters, carriage returns (which XML would normalize) and characters that XML
# 1.0 forbids. AWS sends the latter as references too, and SDKs expect that.
_ESCAPE_BY_CHARACTER: Final = {
    "&": "&amp;",
    "<": "&lt;",
    ">": "&gt;",
    '"': "&quot;",
    "\ufffe": "&#xfffe;",
    "\uffff": "&#xffff;",
    **{chr(code): f"&#x{code:x};" for code in (*range(0x20), 0x7F) if code not in (0x09, 0x0A)},
}
_NEEDS_ESCAPE: Final = re.compile('[&<>"\x00-\x08\x0b-\x1f\x7f\ufffe\uffff]')


def escape(text: str) -> str:
    """Escape text for use as element content.

    Control characters become character references, as in AWS listings without `encoding-type=url`.
    """
    if _NEEDS_ESCAPE.search(text) is None:
        return text
    return _NEEDS_ESCAPE.sub(lambda match: _ESCAPE_BY_CHARACTER[match[0]], text)


def element(name: str, text: str) -> str:
    """Render `<name>text</name>` with the text escaped."""
    return f"<{name}>{escape(text)}</{name}>"


def optional_element(name: str, text: str | None) -> str:
    """Render `<name>text</name>` with the text escaped, or "" if `text` is None."""
    return "" if text is None else f"<{name}>{escape(text)}</{name}>"


def boolean_element(name: str, value: bool) -> str:
    return f"<{name}>{'true' if value else 'false'}</{name}>"


def document(root: str, children: Iterable[str]) -> bytes:
    """Render a complete response document in S3's namespace from rendered child elements."""
    body = "".join(children)
    return f'{DECLARATION}<{root} xmlns="{NAMESPACE}">{body}</{root}>'.encode()


def xml_response(
    root: str, children: Iterable[str], headers: Iterable[tuple[str, str]] = ()
) -> S3Response:
    """Return a 200 response whose body is an XML document with these rendered child elements."""
    return S3Response(200, [*XML_HEADERS, *headers], document(root, children))
