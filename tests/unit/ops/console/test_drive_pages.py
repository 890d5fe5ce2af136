"""The drive pages that the console renders from the store's responses."""

import asyncio
import re
from typing import Any

import httpx
import msgspec
import pytest

from ops.console.app import Console
from ops.console.pages.login import SESSION_COOKIE
from ops.console.session import Session, SessionCookies
from ops.console.store import ConsoleError, StoreClient, StoreEndpoints
from tests.support.doubles.health_inputs import document, machine
from tests.support.doubles.metadata_doubles import SeededRandomness, TestClock

WARNING = (
    "without one more drive 5 drives are left, too few for scheme 4+2:"
    " new objects would be less safe until it returns"
)
NOTICE = {"code": "no_spare_drive", "message": WARNING, "values": {"left": 5, "scheme": "4+2"}}


def drive(number: int, **overrides: Any) -> dict[str, Any]:
    defaults = {"path": f"/mnt/d{number}", "map_state": "up", "state": "up", "shards": 9, "reason": "",
             "mended": "", "capacity_bytes": 10**12, "free_bytes": 7 * 10**10, "disk": f":{number}",
             "last_seen_seconds": None, "made_here": False}  # fmt: skip
    return {**defaults, "id": f"{number:032x}", **overrides}


def inputs_of(drives, *, moving):
    letters = {("up", "up"): "u", ("missing", "up"): "m", ("up", "draining"): "e"}
    return machine("".join(letters[d["state"], d["map_state"]] for d in drives), moving=moving)


def page(address: str, language: str = "en", *drives: dict[str, Any], **overrides: Any) -> str:
    """Render a page as root, and return its text and links."""
    plan_error = overrides.pop("plan_error", None)
    status = {"state": "ok", "tolerance": 2, "scheme": "4+2", "epoch": 0, "duties": {}, "moving": False,
              "repairs_pending": 0, "drives": drives, **overrides}  # fmt: skip
    status["health"] = document(inputs_of(drives, moving=status["moving"]))["health"]
    places = {"slot": 0, "node": "", "host": "", "zone": ""}
    by_map = [
        {**one, **places, "state": one["map_state"], "condition": one["state"], "share": 1 / 7}
        for one in drives
    ]
    responses: dict[str, Any] = {
        "v1/status": status,
        "v1/drives": {"drives": by_map, "examples": [], "warnings": [], "scheme": {"k": 4, "m": 2},
                      "epoch": 2, "is_cluster": False, "is_moving": status["moving"]},
        "v1/drive-plans": {"moved_share": 0.145, "moved_bytes": 2_130_000, "moved_shards": 12,
                           "seconds": 1, "is_upper_bound": False, "warnings": [WARNING], "shares": {},
                           "notices": [NOTICE]},
    }  # fmt: skip
    if plan_error is not None:
        return render_page(
            address, responses | {"v1/drive-plans": plan_error}, language, plan_error.status
        )
    return render_page(address, responses, language)


def render_page(
    address: str, responses: dict[str, Any], language: str = "en", status: int = 200
) -> str:
    """Render a page as root from the admin API's responses, which are given by path."""

    async def admin_request(
        self: StoreClient, method: str, path: str, *_: object, **__: object
    ) -> Any:
        if isinstance(response := responses.get(path, {}), ConsoleError):
            raise response
        return response

    async def fetch() -> str:
        clock = TestClock()
        sessions = SessionCookies(bytes(32), clock, SeededRandomness(0))
        cookie = sessions.begin(Session("AKIA", "secret", 0, is_operator=True))
        app = Console(
            StoreEndpoints("http://store", "http://store", "us-east-1"), sessions, clock
        ).create_app()
        headers = {"accept-language": language, "cookie": f"{SESSION_COOKIE}={cookie}"}
        async with httpx.AsyncClient(
            transport=httpx.ASGITransport(app), base_url="http://console", headers=headers
        ) as browser:
            response = await browser.get(address)
        assert response.status_code == status, response.text
        return response.text

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(StoreClient, "admin_request", admin_request)
        text = asyncio.run(fetch()).partition("<main")[2]
    return re.sub(r"\s+", " ", re.sub(r"<(?!a )[^>]*>", "", text))


def test_shared_disk_warning_appears_on_the_store_and_drives_pages() -> None:
    drives = [drive(number, disk=":8") for number in range(7)]
    for address in ("/store", "/drives"):
        content = page(address, "en", *drives)
        assert "All drives are on the same disk, so they would fail together." in content
        assert "if the disk fails, all data is lost." in content
    assert "Free space 65.2 GiB of 931 GiB raw capacity" in page("/store", "en", *drives)


