"""Dashboards and alerts of a real store under load and faults, in a real Prometheus."""

import base64
import contextlib
import json
import random
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import yaml  # type: ignore[import-untyped]
from botocore.exceptions import BotoCoreError, ClientError

from ops.dashboards.pages import ALERTS
from tests.monitoring.expressions import hastened, panel_expressions, rules, without_thresholds
from tests.monitoring.prometheus import Prometheus, binary, values
from tests.support.etcd_process import EtcdCluster
from tests.support.offsite_copy import copy_in_new_store
from tests.support.replicated_buckets import SOURCE, replicate
from tests.support.small_disks import DISK_SIZE_BYTES, fill, run
from tests.support.store_process import StoreProcess
from tests.support.webhook_server import WebhookServer, notify

ETCD_QUOTA_BYTES = 36 << 20
# etcd's reported size grows only at a commit. With batches, it could jump past the quota.
ETCD_ARGUMENTS = ("--quota-backend-bytes", str(ETCD_QUOTA_BYTES), "--backend-batch-limit", "1")


@dataclass
class Scene:
    """A store with six drives and a separate etcd, under load and scraped by Prometheus."""

    store: StoreProcess
    prometheus: Prometheus
    etcd_url: str
    webhook: WebhookServer
    """Receives an event for every object that the load deletes."""
    disk: Path | None
    """A drive of the store with a small filesystem of its own, where one could be mounted."""

    def take_away(self, *numbers: int) -> None:
        """Make these drives disappear, as if they were unmounted."""
        for number in numbers:
            drive = self.store.directory / f"drive{number}"
            drive.rename(drive.with_name(f"away{number}"))

    def bring_back(self, *numbers: int) -> None:
        """Restore these drives unchanged."""
        for number in numbers:
            drive = self.store.directory / f"drive{number}"
            with contextlib.suppress(OSError):
                drive.rmdir()
            drive.with_name(f"away{number}").rename(drive)


def load(store: StoreProcess, stop: threading.Event) -> None:
    """Send a mix of requests in a loop, ignoring the responses."""
    s3, chance = store.client(), random.Random(7)
    s3.create_bucket(Bucket="load")
    small, large = chance.randbytes(2_000), chance.randbytes(1_500_000)
    number = 0
    while not stop.wait(0.3):
        number += 1
        key = f"k{number % 50}"
        with contextlib.suppress(ClientError, BotoCoreError):
            s3.put_object(Bucket="load", Key=key, Body=small)
            s3.get_object(Bucket="load", Key=key)["Body"].read()
            s3.list_objects_v2(Bucket="load", MaxKeys=10)
            s3.get_object(Bucket="load", Key="none")
        if number % 3 == 0:
            with contextlib.suppress(ClientError, BotoCoreError):
                s3.put_object(Bucket="load", Key="large", Body=large)
                s3.get_object(Bucket="load", Key="large")["Body"].read()
                s3.delete_object(Bucket="load", Key="large")
                s3.put_object(Bucket=SOURCE, Key="copied", Body=small)
    s3.close()


def call_etcd_json(url: str, verb: str, **document: Any) -> Any:
    """One call of etcd's JSON gateway."""
    body = json.dumps(document).encode()
    with urllib.request.urlopen(f"{url}/v3/{verb}", body, timeout=60) as response:
        return json.load(response)


def text(value: bytes) -> str:
    return base64.b64encode(value).decode()


def write_to_etcd(url: str, stop: threading.Event) -> None:
    """Ten small writes a second, but for what etcd refuses or is too slow for while it is defragmented."""
    while not stop.wait(0.1):
        with contextlib.suppress(OSError):
            call_etcd_json(url, "kv/put", key=text(b"key"), value=text(b"value"))


