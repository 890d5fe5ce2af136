"""Headers that report when lifecycle rules will expire an object or abort an upload.

Dates always use real days, even if the keeper's days are shortened for tests. Sources: S3 API
Reference, GetObject, "x-amz-expiration" (the rule ID is URL-encoded); CreateMultipartUpload,
"x-amz-abort-date".
"""

import string
from typing import Final
from urllib.parse import quote

from gateway.domain.lifecycle import current_expiry, upload_expiry
from gateway.metadata.entries import BucketEntry
from gateway.metadata.records import ObjectRecord
from gateway.operations.objects.headers import Headers, http_date

_PRINTABLE: Final = string.digits + string.ascii_letters + string.punctuation + " "


def expiration_headers(entry: BucketEntry, key: str, record: ObjectRecord) -> Headers:
    """Return the x-amz-expiration header of a current object, or none if no rule expires it."""
    due = current_expiry(
        entry.lifecycle,
        key,
        tags=record.tags,
        size_bytes=record.size_bytes,
        modified_ms=record.modified_ms,
    )
    if due is None:
        return []
    date = http_date(due.at_ms // 1000)
    return [("x-amz-expiration", f'expiry-date="{date}", rule-id="{quote(due.rule_id, safe="")}"')]


def lifecycle_abort_headers(entry: BucketEntry, key: str, initiated_ms: int) -> Headers:
    """Return the x-amz-abort-* headers of an upload, or none if no lifecycle rule aborts it."""
    due = upload_expiry(entry.lifecycle, key, begun_ms=initiated_ms)
    if due is None:
        return []
    return [
        ("x-amz-abort-date", http_date(due.at_ms // 1000)),
        ("x-amz-abort-rule-id", quote(due.rule_id, safe=_PRINTABLE)),
    ]
