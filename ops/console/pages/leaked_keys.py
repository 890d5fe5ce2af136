"""Describes and revokes the access keys that a rewind's preview names."""

from typing import Final

import msgspec
from fastapi import Request, Response
from fastapi.responses import RedirectResponse

from gateway.domain.identity.access_keys import ACCESS_KEY_PATTERN
from ops.admin.access_keys import AccessKeyReport
from ops.console.forms import form_value, read_form, safe_redirect_path, set_note_cookie
from ops.console.handlers import Routes
from ops.console.store import ConsoleError, StoreClient
from ops.text.language import translate

routes = Routes()
_REPORTS_MAX: Final = 10


async def read_key_reports(
    store: StoreClient, requesters: str
) -> dict[str, AccessKeyReport | ConsoleError]:
    """Return a report, or the reason why there is none, for each requester that is a key."""
    reports: dict[str, AccessKeyReport | ConsoleError] = {}
    for key in filter(ACCESS_KEY_PATTERN.fullmatch, requesters.split()[:_REPORTS_MAX]):
        try:
            found = await store.admin_request("GET", f"v1/access-keys/{key}")
            reports[key] = msgspec.convert(found, AccessKeyReport)
        except ConsoleError as error:
            reports[key] = error
    return reports


@routes.add("POST", "/history/revoke")
async def _revoke_key(request: Request, store: StoreClient) -> Response:
    form = await read_form(request)
    key = form_value(form, "access_key")
    if not ACCESS_KEY_PATTERN.fullmatch(key):
        raise ConsoleError(400, "", translate("login.no_such_key"))
    body = {"with_created": "with_created" in form}
    report = await store.admin_request("POST", f"v1/access-keys/{key}/revocations", body)
    if report["key"]["is_store_root"]:
        raise ConsoleError(409, "", translate("key_caveats.store_root"))
    back = RedirectResponse(safe_redirect_path(form_value(form, "back")), 303)
    return set_note_cookie(back, translate("key_report.revoked", name=key))
