"""The paginated shard locations of a multipart object."""

import asyncio
import re
from typing import Any

from fastapi import Request, Response

from ops.console.app import Console
from ops.console.pages import objects as pages
from ops.console.session import SessionCookies
from ops.console.store import StoreClient, StoreEndpoints
from tests.support.doubles.console_app import app_rendering_with
from tests.support.doubles.metadata_doubles import SeededRandomness, TestClock


class Parts(StoreClient):
    """A store with three parts, listed two per page."""

    def __init__(self) -> None:
        pass

    async def admin_request(self, *_: Any, query: Any = (), **__: Any) -> Any:
        blob = {"size_bytes": 1, "scheme": "2+1", "tolerance": 1, "shards": []}
        is_last = bool(dict(query)["after"])
        return {"blobs": [blob] * (1 if is_last else 2), "after": "" if is_last else "x.2"}


def test_parts_keep_their_numbers_on_the_next_page() -> None:
    clock = TestClock()
    sessions = SessionCookies(bytes(32), clock, SeededRandomness(0))
    templates = Console(StoreEndpoints("http://h", "", "us-east-1"), sessions, clock)._templates
    common = {"session": None, "note": "", "current_path": "/object/places", "back": "/"}
    html = ""

    def show(_: Request, template: str, status: int = 200, **context: Any) -> Response:
        nonlocal html
        html = templates.get_template(f"{template}.html").render(common | context)
        return Response(status_code=status)

    numbers = []
    query = "bucket=b&key=k"
    while query:
        scope = {
            "type": "http",
            "app": app_rendering_with(show),
            "method": "GET",
            "headers": [],
            "query_string": query.encode(),
        }
        asyncio.run(pages._shards_page(Request(scope), Parts()))
        numbers += re.findall(r"Part (\d):", html)
        query = "".join(re.findall(r'"/object/places\?([^"]+)"', html)).replace("&amp;", "&")
    assert numbers == ["1", "2", "3"]
