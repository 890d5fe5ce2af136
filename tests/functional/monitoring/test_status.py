"""Each test causes a fault in a real store and checks that status agrees with how requests
behave.
"""

import asyncio
import json
import os
import re
import shlex
import shutil
import signal
import sys
import time
import urllib.error
import urllib.request
from typing import Any

import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from ops.dashboards.pages import ALERTS
from ops.keeper.repair.drive_last_seen import read_last_seen
from tests.functional.conftest import error_of
from tests.functional.drive_checks import await_drive_state, paused
from tests.monitoring.prometheus import Prometheus, binary
from tests.support import warm_start
from tests.support.aws_session import SESSION
from tests.support.local_cluster import OSTRAKA, LocalCluster
from tests.support.mounted_stores import new_store
from tests.support.small_disks import fill, run
from tests.support.store_metadata import metadata_of
from tests.support.store_process import CLEAN_ENVIRONMENT, StoreProcess, served
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]
soak = pytest.mark.soak

BODY = os.urandom(64 << 10)
NO_FSYNC = ("--unsafe-no-fsync",)


def fails(request, **arguments):
    try:
        response = request(Bucket="bucket", **arguments)
        if "Body" in response:
            response["Body"].read()
    except ClientError:
        return True
    return False


def put_objects(s3, count):
    for number in range(count):
        s3.put_object(Bucket="bucket", Key=str(number), Body=BODY)


def get(url):
    try:
        with urllib.request.urlopen(url, timeout=30) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def wait_for(read, *words, seconds=60):
    """Return the first text that contains all the words."""
    texts = [""]

    def is_there():
        texts.append(read())
        return all(word in re.sub(" +", " ", texts[-1]) for word in words)

    try:
        eventually(is_there, seconds)
    except AssertionError:
        pytest.fail(f"no {words} in:\n{texts[-1]}", pytrace=False)
    return texts[-1]


def printed_command(status, beginning):
    (line,) = [line for line in status.splitlines() if line.startswith(f"    {beginning}")]
    return shlex.split(line, comments=True)


@pytest.fixture
def serve(tmp_path):
    stores = []

    def start(directory, drives):
        for drive in drives:
            drive.mkdir(exist_ok=True)
        options = [word for drive in drives for word in ("--drive", str(drive))]
        store = StoreProcess(directory, ("--workers", "1", *options))
        stores.append(store)
        store.start().client().create_bucket(Bucket="bucket")
        return store

    yield start
    for store in stores:
        store.kill()


@pytest.fixture
def tmpfs(tmp_path):
    path = tmp_path / "mount"
    path.mkdir()
    if not run("mount", "-t", "tmpfs", "-o", "size=256m", "tmpfs", str(path)):
        pytest.skip("a filesystem cannot be mounted here")
    yield path
    run("umount", "-l", str(path))


def status_of(store):
    return lambda: store.run_admin("status").output


@pytest.mark.faults
def test_a_full_metadata_disk_is_reported(tmpfs, serve, tmp_path):
    store = serve(tmpfs / "data", [tmp_path / f"d{number}" for number in range(3)])
    s3 = store.client()
    put_objects(s3, 2)
    wait_for(status_of(store), "All is well")
    with paused(store, "storage"):  # otherwise the filler could take the released reserve too
        filler = fill(tmpfs)
    eventually(lambda: fails(s3.put_object, Key=os.urandom(400).hex(), Body=b"x"), 60)
    assert store.admin("status")["state"] == "read-only"
    assert error_of(s3.put_object, Bucket="bucket", Key="new", Body=BODY)[1] == 503
    assert s3.get_object(Bucket="bucket", Key="0")["Body"].read() == BODY
    s3.delete_object(Bucket="bucket", Key="1")
    assert error_of(s3.get_object, Bucket="bucket", Key="1") == ("NoSuchKey", 404)
    wait_for(status_of(store), "Writes fail", f"The disk of {store.directory}")
    doctor = store.run_admin("doctor").output
    assert "etcd is full" not in doctor
    assert "which holds the metadata, is full" in doctor
    assert get(f"{store.admin_url}/health/ready")[0] == 200
    assert get(f"{store.admin_url}/health/cluster")[0] == 503
    assert store.metrics()['ostraka_health_state{state="read-only"}'] == 1
    filler.unlink()
    wait_for(status_of(store), "All is well")
    assert get(f"{store.admin_url}/health/cluster")[0] == 200


