"""Types and helpers that the console's page handlers share."""

from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from fastapi import Request, Response
from fastapi.responses import HTMLResponse

from ops.console.store import StoreClient

Handler = Callable[[Request, StoreClient], Awaitable[Response]]
Routes = tuple[tuple[str, str, Handler], ...]
"""A table of routes, each given as HTTP method, path and handler."""


class Renderer(Protocol):
    """A function that renders a template as an HTML response."""

    def __call__(
        self, request: Request, template: str, status: int = 200, **context: Any
    ) -> HTMLResponse: ...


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
