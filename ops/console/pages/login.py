"""Pages for signing in with an access key or an identity provider, and for signing out."""

import asyncio
from collections.abc import Awaitable
from typing import Any, Final, Protocol

import msgspec
from fastapi import FastAPI, Request, Response
from fastapi.responses import HTMLResponse, RedirectResponse

from ops.config.sign_in_settings import RETURN_PATH
from ops.console.forms import form_of, is_encrypted, one, own_page, page_of, with_note
from ops.console.session import SESSION_SECONDS, SIGN_IN_SECONDS, Session, Sessions
from ops.console.sign_in import SignIn
from ops.console.store import CredentialsOver, Place, Refused, Store
from ops.text.language import say
from placement.runtime.clock import Clock

COOKIE: Final = "ostraka-console"
COOKIE_SIZE_BYTES_MAX: Final = 3900
"""Browsers silently drop a cookie that exceeds 4,096 bytes, including its name and attributes."""
SIGN_IN_COOKIE: Final = "ostraka-console-sign-in"
_KEPT_SECONDS: Final = SESSION_SECONDS + 7 * 86_400
"""The cookie outlives the session, so that an expired session differs from a first visit."""


class ShowLogin(Protocol):
    """Renders a template for whoever comes."""

    def __call__(
        self, request: Request, template: str, status: int = 200, **told: Any
    ) -> HTMLResponse:
        """The page."""
        ...