@soak
def test_objects_that_lost_their_shards_are_reported_while_all_drives_are_online(serve, tmp_path):
    drives = [tmp_path / f"d{number}" for number in range(6)]
    store = serve(tmp_path / "data", drives)
    store.client().put_object(Bucket="bucket", Key="large", Body=os.urandom(4 << 20))
    assert store.stop() == 0
    for drive in drives[:3]:
        (shard,) = [p for p in drive.rglob("*") if 1 << 20 <= p.stat().st_size < 1.1 * (1 << 20)]
        shard.unlink()
    store.start()

    def status_after_a_read():
        """Failures count only after the store has first sampled its counters, soon after a start."""
        assert fails(store.client().get_object, Key="large")
        return status_of(store)()

    wait_for(status_after_a_read, "Some objects cannot be read", "state unavailable", seconds=20)
    # Later the scrub finds the loss, and the keeper knows of it without a failed read.
    status = wait_for(status_of(store), "too few shards", seconds=180)
    listed = warm_start.run(printed_command(status, "ostraka")[1:], CLEAN_ENVIRONMENT, 60)
    assert "large" in listed.stdout


@soak
def test_a_rebuilt_drive_is_removed_as_status_recommends(serve, tmp_path):
    drives = [tmp_path / f"d{number}" for number in range(7)]
    store = serve(tmp_path / "data", drives)
    put_objects(store.client(), 20)
    shutil.rmtree(drives[6])
    status = wait_for(status_of(store), "missing", "or replace it", "drive out")
    marked = warm_start.run(printed_command(status, "ostraka")[1:], CLEAN_ENVIRONMENT, 60)
    assert marked.returncode == 0, marked.stderr
    status = wait_for(
        status_of(store), "state ok", "2 more drives can fail", "recovery Complete", "drive remove"
    )
    removed = warm_start.run(printed_command(status, "ostraka")[1:], CLEAN_ENVIRONMENT, 60)
    assert removed.returncode == 0, removed.stderr
    assert " remove" not in wait_for(status_of(store), "All is well: 6 drives")


def test_a_new_drive_that_is_emptied_is_not_taken_for_a_failed_mount(tmp_path):
    """Status has shown the drive online, but the keeper's periodic poll has not seen it yet."""
    store, _ = new_store(tmp_path, 3)
    store.constants = {"ops.keeper.jobs.SIGHTING_SECONDS": 3600.0}
    added = tmp_path / "added"
    added.mkdir()

    async def is_first_poll_saved():
        async with metadata_of(store) as metastore:
            return bool(await read_last_seen(metastore))

    try:
        store.start()
        eventually(lambda: asyncio.run(is_first_poll_saved()), 60)
        store.admin("drive", "add", str(added))
        await_drive_state(store, added, "up")
        wait_for(status_of(store), "4 drives")
        added.rename(tmp_path / "dead")
        added.mkdir()
        wait_for(status_of(store), f"drive adopt {added} --no-mount", seconds=30)
    finally:
        store.kill()


@soak
def test_a_plain_directory_is_adopted_as_printed_but_not_a_failed_mount(tmpfs, serve, tmp_path):
    plain = tmp_path / "d0"
    store = serve(tmp_path / "data", [plain, *(tmp_path / f"d{n}" for n in range(1, 5)), tmpfs])
    wait_for(status_of(store), "All is well")
    assert store.stop() == 0
    shutil.rmtree(plain)
    plain.mkdir()
    assert run("umount", str(tmpfs))
    store.start()
    status = wait_for(status_of(store), "drive adopt")
    adopted = warm_start.run(
        printed_command(status, "ostraka admin drive adopt")[1:], CLEAN_ENVIRONMENT, 90
    )
    assert adopted.returncode == 0, adopted.stderr
    assert "adopt " not in wait_for(status_of(store), f"Nothing is mounted at {tmpfs}").replace(
        "adopt it", ""
    )


