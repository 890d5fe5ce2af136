"""The console's FastAPI application: session checks, security headers and template rendering."""

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

from fastapi import FastAPI, Request, Response
from fastapi.responses import HTMLResponse, PlainTextResponse, RedirectResponse
from jinja2 import Environment, FileSystemLoader, StrictUndefined
from starlette.requests import ClientDisconnect

from gateway.http_client.client import REQUEST_ERRORS
from ops.admin.access_keys import short_owner
from ops.config.sign_in_settings import RETURN_PATH
from ops.console.forms import (
    NOTE_COOKIE,
    current_page_url,
    fingerprint,
    form_value,
    is_same_origin,
    is_script_request,
    previous_page_url,
    read_form,
    read_note_cookie,
    safe_redirect_path,
    set_note_cookie,
)
from ops.console.handlers import Handler, date_in_days
from ops.console.pages import (
    browse,
    buckets,
    compression,
    default_history,
    drives,
    history,
    identity,
    keys,
    leaked_keys,
    live,
    objects,
    principals,
    rate_limits,
    roles,
    settings,
    status,
    uploads,
)
from ops.console.pages.login import SESSION_COOKIE, LoginPages
from ops.console.session import SessionCookies
from ops.console.sign_in import OidcSignInFlow
from ops.console.standby import StandbyProbe, probe_store
from ops.console.static_files import ConsoleFiles
from ops.console.store import ConsoleError, CredentialsInvalid, StoreClient, StoreEndpoints
from ops.console.views.bucket_history import describe_requester, describe_settings
from ops.console.views.file_types import file_type
from ops.console.views.names import split_at_hidden_spaces
from ops.console.views.snippets import connection_snippets
from ops.text.language import (
    LANGUAGE_COOKIE,
    current_language,
    languages,
    number_text,
    set_language,
    texts_for_scripts,
    translate,
)
from ops.text.policies import list_policy_warnings
from ops.text.units import size_text
from placement.runtime.clock import Clock

LANGUAGE_COOKIE_SECONDS: Final = 365 * 86_400
THEME_COOKIE: Final = "ostraka-theme"
"""The cookie in which static/theme.js saves the choice of the light or the dark theme."""
_PAGE_MODULES: Final = (
    *(buckets, browse, objects, history, default_history, uploads, settings),
    *(identity, keys, principals, roles, live, status, drives),
    compression,
    leaked_keys,
    rate_limits,
)
_HEALTH_TIMEOUT_SECONDS: Final = 10.0
_PACKAGE_DIRECTORY: Final = Path(__file__).parent
_SECURITY_HEADERS: Final = {
    "content-security-policy": "default-src 'none'; style-src 'self'; script-src 'self';"
    " img-src 'self'; connect-src 'self'; form-action 'self'; frame-ancestors 'none';"
    " base-uri 'none'",
    "x-content-type-options": "nosniff",
    # A stricter policy stops browsers from sending Origin with forms.
    "referrer-policy": "same-origin",
    "cache-control": "no-store",
}


