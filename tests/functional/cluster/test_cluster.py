"""A small cluster of real processes under load, while nodes are killed, lost, added and drained."""

import contextlib
import json
import os
import random
import re
import signal
import threading
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import pytest
from botocore.exceptions import ClientError

from ops.admin.drives.views import DriveView
from ops.console.store import StoreEndpoints
from ops.store import clients as clients_module
from storage_node.formats.identity import decode_identity
from tests.functional.conftest import error_of
from tests.functional.console_server import console_at
from tests.support import warm_start
from tests.support.cluster_clients import (
    BUCKET,
    SIZES,
    Clients,
    admin,
    check,
    client_of,
    fetch,
    is_responding,
    metric,
    put_all_sizes,
    read_cluster_state,
)
from tests.support.health_oracle import HealthOracle, check_health
from tests.support.local_cluster import ClusterFailed, LocalCluster, free_ports
from tests.support.small_cluster import small_cluster
from tests.support.store_process import CLEAN_ENVIRONMENT
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """A cluster with one etcd member, four nodes with two drives each, a gateway and a keeper."""
    with small_cluster(
        tmp_path_factory.mktemp("cluster"),
        nodes=4,
        node_options=("--wire-only",),  # it has no effect here, but must still be accepted
    ) as running:
        yield running


@pytest.fixture(scope="module")
def s3(cluster: LocalCluster) -> Any:
    """Root's client, after creating the test bucket."""
    client = client_of(cluster)
    client.create_bucket(Bucket=BUCKET)
    return client


def test_objects_of_all_sizes_go_through_nodes_and_etcd(cluster: LocalCluster, s3: Any) -> None:
    for size in SIZES:
        body = random.Random(size).randbytes(size)
        s3.put_object(Bucket=BUCKET, Key=f"size/{size}", Body=body)
        assert s3.get_object(Bucket=BUCKET, Key=f"size/{size}")["Body"].read() == body
        if size > 1000:
            part = s3.get_object(Bucket=BUCKET, Key=f"size/{size}", Range="bytes=500-899")
            assert part["Body"].read() == body[500:900]
    listed = s3.list_objects_v2(Bucket=BUCKET, Prefix="size/")["Contents"]
    assert sorted(item["Size"] for item in listed) == sorted(SIZES)
    places = admin(cluster, "object", "locate", BUCKET, f"size/{3 << 20}")
    assert [place["tolerance"] for place in places] == [2]
    assert {shard["health"] for shard in places[0]["shards"]} == {"whole"}
    # With at most two shards per host, losing a host loses no more than m shards.
    hosts = [shard["host"] for shard in places[0]["shards"]]
    assert max(map(hosts.count, hosts)) <= 2


def test_admin_commands_show_drives_nodes_and_the_map(cluster: LocalCluster, s3: Any) -> None:
    drives = admin(cluster, "drive", "list")
    assert [drive["state"] for drive in drives] == ["up"] * 8
    assert {drive["condition"] for drive in drives} == {"up"}
    nodes = admin(cluster, "node", "list")
    assert [node["state"] for node in nodes] == ["live"] * 4
    cluster_map = admin(cluster, "map", "show")
    assert (cluster_map["epoch"], cluster_map["scheme"], cluster_map["warnings"]) == (1, "4+2", [])
    assert cluster_map["balanced"]
    assert max(cluster_map["above_share"], cluster_map["below_share"]) <= 0.05
    with pytest.raises(ClusterFailed, match="already balanced"):
        admin(cluster, "map", "balance", "--dry-run")
    assert fetch(f"{cluster.admin_urls[0]}/health/ready")[0] == 200
    with pytest.raises(ClusterFailed, match="has a map already"):
        admin(cluster, "init")
    with pytest.raises(ClusterFailed, match="matches no drive"):
        admin(cluster, "drive", "drain", "nonsense")
    with pytest.raises(ClusterFailed, match="no object nothing"):
        admin(cluster, "object", "locate", BUCKET, "nothing")
    document = json.loads((cluster.directory / "cluster.json").read_text())
    assert {p["kind"] for p in document["processes"]} == {"etcd", "node", "gateway", "keeper"}