class Cluster(LocalCluster):
    def client(self):
        access_key, secret_key = self.credentials
        return SESSION.client(
            "s3",
            endpoint_url=self.endpoints[0],
            aws_access_key_id=access_key,
            aws_secret_access_key=secret_key,
            region_name="us-east-1",
            config=Config(retries={"total_max_attempts": 1}),
        )

    def local(self, *words):
        """Run a command as on a machine of the cluster, where it needs no gateway."""
        return warm_start.run(["admin", *words], self._environment_of("admin"), 120)

    def status(self):
        return self.local("status").stdout

    def through_gateway(self, command):
        environment = CLEAN_ENVIRONMENT | self._root()
        return warm_start.run(
            ["admin", command, "--url", self.admin_urls[0]], environment, 120
        ).stdout

    def restart_with(self, name, code):
        """Restart a process with Python code that runs before it."""
        member = self.members[name]
        member.stop()
        program = f"{code}\nfrom ops.cli.main import main; main()"
        member.command = (sys.executable, "-c", program, *member.command[len(OSTRAKA) :])
        member.start()


@pytest.fixture
def cluster(tmp_path):
    running = []

    def start(**options):
        usual: dict[str, Any] = {
            "etcd_members": 1,
            "nodes": 3,
            "drives_per_node": 2,
            "etcd_options": NO_FSYNC,
        }
        made = Cluster(tmp_path, gateways=1, scheme="4+2", **(usual | options))
        running.append(made)
        made.start()
        made.client().create_bucket(Bucket="bucket")
        wait_for(made.status, "All is well")
        return made

    yield start
    for made in running:
        made.stop()


@soak
def test_a_full_etcd_is_reported_and_gateways_stay_ready(cluster):
    running = cluster(etcd_options=(*NO_FSYNC, "--quota-backend-bytes", str(1 << 20)))
    s3, metadata = running.client(), {"padding": "x" * 900}
    put_objects(s3, 1)
    assert any(fails(s3.put_object, Key=f"{n:0900}", Metadata=metadata) for n in range(5000))
    for read in (running.status, lambda: running.through_gateway("status")):
        wait_for(read, "Writes fail. Reads work.", "etcd is full", seconds=20)
    assert not fails(s3.get_object, Key="0")
    assert get(f"{running.admin_urls[0]}/health/ready")[0] == 200
    code, body = get(f"{running.admin_urls[0]}/health/cluster")
    assert (code, json.loads(body)["problems"][0]) == (503, "etcd_full")


@soak
def test_a_dead_etcd_member_is_reported(cluster):
    running = cluster(etcd_members=3)
    running.members["etcd2"].kill()
    wait_for(running.status, "etcd2 is down", "do not restart", "state degraded", seconds=30)
    running.members["etcd2"].start()
    wait_for(running.status, "All is well")


@soak
def test_a_lost_quorum_is_explained(cluster):
    running = cluster(etcd_members=3)
    for name in ("etcd2", "etcd3"):
        running.members[name].kill()
    for command in ("status", "doctor"):
        result = running.local(command)
        assert (result.returncode, result.stderr) == (1, "")
        assert "etcd has no quorum" in result.stdout
        assert "Down or cut off: etcd2, etcd3." in result.stdout
    assert get(f"{running.admin_urls[0]}/health/cluster")[0] == 503
    lost = 'ostraka_health_problems{problem="etcd_no_quorum",severity="critical"} 1'
    began = time.monotonic()
    assert lost in get(f"{running.admin_urls[0]}/metrics")[1]
    assert time.monotonic() - began < 10, "Prometheus's default scrape timeout"


@soak
def test_a_cluster_that_lost_three_of_twelve_drives_is_unavailable(cluster):
    running = cluster(nodes=1, drives_per_node=12)
    s3 = running.client()
    put_objects(s3, 150)
    for number in (1, 2, 3):
        drive = running.directory / "node1" / f"drive{number}"
        drive.rename(f"{drive}.away")
    wait_for(running.status, "3 of 12 drives are offline", "state unavailable", seconds=30)
    assert any(fails(s3.get_object, Key=str(number)) for number in range(150))


@soak
def test_a_silent_node_is_not_critical_and_is_not_given_up(cluster):
    running = cluster()
    put_objects(running.client(), 10)
    running.members["node3"].signal(signal.SIGSTOP)
    status = wait_for(running.status, "is offline", "network", "add another machine", seconds=40)
    # The advice for a permanent loss mentions the command, but only after a machine is added.
    assert not re.search(r"^ +ostraka admin drive out", status, re.MULTILINE)
    assert "critical" not in status
    running.members["node3"].signal(signal.SIGCONT)
    wait_for(running.status, "All is well", "One whole machine can fail")


