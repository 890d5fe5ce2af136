"""Caching and refetching of identity providers' keys."""

import asyncio
import threading
from collections.abc import Callable

import pytest

from gateway.domain.identity.web_tokens import ProviderKey, TokenInvalid, read_keys, read_token
from gateway.iam import provider_keys
from gateway.iam.provider_keys import (
    ASKED_AGAIN_SECONDS,
    KEPT_SECONDS,
    ProviderKeys,
    ProviderUnreachable,
)
from tests.support.doubles.metadata_doubles import TestClock
from tests.support.doubles.web_token_maker import TokenMaker

MAKER = TokenMaker()
KNOWN = read_token(MAKER.token({}, kid="r"))
UNKNOWN = read_token(MAKER.token({}, kid="new"))
URL = "https://idp.example.com"


class Fetches:
    """Stands for the network; counts."""

    def __init__(self) -> None:
        self.count = 0
        self.works = True

    def __call__(self, url: str) -> tuple[ProviderKey, ...]:
        self.count += 1
        if not self.works:
            raise OSError("no route")
        return read_keys(MAKER.jwks())


@pytest.fixture
def fetches(monkeypatch: pytest.MonkeyPatch) -> Fetches:
    found = Fetches()
    monkeypatch.setattr(provider_keys, "_fetch_keys", found)
    return found


def test_keys_are_kept_and_a_new_one_is_looked_for_now_and_then(fetches: Fetches) -> None:
    clock = TestClock()
    keys = ProviderKeys(clock)

    async def main() -> None:
        for token in (KNOWN, KNOWN, UNKNOWN):
            await keys.of(URL, token)
        assert fetches.count == 1
        clock.seconds = ASKED_AGAIN_SECONDS + 1
        await keys.of(URL, KNOWN)
        assert fetches.count == 1
        await keys.of(URL, UNKNOWN)
        assert fetches.count == 2
        clock.seconds += KEPT_SECONDS + 1
        await keys.of(URL, KNOWN)
        assert fetches.count == 3

    asyncio.run(main())


def test_a_provider_that_is_away_is_not_asked_by_each_request(fetches: Fetches) -> None:
    clock = TestClock()
    keys = ProviderKeys(clock)
    fetches.works = False

    async def main() -> None:
        for _ in range(3):
            with pytest.raises(ProviderUnreachable):
                await keys.of(URL, KNOWN)
        assert fetches.count == 1
        fetches.works = True
        clock.seconds = ASKED_AGAIN_SECONDS + 1
        assert await keys.of(URL, KNOWN)

    asyncio.run(main())


def test_those_who_come_at_once_ask_once_and_none_waits_for_long(
    fetches: Fetches, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(provider_keys, "WAIT_SECONDS", 0.1)
    answers = threading.Event()

    def slowly(url: str) -> tuple[ProviderKey, ...]:
        answers.wait()
        return fetches(url)

    monkeypatch.setattr(provider_keys, "_fetch_keys", slowly)
    keys = ProviderKeys(TestClock())

    async def main() -> None:
        asking = [keys.of(URL, KNOWN) for _ in range(20)]
        found = await asyncio.wait_for(asyncio.gather(*asking, return_exceptions=True), 5)
        assert {type(each) for each in found} == {ProviderUnreachable}
        answers.set()
        assert await keys.of(URL, KNOWN)
        assert fetches.count == 1

    try:
        asyncio.run(main())
    finally:
        answers.set()


@pytest.mark.parametrize(
    ("discovery", "url"),
    [
        (b"[]", URL),
        (b"{}", URL),
        (b'{"jwks_uri": "http://idp.example.com/keys"}', URL),
        (b'{"jwks_uri": "file:///etc/passwd"}', "http://idp.example.com"),
        (b'{"jwks_uri": "http://127.0.0.1:1/restart"}', "http://idp.example.com"),
        (b'{"jwks_uri": "http://127.0.0.1:1/keys"}', "http://127.0.0.1:2"),
        (b"nonsense", URL),
    ],
)
def test_discovery_that_leads_nowhere_is_refused(
    discovery: bytes, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    real: Callable[[str], bytes] = provider_keys._fetch

    def fetch(asked: str) -> bytes:
        return discovery if asked.endswith("configuration") else real(asked)

    monkeypatch.setattr(provider_keys, "_fetch", fetch)
    with pytest.raises((ValueError, TokenInvalid)):
        provider_keys._fetch_keys(url)
