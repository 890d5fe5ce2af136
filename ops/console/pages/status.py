"""Operator pages: the store overview, runbooks and accounts."""

import asyncio
from typing import Any, Final

from fastapi import Request, Response

from ops.admin.shared_disks import shared_disk_warning, space_of
from ops.admin.status import StatusResponse
from ops.console.forms import form_of, one, to
from ops.console.handlers import Routes, Show
from ops.console.runbooks import runbook
from ops.console.store import Refused, Store
from ops.console.views.attention import (
    full_text,
    jobs_of,
    summary_of,
)
from ops.console.views.graphs import HEIGHT, graphs_of
from ops.text.language import say

SPANS: Final = ("hour", "day", "month")


class StorePages:
    """Handlers for the overview, runbook and account pages, which use the admin API."""

    def __init__(self, show: Show) -> None:
        self._show = show

    def routes(self) -> Routes:
        return (
            ("GET", "/store", self._home),
            ("GET", "/runbook", self._runbook),
            ("GET", "/accounts", self._accounts),
            ("POST", "/accounts", self._create_account),
            ("POST", "/accounts/delete", self._delete_account),
        )

    async def _home(self, request: Request, store: Store) -> Response:
        """Render the overview. The `part` parameter requests only the section that home.js
        refreshes.
        """
        asked = request.query_params.get("span")
        span = asked if asked in SPANS else SPANS[0]
        status, history = await asyncio.gather(
            store.administer("GET", "v1/status"), _history_of(store, span)
        )
        free, capacity = space_of(StatusResponse.from_json(status))
        summary = summary_of(status)
        return self._show(
            request,
            "home_now" if "part" in request.query_params else "home",
            summary=summary,
            warning=shared_disk_warning(StatusResponse.from_json(status)),
            findings=[(each, runbook(each.runbook)) for each in summary.findings],
            jobs=jobs_of(status),
            free=free,
            capacity=capacity,
            full_in=full_text(history.get("full_in_seconds")),
            graphs=graphs_of(history),
            slot_seconds=history.get("slot_seconds"),
            spans=SPANS,
            span=span,
            height=HEIGHT,
        )

    async def _runbook(self, request: Request, store: Store) -> Response:
        name = request.query_params.get("name", "")
        text = runbook(name)
        if not text:
            raise Refused(404, "", say("error_page.not_found"))
        return self._show(request, "runbook", name=name, text=text)

    async def _accounts(self, request: Request, store: Store) -> Response:
        accounts = await store.administer("GET", "v1/accounts")
        return self._show(request, "accounts", accounts=accounts)

    async def _create_account(self, request: Request, store: Store) -> Response:
        form = await form_of(request)
        told = {"name": one(form, "name").strip(), "email": one(form, "email").strip()}
        made = await store.administer("POST", "v1/accounts", told)
        return self._show(request, "account", made=made)

    async def _delete_account(self, request: Request, store: Store) -> Response:
        name = one(await form_of(request), "name")
        if not name or "/" in name:
            raise Refused(400, "", say("name_missing"))
        await store.administer("DELETE", f"v1/accounts/{name}")
        return to("/accounts", say("deleted", name=name))


async def _history_of(store: Store, span: str) -> dict[str, Any]:
    """Return the store's traffic and capacity history, or an empty dict if it is unavailable."""
    try:
        found = await store.administer("GET", "v1/history", query=(("span", span),))
    except Refused:
        return {}
    return dict(found)
