"""Parses the XML bodies of bucket settings for which Ostraka supports only the default value.

Invalid bodies raise MalformedXML. Sources: S3 API Reference, PutBucketRequestPayment,
PutBucketAccelerateConfiguration, PutBucketAbac.
"""

from typing import Final

from gateway.s3.elements import child_texts_by_name, malformed_xml, parse_document

BUCKET_OWNER: Final = "BucketOwner"
SUSPENDED: Final = "Suspended"
DISABLED: Final = "Disabled"


def enables_requester_pays(text: bytes) -> bool:
    """Return whether a RequestPaymentConfiguration enables Requester Pays."""
    return _is_non_default(text, "RequestPaymentConfiguration", "Payer", BUCKET_OWNER, "Requester")


def enables_acceleration(text: bytes) -> bool:
    """Return whether an AccelerateConfiguration enables Transfer Acceleration."""
    return _is_non_default(text, "AccelerateConfiguration", "Status", SUSPENDED, "Enabled")


def enables_abac(text: bytes) -> bool:
    """Return whether an AbacStatus enables attribute-based access control."""
    return _is_non_default(text, "AbacStatus", "Status", DISABLED, "Enabled")


def _is_non_default(text: bytes, root: str, name: str, default: str, other: str) -> bool:
    """Return whether the element `name` has the value `other` rather than `default`."""
    value = child_texts_by_name(parse_document(text, root), (name,)).get(name, "").strip()
    if value not in (default, other):
        raise malformed_xml(f"{name} must be {default} or {other}")
    return value == other
