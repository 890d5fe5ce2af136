"""Parses and formats bucket quotas for forms and tables."""

import contextlib
import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from gateway.domain.quotas import QUOTA_MAX
from ops.config.quantities import parse_size
from ops.console.forms import Form, form_value
from ops.console.store import ConsoleError
from ops.text.language import translate
from ops.text.units import exact_size_text, size_text

_DECIMAL_COMMA: Final = re.compile(r"(?<=[0-9]),(?=[0-9]{1,2}(?![0-9]))")
"""A comma before three digits may separate thousands, so it is not a decimal comma."""
_THOUSANDS_POINT: Final = re.compile(r"[0-9]\.[0-9]{3}(?![0-9])")


class QuotaForm(NamedTuple):
    """The values of the quota form. `error` belongs to the field that `error_field` names."""

    size: str = ""
    objects: str = ""
    error: str = ""
    error_field: str = ""


def parse_quota_form(form: Form) -> tuple[QuotaForm, dict[str, int | None]]:
    """Return the quota form's raw values and the limits for the admin API (empty on error)."""
    values = QuotaForm(form_value(form, "size"), form_value(form, "objects"))
    try:
        error_field = "size"
        size = parse_size_limit(values.size)
        error_field = "objects"
        return values, {"max_bytes": size, "max_objects": parse_object_limit(values.objects)}
    except ConsoleError as error:
        return values._replace(error=str(error), error_field=error_field), {}


def fill_quota_form(limits: Mapping[str, Any]) -> QuotaForm:
    """Format quota limits as form values, without rounding."""
    size_bytes, objects = limits.get("max_bytes"), limits.get("max_objects")
    size = "" if size_bytes is None else exact_size_text(size_bytes)
    return QuotaForm(size, "" if objects is None else str(objects))


def parse_size_limit(text: str) -> int | None:
    """Parse a size such as "500 GB" or "2 TiB" into bytes. Blank text gives None, for no limit."""
    if not text.strip():
        return None
    if translate("language.thousands") == "." and _THOUSANDS_POINT.search(text):
        raise ConsoleError(400, "Quota", translate("buckets.invalid_quota"))
    with contextlib.suppress(ValueError):
        size_bytes = parse_size(_DECIMAL_COMMA.sub(".", text))
        if size_bytes <= QUOTA_MAX:
            return size_bytes
    raise ConsoleError(400, "Quota", translate("buckets.invalid_quota"))


def parse_object_limit(text: str) -> int | None:
    """Parse a maximum number of objects. Blank text gives None, for no limit."""
    text = text.strip()
    if not text:
        return None
    if not re.fullmatch("[0-9]{1,18}", text):
        raise ConsoleError(400, "Quota", translate("buckets.invalid_count"))
    return int(text)


def quota_usage_text(size: Mapping[str, Any]) -> str:
    """Format the percentage of its quota that a bucket uses, or return "" if it has no quota."""
    if size["max_bytes"] is not None:
        part = 100 * size["size_bytes"] / max(size["max_bytes"], 1)
        return translate("buckets.quota_used", part=round(part), all=size_text(size["max_bytes"]))
    if size["max_objects"] is not None:
        part = 100 * size["objects"] / max(size["max_objects"], 1)
        return translate("buckets.objects_used", part=round(part), all=size["max_objects"])
    return ""
