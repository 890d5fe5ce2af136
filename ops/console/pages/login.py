"""Pages for signing in with an access key, a password or an identity provider, and for signing out."""

import asyncio
from collections.abc import Awaitable
from typing import Any, Final

import msgspec
from fastapi import FastAPI, Request, Response
from fastapi.responses import RedirectResponse

from ops.config.sign_in_settings import RETURN_PATH
from ops.console.forms import (
    current_page_url,
    form_value,
    read_form,
    safe_redirect_path,
    set_note_cookie,
    uses_tls,
)
from ops.console.handlers import render
from ops.console.ldap_sign_in import LdapSignIn
from ops.console.session import SESSION_SECONDS, SIGN_IN_SECONDS, Session, SessionCookies
from ops.console.sign_in import OidcSignInFlow
from ops.console.store import (
    ConsoleError,
    CredentialsInvalid,
    StoreClient,
    StoreEndpoints,
    result_or_default,
)
from ops.text.language import translate
from placement.runtime.clock import Clock

SESSION_COOKIE: Final = "ostraka-console"
COOKIE_SIZE_BYTES_MAX: Final = 3900
"""The size limit of a cookie's value. Browsers silently drop cookies over 4,096 bytes, including
name and attributes.
"""
SIGN_IN_COOKIE: Final = "ostraka-console-sign-in"
_COOKIE_SECONDS: Final = SESSION_SECONDS + 7 * 86_400
"""The cookie's lifetime. It outlasts the session, so that expiry can be reported."""


