"""Tests the script that saves etcd's snapshots, and the alert about its job."""

import hashlib
import runpy
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import grpc
import pytest
import yaml  # type: ignore[import-untyped]

from tests.helm.generate import CHART
from tests.helm.toolbox import run_helm
from tests.monitoring.test_alert_rules import promtool  # noqa: F401
from tests.support.chart_values import manifests_of
from tests.support.etcd_operator import write_certificates
from tests.support.etcd_process import EtcdCluster

SCRIPT = CHART / "files" / "snapshots.py"
WHOLE = [b"first", b"second", hashlib.sha256(b"firstsecond").digest()]


def save(folder, keep, *urls, **environment):
    command = [sys.executable, str(SCRIPT), folder, str(keep), *urls]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


@contextmanager
def fake_member(blobs, *, has_quorum=True):
    def read(_, context):
        return b"" if has_quorum else context.abort(grpc.StatusCode.UNAVAILABLE, "no leader")

    def snapshot(*_):
        return (b"\x10\x01\x1a" + bytes([len(blob)]) + blob for blob in blobs)

    services = {
        "etcdserverpb.KV": {"Range": grpc.unary_unary_rpc_method_handler(read)},
        "etcdserverpb.Maintenance": {"Snapshot": grpc.unary_stream_rpc_method_handler(snapshot)},
    }
    handlers = [grpc.method_handlers_generic_handler(*service) for service in services.items()]
    with ThreadPoolExecutor(1) as pool:
        server = grpc.server(pool, handlers)
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        try:
            yield f"http://127.0.0.1:{port}"
        finally:
            server.stop(None).wait()


def test_the_newest_whole_snapshots_are_kept(tmp_path):
    old = [f"etcd-2026010{day}T000000Z.db" for day in range(1, 6)]
    for name in (*old, "notes.txt"):
        (tmp_path / name).write_bytes(b"old")
    with (
        fake_member([b"stale", hashlib.sha256(b"stale").digest()], has_quorum=False) as alone,
        fake_member(WHOLE[:-1]) as cut_off,
        fake_member(WHOLE) as healthy,
    ):
        assert "no etcd member sent a snapshot" in save(tmp_path, 1, alone, cut_off).stderr
        assert sorted(path.name for path in tmp_path.glob("etcd-*")) == old
        done = save(tmp_path, 3, alone, cut_off, healthy)
    assert done.returncode == 0, done.stderr
    *kept, new, other = sorted(path.name for path in tmp_path.iterdir())
    assert (kept, other) == (old[-2:], "notes.txt")
    assert (tmp_path / new).read_bytes() == b"".join(WHOLE)


def test_real_etcd_is_saved_over_tls_without_its_first_member(tmp_path):
    write_certificates(tmp_path)
    for source, name in (
        ("ca.pem", "ca.crt"),
        ("client.pem", "tls.crt"),
        ("client.key", "tls.key"),
    ):
        (tmp_path / name).symlink_to(source)
    with closing(EtcdCluster(3, tls=tmp_path)) as etcd:
        etcd.members[0].kill()
        for member in etcd.members[1:]:
            member.wait_healthy()
        done = save(tmp_path, 1, *etcd.endpoints, TLS_FOLDER=str(tmp_path))
    assert done.returncode == 0, done.stderr
    (snapshot,) = tmp_path.glob("etcd-*.db")
    assert snapshot.stat().st_size % 512 == 32, "etcdutl expects whole pages and a hash"


def test_the_oldest_snapshots_make_room_for_the_next(tmp_path):
    """Otherwise no snapshot could ever be written to a full volume."""
    make_room = runpy.run_path(str(SCRIPT))["make_room"]
    for day in range(1, 7):
        (tmp_path / f"etcd-2026010{day}T000000Z.db").write_bytes(b"old")
    (tmp_path / "new.db.part").write_bytes(b"cut off")
    make_room(tmp_path, lambda folder: 20 - sum(path.stat().st_size for path in folder.iterdir()))
    left = [f"etcd-2026010{day}T000000Z.db" for day in (3, 4, 5, 6)]
    assert sorted(path.name for path in tmp_path.iterdir()) == left
    make_room(tmp_path, lambda _: 0)
    assert [path.name for path in tmp_path.iterdir()] == left[-1:]


@pytest.mark.timeout(400)  # the tools may have to be fetched first
def test_alert_fires_while_no_snapshots_are_saved(promtool, tmp_path):  # noqa: F811
    sets = {"rules": {"mode": "cluster", "monitoring": {"rules": {"enabled": True}}}}
    rendered = run_helm({"chart": str(CHART), "sets": sets, "versions": [], "schemas": ""})
    group = manifests_of(rendered, "rules", "PrometheusRule")[0]["spec"]["groups"][-1]
    (tmp_path / "rules.yaml").write_text(yaml.dump({"groups": [group]}))
    cases = [
        ({"status_last_schedule_time": 60, "status_last_successful_time": 90}, 0),
        ({"status_last_schedule_time": 60, "status_last_successful_time": 30}, 1),
        ({"status_last_schedule_time": 60}, 1),
        ({"next_schedule_time": 60}, 1),
        ({"next_schedule_time": 9999, "spec_suspend": 0}, 0),
        ({"spec_suspend": 1}, 1),
    ]
    labels = '{namespace="clay",cronjob="pots-ostraka-etcd-snapshots"}'
    firing = 'count(ALERTS{alertstate="firing"}) or vector(0)'
    tests = [
        {
            "interval": "1m",
            "input_series": [
                {"series": f"kube_cronjob_{name}{labels}", "values": f"{value}x120"}
                for name, value in series.items()
            ],
            "promql_expr_test": [
                {"expr": firing, "eval_time": time, "exp_samples": [{"value": value}]}
                for time, value in (("70m", 0), ("100m", count))
            ],
        }
        for series, count in cases
    ]
    (tmp_path / "tests.yaml").write_text(yaml.dump({"rule_files": ["rules.yaml"], "tests": tests}))
    subprocess.run([promtool, "test", "rules", tmp_path / "tests.yaml"], check=True)
    assert (CHART.parents[1] / group["rules"][0]["annotations"]["runbook_url"]).exists()