def test_a_drive_command_prints_the_same_through_etcd_and_the_admin_port(cluster):
    at_the_port = ("--url", cluster.admin_urls[0], "--dir", str(cluster.directory))
    directly, by_port = (admin(cluster, "drive", "list", *where) for where in ((), at_the_port))
    assert [list(drive) for drive in directly] == [list(drive) for drive in by_port]
    eventually(lambda: not admin(cluster, "map", "show")["open_epochs"], 60)
    plan = ("drive", "drain", directly[0]["id"], "--dry-run")
    directly, by_port = admin(cluster, *plan), admin(cluster, *plan, *at_the_port)
    assert directly.keys() == by_port.keys() >= {"done", "tolerance", "notices"}
    for field in ("epoch", "moved_share", "shares", "done"):
        assert directly[field] == by_port[field]
    assert directly["result"]["code"] == by_port["result"]["code"] == "shards_would_move"


def test_nodes_serve_health_checks_and_drive_metrics(cluster: LocalCluster, s3: Any) -> None:
    s3.put_object(Bucket=BUCKET, Key="told", Body=b"x" * 1000)
    for number, url in enumerate(cluster.node_urls, 1):
        assert fetch(f"{url}/health/live")[0] == 200
        assert fetch(f"{url}/health/ready")[0] == 200
        assert fetch(f"{url}/api/v1/status")[0] == 404
        status, body = fetch(f"{url}/metrics")
        page = body.decode()
        assert status == 200
        (up,) = [line for line in page.splitlines() if 'state="up"' in line]
        assert up.startswith("ostraka_node_drives{")
        assert up.endswith(" 2.0")
        for drive in (1, 2):
            path = cluster.directory / f"node{number}" / f"drive{drive}"
            assert f':{path}",operation="flush"' in page
        assert 'ostraka_process_open_files{process="node"}' in page
        assert "ostraka_drive_capacity_bytes" not in page  # only gateways export this metric


def test_node_is_live_but_not_ready_while_etcd_is_unreachable(tmp_path: Path) -> None:
    """Kubernetes must neither restart a node that waits for etcd nor treat it as ready."""
    key = tmp_path / "key"
    key.write_bytes(bytes(32))
    key.chmod(0o600)
    (tmp_path / "drive").mkdir()
    port, nobody = free_ports(2)
    argv = [
        "node", "--listen", "127.0.0.1:0", "--drive", str(tmp_path / "drive"),
        "--admin-port", str(port), "--etcd", f"http://127.0.0.1:{nobody}",
        "--cluster-key-file", str(key),
    ]  # fmt: skip
    with open(os.devnull, "w") as nowhere:
        node = warm_start.start(argv, CLEAN_ENVIRONMENT, nowhere.fileno(), nowhere.fileno())
    try:
        eventually(lambda: is_responding(f"http://127.0.0.1:{port}/health/live"), 30)
        assert fetch(f"http://127.0.0.1:{port}/health/ready")[0] == 503
        assert fetch(f"http://127.0.0.1:{port}/metrics")[0] == 200
    finally:
        node.terminate()
        assert node.wait(20) == 0


@pytest.mark.faults
def test_killed_and_restarted_node_causes_no_client_errors(cluster: LocalCluster, s3: Any) -> None:
    node = cluster.members["node2"]
    with Clients(s3, "killed") as clients:
        clients.await_progress()
        node.kill()
        clients.acknowledged |= put_all_sizes(s3, "killed/meanwhile")
        clients.await_progress()
        HealthOracle.of_cluster(cluster).check(lambda health: health.state == "degraded")
        node.start()
        node.await_output("ready ")
        clients.await_progress()
    assert clients.errors == []
    assert len(clients.acknowledged) > 20
    for key, digest in clients.acknowledged.items():
        check(s3, key, digest)
    assert admin(cluster, "map", "show")["epoch"] == 1
    eventually(lambda: metric(cluster, "ostraka_repairs_pending") == 0, 60)


