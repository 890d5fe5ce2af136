"""Dashboards of a real cluster return series, and show a dead node."""

import contextlib
import functools
import threading
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml  # type: ignore[import-untyped]
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

from ops.dashboards.pages import ALERTS
from tests.monitoring.expressions import hastened, panel_expressions, rules, without_thresholds
from tests.monitoring.prometheus import Prometheus, binary, values
from tests.support.aws_session import SESSION
from tests.support.local_cluster import ClusterFailed, LocalCluster
from tests.support.offsite_copy import copy_in_new_store
from tests.support.replicated_buckets import SOURCE, replicate
from tests.support.waiting import eventually
from tests.support.webhook_server import WebhookServer, notify

pytestmark = [pytest.mark.soak, pytest.mark.timeout(240)]

WIDE_SIZE_BYTES = 1_000_000
"""The size of an erasure-coded object. Unlike small ones, it loses two shards with one node."""


def load(cluster: LocalCluster, arn: str, stop: threading.Event) -> None:
    """Write, read, list and miss objects in a loop. The writes send events to a destination."""
    access_key, secret_key = cluster.credentials
    s3: Any = SESSION.client(
        "s3",
        endpoint_url=cluster.endpoints[0],
        aws_access_key_id=access_key,
        aws_secret_access_key=secret_key,
        region_name="us-east-1",
        config=Config(s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}),
    )
    s3.create_bucket(Bucket="wide")
    s3.put_object(Bucket="wide", Key="k", Body=bytes(WIDE_SIZE_BYTES))
    s3.create_bucket(Bucket="load")
    notify(s3, "load", arn, "s3:ObjectCreated:*")
    admin = functools.partial(at_the_port, cluster)
    replicate(s3, cluster.endpoints[0], cluster.credentials, admin, cluster.directory)
    number = 0
    while not stop.wait(0.05):
        number += 1
        with contextlib.suppress(ClientError, BotoCoreError):
            s3.put_object(Bucket="load", Key=f"k{number % 20}", Body=b"x" * 3000)
            s3.get_object(Bucket="load", Key=f"k{number % 20}")["Body"].read()
            s3.put_object(Bucket=SOURCE, Key="copied", Body=b"")
            s3.get_object(Bucket="load", Key="none")
    s3.close()


def at_the_port(cluster: LocalCluster, *arguments: str) -> Any:
    """A command for the admin port."""
    return cluster.admin(*arguments, "--url", cluster.admin_urls[0])


def succeeds(cluster: LocalCluster, *arguments: str) -> bool:
    """Return whether a command succeeds. It may fail until the load has created its bucket."""
    try:
        cluster.admin(*arguments)
    except ClusterFailed:
        return False
    return True


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """One etcd member, three nodes with two drives each, a gateway, and a keeper that marks no
    drive out.
    """
    binary("prometheus")
    running = LocalCluster(
        tmp_path_factory.mktemp("cluster"),
        etcd_members=1,
        nodes=3,
        drives_per_node=2,
        gateways=1,
        scheme="4+2",
        grace_seconds=600,
    )
    stop = threading.Event()
    client = threading.Thread()
    webhook = WebhookServer()
    try:
        running.start()
        url = ("--url", running.admin_urls[0])
        running.admin("drive", "set-class", "hdd", *map(str, range(6)), *url)
        arn = running.admin("destination", "create", "hook", webhook.url, *url)["arn"]
        client = threading.Thread(target=load, args=(running, arn, stop))
        client.start()
        with copy_in_new_store(tmp_path_factory.mktemp("offsite")) as copy:
            running.admin("offsite", "start", *copy.access, *url)
        running.admin("site", "invite", "--address", running.endpoints[0], *url)
        running.admin("settings", "set", "--bucket-metrics", "5", *url)
        limit = ("--max-bytes", "1GiB", "--max-objects", "1000")
        eventually(lambda: succeeds(running, "bucket", "quota", "load", *limit, *url), 30)
        running.admin("bucket", "history", "load", "--keep", "2s", *url)
        yield running
    finally:
        stop.set()
        if client.ident is not None:
            client.join()
        running.stop()
        webhook.close()


@pytest.fixture(scope="module")
def prometheus(
    cluster: LocalCluster, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Prometheus]:
    folder: Path = tmp_path_factory.mktemp("prometheus")
    quick = folder / "rules.yml"
    quick.write_text(yaml.safe_dump(hastened(yaml.safe_load(ALERTS.read_text()))))
    urls = [*cluster.admin_urls, cluster.keeper_url, *cluster.node_urls, *cluster.etcd_urls]
    server = Prometheus(folder, [url.removeprefix("http://") for url in urls], quick)
    try:
        server.start()
        server.wait_until("min(ostraka_remaining_tolerance) == 2")
        server.wait_until('sum(ostraka_drive_state{state="up"}) > 0')
        # The keeper looks for the first time seconds after it started.
        server.wait_until("min(ostraka_snapshot_age_seconds) >= 0", seconds=90)
        yield server
    finally:
        server.stop()


