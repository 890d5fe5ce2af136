"""Finds out whether a bucket keeps history, and describes history in the user's language."""

from collections.abc import Iterable

from gateway.operations.buckets.buckets import HISTORY_HEADER, USAGE_HEADER
from ops.console.store import ConsoleError, StoreClient
from ops.text.language import has_translation, translate
from ops.text.units import duration_text


async def read_keep_seconds(store: StoreClient, bucket: str) -> int | None:
    """Return how long a bucket keeps history: 0 if it keeps none, or None if that is unknown."""
    try:
        headers = (await store.request("HEAD", bucket, headers={USAGE_HEADER: "true"})).headers
    except ConsoleError:
        return None
    return int(headers[HISTORY_HEADER]) if HISTORY_HEADER in headers else None


def describe_retention(keep_seconds: int | None) -> str:
    """Describe how bucket history keeps deleted objects, or return "" if it is known to be off."""
    if keep_seconds is None:
        return translate("history.may_retain")
    return translate("history.retains", keep=duration_text(keep_seconds)) if keep_seconds else ""


def describe_deletion(versioning: str | None, keep_seconds: int | None) -> str:
    """Say whether deleted objects can be restored. `versioning` is None if it is unknown."""
    retention = describe_retention(keep_seconds)
    if versioning is None or (retention and versioning != "Enabled"):
        return retention
    return translate(f"objects.versioning_{versioning}" if versioning else "objects.unversioned")


async def read_default_keep_seconds(store: StoreClient) -> int:
    """Return how long new buckets keep history, or 0. Only the operator can read that."""
    return (await store.admin_request("GET", "v1/settings")).get("default_keep_seconds") or 0


def default_history_text(keep_seconds: int) -> str:
    if not keep_seconds:
        return translate("default_history.off")
    return translate("default_history.on", keep=duration_text(keep_seconds))


def describe_requester(requester: str) -> str:
    """Return a requester's name, or a translated label if it is unknown or the store itself."""
    if not requester:
        return translate("requesters.unknown")
    key = f"requesters.{requester.removeprefix('ostraka/')}"
    is_own = requester.startswith("ostraka/") and has_translation(key)
    return translate(key) if is_own else requester


def describe_settings(names: Iterable[str]) -> str:
    """List bucket settings by their translated titles, or by name if they are unknown."""
    keys = {name: f"recorded_settings.{name}" for name in names}
    return ", ".join(translate(key) if has_translation(key) else name for name, key in keys.items())
