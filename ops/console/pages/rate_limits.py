"""The operator page that sets rate limits, and shows who uses the store and who is being limited."""

import asyncio
import re

import msgspec
from fastapi import Request, Response

from ops.admin.rate_limits import (
    BYTES_PER_SECOND_MAX,
    BYTES_PER_SECOND_MIN,
    REQUESTS_PER_SECOND_MAX,
    RateLimitPage,
    SubjectKind,
)
from ops.admin.tenant_usage import TenantUsageList
from ops.config.quantities import has_bit_unit, strip_per_second
from ops.console.forms import Form, form_value, read_form, redirect
from ops.console.handlers import Routes, render
from ops.console.store import ConsoleError, StoreClient
from ops.console.views.quotas import parse_size_limit
from ops.text.language import translate
from ops.text.units import exact_size_text

routes = Routes()
_FIELDS = ("kind", "name", "requests", "bandwidth")


@routes.add("GET", "/limits")
async def _limits_page(
    request: Request,
    store: StoreClient,
    form: Form | None = None,
    error: ConsoleError | None = None,
) -> Response:
    """Show the page. The query or the rejected `form` fills in the dialog that sets a limit."""
    query = request.query_params
    after = query.get("after", "")
    usage, listed, enforcing = await asyncio.gather(
        store.admin_request("GET", "v1/tenant-usage"),
        store.admin_request("GET", "v1/rate-limits", query=(("after", after),)),
        store.admin_request("GET", "v1/rate-limits", query=(("enforcing", "true"),)),
    )
    page = msgspec.convert(listed, RateLimitPage)
    # The limits that hold clients back come first, even if they belong to another page.
    limits = {
        (each.kind, each.name): each
        for each in (
            *msgspec.convert(enforcing, RateLimitPage).limits,
            *sorted(page.limits, key=lambda each: (each.kind, each.name)),
        )
    }
    typed = {name: form_value(form, name) if form else query.get(name, "") for name in _FIELDS}
    return render(
        request,
        "limits",
        200 if error is None else error.status,
        usage=msgspec.convert(usage, TenantUsageList),
        limits=list(limits.values()),
        after=after,
        next=page.next,
        kinds=[kind.value for kind in SubjectKind],
        typed=typed,
        error=error,
        exact_size=exact_size_text,
    )


@routes.add("POST", "/limits")
async def _set_limit(request: Request, store: StoreClient) -> Response:
    form = await read_form(request)
    try:
        limit = await store.admin_request("PUT", _limit_path(form), _parse_rates(form))
    except ConsoleError as error:
        if error.code == "NoSuchEntity":
            name = form_value(form, "name").strip()
            missing = ConsoleError(404, error.code, translate("limits.not_found", name=name))
            return await _limits_page(request, store, form, missing)
        return await _limits_page(request, store, form, error)
    return redirect("/limits", translate("limits.saved", name=limit["name"]))


@routes.add("POST", "/limits/delete")
async def _remove_limit(request: Request, store: StoreClient) -> Response:
    limit = await store.admin_request("DELETE", _limit_path(await read_form(request)))
    return redirect("/limits", translate("limits.removed", name=limit["name"]))


def _limit_path(form: Form) -> str:
    kind, name = form_value(form, "kind"), form_value(form, "name").strip()
    if kind not in tuple(SubjectKind) or not name:
        raise ConsoleError(400, "", translate("name_missing"))
    return f"v1/rate-limits/{kind}/{name}"


def _parse_rates(form: Form) -> dict[str, int | None]:
    requests = form_value(form, "requests").strip()
    if requests and not (
        re.fullmatch("[1-9][0-9]{0,17}", requests) and int(requests) <= REQUESTS_PER_SECOND_MAX
    ):
        message = translate("limits.invalid_requests", most=str(REQUESTS_PER_SECOND_MAX))
        raise ConsoleError(400, "", message)
    if has_bit_unit(form_value(form, "bandwidth")):
        raise ConsoleError(400, "", translate("limits.bandwidth_in_bits"))
    invalid_bandwidth = ConsoleError(400, "", translate("limits.invalid_bandwidth"))
    try:
        bandwidth = parse_size_limit(strip_per_second(form_value(form, "bandwidth")))
    except ConsoleError:
        raise invalid_bandwidth from None
    if bandwidth is not None and not BYTES_PER_SECOND_MIN <= bandwidth <= BYTES_PER_SECOND_MAX:
        raise invalid_bandwidth
    if not requests and bandwidth is None:
        raise ConsoleError(400, "", translate("limits.rate_missing"))
    return {"requests_per_second": int(requests or 0) or None, "bytes_per_second": bandwidth}