class LoginPages:
    """Handlers for signing in and out. `sign_in` is None if no identity provider is configured."""

    def __init__(
        self,
        show: ShowLogin,
        place: Place,
        sessions: Sessions,
        clock: Clock,
        sign_in: SignIn | None,
    ) -> None:
        self._show = show
        self._place = place
        self._sessions = sessions
        self._clock = clock
        self._sign_in = sign_in

    def add_to(self, app: FastAPI) -> None:
        """Register the routes that do not require a session."""
        app.add_api_route("/login", self._login_page, methods=["GET"])
        app.add_api_route("/login", self._login, methods=["POST"])
        app.add_api_route("/logout", self._logout, methods=["POST"])
        if self._sign_in is not None:
            app.add_api_route("/login/provider", self._to_provider, methods=["GET"])
            app.add_api_route(RETURN_PATH, self._from_provider, methods=["GET"])

    async def _login_page(self, request: Request) -> Response:
        return self._form(request, own_page(request.query_params.get("back", "")))

    def _form(
        self, request: Request, wanted: str, refused: Refused | None = None, access_key: str = ""
    ) -> Response:
        """Render the login form. `wanted` is the page to open after sign-in."""
        return self._show(
            request,
            "login",
            200 if refused is None else refused.status,
            refused=refused,
            access_key=access_key,
            wanted=wanted,
            provider=None if self._sign_in is None else self._sign_in.settings,
        )

    async def _login(self, request: Request) -> Response:
        form = await form_of(request)
        fields = ("access_key", "secret_key", "token")
        access_key, secret_key, token = (one(form, name).strip() for name in fields)
        wanted = own_page(one(form, "back"))
        try:
            if not (access_key + token).isascii() or not (access_key + token).isprintable():
                raise Refused(403, "", say("login.no_such_key"))
            cookie = await self._session(Session(access_key, secret_key, 0, token))
        except Refused as refused:
            return self._form(request, wanted, refused, access_key)
        return self._signed_in(request, RedirectResponse(self._first(wanted, cookie), 303), cookie)

    async def _session(self, session: Session) -> str:
        """Verify credentials, detect their permissions, and return the session cookie's value.

        Raises Refused if the credentials are invalid.
        """
        store = Store(self._place, session, self._clock)
        try:
            _, operates, manages, who = await asyncio.gather(
                _signs_in(store),
                _is_let(store.administer("GET", "v1/settings")),
                _is_let(store.iam("ListUsers", MaxItems="1")),
                _who(store),
            )
        except CredentialsOver as over:
            raise over.refused from over
        finally:
            store.close()
        told = {
            "operates": operates,
            "manages": manages,
            "is_root": who == "root",
            "name": who.rpartition("/")[2],
        }
        cookie = self._sessions.begin(msgspec.structs.replace(session, **told))
        if len(cookie) > COOKIE_SIZE_BYTES_MAX:
            raise Refused(400, "", say("login.too_long"))
        return cookie

    async def renewed(self, request: Request, session: Session) -> Response | None:
        """Reload the page with a new cookie that records the session's permissions.

        Return None if the permissions cannot be determined.
        """
        try:
            cookie = await self._session(session)
        except Refused:
            return None
        return self._signed_in(request, RedirectResponse(page_of(request), 303), cookie)

    def _first(self, wanted: str, cookie: str) -> str:
        """Return the page to open after sign-in. Operators start on the overview instead of "/"."""
        session = self._sessions.find(cookie)
        return "/store" if wanted == "/" and session is not None and session.operates else wanted

    def _signed_in(self, request: Request, response: Response, cookie: str) -> Response:
        response.set_cookie(
            COOKIE,
            cookie,
            max_age=_KEPT_SECONDS,
            secure=is_encrypted(request),
            httponly=True,
            samesite="strict",
        )
        return response

    async def _to_provider(self, request: Request) -> Response:
        assert self._sign_in is not None
        wanted = own_page(request.query_params.get("back", ""))
        try:
            url, begun = await self._sign_in.begin(wanted)
        except Refused as refused:
            return self._form(request, wanted, refused)
        response = RedirectResponse(url, 303)
        response.set_cookie(
            SIGN_IN_COOKIE,
            self._sessions.begin_sign_in(begun),
            max_age=SIGN_IN_SECONDS,
            path=RETURN_PATH,
            secure=is_encrypted(request),
            httponly=True,
            samesite="lax",  # The browser returns from another site.
        )
        return response

    async def _from_provider(self, request: Request) -> Response:
        """Complete sign-in when the browser returns from the identity provider.

        The response is a page that refreshes, not a redirect, because browsers do not send a
        SameSite=Strict cookie in a navigation that another site started.
        """
        assert self._sign_in is not None
        begun = self._sessions.find_sign_in(request.cookies.get(SIGN_IN_COOKIE, ""))
        wanted = "/" if begun is None else begun.back
        try:
            session = await self._sign_in.finish(begun, request.query_params)
            cookie = await self._session(session)
        except Refused as refused:
            response = self._form(request, wanted, refused)
        else:
            page = self._show(request, "signed_in", wanted=self._first(wanted, cookie))
            response = self._signed_in(request, page, cookie)
        response.delete_cookie(SIGN_IN_COOKIE, path=RETURN_PATH)
        return response

    async def _logout(self, request: Request) -> Response:
        session = self._sessions.find(request.cookies.get(COOKIE, ""))
        note = say("login.signed_out")
        if session is not None and session.person and self._sign_in is not None:
            note = say("sign_in.signed_out", name=self._sign_in.settings.name)
        response = with_note(RedirectResponse("/login", 303), note)
        response.delete_cookie(COOKIE)
        return response


async def _signs_in(store: Store) -> None:
    """Raise an error if the store does not recognize the session's credentials."""
    try:
        await store.buckets()
    except Refused as refused:
        if refused.code != "AccessDenied":  # AccessDenied means that the key itself is valid.
            raise


async def _is_let(asked: Awaitable[Any]) -> bool:
    """Return whether a probe request succeeds, which decides whether its menu item is shown."""
    try:
        await asked
    except (Refused, CredentialsOver):
        return False
    return True


async def _who(store: Store) -> str:
    """Return the resource part of the caller's ARN, or "" if it is unavailable.

    The result is root, user/PATH/NAME or assumed-role/ROLE/SESSION.
    """
    try:
        return str((await store.iam("GetCallerIdentity"))["Arn"]).split(":", 5)[5]
    except (Refused, CredentialsOver):
        return ""
