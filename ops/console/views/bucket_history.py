"""Finds out whether a bucket keeps history, and says what that means for deleted objects."""

from gateway.operations.buckets.buckets import HISTORY_HEADER, USAGE_HEADER
from ops.console.store import ConsoleError, StoreClient
from ops.text.language import translate
from ops.text.units import duration_text


async def read_keep_seconds(store: StoreClient, bucket: str) -> int | None:
    """Return how long a bucket keeps history: 0 if it keeps none, or None if that is unknown."""
    try:
        headers = (await store.request("HEAD", bucket, headers={USAGE_HEADER: "true"})).headers
    except ConsoleError:
        return None
    return int(headers[HISTORY_HEADER]) if HISTORY_HEADER in headers else None


def describe_retention(keep_seconds: int | None) -> str:
    """Say what history keeps of deleted objects, or return "" if it is known to keep nothing."""
    if keep_seconds is None:
        return translate("history.may_retain")
    return translate("history.retains", keep=duration_text(keep_seconds)) if keep_seconds else ""


def describe_deletion(versioning: str | None, keep_seconds: int | None) -> str:
    """Say whether deleted objects can be restored. `versioning` is None if it is unknown."""
    retention = describe_retention(keep_seconds)
    if versioning is None or (retention and versioning != "Enabled"):
        return retention
    return translate(f"objects.versioning_{versioning}" if versioning else "objects.unversioned")