@pytest.mark.faults
def test_hung_node_causes_no_client_errors(cluster: LocalCluster, s3: Any) -> None:
    node = cluster.members["node3"]
    with Clients(s3, "stopped") as clients:
        clients.await_progress()
        node.signal(signal.SIGSTOP)
        time.sleep(4)
        clients.await_progress()
        node.signal(signal.SIGCONT)
        clients.await_progress()
    check_health(cluster)
    assert clients.errors == []
    for key, digest in clients.acknowledged.items():
        check(s3, key, digest)


@pytest.mark.faults
def test_etcd_outage_returns_503_and_evicts_no_node(
    cluster: LocalCluster, s3: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    body = b"before"
    s3.put_object(Bucket=BUCKET, Key="etcd/before", Body=body)
    cluster.members["etcd1"].kill()
    where = {"Bucket": BUCKET, "Key": "etcd/before"}
    with ThreadPoolExecutor() as pool:  # each waits for its own deadline
        put = pool.submit(error_of, s3.put_object, Body=body, **where)
        got = pool.submit(error_of, s3.get_object, **where)
        assert (put.result()[1], got.result()[1]) == (503, 503)
    eventually(lambda: fetch(f"{cluster.admin_urls[0]}/health/ready")[0] == 503, 30)
    assert fetch(f"{cluster.admin_urls[0]}/health/live")[0] == 200
    at_the_port = ("--url", cluster.admin_urls[0], "--dir", str(cluster.directory))
    with pytest.raises(ClusterFailed, match="ServiceUnavailable: etcd does not respond"):
        admin(cluster, "account", "list", *at_the_port)
    monkeypatch.setattr(clients_module, "COMMAND_TIMEOUT_SECONDS", 2.0)
    with pytest.raises(ClusterFailed, match="etcd does not respond at http"):
        admin(cluster, "drive", "list")
    cluster.members["etcd1"].start()
    eventually(lambda: fetch(f"{cluster.admin_urls[0]}/health/ready")[0] == 200, 30)

    def writes() -> bool:
        with contextlib.suppress(ClientError):
            s3.put_object(Bucket=BUCKET, Key="etcd/after", Body=body)
            return True
        return False

    eventually(writes, 30)
    check_health(cluster)
    assert s3.get_object(Bucket=BUCKET, Key="etcd/before")["Body"].read() == body
    eventually(lambda: [n["state"] for n in admin(cluster, "node", "list")] == ["live"] * 4, 30)
    assert admin(cluster, "map", "show")["epoch"] == 1


def test_gateway_is_stateless_and_drains_on_sigterm(cluster: LocalCluster, s3: Any) -> None:
    s3.put_object(Bucket=BUCKET, Key="gateway/kept", Body=b"kept")
    gateway = cluster.members["gateway1"]
    gateway.kill()
    gateway.start()
    gateway.await_output("ready http")
    assert s3.get_object(Bucket=BUCKET, Key="gateway/kept")["Body"].read() == b"kept"
    size = 24 << 20
    done: list[int] = []

    under_way = threading.Event()

    def slowly() -> Iterator[bytes]:
        for number in range(24):
            if number == 12:  # more than the socket buffers can hold
                under_way.set()
            time.sleep(0.1)
            yield bytes(1 << 20)

    def put() -> None:
        response = urllib.request.urlopen(
            urllib.request.Request(
                s3.generate_presigned_url(
                    "put_object", Params={"Bucket": BUCKET, "Key": "gateway/slow"}
                ),
                data=slowly(),
                method="PUT",
                headers={"content-length": str(size), "content-type": ""},
            ),
            timeout=60,
        )
        with response:
            done.append(response.status)

    writer = threading.Thread(target=put)
    writer.start()
    assert under_way.wait(60)
    gateway.stop()  # SIGTERM lets requests in progress finish
    writer.join()
    assert done == [200]
    gateway.start()
    gateway.await_output("ready http")
    assert s3.head_object(Bucket=BUCKET, Key="gateway/slow")["ContentLength"] == size


def test_node_with_wrong_key_or_drives_exits_with_a_one_line_error(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    def refused(*options: str, key: Path) -> str:
        where = ("--listen", "127.0.0.1:0", "--etcd", cluster.etcd_urls[0])
        argv = ["node", *where, "--cluster-key-file", str(key), *options]
        result = warm_start.run(argv, CLEAN_ENVIRONMENT, 30)
        assert result.returncode in (1, 2), result.stdout + result.stderr
        return result.stderr.splitlines()[-1]

    other_key = tmp_path / "other.key"
    other_key.write_bytes(bytes(32))
    other_key.chmod(0o600)
    (tmp_path / "drive").mkdir()
    drive = ("--drive", str(tmp_path / "drive"))
    assert "does not match this cluster" in refused(*drive, key=other_key)
    other_key.chmod(0o644)
    assert "is accessible to other users" in refused(*drive, key=other_key)
    assert "none of the --drive directories" in refused(
        "--drive", str(tmp_path / "nothing"), key=cluster.key_file
    )
    identity = next((cluster.directory / "node1").glob("*/ostraka.drive")).read_text()
    foreign = replace(decode_identity(identity.encode(), "node1"), cluster_id=bytes(16))
    (tmp_path / "drive" / "ostraka.drive").write_bytes(foreign.encode())
    assert "belongs to another cluster" in refused(*drive, key=cluster.key_file)
    with contextlib.suppress(FileExistsError):
        (tmp_path / "copy").mkdir()
    (tmp_path / "copy" / "ostraka.drive").write_text(identity)
    (tmp_path / "drive" / "ostraka.drive").write_text(identity)
    assert "have the same drive ID" in refused(
        *drive, "--drive", str(tmp_path / "copy"), key=cluster.key_file
    )


def test_a_storage_class_and_a_bucket_have_schemes_of_their_own(
    cluster: LocalCluster, s3: Any
) -> None:
    root = ("--url", cluster.admin_urls[0], "--dir", str(cluster.directory))
    body = random.Random(2).randbytes(300_000)

    def stored_under(key: str, scheme: str, **options: str) -> bool:
        try:
            s3.put_object(Bucket=BUCKET, Key=key, Body=body, **options)
        except ClientError:
            return False  # the gateway has not seen the change yet
        return locate(key) == (scheme, int(scheme[-1]), {"whole"})

    def locate(key: str) -> tuple[str, int, set[str]]:
        (place,) = admin(cluster, "object", "locate", BUCKET, key)
        healths = {shard["health"] for shard in place["shards"]}
        return place["scheme"], place["tolerance"], healths

    result = admin(cluster, "scheme", "class", "set", "COLD", "2+1", *root)
    assert result["classes"] == {"COLD": "2+1"}
    assert admin(cluster, "map", "show")["classes"] == {"COLD": "2+1"}
    eventually(lambda: stored_under("cold", "2+1", StorageClass="COLD"), 30)
    assert admin(cluster, "bucket", "scheme", BUCKET, "3+2", *root)["scheme"] == "3+2"
    eventually(lambda: stored_under("wide", "3+2"), 30)
    s3.copy_object(Bucket=BUCKET, Key="copy", CopySource=f"{BUCKET}/cold", StorageClass="COLD")
    assert locate("copy") == ("2+1", 1, {"whole"})
    listed = s3.list_objects_v2(Bucket=BUCKET, Prefix="c")["Contents"]
    assert {(item["Key"], item["StorageClass"]) for item in listed} >= {
        ("cold", "COLD"),
        ("copy", "COLD"),
    }
    with pytest.raises(ClusterFailed, match="needs 40 drives"):
        admin(cluster, "scheme", "class", "set", "COLD", "32+8", *root)


def test_objects_unreadable_due_to_offline_nodes_are_listed_with_drives(
    cluster: LocalCluster, s3: Any
) -> None:
    root = ("--url", cluster.admin_urls[0], "--dir", str(cluster.directory))
    bucket = "away"  # a new bucket, so that it has the default scheme
    s3.create_bucket(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="kept/1", Body=bytes(300_000))
    nodes = [cluster.members[f"node{number}"] for number in (1, 2, 3)]
    for node in nodes:  # two nodes might hold only two of the shards
        node.stop()
    hosts = {d.drive.hex(): d.host for d in read_cluster_state(cluster)[1] if d.host != "host4"}

    def listed() -> Any:
        return admin(cluster, "object", "lost", bucket, "--prefix", "kept/", *root)

    eventually(lambda: listed()["lost"] == 1, 30)
    assert not check_health(cluster).reads_work
    result = listed()
    (lost,) = result["objects"]
    assert (result["examined"], lost["key"], lost["shards_needed"]) == (1, "kept/1", 4)
    assert {drive["id"]: drive["host"] for drive in lost["drives"]}.items() <= hosts.items()
    assert len(lost["drives"]) == 6 - lost["shards_left"]
    for node in nodes:
        node.start()
    eventually(lambda: listed()["lost"] == 0, 30)


def requests_on(page: str) -> int:
    """Return the number of time slots with requests in the page's first graph.

    The page has no graphs until a gateway has recorded its counts for the first time.
    """
    graph = re.search(r'data-values="([^"]*)"', page)
    return sum(value != "0/s" for value in graph[1].split("|")) if graph else 0


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_root_drains_and_replaces_drives_in_the_console(cluster: LocalCluster, s3: Any) -> None:
    """This test must run last, because it changes the cluster map."""
    place = StoreEndpoints(cluster.endpoints[0], cluster.admin_urls[0], "us-east-1")
    form = dict(zip(("access_key", "secret_key"), cluster.credentials, strict=True))

    def drive(path: str) -> DriveView:
        return next(drive for drive in read_cluster_state(cluster)[1] if drive.path.endswith(path))

    with (
        console_at(place) as address,
        httpx.Client(base_url=address, follow_redirects=True, trust_env=False) as browser,
    ):
        assert browser.post("/login", data=form).status_code == 200
        # Other tests stop nodes. Wait until the shards that those nodes missed are rebuilt.
        eventually(lambda: "All is well: 8 drives" in browser.get("/drives").text, 60)
        s3.put_object(Bucket=BUCKET, Key="console/kept", Body=bytes(500_000))
        # Gateways record their request counts every 30 seconds.
        eventually(lambda: requests_on(browser.get("/store?span=day").text) > 0, 60)
        leaving = drive("node1/drive1")
        change = {"change": "drain", "drive": leaving.drive.hex()}
        plan = browser.get("/drives/plan", params=change).text
        assert "Drain host1 " in plan
        assert re.search(r"1[0-9]\.[0-9]% of all shards: about", plan)
        assert drive("node1/drive1").state == "up", "a plan changes nothing"
        assert "Draining started." in browser.post("/drives/change", data=change).text
        # Garbage that was collected while other tests had stopped this node waits for a sweep.
        eventually(lambda: drive("node1/drive1").shards == 0, 600)
        change["change"] = "remove"
        eventually(lambda: browser.post("/drives/change", data=change).status_code == 200, 60)
        assert drive("node1/drive1").state == "new"

        dead = drive("node2/drive1")
        # rename atomically, because the node still writes there
        Path(dead.path).rename(f"{dead.path}.dead")
        Path(dead.path).mkdir()
        eventually(lambda: drive("node2/drive1").condition in ("missing", "failed"), 30)
        change = {"change": "adopt", "drive": dead.drive.hex()}
        assert "Nothing is mounted" in browser.post("/drives/change", data=change).text
        taken = browser.post("/drives/change", data={**change, "no_mount": "on"})
        assert "Drive replaced." in taken.text
        eventually(lambda: drive("node2/drive1").condition == "up", 60)
        assert drive("node2/drive1").drive != dead.drive
    assert len(s3.get_object(Bucket=BUCKET, Key="console/kept")["Body"].read()) == 500_000