def test_metrics_show_a_node_failing_and_recovering(
    cluster: LocalCluster, prometheus: Prometheus
) -> None:
    """Each drive of the node has its own series."""
    for name in ("OstrakaNodeDead", "OstrakaDriveDead", "OstrakaToleranceGone"):
        prometheus.wait_for(name, fires=False)
    # What was written since the keeper's first inventory is counted within little more than a minute.
    counted = "min(sum by (instance) (ostraka_stored_blob_bytes))"
    prometheus.wait_until(f"{counted} >= {WIDE_SIZE_BYTES}", seconds=120)
    cluster.members["node3"].kill()
    fired = ("OstrakaNodeDead", "OstrakaDriveDead")
    for name in fired:
        prometheus.wait_for(name, fires=True)
    missing = prometheus.query('max by (drive) (ostraka_drive_state{state="missing"}) == 1')
    assert len(missing) == 2
    # The node may only be restarting, so nobody is paged, even with the waiting times shortened.
    prometheus.wait_until("max(ostraka_remaining_tolerance) == 0")
    critical = {rule.name for rule in rules() if rule.severity == "critical"}
    assert not critical & prometheus.firing() - {"OstrakaErrorRateHigh"}
    assert values(prometheus.query(without_range("OstrakaNodeDead"))) == [1.0]
    prometheus.wait_until('min(ostraka_stored_blobs{tolerance="0"}) > 0')
    cluster.members["node3"].start()
    prometheus.wait_until('max(ostraka_stored_blobs{tolerance=~"lost|0|1"}) == 0', seconds=60)
    for name in fired:
        prometheus.wait_for(name, fires=False, seconds=60)


def without_range(name: str) -> str:
    """The expression of an alert, its threshold taken off."""
    (rule,) = [rule for rule in rules() if rule.name == name]
    (expression,) = without_thresholds(rule.expression)
    return expression


def test_panels_return_series_on_a_cluster_too(prometheus: Prometheus) -> None:
    silent = [
        (dashboard, panel)
        for dashboard, panel, expression in panel_expressions()
        if not values(prometheus.query(expression))
    ]
    assert silent == []


def test_a_keeper_counts_what_buckets_hold(prometheus: Prometheus) -> None:
    """Twenty keys, overwritten again and again."""
    for metric, value in (("objects", 20), ("size_bytes", 20 * 3000), ("quota_objects", 1000)):
        reported = f'ostraka_bucket_{metric}{{bucket="load"}}'
        prometheus.wait_until(f"min({reported}) == {value} and max({reported}) == {value}")


def test_a_keeper_numbers_and_expires_history(prometheus: Prometheus) -> None:
    prometheus.wait_until('min(ostraka_bucket_history_size_bytes{bucket="load"}) >= 3000')
    prometheus.wait_until("min(ostraka_history_expired_records_total) > 0")


def test_alerts_return_series_on_a_cluster_too(prometheus: Prometheus) -> None:
    """The exceptions are alerts about events that have not happened, such as failed requests."""

    def returns_series(side: str) -> bool:
        return bool(values(prometheus.query(side)))

    for rule in rules():
        if rule.name in ("OstrakaNodeDead", "OstrakaErrorRateHigh"):
            continue
        for side in without_thresholds(rule.expression):
            if "ostraka_metadata_quota_bytes" in side:  # reported by etcd 3.6 and newer
                continue
            # What grows shows in the second scrape.
            eventually(partial(returns_series, side), 60, f"{rule.name}: {side}")


def test_nodes_and_gateways_use_the_same_drive_labels(
    cluster: LocalCluster, prometheus: Prometheus
) -> None:
    states = prometheus.query('sum by (node) (ostraka_node_drives{state="up"})')
    assert values(states) == [2.0, 2.0, 2.0]
    known = {labels["drive"] for labels, _ in prometheus.query("ostraka_drive_capacity_bytes")}
    flushed = (
        'ostraka_shard_operations_total{operation="flush"} > 0 and on (drive)'
        " group by (drive) (ostraka_shard_operation_seconds_total > 0)"
    )
    # A node that was offline soon receives writes again.
    prometheus.wait_until(f"count({flushed}) == 6", seconds=60)
    assert {labels["drive"] for labels, _ in prometheus.query(flushed)} <= known
    assert min(values(prometheus.query('ostraka_commits_total{kind="shards"}'))) > 0


def test_gateways_export_etcd_metrics(prometheus: Prometheus) -> None:
    (full,) = values(prometheus.query("max(ostraka_metadata_full)"))
    assert full == 0.0

    def size(series: str) -> float:
        return max(values(prometheus.query(series)))

    # The file grows between any two scrapes, so the gateway's value must lie between two of etcd's.
    of_etcd, of_gateway = (
        "etcd_mvcc_db_total_size_in_bytes",
        'ostraka_metadata_size_bytes{kind="file"}',
    )
    eventually(lambda: bool(prometheus.query(of_etcd)), 20)
    earlier = size(of_etcd)
    eventually(lambda: size(of_gateway) >= earlier, 20)
    reported = size(of_gateway)
    eventually(lambda: size(of_etcd) >= reported, 20)
    for metric in ("ostraka_metadata_reads_total", "ostraka_metadata_read_seconds_total"):
        assert max(values(prometheus.query(metric))) > 0, metric
    written = prometheus.query('sum(ostraka_commit_members_total{kind="metadata"})')
    assert values(written)[0] > 10


def test_gateway_and_keeper_export_the_same_cluster_gauges(prometheus: Prometheus) -> None:
    for metric in (
        "ostraka_scheme_shards",
        "ostraka_write_quorum",
        "ostraka_drive_capacity_bytes",
        "ostraka_stored_blobs",
        "ostraka_map_epoch",
    ):
        reported = prometheus.query(f"count by (instance) ({metric})")
        assert len(reported) == 2, metric
        assert len(set(values(reported))) == 1, metric
