"""The admin port of `serve`, before and while it builds the full application."""

import asyncio
import threading
from unittest.mock import AsyncMock, Mock

import httpx

from ops.admin.api.app import build_health_app
from ops.admin.api.probes import LazyAdminApplication

FULL = build_health_app(AsyncMock(return_value=""), AsyncMock(return_value=b"metrics"))


def client_of(build, why_unready=""):
    app = LazyAdminApplication(AsyncMock(return_value=why_unready), build)
    return httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://admin")


def test_health_checks_work_while_the_application_is_built_once():
    may_finish = threading.Event()
    build = Mock(side_effect=lambda: may_finish.wait(30) and FULL)

    async def check():
        async with client_of(build, "no drives") as client:
            scrapes = asyncio.gather(client.get("/metrics"), client.get("/metrics"))
            await asyncio.sleep(0.01)
            ready = await client.get("/health/ready")
            assert (ready.status_code, ready.json()) == (503, {"detail": "no drives"})
            assert not scrapes.done()
            may_finish.set()
            assert [scrape.text for scrape in await scrapes] == ["metrics"] * 2

    asyncio.run(check())
    assert build.call_count == 1


async def test_failed_build_is_reported_and_tried_again(caplog):
    async with client_of(Mock(side_effect=[OSError("too many open files"), FULL])) as client:
        failed = await client.get("/metrics")
        assert failed.status_code == 503
        assert "cannot be loaded" in failed.json()["detail"]
        assert "too many open files" in caplog.text
        assert (await client.get("/metrics")).text == "metrics"
