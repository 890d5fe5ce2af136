"""What the modules with pages share: the type of a handler, and how texts are shown."""

from collections.abc import Awaitable, Callable
from typing import Any, Protocol

from fastapi import Request, Response
from fastapi.responses import HTMLResponse

from ops.console.store import Store

Handler = Callable[[Request, Store], Awaitable[Response]]
Routes = tuple[tuple[str, str, Handler], ...]
"""Method, path and handler."""


class Show(Protocol):
    """Renders a template for the signed-in user."""

    def __call__(
        self, request: Request, template: str, status: int = 200, **told: Any
    ) -> HTMLResponse:
        """The page."""
        ...


def path_of(prefix: str) -> list[tuple[str, str]]:
    """The folders that lead to a prefix: the name and the prefix of each."""
    found, whole = [], ""
    for name in prefix.split("/")[:-1]:
        whole += f"{name}/"
        found.append((name or "/", whole))
    return found


def folder_of(key: str) -> str:
    """The prefix of the folder that holds the key, or the folder, of that name."""
    return key[: key.rstrip("/").rfind("/") + 1]