class LoginPages:
    """Handlers for signing in and out. `sign_in` is None if no identity provider is configured."""

    def __init__(
        self,
        endpoints: StoreEndpoints,
        sessions: SessionCookies,
        clock: Clock,
        sign_in: OidcSignInFlow | None,
    ) -> None:
        self._endpoints = endpoints
        self._sessions = sessions
        self._clock = clock
        self._sign_in = sign_in
        self._ldap = LdapSignIn(endpoints, clock)

    def add_routes(self, app: FastAPI) -> None:
        """Register the routes that do not require a session."""
        app.add_api_route("/login", self._login_page, methods=["GET"])
        app.add_api_route("/login", self._login, methods=["POST"])
        app.add_api_route("/login/ldap", self._login_with_ldap, methods=["POST"])
        app.add_api_route("/logout", self._logout, methods=["POST"])
        if self._sign_in is not None:
            app.add_api_route("/login/provider", self._redirect_to_provider, methods=["GET"])
            app.add_api_route(RETURN_PATH, self._provider_callback, methods=["GET"])

    async def _login_page(self, request: Request) -> Response:
        return await self._render_form(
            request, safe_redirect_path(request.query_params.get("back", ""))
        )

    async def _render_form(
        self,
        request: Request,
        next_page: str,
        error: ConsoleError | None = None,
        access_key: str = "",
        user_name: str = "",
    ) -> Response:
        """Render the login form. `next_page` is the page to open after sign-in."""
        return render(
            request,
            "login",
            200 if error is None else error.status,
            error=error,
            access_key=access_key,
            user_name=user_name,
            has_ldap=bool(user_name) or await self._ldap.is_offered(),
            next_page=next_page,
            provider=None if self._sign_in is None else self._sign_in.settings,
        )

    async def _login(self, request: Request) -> Response:
        form = await read_form(request)
        fields = ("access_key", "secret_key", "token")
        access_key, secret_key, token = (form_value(form, name).strip() for name in fields)
        next_page = safe_redirect_path(form_value(form, "back"))
        try:
            if not (access_key + token).isascii() or not (access_key + token).isprintable():
                raise ConsoleError(403, "", translate("login.no_such_key"))
            cookie = await self._create_session(Session(access_key, secret_key, 0, token))
        except ConsoleError as error:
            return await self._render_form(request, next_page, error, access_key)
        return self._set_session_cookie(
            request, RedirectResponse(self._landing_page(next_page, cookie), 303), cookie
        )

    async def _login_with_ldap(self, request: Request) -> Response:
        form = await read_form(request)
        name, password = form_value(form, "user_name").strip(), form_value(form, "password")
        next_page = safe_redirect_path(form_value(form, "back"))
        address = request.client.host if request.client else ""
        try:
            cookie = await self._create_session(await self._ldap.sign_in(name, password, address))
        except ConsoleError as error:
            return await self._render_form(request, next_page, error, user_name=name)
        return self._set_session_cookie(
            request, RedirectResponse(self._landing_page(next_page, cookie), 303), cookie
        )

    async def _create_session(self, session: Session) -> str:
        """Verify credentials, detect their permissions, and return the session cookie's value.

        Raises ConsoleError if the credentials are invalid.
        """
        store = StoreClient(self._endpoints, session, self._clock)
        try:
            _, is_operator, can_manage_users, caller = await asyncio.gather(
                # AccessDenied means that the key itself is valid.
                result_or_default(store.list_buckets(), None, on="AccessDenied"),
                _is_permitted(store.admin_request("GET", "v1/settings")),
                _is_permitted(store.iam("ListUsers", MaxItems="1")),
                _caller_name(store),
            )
            is_observer = is_operator and caller != "root" and await _is_observer(store)
        except CredentialsInvalid as invalid:
            raise invalid.error from invalid
        finally:
            store.close()
        details = {
            "is_operator": is_operator,
            "is_observer": is_observer,
            "can_manage_users": can_manage_users,
            "is_root": caller == "root",
            "name": caller.rpartition("/")[2],
            "is_ldap_user": caller.startswith("ldap-user/"),
        }
        cookie = self._sessions.begin(msgspec.structs.replace(session, **details))
        if len(cookie) > COOKIE_SIZE_BYTES_MAX:
            raise ConsoleError(400, "", translate("login.too_long"))
        return cookie

    async def renew(self, request: Request, session: Session) -> Response | None:
        """Reload the page with a new cookie that records the session's permissions.

        Return None if the permissions cannot be determined.
        """
        if (cookie := await result_or_default(self._create_session(session), None)) is None:
            return None
        return self._set_session_cookie(
            request, RedirectResponse(current_page_url(request), 303), cookie
        )

    def _landing_page(self, next_page: str, cookie: str) -> str:
        """Return the page to open after sign-in: `next_page`, or else the user's start page."""
        session = self._sessions.find(cookie)
        if next_page != "/" or session is None:
            return next_page
        return "/store" if session.is_operator else "/start"

    def _set_session_cookie(self, request: Request, response: Response, cookie: str) -> Response:
        response.set_cookie(
            SESSION_COOKIE,
            cookie,
            max_age=_COOKIE_SECONDS,
            secure=uses_tls(request),
            httponly=True,
            samesite="strict",
        )
        return response

    async def _redirect_to_provider(self, request: Request) -> Response:
        assert self._sign_in is not None
        next_page = safe_redirect_path(request.query_params.get("back", ""))
        try:
            url, pending = await self._sign_in.begin(next_page)
        except ConsoleError as error:
            return await self._render_form(request, next_page, error)
        response = RedirectResponse(url, 303)
        response.set_cookie(
            SIGN_IN_COOKIE,
            self._sessions.encrypt_pending_sign_in(pending),
            max_age=SIGN_IN_SECONDS,
            path=RETURN_PATH,
            secure=uses_tls(request),
            httponly=True,
            samesite="lax",  # The browser returns from another site.
        )
        return response

    async def _provider_callback(self, request: Request) -> Response:
        """Complete sign-in when the browser returns from the identity provider.

        The response is a page that refreshes, not a redirect, because browsers do not send a
        SameSite=Strict cookie in a navigation that another site started.
        """
        assert self._sign_in is not None
        pending = self._sessions.decrypt_pending_sign_in(request.cookies.get(SIGN_IN_COOKIE, ""))
        next_page = "/" if pending is None else pending.back
        try:
            session = await self._sign_in.finish(pending, request.query_params)
            cookie = await self._create_session(session)
        except ConsoleError as error:
            response = await self._render_form(request, next_page, error)
        else:
            page = render(request, "signed_in", next_page=self._landing_page(next_page, cookie))
            response = self._set_session_cookie(request, page, cookie)
        response.delete_cookie(SIGN_IN_COOKIE, path=RETURN_PATH)
        return response

    async def _logout(self, request: Request) -> Response:
        session = self._sessions.find(request.cookies.get(SESSION_COOKIE, ""))
        note = translate("login.signed_out")
        if (
            session is not None
            and session.person
            and not session.is_ldap_user
            and self._sign_in is not None
        ):
            note = translate("sign_in.signed_out", name=self._sign_in.settings.name)
        response = set_note_cookie(RedirectResponse("/login", 303), note)
        response.delete_cookie(SESSION_COOKIE)
        return response


async def _is_permitted(request: Awaitable[Any]) -> bool:
    """Return whether a probe request succeeds, which decides whether its menu item is shown."""
    try:
        await request
    except ConsoleError, CredentialsInvalid:
        return False
    return True


async def _is_observer(store: StoreClient) -> bool:
    caller = await result_or_default(store.admin_request("GET", "v1/caller"), None)
    return caller is not None and caller.get("rights") == "observer"


async def _caller_name(store: StoreClient) -> str:
    """Return the resource part of the caller's ARN, or "" if it is unavailable.

    The result is root, user/PATH/NAME, ldap-user/NAME or assumed-role/ROLE/SESSION.
    """
    try:
        return str((await store.iam("GetCallerIdentity"))["Arn"]).split(":", 5)[5]
    except ConsoleError, CredentialsInvalid:
        return ""