@soak
@pytest.mark.timeout(600)
def test_restarting_one_machine_of_three_pages_nobody(cluster, tmp_path):
    """A real Prometheus evaluates the rules with their real waiting times."""
    binary("prometheus")
    running = cluster(etcd_members=3)
    s3 = running.client()
    put_objects(s3, 20)
    urls = [*running.admin_urls, running.keeper_url, *running.node_urls, *running.etcd_urls]
    (tmp_path / "monitor").mkdir()
    server = Prometheus(tmp_path / "monitor", [url.removeprefix("http://") for url in urls], ALERTS)
    server.interval_seconds = 10.0  # also the scrape timeout
    try:
        server.start()
        server.wait_until("min(ostraka_remaining_tolerance) == 2", seconds=60)
        for name in ("node3", "etcd3"):
            running.members[name].stop()
        server.wait_for("OstrakaNodeDead", fires=True, seconds=240)
        put_objects(s3, 10)
        for name in ("etcd3", "node3"):
            running.members[name].start()
        wait_for(running.status, "All is well", seconds=120)
        assert (
            server.query('max_over_time(ALERTS{severity="critical",alertstate="firing"}[1h])') == []
        )
    finally:
        server.stop()


@soak
def test_last_seen_is_right_when_the_leading_keeper_stops_with_the_node(cluster):
    running = cluster()
    first = running.members["keeper"]
    running.members["first keeper"] = first
    running._start_keeper()
    began = time.time()
    eventually(lambda: time.time() > began + 25, 30)  # the record in etcd grows old
    stopped = time.time()
    first.kill()
    running.members["node3"].kill()

    def last_seen():
        drives = json.loads(running.local("status", "--json").stdout)["drives"]
        return [drive["last_seen_seconds"] for drive in drives if drive["last_seen_seconds"]]

    eventually(lambda: bool(last_seen()), 60)
    assert min(last_seen()) > stopped - 15


@soak
def test_a_gateway_with_a_wrong_clock_is_not_ready_and_a_wrong_node_is_named(cluster):
    running = cluster()
    two_hours_ahead = "import time; now = time.time_ns; time.time_ns = lambda: now() + 7200 * 10**9"
    running.restart_with("node2", two_hours_ahead)
    wait_for(running.status, "The clock of host2 differs", "by 2 h", "state degraded", seconds=30)
    assert get(f"{running.admin_urls[0]}/health/ready")[0] == 200
    running.restart_with("gateway1", two_hours_ahead)
    running.members["gateway1"].await_output("ready ")
    wait_for(lambda: str(get(f"{running.admin_urls[0]}/health/ready")), "503", "clock")
    assert fails(running.client().put_object, Key="k")


@soak
def test_doctor_notices_a_gateway_of_an_earlier_release(cluster):
    running = cluster()
    assert "versions: fine" in running.through_gateway("doctor")
    # Earlier releases introduce themselves to nodes without a build.
    running.restart_with(
        "gateway1", "import ops.store.clients as c; c.process_name_for_nodes = str"
    )
    wait_for(
        lambda: running.through_gateway("doctor"), "an earlier release (gateway at", seconds=30
    )


def test_a_copy_of_dir_is_not_the_store_and_a_lost_key_file_is_reported(tmp_path):
    with served(tmp_path / "store") as store:
        copy = tmp_path / "copy"
        shutil.copytree(
            store.directory,
            copy,
            ignore=shutil.ignore_patterns("drive*", "metadata", "*.sock", "*.door", "*-unshown"),
        )
        result = store.run_admin_offline(
            "settings", "set", "--bucket-metrics=7", "--dir", str(copy)
        )
        assert "is a copy" in result.stderr
        assert store.admin("settings", "show")["bucket_metrics"] == 0

        def has_lost_key():
            problems = store.admin("status")["health"]["problems"]
            return "key_file_lost" in [problem["code"] for problem in problems]

        (store.directory / "cluster.key").unlink()
        eventually(has_lost_key, 10)
        shutil.copy(copy / "cluster.key", store.directory)
        eventually(lambda: not has_lost_key(), 10)