class Console:
    """Builds the console's web application from its pages, templates and sessions."""

    def __init__(
        self,
        endpoints: StoreEndpoints,
        sessions: SessionCookies,
        clock: Clock,
        sign_in: OidcSignInFlow | None = None,
        standby: StandbyProbe | None = None,
    ) -> None:
        self._standby = standby
        self._endpoints = endpoints
        self._sessions = sessions
        self._clock = clock
        self._login = LoginPages(endpoints, sessions, clock, sign_in)
        self._files = ConsoleFiles()
        self._templates = Environment(
            loader=FileSystemLoader(_PACKAGE_DIRECTORY / "templates"),
            autoescape=True,
            undefined=StrictUndefined,
            trim_blocks=True,
            lstrip_blocks=True,
        )
        self._templates.filters |= {
            "split_at_hidden_spaces": split_at_hidden_spaces,
            "size": size_text,
            "number": number_text,
            "fingerprint": fingerprint,
            "requester": describe_requester,
            "owner": short_owner,
            "setting_titles": describe_settings,
        }
        self._templates.globals |= {
            "translate": translate,
            "current_language": current_language,
            "languages": languages,
            "texts_for_scripts": texts_for_scripts,
            "static": self._files.address,
            "today": lambda: date_in_days(clock),
            "is_standby": lambda: standby is not None and standby.is_standby,
            "file_type": file_type,
            "list_policy_warnings": list_policy_warnings,
            "connection_snippets": connection_snippets,
        }
        self._templates.tests["error"] = lambda part: isinstance(part, ConsoleError)

    def create_app(self) -> FastAPI:
        app = FastAPI(openapi_url=None, redirect_slashes=False)
        app.state.render_page = self._render_page
        app.mount("/static", self._files)
        app.middleware("http")(self._apply_language_and_security)
        for code in (404, 405):
            app.add_exception_handler(code, self._not_found)
        app.add_api_route("/health/live", _answer_liveness_probe, methods=["GET"])
        for check in ("live", "ready", "cluster"):
            app.add_api_route(f"/minio/health/{check}", self._check_store, methods=["GET", "HEAD"])
        app.add_api_route("/language", _save_language_choice, methods=["POST"])
        self._login.add_routes(app)
        for module in _PAGE_MODULES:
            for (method, path), handler in module.routes.items():
                app.add_api_route(path, self._require_session(handler), methods=[method])
        return app

    async def _check_store(self, request: Request) -> Response:
        """Forward a health check, because some Compose files for MinIO use the console's port."""
        try:
            code, _ = await probe_store(
                self._endpoints, request.scope["path"], _HEALTH_TIMEOUT_SECONDS
            )
        except REQUEST_ERRORS:
            code = 503
        return Response(status_code=code)

    async def _apply_language_and_security(
        self, request: Request, call_next: Callable[[Request], Awaitable[Response]]
    ) -> Response:
        """Select the request's language, reject cross-site writes, and add the security headers."""
        accepted = request.headers.get("accept-language", "")
        set_language(request.cookies.get(LANGUAGE_COOKIE, ""), accepted)
        if request.method not in ("GET", "HEAD") and not is_same_origin(request):
            response: Response = HTMLResponse(translate("error_page.cross_site"), 403)
        else:
            response = await call_next(request)
        for name, value in _SECURITY_HEADERS.items():
            response.headers.setdefault(name, value)
        return response

    def _require_session(self, handler: Handler) -> Callable[[Request], Awaitable[Response]]:
        async def handle(request: Request) -> Response:
            cookie = request.cookies.get(SESSION_COOKIE, "")
            session = self._sessions.find(cookie)
            if session is None:
                return _redirect_to_login(request, translate("login.expired") if cookie else "")
            if session.is_operator is None and request.method == "GET":
                renewed = await self._login.renew(request, session)
                if renewed is not None:
                    return renewed
            await self._refresh_site_role(request)
            store = StoreClient(self._endpoints, session, self._clock, request.url.hostname or "")
            try:
                return await handler(request, store)
            except ConsoleError as error:
                if is_script_request(request):
                    return PlainTextResponse(str(error), error.status)
                return self._render_page(request, "error", error.status, error=error)
            except CredentialsInvalid as invalid:
                return _redirect_to_login(request, translate(invalid.note_key))
            except ClientDisconnect:
                return Response(status_code=400)  # The client is no longer there to read it.
            finally:
                store.close()

        return handle

    async def _refresh_site_role(self, request: Request) -> None:
        if self._standby is not None and not is_script_request(request):
            await self._standby.refresh()

    def _render_page(
        self, request: Request, template: str, status: int = 200, **context: Any
    ) -> HTMLResponse:
        note, is_failure_note = read_note_cookie(request)
        path, theme = request.url.path, request.cookies.get(THEME_COOKIE)
        defaults = {
            "session": self._sessions.find(request.cookies.get(SESSION_COOKIE, "")),
            "note": note,
            "is_failure_note": is_failure_note,
            "theme": theme if theme in ("light", "dark") else "",
            "current_path": path,
            "back": "/" if path == RETURN_PATH else current_page_url(request),
            "previous_page": previous_page_url(request),
            "is_post": request.method == "POST",
        }
        text = self._templates.get_template(f"{template}.html").render({**defaults, **context})
        page = HTMLResponse(text, status)
        if note:
            page.delete_cookie(NOTE_COOKIE)
        return page

    async def _not_found(self, request: Request, exception: Exception) -> Response:
        await self._refresh_site_role(request)
        error = ConsoleError(
            getattr(exception, "status_code", 404), "", translate("error_page.not_found")
        )
        return self._render_page(request, "error", error.status, error=error)


def _redirect_to_login(request: Request, note: str) -> Response:
    """Redirect to the login page, which returns to the current page after sign-in.

    Requests from scripts get a 401 response instead.
    """
    if is_script_request(request):
        return PlainTextResponse(note or translate("login.again"), 401)
    response = RedirectResponse(f"/login?{urlencode({'back': current_page_url(request)})}", 303)
    response.delete_cookie(SESSION_COOKIE)
    return set_note_cookie(response, note) if note else response


async def _save_language_choice(request: Request) -> Response:
    """Save the selected language in a cookie, and redirect back to the page."""
    form = await read_form(request)
    response = RedirectResponse(safe_redirect_path(form_value(form, "back")), 303)
    response.set_cookie(
        LANGUAGE_COOKIE,
        form_value(form, "language") if form_value(form, "language") in languages() else "",
        max_age=LANGUAGE_COOKIE_SECONDS,
        httponly=True,
        samesite="lax",  # The cookie must also be sent on return from an identity provider.
    )
    return response


async def _answer_liveness_probe() -> Response:
    """Respond to a liveness probe of the console process. The store's health is not checked."""
    return PlainTextResponse("ok\n")
