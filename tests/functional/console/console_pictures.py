"""Regenerates the console's screenshots: `python -m tests.functional.console.console_pictures`.

The console uses the system's font. The screenshots in the docs were taken with Inter.
"""

import asyncio
import base64
import tempfile
from pathlib import Path

from ops.console.store import StoreEndpoints
from tests.functional.chromium import Browser
from tests.functional.console.console_samples import (
    LANDSCAPES,
    add_buckets,
    add_users,
    write_history,
)
from tests.functional.console_server import console_at, console_of
from tests.support.local_cluster import LocalCluster
from tests.support.store_process import StoreProcess

PICTURES_DIRECTORY = Path(__file__).parents[3] / "ops" / "docs" / "pictures"
WIDTH = 1280
HIDE_TEST_SETUP = """
scrollTo(0, 0);
for (const each of document.querySelectorAll('footer, .shared-disk')) each.remove();
for (const cell of document.querySelectorAll('td.drive'))
  cell.textContent = '/mnt/' + cell.textContent.split('/').pop();
"""
"""A script that removes the footer, and hides that all drives are temporary directories on one disk."""


def take_screenshot(browser: Browser, name: str, height: int = 720) -> None:
    browser.size(WIDTH, height)
    browser.run(HIDE_TEST_SETUP)
    clip = {"x": 0, "y": 0, "width": WIDTH, "height": height, "scale": 1.5}
    screenshot = browser.command("Page.captureScreenshot", format="webp", quality=80, clip=clip)
    (PICTURES_DIRECTORY / f"console-{name}.webp").write_bytes(base64.b64decode(screenshot["data"]))


def sign_in(browser: Browser, address: str, credentials: tuple[str, str]) -> None:
    browser.size(WIDTH, 720)
    browser.open(f"{address}/login")
    browser.fill("[name=access_key]", credentials[0])
    browser.fill("[name=secret_key]", credentials[1])
    browser.click("Sign in")
    browser.wait_for_text("Sign out")


def capture_single_machine(browser: Browser, address: str) -> None:
    """Take the screenshots of a single-machine store."""

    def is_overview_complete() -> bool:
        browser.open(f"{address}/store")
        return "All is well" in browser.text() and "including previous" in browser.text()

    browser.until(is_overview_complete, "counting the buckets")
    take_screenshot(browser, "home", 930)
    browser.open(address)
    browser.wait_for_text("Public")
    take_screenshot(browser, "buckets", 560)
    browser.size(WIDTH, 720)
    browser.open(f"{address}/objects?bucket=projects")
    browser.click("tbody tr:nth-child(4) summary")
    take_screenshot(browser, "objects")
    browser.set_color_scheme("dark")
    browser.open(f"{address}/objects?bucket=photos&prefix=2026/&layout=grid")
    thumbnails = "return document.querySelectorAll('canvas').length"
    browser.until(lambda: browser.run(thumbnails) == len(LANDSCAPES), "drawing the thumbnails")
    take_screenshot(browser, "grid")
    browser.set_color_scheme("light")
    browser.open(f"{address}/settings?bucket=projects")
    take_screenshot(browser, "settings", 886)
    browser.open(f"{address}/identity")
    take_screenshot(browser, "users", 560)


def capture_cluster(browser: Browser, directory: Path) -> None:
    """Take the screenshot of a cluster's drives."""
    with LocalCluster(
        directory, etcd_members=1, nodes=3, drives_per_node=2, gateways=1, scheme="4+2"
    ) as cluster:
        endpoints = StoreEndpoints(cluster.endpoints[0], cluster.admin_urls[0], "us-east-1")
        with console_at(endpoints) as address:
            sign_in(browser, address, cluster.credentials)
            browser.wait_for_text("All is well")
            browser.open(f"{address}/drives")
            take_screenshot(browser, "drives", 946)


def main() -> None:
    """Take all screenshots."""
    with tempfile.TemporaryDirectory() as folder, Browser(Path(folder) / "profile") as browser:
        store = StoreProcess(Path(folder) / "data", ("--workers", "1"))
        try:
            store.start()
            add_buckets(store, browser)
            add_users(store)
            asyncio.run(write_history(store))
            with console_of(store) as address:
                sign_in(browser, address, store.credentials)
                capture_single_machine(browser, address)
        finally:
            store.kill()
        capture_cluster(browser, Path(folder) / "cluster")


if __name__ == "__main__":
    main()
