"""The XML documents that clients of an S3 store send, and the errors that they receive.

Source: S3 API Reference, CompleteMultipartUpload, PutObjectTagging, PutObjectRetention,
PutObjectLegalHold, "Error responses".
"""

from base64 import b64encode
from collections.abc import Iterable
from hashlib import md5
from typing import NamedTuple

from gateway.s3.elements import name_of, parse_document
from gateway.s3.errors import S3Error
from gateway.s3.xml import document, element


class SentPart(NamedTuple):
    """A part that the store has accepted. `checksum` is an XML element, or "".

    If the store encrypted the part, its ETag may not be an MD5.
    """

    number: int
    etag: str
    checksum: str = ""
    is_encrypted: bool = False


def content_md5_header(body: bytes) -> dict[str, str]:
    """Return the Content-MD5 header for a request body, which some operations require."""
    if not body:
        return {}
    return {"content-md5": b64encode(md5(body, usedforsecurity=False).digest()).decode()}


def completion_body(parts: Iterable[SentPart]) -> bytes:
    elements = (
        f"<Part>{element('PartNumber', str(part.number))}{element('ETag', part.etag)}"
        f"{part.checksum}</Part>"
        for part in sorted(parts)
    )
    return document("CompleteMultipartUpload", elements)


def tagging_body(tags: Iterable[tuple[str, str]]) -> bytes:
    elements = (f"<Tag>{element('Key', key)}{element('Value', value)}</Tag>" for key, value in tags)
    return document("Tagging", ("<TagSet>", *elements, "</TagSet>"))


def retention_body(mode: str = "", until: str = "") -> bytes:
    """Return the body that retains a version until an ISO 8601 time, or else removes its retention."""
    elements = (element("Mode", mode), element("RetainUntilDate", until))
    return document("Retention", elements if mode and until else ())


def legal_hold_body(status: str) -> bytes:
    """Return the body that sets a version's legal hold to "ON" or "OFF"."""
    return document("LegalHold", (element("Status", status),))


def parse_error(body: bytes) -> tuple[str, str]:
    """Return the code and message of an S3 or IAM error body, or ("", "") for any other body."""
    try:
        root = parse_document(body, "Error", "ErrorResponse")
    except S3Error:
        return "", ""
    error = next((child for child in root if name_of(child) == "Error"), root)
    fields = {name_of(child): child.text or "" for child in error}
    code, message = fields.get("Code", ""), fields.get("Message", "")
    # AWS's message for MalformedXML is always the same. Ostraka adds the reason separately.
    return code, fields.get("Reason", message) if code == "MalformedXML" else message


def parse_entries(body: bytes, root: str, path: str) -> list[dict[str, str]] | None:
    """Return the fields of each element at `path`, or None if the body is not a `root` document."""
    try:
        found = parse_document(body, root).iterfind(path)
    except S3Error:
        return None
    return [{name_of(child): child.text or "" for child in each} for each in found]