def test_drained_drive_has_a_remove_link() -> None:
    drives = [*map(drive, range(6)), drive(6, map_state="draining", shards=0)]
    link = f'href="/drives/plan?change=remove&amp;drive={6:032x}">Remove drive'
    content = page("/drives", "en", *drives)
    assert "6 of 6 drives online, 1 drained" in content
    assert f'Drained <a class="button" {link}' in content
    assert link in page("/store", "en", *drives)


def test_dead_drive_has_a_replace_link() -> None:
    drives = [*map(drive, range(6)), drive(6, state="missing", last_seen_seconds=1.0)]
    for address in ("/store", "/drives"):
        content = page(address, "en", *drives, state="degraded", tolerance=1)
        assert f'change=adopt&amp;drive={6:032x}">Replace drive' in content
        assert "ostraka admin" not in content.partition("What to do")[0]


def test_moving_shards_are_reported_once_and_not_as_a_fault() -> None:
    moving = {"state": "degraded", "moving": True, "repairs_pending": 1}
    drives = [*map(drive, range(7))]
    assert page("/drives", "en", *drives, **moving).count("Shards are moving") == 1
    home = page("/store", "de", *drives, **moving)
    assert "Beschäftigt" in home
    assert "Es darf weniger ausfallen" not in home


def test_drive_plan_is_translated() -> None:
    content = page(f"/drives/plan?change=lose&drive={0:032x}", "de", *map(drive, range(7)))
    assert "14,5 % aller Shards" in content
    assert "Fällt danach noch ein Laufwerk aus, bleiben 5." in content
    assert "drives are left" not in content


class _OldSession(msgspec.Struct, array_like=True):
    """The session format of version 0.1.0."""

    access_key: str
    secret_key: str
    expires_ms: int
    token: str = ""


async def test_session_from_version_0_1_0_is_renewed_with_its_permissions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def fake_response(self: StoreClient, *_: object, **__: object) -> dict[str, Any]:
        return {"Arn": "arn:aws:iam::000000000000:root"}

    for name in ("list_buckets", "admin_request", "iam"):
        monkeypatch.setattr(StoreClient, name, fake_response)
    clock = TestClock()
    sessions = SessionCookies(bytes(32), clock, SeededRandomness(0))
    old = _OldSession("AKIA", "secret", clock.now_ms() + 60_000)
    cookies = {SESSION_COOKIE: sessions._seal(old, b"console session")}
    app = Console(
        StoreEndpoints("http://store", "http://store", "us-east-1"), sessions, clock
    ).create_app()
    async with httpx.AsyncClient(
        transport=httpx.ASGITransport(app), base_url="http://console", cookies=cookies
    ) as browser:
        response = await browser.get("/buckets/new?a=b")
    assert (response.status_code, response.headers["location"]) == (303, "/buckets/new?a=b")
    renewed = sessions.find(response.cookies[SESSION_COOKIE])
    assert renewed is not None
    assert (renewed.is_operator, renewed.can_manage_users, renewed.is_root) == (
        True,
        True,
        True,
    )
    assert renewed.expires_ms == old.expires_ms


@pytest.mark.parametrize(
    ("repair", "expected"),
    [
        (
            {"partitions_left": 9, "bytes_left": 12 * 10**11, "bytes_per_second": 85e7, "bytes_eta_seconds": 1440},
            "1.09 TiB left, 811 MiB per second, done in 24 minutes",
        ),
        ({"partitions_left": 9}, "estimating the amount of data"),
        ({"due": True, "keepers": 2}, "checking all objects for missing shards"),
        ({"due": True}, ""),
        ({"keepers": 2}, ""),
    ],
)  # fmt: skip
def test_recovery_progress_appears_on_both_pages(repair: dict[str, Any], expected: str) -> None:
    for address in ("/store", "/drives"):
        content = page(address, "en", drive(0), duties={"repair": repair}, recovery_speed="high")
        estimate_text = content.partition("Rebuild and rebalancing: ")[2]
        assert estimate_text.startswith(expected) if expected else not estimate_text


def test_drain_needs_a_spare_drive_and_a_refusal_stays_on_the_drives_page() -> None:
    drives = [drive(number) for number in range(7)]
    assert "change=drain" in page("/drives", "en", *drives)
    assert "change=drain" not in page("/drives", "en", *drives[:6])
    error = ConsoleError(409, "", "Add drives first.")
    content = page(f"/drives/plan?change=drain&drive={0:032x}", "en", *drives, plan_error=error)
    assert "Add drives first." in content
    assert "/mnt/d6" in content
