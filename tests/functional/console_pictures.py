"""Regenerates the screenshots in ops/docs/console.md: `python -m
tests.functional.console_pictures`.
"""

import asyncio
import base64
import math
import tempfile
import time
from pathlib import Path
from typing import Any

from gateway.metadata import keys
from gateway.metadata.records import encode
from ops.console.store import StoreEndpoints
from ops.history.sizes import SizeHistory, SizeSample
from ops.history.traffic import SPANS, Traffic
from placement.metastore.interface import Put, Txn
from tests.functional.chromium import Browser
from tests.functional.console_server import console_at, console_of
from tests.support.iam_clients import client_of
from tests.support.local_cluster import LocalCluster
from tests.support.store_metadata import metadata_of
from tests.support.store_process import StoreProcess

PICTURES_DIRECTORY = Path(__file__).parents[2] / "ops" / "docs" / "pictures"
HOUR = SPANS["hour"]
SHORTEN_PATHS = """
for (const cell of document.querySelectorAll('td.drive'))
  cell.textContent = '/mnt/' + cell.textContent.split('/').pop();
"""


def add_sample_data(store: StoreProcess) -> None:
    """Create sample buckets, objects and users."""
    s3 = store.client()
    for name in ("backups", "holiday-pictures", "invoices", "website"):
        s3.create_bucket(Bucket=name)
    s3.put_bucket_acl(Bucket="website", ACL="public-read")
    versioned = {"Status": "Enabled"}
    s3.put_bucket_versioning(Bucket="holiday-pictures", VersioningConfiguration=versioned)
    rule: Any = {"ID": "old drafts", "Status": "Enabled", "Filter": {"Prefix": "drafts/"}}
    rule["Expiration"] = {"Days": 30}
    s3.put_bucket_lifecycle_configuration(
        Bucket="holiday-pictures", LifecycleConfiguration={"Rules": [rule]}
    )
    for key, size in (
        *(("2026/beach.jpg", 2_400_000), ("drafts/a.txt", 300), ("ferry tickets.pdf", 81_000)),
        *(("map.png", 640_000), ("packing list.md", 1_200)),
    ):
        s3.put_object(Bucket="holiday-pictures", Key=key, Body=bytes(size))
    iam = client_of(store, "iam", *store.credentials)
    for name in ("anna", "backup-job"):
        iam.create_user(UserName=name)
    iam.create_access_key(UserName="anna")
    store.admin("settings", "set", "--bucket-metrics", "20")


async def write_history(store: StoreProcess) -> None:
    """Write an hour of synthetic request history and a month of size history."""
    now = int(time.time())
    puts = []
    for number in range(now // HOUR.slot_seconds - HOUR.slots, now // HOUR.slot_seconds + 1):
        wave = 1.5 + math.sin(number / 9) + math.sin(number / 4) / 3 + (number * 7919 % 13) / 20
        requests = int(700 * wave) + 60
        late = int(requests * (0.1 + 0.08 * math.sin(number / 7)))
        slot = Traffic(
            requests=requests,
            failures=5 * (number % 47 == 0),
            received_bytes=requests * 90_000,
            sent_bytes=int(requests * 260_000 * (1.4 + math.cos(number / 13))),
            latencies=(0, requests // 3, requests // 2, 2 * late, late, late // 9),
        )
        puts.append(Put(keys.traffic(HOUR.letter, number), encode(slot)))
    samples = tuple(
        SizeSample(
            at_seconds=now - day * 86_400, size_bytes=(64 - day) * 10**9, capacity_bytes=10**11
        )
        for day in range(30, -1, -1)
    )
    puts.append(Put(keys.SPACE, encode(SizeHistory(samples=samples))))
    async with metadata_of(store) as metastore:
        await metastore.txn(Txn((), tuple(puts)))


def take_screenshot(browser: Browser, name: str) -> None:
    """Save a screenshot under the given name."""
    # All drives here are directories on one disk, which a real store's would not be.
    browser.run("document.querySelector('p.warning')?.remove()")
    options = {"format": "webp", "quality": 80}
    screenshot = browser.command("Page.captureScreenshot", **options)
    (PICTURES_DIRECTORY / f"console-{name}.webp").write_bytes(base64.b64decode(screenshot["data"]))


def sign_in(browser: Browser, address: str, credentials: tuple[str, str]) -> None:
    browser.size(1000, 640)
    browser.open(f"{address}/login")
    browser.fill("[name=access_key]", credentials[0])
    browser.fill("[name=secret_key]", credentials[1])
    browser.click("Sign in")
    browser.wait_for_text("Sign out")


def capture_single_machine(browser: Browser, address: str) -> None:
    """Take the screenshots of a single-machine store."""
    browser.open(address)
    browser.wait_for_text("Private")
    take_screenshot(browser, "buckets")
    browser.open(f"{address}/store")
    browser.wait_for_text("full in about 5 weeks")
    browser.size(1000, 860)
    take_screenshot(browser, "home")
    browser.size(1000, 640)
    browser.open(f"{address}/objects?bucket=holiday-pictures")
    browser.click("tbody tr:nth-child(3) input")
    browser.wait_for_text("1 selected")
    take_screenshot(browser, "objects")
    browser.open(f"{address}/settings?bucket=holiday-pictures")
    browser.click("#lifecycle summary")
    browser.run("document.getElementById('lifecycle').scrollIntoView()")
    take_screenshot(browser, "settings")


def main() -> None:
    """Take all screenshots."""
    with tempfile.TemporaryDirectory() as folder:
        store = StoreProcess(Path(folder) / "data", ("--workers", "1"))
        cluster = LocalCluster(
            Path(folder) / "cluster",
            etcd_members=1,
            nodes=4,
            drives_per_node=3,
            gateways=1,
            scheme="4+2",
        )
        try:
            with Browser(Path(folder) / "profile") as browser:
                store.start()
                add_sample_data(store)
                asyncio.run(write_history(store))
                with console_of(store) as address:
                    sign_in(browser, address, store.credentials)
                    capture_single_machine(browser, address)
                store.kill()
                cluster.start()
                endpoints = StoreEndpoints(cluster.endpoints[0], cluster.admin_urls[0], "us-east-1")
                with console_at(endpoints) as address:
                    sign_in(browser, address, cluster.credentials)
                    browser.open(f"{address}/drives")
                    browser.run(SHORTEN_PATHS)
                    browser.size(1000, 820)
                    take_screenshot(browser, "drives")
        finally:
            store.kill()
            cluster.stop()


if __name__ == "__main__":
    main()
