"""Types and helpers that the console's page handlers share."""

from collections.abc import Awaitable, Callable
from datetime import UTC, datetime, timedelta
from typing import Any, TypeVar

from fastapi import Request, Response

from ops.console.store import StoreClient
from placement.runtime.clock import Clock

Handler = Callable[[Request, StoreClient], Awaitable[Response]]
H = TypeVar("H", bound=Handler)


class Routes(dict[tuple[str, str], Handler]):
    """A module's handlers by HTTP method and path. The application requires a session for each."""

    def add(self, method: str, path: str) -> Callable[[H], H]:
        def register(handler: H) -> H:
            self[method, path] = handler
            return handler

        return register


def render(request: Request, template: str, status: int = 200, **context: Any) -> Response:
    """Render a page with the templates of the console that received the request."""
    page: Response = request.app.state.render_page(request, template, status, **context)
    return page


def date_in_days(clock: Clock, days: int = 0) -> str:
    """Return the UTC date `days` days from today, in ISO 8601 format."""
    now = datetime.fromtimestamp(clock.now_ns() / 1e9, UTC)
    return (now + timedelta(days=days)).date().isoformat()


def breadcrumbs(prefix: str) -> list[tuple[str, str]]:
    """Return the name and prefix of each folder on the path to `prefix`, outermost first."""
    crumbs, current = [], ""
    for name in prefix.split("/")[:-1]:
        current += f"{name}/"
        crumbs.append((name or "/", current))
    return crumbs


def parent_prefix(key: str) -> str:
    """Return the prefix of the folder that contains an object or another folder."""
    return key[: key.rstrip("/").rfind("/") + 1]
