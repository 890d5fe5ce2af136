"""Starts `serve` or a cluster of any release, and records the interface that it shows."""

import json
import shutil
import time
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path
from typing import Any

from tests.compatibility.checkout import Checkout
from tests.compatibility.comparison import Interface, find_breaks
from tests.compatibility.recorder import Recorder
from tests.compatibility.store_tour import SECONDS, StoreTour
from tests.functional.upgrades.test_cluster_upgrade import OldCluster
from tests.support.ldap_server import ldap_server
from tests.support.local_cluster import LocalCluster
from tests.support.store_process import StoreProcess
from tests.support.waiting import eventually
from tests.support.webhook_server import WebhookServer

MOMENTARY = (
    "*eta_seconds*",
    "*problems[]*",
    "*findings[]*",
    "*admin doctor $[].check lost value *",
    "*.last_error_seconds lost number",
)
"""These fields appear only while a job is running or something is wrong. The schema covers them."""
BACKGROUND_SECONDS = 20
"""How long an earlier release runs after it is filled, so that its background jobs report."""


def log_options(checkout: Checkout, folder: Path) -> tuple[str, ...]:
    logs = ("access-log", "audit-log")
    known = [log for log in logs if f"ostraka serve --{log}" in checkout.declared["options"]]
    return tuple(f"--{log}={folder / log}" for log in known)


def read_logs(recorder: Recorder, folder: Path) -> None:
    recorder.read_access_log(folder / "access-log", " logged/")
    if (folder / "audit-log").exists():
        for entry in map(json.loads, (folder / "audit-log").read_text().splitlines()):
            if entry["source"] == "admin" or entry.get("bucket") == "photos":
                recorder.record("audit log fields", entry["source"], entry)


def watch_background_jobs(
    recorder: Recorder, urls: Mapping[str, str], earlier: list[Interface]
) -> None:
    """Record status and metrics, whose fields appear only once a background job has run.

    An earlier release is watched for a fixed time. The working tree is watched until it has shown
    as much as the `earlier` releases, so that a busy machine does not make a field look missing.
    """

    def is_complete() -> bool:
        breaks = [
            found for old in earlier for found in find_breaks(old, recorder.interface, MOMENTARY)
        ]
        watched = ("exported metrics", "/status 200", "admin status", "/history 200 $.")
        return bool(earlier) and not any(word in found for found in breaks for word in watched)

    end = time.monotonic() + (SECONDS if earlier else BACKGROUND_SECONDS)
    while True:
        recorder.run("status")
        recorder.request("GET status")
        recorder.request("GET history")
        for process, url in urls.items():
            recorder.scrape(process, url)
        if is_complete() or time.monotonic() > end:
            return
        time.sleep(3)


def change_drives(tour: StoreTour, new: str) -> None:
    """Plan and make changes to the drives. `new` names a drive that is not in use yet."""
    drives = tour.recorder.fetch_status()["drives"]
    first = next(drive["id"] for drive in drives if drive["id"] != new)
    tour.run_all(f"drive add {new} --dry-run; drive add {new}")

    def can_drain() -> bool:
        return not tour.recorder.fetch_status().get("moving")

    eventually(can_drain, SECONDS, "the shards do not finish moving")
    tour.run_all(f"map plan drain {first}; drive drain {first} --dry-run")
    for route in ("drive-plans", "drive-changes"):
        tour.request(f"POST {route}", {"change": "drain", "drives": [first]})


def recover_stopped_store(tour: StoreTour, store: StoreProcess) -> None:
    shutil.rmtree(store.directory / "metadata")
    tour.run(f"rebuild directory {store.directory}", is_offline=True)
    store.start(SECONDS)
    tour.run_all("rebuild later; rebuild confirm")
    assert store.stop(SECONDS) == 0
    tour.run("rebuild keep")
    shutil.rmtree(store.directory / "metadata")
    tour.run(f"backup restore {tour.folder}/backup {store.directory}", is_offline=True)


def observe_serve(
    checkout: Checkout, folder: Path, peer: StoreProcess, earlier: list[Interface]
) -> Recorder:
    options = ("--workers", "1", *log_options(checkout, folder))
    store = StoreProcess(folder / "store", options, checkout.variables, started_in=folder)
    with (
        checkout.start_command_runner() as runner,
        closing(WebhookServer()) as hook,
        ldap_server(folder / "slapd") as directory,
    ):
        try:
            store.start(SECONDS)
            recorder = Recorder(
                checkout,
                runner,
                store.admin_url,
                store.endpoint,
                store.credentials,
                store.directory,
            )
            tour = StoreTour(recorder, folder, peer, hook, directory)
            tour.fill()
            watch_background_jobs(recorder, {"serve": store.admin_url}, earlier)
            tour.inspect()
            tour.run_all("orphans list; orphans restore")
            tour.remove()
            (folder / "new-drive").mkdir()
            change_drives(tour, str(folder / "new-drive"))
            assert store.stop(SECONDS) == 0
            read_logs(recorder, folder)
            recover_stopped_store(tour, store)
        finally:
            store.kill()
    return recorder


def observe_cluster(
    checkout: Checkout, folder: Path, peer: StoreProcess, earlier: list[Interface]
) -> Recorder:
    options: dict[str, Any] = {
        "nodes": 1,
        "gateways": 1,
        "gateway_options": log_options(checkout, folder),
    }
    if checkout.commit:
        cluster: LocalCluster = OldCluster(folder, checkout.commit, **options)
    else:
        options |= {"etcd_members": 1, "drives_per_node": 6, "scheme": "4+2"}
        cluster = LocalCluster(folder / "cluster", etcd_options=["--unsafe-no-fsync"], **options)
    with (
        checkout.start_command_runner() as runner,
        closing(WebhookServer()) as hook,
        ldap_server(folder / "slapd") as directory,
        cluster,
    ):
        recorder = Recorder(
            checkout, runner, cluster.admin_urls[0], cluster.endpoints[0], cluster.credentials
        )
        recorder.cluster_variables = {
            "OSTRAKA_ETCD": cluster.etcd_urls[0],
            "OSTRAKA_CLUSTER_KEY_FILE": str(cluster.key_file),
        }
        tour = StoreTour(recorder, folder, peer, hook, directory)
        tour.fill()
        urls = {"gateway": cluster.admin_urls[0], "keeper": cluster.keeper_url}
        watch_background_jobs(recorder, urls | {"node": cluster.node_urls[0]}, earlier)
        tour.inspect()
        tour.run_all("""
            node list; map show; metadata add-checksums; scheme set 4+2
            orphans list; orphans restore
        """)
        tour.remove()
        cluster.add_node(2, 1).await_output("ready ")
        eventually(lambda: len(recorder.run("drive list")) == 7, SECONDS, "no new drive")
        drives = recorder.run("drive list")
        new = next(drive["id"] for drive in drives if drive["slot"] is None)
        old = next(drive["id"] for drive in drives if drive["slot"] is not None)
        recorder.run(f"drive replace {old} {new} --dry-run")
        change_drives(tour, new)
    read_logs(recorder, folder)
    return recorder
