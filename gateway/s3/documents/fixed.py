"""XML bodies of settings with one possible value. Invalid ones raise MalformedXML.

Sources: S3 API Reference, PutBucketRequestPayment, PutBucketAccelerateConfiguration, PutBucketAbac.
"""

from typing import Final

from gateway.s3.elements import malformed, parse, texts_of

BUCKET_OWNER: Final = "BucketOwner"
SUSPENDED: Final = "Suspended"
DISABLED: Final = "Disabled"


def asks_for_requester_pays(text: bytes) -> bool:
    """Whether a RequestPaymentConfiguration lets requesters pay."""
    return _is_other(text, "RequestPaymentConfiguration", "Payer", BUCKET_OWNER, "Requester")


def asks_for_acceleration(text: bytes) -> bool:
    """Whether an AccelerateConfiguration enables transfer acceleration."""
    return _is_other(text, "AccelerateConfiguration", "Status", SUSPENDED, "Enabled")


def asks_for_access_by_tags(text: bytes) -> bool:
    """Whether an AbacStatus lets a bucket's tags decide on access."""
    return _is_other(text, "AbacStatus", "Status", DISABLED, "Enabled")


def _is_other(text: bytes, root: str, name: str, holds: str, other: str) -> bool:
    """Whether the one element says `other`; it may only say that, or what holds anyway."""
    found = texts_of(parse(text, root), (name,)).get(name, "").strip()
    if found not in (holds, other):
        raise malformed(f"{name} is {holds} or {other}")
    return found == other
