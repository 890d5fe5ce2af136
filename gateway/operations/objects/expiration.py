"""Headers that tell when lifecycle rules will delete an object, or give up an upload.

Sources: Amazon S3 API Reference, GetObject, "x-amz-expiration": expiry-date and rule-id, the latter
URL-encoded; CreateMultipartUpload, "x-amz-abort-date". Dates are those of whole days, also where the keeper's days are shorter for tests.
"""

import string
from typing import Final
from urllib.parse import quote

from gateway.domain.lifecycle import current_due, upload_due
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import ObjectRecord
from gateway.operations.objects.headers import Headers, http_date

_PRINTED: Final = string.digits + string.ascii_letters + string.punctuation + " "


def expiration_of(entry: BucketEntry, key: str, record: ObjectRecord) -> str:
    """The header's value for a current object; "" where no rule ends it. Callers ask only where
    `entry.lifecycle` holds rules."""
    due = current_due(
        entry.lifecycle,
        key,
        tags=record.tags,
        size_bytes=record.size_bytes,
        modified_ms=record.modified_ms,
    )
    if due is None:
        return ""
    date = http_date(due.at_ms // 1000)
    return f'expiry-date="{date}", rule-id="{quote(due.rule_id, safe="")}"'


def expiration_headers(expiration: str) -> Headers:
    """The header, where there is something to tell."""
    return [("x-amz-expiration", expiration)] if expiration else []


def abort_headers(entry: BucketEntry, key: str, begun_ms: int) -> Headers:
    """When an unfinished upload will be given up, and by which rule; nothing where none does it."""
    due = upload_due(entry.lifecycle, key, begun_ms=begun_ms)
    if due is None:
        return []
    return [
        ("x-amz-abort-date", http_date(due.at_ms // 1000)),
        ("x-amz-abort-rule-id", quote(due.rule_id, safe=_PRINTED)),
    ]
