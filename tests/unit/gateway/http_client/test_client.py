"""Validation of requests in the general-purpose HTTP client."""

import asyncio

import pytest

from gateway.http_client import client


@pytest.mark.parametrize(
    "url", ["file:///keys", "https:keys", "http://host/a b", "http://host/é", "http://host:port/"]
)
def test_an_invalid_url_is_rejected_before_connecting(url, monkeypatch):
    monkeypatch.setattr(client, "connect", lambda *_, **__: pytest.fail("tried to connect"))
    http = client.HttpClient(timeout_seconds=1, body_size_bytes_max=1)
    with pytest.raises(ValueError, match=r"not a valid|Port"):
        asyncio.run(http.request("GET", url, {}))
