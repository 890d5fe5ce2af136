"""Stands in for the console's application in the scope of a request."""

from collections.abc import Callable
from types import SimpleNamespace


def app_rendering_with(render_page: Callable[..., object]) -> SimpleNamespace:
    return SimpleNamespace(state=SimpleNamespace(render_page=render_page))