@pytest.fixture(scope="module")
def scene(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    """Everything running; the load has been on for a while when the first test begins."""
    binary("prometheus")
    folder = tmp_path_factory.mktemp("truth")
    quick = folder / "rules.yml"
    quick.write_text(yaml.safe_dump(hastened(yaml.safe_load(ALERTS.read_text()))))
    store = StoreProcess(folder / "data", options=("--workers", "2"))
    disk = folder / "data" / "drive6"
    disk.mkdir(parents=True)
    mounted = run("mount", "-t", "tmpfs", "-o", f"size={DISK_SIZE_BYTES}", "tmpfs", str(disk))
    stop = threading.Event()
    client = threading.Thread(target=load, args=(store, stop))
    etcd = EtcdCluster(1, fsync=True, arguments=ETCD_ARGUMENTS)
    writer = threading.Thread(target=write_to_etcd, args=(etcd.endpoints[0], stop))
    prometheus: Prometheus | None = None
    webhook = WebhookServer()
    try:
        store.start()
        store.admin("drive", "set-class", "hdd", *map(str, range(6)))
        client.start()
        writer.start()
        targets = [
            store.admin_url.removeprefix("http://"),
            f"127.0.0.1:{etcd.members[0].metrics_port}",
        ]
        prometheus = Prometheus(folder, targets, quick).start()
        prometheus.wait_until("min(ostraka_remaining_tolerance) == 2")
        with copy_in_new_store(folder) as copy:
            copy.start(store)
        store.admin("site", "invite", "--address", store.endpoint)
        store.admin("settings", "set", "--bucket-metrics", "5")
        store.admin("bucket", "quota", "load", "--max-bytes", "1GiB", "--max-objects", "1000")
        store.admin("bucket", "history", "load", "--keep", "2s")
        prometheus.wait_until("max(ostraka_bucket_quota_bytes) == 2^30")
        arn = store.admin("destination", "create", "hook", webhook.url)["arn"]
        notify(store.client(), "load", arn, "s3:ObjectRemoved:*")
        prometheus.wait_until("max(ostraka_events_delivered_total) > 0")
        replicate(store.client(), store.endpoint, store.credentials, store.admin, folder)
        prometheus.wait_until("max(ostraka_replication_sent_total) > 0")
        yield Scene(store, prometheus, etcd.endpoints[0], webhook, disk if mounted else None)
    finally:
        stop.set()
        for thread in (client, writer):
            if thread.ident is not None:
                thread.join()
        if prometheus is not None:
            prometheus.stop()
        etcd.close()
        store.kill()
        webhook.close()
        if mounted:
            run("umount", "-l", str(disk))


def without_series(scene: Scene, named: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Return the (name, expression) pairs that yield no series.

    Rates cover ten seconds, in which an idle etcd may do nothing and a busy machine may be late.
    """

    def is_silent(each: tuple[str, str]) -> bool:
        return not values(scene.prometheus.query(each[1]))

    end = time.monotonic() + 60
    while (named := list(filter(is_silent, named))) and time.monotonic() < end:
        time.sleep(0.5)
    return named


def test_alerts_fire_and_clear(scene: Scene) -> None:
    """Two drives die, then all but two: dead drives, low tolerance, no quorum, errors. All come back."""
    prometheus = scene.prometheus
    for name in ("OstrakaDriveDead", "OstrakaNoWriteQuorum", "OstrakaToleranceReduced"):
        prometheus.wait_for(name, fires=False)
    scene.take_away(1)
    for name in ("OstrakaDriveDead", "OstrakaToleranceReduced"):
        scene.prometheus.wait_for(name, fires=True)
    assert "OstrakaNoWriteQuorum" not in prometheus.firing()
    scene.take_away(2, 3, 4)
    for name in ("OstrakaToleranceGone", "OstrakaNoWriteQuorum", "OstrakaErrorRateHigh"):
        scene.prometheus.wait_for(name, fires=True)
    scene.bring_back(1, 2, 3, 4)
    for name in (
        "OstrakaNoWriteQuorum", "OstrakaErrorRateHigh", "OstrakaDriveDead",
        "OstrakaToleranceGone", "OstrakaToleranceReduced",
    ):  # fmt: skip
        scene.prometheus.wait_for(name, fires=False, seconds=60)


def test_drive_full_alert_fires_and_resolves(scene: Scene) -> None:
    """An unrelated file fills the drive and is then deleted. Clients are not affected."""
    if scene.disk is None:
        pytest.skip("a filesystem cannot be mounted here")
    assert "OstrakaDriveFull" not in scene.prometheus.firing()
    others = fill(scene.disk)
    scene.prometheus.wait_for("OstrakaDriveFull", fires=True)
    assert not {"OstrakaNoWriteQuorum", "OstrakaErrorRateHigh"} & scene.prometheus.firing()
    others.unlink()
    scene.prometheus.wait_for("OstrakaDriveFull", fires=False, seconds=90)


def test_etcd_space_alert_fires_and_resolves(scene: Scene) -> None:
    """Its file nears the quota; then it is compacted and defragmented."""
    prometheus, url = scene.prometheus, scene.etcd_url
    assert "OstrakaEtcdHeadroom" not in prometheus.firing()
    large = text(bytes(256 << 10))
    for number in range(160):
        if int(call_etcd_json(url, "maintenance/status")["dbSize"]) > 0.85 * ETCD_QUOTA_BYTES:
            break
        call_etcd_json(url, "kv/put", key=text(b"large%d" % number), value=large)
    scene.prometheus.wait_for("OstrakaEtcdHeadroom", fires=True)
    gone = call_etcd_json(url, "kv/deleterange", key=text(b"large"), range_end=text(b"larg\xff"))
    call_etcd_json(url, "kv/compaction", revision=gone["header"]["revision"], physical=True)
    call_etcd_json(url, "maintenance/defragment")
    scene.prometheus.wait_for("OstrakaEtcdHeadroom", fires=False)
    assert "OstrakaEtcdNoLeader" not in prometheus.firing()


def test_event_delivery_alert_fires_and_resolves(scene: Scene) -> None:
    assert "OstrakaEventsNotTaken" not in scene.prometheus.firing()
    scene.webhook.status = 503
    scene.prometheus.wait_for("OstrakaEventsNotTaken", fires=True, seconds=60)
    scene.webhook.status = 200
    scene.prometheus.wait_for("OstrakaEventsNotTaken", fires=False, seconds=90)


def test_every_expression_of_every_panel_returns_series(scene: Scene) -> None:
    """After the faults above, so that errors and repairs have happened."""
    named = [(f"{page}: {panel}", request) for page, panel, request in panel_expressions()]
    assert without_series(scene, named) == []


def test_every_alert_returns_series_without_its_threshold(scene: Scene) -> None:
    named = [
        (rule.name, side)
        for rule in rules()
        # One machine has no nodes and no etcd members: the cluster's test checks these two.
        if rule.name not in ("OstrakaNodeDead", "OstrakaEtcdQuorumAtRisk")
        for side in without_thresholds(rule.expression)
    ]
    assert without_series(scene, named) == []


def test_panels_agree_with_the_store(scene: Scene) -> None:
    """Numbers that are known by other means."""
    query = scene.prometheus.query
    status = scene.store.admin("status")
    assert values(query('max(ostraka_scheme_shards{kind="parity"})')) == [2]
    assert values(query('count(ostraka_drive_state{state="up"})')) == [len(status["drives"])] == [6]
    capacity = sum(drive["capacity_bytes"] for drive in status["drives"])
    assert values(query("sum(ostraka_drive_capacity_bytes)")) == [capacity]
    assert values(query('sum(ostraka_requests_total{operation="CreateBucket"})')) == [3]
    scene.prometheus.wait_until('max(ostraka_bucket_objects{bucket="load"}) >= 50')
    held = scene.store.admin("bucket", "quota", "show", "load")["held"]
    # 50 small objects under load, and a large one that comes and goes; all were there for long.
    (objects,) = values(query('max(ostraka_bucket_objects{bucket="load"})'))
    assert 50 <= objects <= 51
    assert 50 <= held["objects"] <= 51
    (size_bytes,) = values(query('max(ostraka_bucket_size_bytes{bucket="load"})'))
    assert size_bytes in (100_000, 1_600_000)


def test_the_store_shows_no_metric_that_the_reference_lacks(scene: Scene) -> None:
    from ops.generators.reference.metrics import LABELS, iter_metric_families

    known = {name for family in iter_metric_families() for name in family.samples}
    seen = {name.partition("{")[0] for name in scene.store.metrics()}
    assert seen <= known
    gauges = {family.name for family in iter_metric_families() if family.kind == "gauge"}
    assert gauges - seen == {name for name in gauges if "_certificate_" in name}  # no TLS here
    labels = {
        label
        for name in scene.store.metrics()
        for label in (part.partition("=")[0] for part in name.partition("{")[2].split(","))
        if label
    }
    assert labels <= set(LABELS)
