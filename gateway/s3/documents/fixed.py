"""Parses the XML bodies of bucket settings for which Ostraka supports only the default value.

Invalid bodies raise MalformedXML. Sources: S3 API Reference, PutBucketRequestPayment,
PutBucketAccelerateConfiguration, PutBucketAbac.
"""

from typing import Final

from gateway.s3.elements import malformed, parse, texts_of

BUCKET_OWNER: Final = "BucketOwner"
SUSPENDED: Final = "Suspended"
DISABLED: Final = "Disabled"


def asks_for_requester_pays(text: bytes) -> bool:
    """Return whether a RequestPaymentConfiguration enables Requester Pays."""
    return _is_other(text, "RequestPaymentConfiguration", "Payer", BUCKET_OWNER, "Requester")


def asks_for_acceleration(text: bytes) -> bool:
    """Return whether an AccelerateConfiguration enables Transfer Acceleration."""
    return _is_other(text, "AccelerateConfiguration", "Status", SUSPENDED, "Enabled")


def asks_for_access_by_tags(text: bytes) -> bool:
    """Return whether an AbacStatus enables attribute-based access control."""
    return _is_other(text, "AbacStatus", "Status", DISABLED, "Enabled")


def _is_other(text: bytes, root: str, name: str, holds: str, other: str) -> bool:
    """Return whether the element `name` has the value `other` rather than the default, `holds`."""
    found = texts_of(parse(text, root), (name,)).get(name, "").strip()
    if found not in (holds, other):
        raise malformed(f"{name} must be {holds} or {other}")
    return found == other
