"""A FastAPI route that sends what its function returns as it is.

Mypy checks those functions. FastAPI would make a validator for every return annotation, at each start.
"""

from typing import Any

from fastapi import FastAPI
from fastapi.routing import APIRoute


class UncheckedRoute(APIRoute):
    """See above."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **{**options, "response_model": None})


def json_app(title: str) -> FastAPI:
    """An application without pages of its own."""
    app = FastAPI(title=title, docs_url=None, redoc_url=None, openapi_url=None)
    app.router.route_class = UncheckedRoute
    return app
