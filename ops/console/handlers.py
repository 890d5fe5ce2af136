"""Types and helpers that the console's page handlers share."""

from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from fastapi import Request, Response
from fastapi.responses import HTMLResponse

from ops.console.store import Store

Handler = Callable[[Request, Store], Awaitable[Response]]
Routes = tuple[tuple[str, str, Handler], ...]
"""A table of routes, each given as HTTP method, path and handler."""


class Show(Protocol):
    """A function that renders a template as an HTML response."""

    def __call__(
        self, request: Request, template: str, status: int = 200, **told: Any
    ) -> HTMLResponse: ...


def path_of(prefix: str) -> list[tuple[str, str]]:
    """Return the name and prefix of each folder on the path to `prefix`, outermost first."""
    found, whole = [], ""
    for name in prefix.split("/")[:-1]:
        whole += f"{name}/"
        found.append((name or "/", whole))
    return found


def folder_of(key: str) -> str:
    """Return the prefix of the folder that contains an object or another folder."""
    return key[: key.rstrip("/").rfind("/") + 1]
