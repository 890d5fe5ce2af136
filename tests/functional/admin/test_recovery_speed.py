"""The recovery speed is set from the command line or the console, and reaches the running nodes."""

import pytest

from tests.functional.console.test_console_drives import signed_in
from tests.functional.console_server import console_of
from tests.support.local_cluster import LocalCluster
from tests.support.store_process import served
from tests.support.waiting import eventually

LOG_INFO = ("--log-level", "info")


def wait_for_log(store, text):
    def is_logged():
        store.read(0.05)
        return text in store.output

    eventually(is_logged, 10)


def test_recovery_speed_is_applied_reported_and_audited(tmp_path):
    audit = tmp_path / "audit.log"
    options = ("--drives", "1", "--workers", "1", "--audit-log", str(audit), *LOG_INFO)
    with served(tmp_path / "data", options) as store, console_of(store) as address:
        assert store.admin("settings", "show")["recovery_speed"] == "normal"
        assert store.run_admin("settings", "set", "--recovery-speed", "warp").exit_code == 2
        store.admin("settings", "set", "--recovery-speed", "max")
        wait_for_log(store, "the recovery speed is now max")
        store.admin("settings", "set", "--bucket-metrics", "3")
        assert "recovery speed max" in " ".join(store.run_admin("status").output.split())
        assert store.metrics()['ostraka_recovery_speed{level="max"}'] == 1
        with signed_in(store, address) as root:
            assert '<option value="max" selected>' in root.get("/drives").text
            assert root.post("/drives/recovery-speed", data={"speed": "warp"}).status_code == 422
            assert root.post("/drives/recovery-speed", data={"speed": "low"}).status_code == 200
        wait_for_log(store, "the recovery speed is now low")
        eventually(lambda: "recovery_speed=low" in audit.read_text(), 10)


@pytest.mark.soak
def test_every_node_of_a_cluster_follows_the_recovery_speed(tmp_path):
    with LocalCluster(
        tmp_path, etcd_members=1, nodes=3, gateways=1, scheme="2+1", node_options=LOG_INFO
    ) as cluster:
        cluster.admin("settings", "set", "--recovery-speed", "high", "--url", cluster.admin_urls[0])
        nodes = [cluster.members[f"node{number}"] for number in (1, 2, 3)]
        eventually(lambda: all("the recovery speed is now high" in n.output for n in nodes), 10)
        assert cluster.admin("status", "--url", cluster.admin_urls[0])["recovery_speed"] == "high"
