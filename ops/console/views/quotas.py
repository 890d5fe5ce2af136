"""Parses and formats bucket quotas for forms and tables."""

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from gateway.domain.quotas import QUOTA_MAX
from ops.console.forms import Form, one
from ops.console.store import Refused
from ops.text.language import say
from ops.text.units import size_text

_SIZE: Final = re.compile(
    r"([0-9]{1,18}(?:\.[0-9]{1,9}|,[0-9]{1,2})?)\s*([kmgtp]?)(i?)b?", re.IGNORECASE
)


class Typed(NamedTuple):
    """The values of the quota form. `error` belongs to the field that `error_field` names."""

    size: str = ""
    objects: str = ""
    error: str = ""
    wrong: str = ""


def typed_quota(form: Form) -> tuple[Typed, dict[str, int | None]]:
    """Return the quota form's raw values and the limits for the admin API (empty on error)."""
    typed = Typed(one(form, "size"), one(form, "objects"))
    try:
        wrong = "size"
        size = quota_of(typed.size)
        wrong = "objects"
        return typed, {"max_bytes": size, "max_objects": count_of(typed.objects)}
    except Refused as refused:
        return typed._replace(error=str(refused), wrong=wrong), {}


def shown_quota(limits: Mapping[str, Any]) -> Typed:
    """Format quota limits as form values, using exact bytes if a rounded size would differ."""
    size_bytes, objects = limits.get("max_bytes"), limits.get("max_objects")
    size = "" if size_bytes is None else size_text(size_bytes)
    if size and quota_of(size) != size_bytes:
        size = str(size_bytes)
    return Typed(size, "" if objects is None else str(objects))


def quota_of(text: str) -> int | None:
    """Parse a size such as "500 GB" or "2 TiB" into bytes. Blank text gives None, for no limit."""
    if not text.strip():
        return None
    found = _SIZE.fullmatch(text.strip())
    if found is not None:
        number, unit, binary = found.groups()
        power = "kmgtp".index(unit.lower()) + 1 if unit else 0
        size_bytes = int(float(number.replace(",", ".")) * (1024 if binary else 1000) ** power)
        if size_bytes <= QUOTA_MAX:
            return size_bytes
    raise Refused(400, "Quota", say("buckets.invalid_quota"))


def count_of(text: str) -> int | None:
    """Parse a maximum number of objects. Blank text gives None, for no limit."""
    text = text.strip()
    if not text:
        return None
    if not re.fullmatch("[0-9]{1,18}", text):
        raise Refused(400, "Quota", say("buckets.invalid_count"))
    return int(text)


def quota_text(size: Mapping[str, Any]) -> str:
    """Format the percentage of its quota that a bucket uses, or return "" if it has no quota."""
    if size["max_bytes"] is not None:
        part = 100 * size["size_bytes"] / max(size["max_bytes"], 1)
        return say("buckets.quota_used", part=round(part), all=size_text(size["max_bytes"]))
    if size["max_objects"] is not None:
        part = 100 * size["objects"] / max(size["max_objects"], 1)
        return say("buckets.objects_used", part=round(part), all=size["max_objects"])
    return ""
