"""Real faults turn the Health dashboard's first screen from green to amber or red.

`make faults` scrapes every few seconds. `make soak` scrapes as often as the manual and the chart do, and
also runs `ostraka up`. With `-s`, the tests print how long each fault took to show.
"""

import contextlib
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from tests.monitoring.prometheus import Prometheus
from tests.monitoring.screen import AMBER, GREEN, RED, Grafana, Screen, running_grafana
from tests.support.local_cluster import LocalCluster
from tests.support.machines import PORT, Machine, killed_at_the_end, new_machines, start_cluster
from tests.support.signals import signal_group
from tests.support.small_cluster import small_cluster
from tests.support.small_disks import fill, run
from tests.support.store_process import StoreProcess, served_until_killed

pytestmark = pytest.mark.timeout(1500)

DISK_BYTES = 3 << 29
RECOMMENDED_INTERVAL_SECONDS = 30
SHOWN_WITHIN_SECONDS = 90
"""The promised two minutes, less the 30 seconds until Grafana refreshes the dashboard."""
DEGRADED, DEAD = ("Degraded", AMBER), ("Not responding", RED)


@dataclass
class Monitor:
    """Watches the first screen of one store."""

    grafana: Grafana
    prometheus: Prometheus

    def wait_for(self, condition: Callable[[Screen], bool], seconds: float) -> Screen:
        end = time.monotonic() + seconds
        while not condition(screen := self.grafana.first_screen(self.prometheus.url)):
            assert time.monotonic() < end, screen
            time.sleep(0.5)
        return screen

    def wait_until_healthy(self) -> Screen:
        self.prometheus.wait_until(f"sum(up) == {len(self.prometheus.targets)}", 240)
        return self.wait_for(lambda s: s.is_green and s.only("State") == ("OK", GREEN), 240)

    @contextlib.contextmanager
    def expecting(self, fault: str, state: tuple[str, str], name: str) -> Iterator[None]:
        """Wait for a green screen, let the block cause a fault, and wait until the screen shows it.

        `name` is the problem, failure domain or target that must then be amber or red.
        """
        self.wait_until_healthy()
        began = time.monotonic()
        yield
        self.wait_for(lambda screen: bool(screen.colors & {AMBER, RED}), SHOWN_WITHIN_SECONDS)
        noticed = time.monotonic() - began

        def is_named(screen: Screen) -> bool:
            warned = {v.name for values in screen.values() for v in values if v.color != GREEN}
            return screen.only("State") == state and f"ostraka: {name}" in warned

        self.wait_for(is_named, SHOWN_WITHIN_SECONDS - noticed)
        print(f"{fault}: warns after {noticed:.0f} s, named after {time.monotonic() - began:.0f} s")


@pytest.fixture(scope="module")
def grafana() -> Iterator[Grafana]:
    with running_grafana() as running:
        yield running


@pytest.fixture(
    params=[
        pytest.param(2, marks=pytest.mark.faults),
        pytest.param(RECOMMENDED_INTERVAL_SECONDS, marks=pytest.mark.soak),
    ],
)
def interval(request: pytest.FixtureRequest) -> int:
    return int(request.param)


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """Mount a filesystem, so that the colors do not depend on how full this machine's disk is."""
    folder = tmp_path / "disk"
    folder.mkdir()
    if not run("mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", str(folder)):
        pytest.skip("a filesystem cannot be mounted here")
    try:
        yield folder
    finally:
        run("umount", "-l", str(folder))


@contextlib.contextmanager
def monitoring(grafana: Grafana, folder: Path, urls: list[str], interval: int) -> Iterator[Monitor]:
    targets = [url.removeprefix("http://") for url in urls]
    prometheus = Prometheus(folder, targets, interval_seconds=interval)
    try:
        yield Monitor(grafana, prometheus.start())
    finally:
        prometheus.stop()


def test_faults_of_one_machine(grafana: Grafana, interval: int, disk: Path, tmp_path: Path) -> None:
    drives = [disk / f"d{number}" for number in range(6)]
    for drive in drives:
        drive.mkdir()
    options = ("--workers", "1", *(f"--drive={drive}" for drive in drives))
    with (
        served_until_killed(tmp_path / "store", options) as store,
        monitoring(grafana, tmp_path, [store.admin_url], interval) as monitor,
    ):
        # The six directories share one disk, of which the scheme 4+2 leaves two thirds.
        assert store.metrics()["ostraka_usable_capacity_bytes"] == DISK_BYTES * 2 // 3
        s3 = store.client()
        s3.create_bucket(Bucket="bucket")
        s3.put_object(Bucket="bucket", Key="key", Body=bytes(1_000_000))
        break_drives(monitor, drives)
        stop_store(monitor, store)
        monitor.wait_until_healthy()
        take_away(drives[:3])

        def shows_errors(screen: Screen) -> bool:
            with pytest.raises(ClientError):
                s3.get_object(Bucket="bucket", Key="key")
            return screen.only("Server errors")[1] == RED

        monitor.wait_for(lambda screen: screen.only("State") == ("Unavailable", RED), 120)
        monitor.wait_for(shows_errors, SHOWN_WITHIN_SECONDS)
        store.kill()
        monitor.wait_for(lambda screen: screen.colors == {RED}, SHOWN_WITHIN_SECONDS)


def take_away(drives: list[Path]) -> None:
    for drive in drives:
        drive.rename(drive.with_suffix(".away"))


def bring_back(drives: list[Path]) -> None:
    for drive in drives:
        drive.with_suffix(".away").rename(drive)


def break_drives(monitor: Monitor, drives: list[Path]) -> None:
    with monitor.expecting("one drive lost", DEGRADED, "drives"):
        take_away(drives[:1])
    bring_back(drives[:1])
    with monitor.expecting("three drives lost", ("Unavailable", RED), "too_many_drives_offline"):
        take_away(drives[:3])
    bring_back(drives[:3])
    disk = drives[0].parent
    with monitor.expecting("disk full", ("Read-only", RED), "out_of_space"):
        # Filling all of it would take a busy machine more than a minute.
        resize(disk, shutil.disk_usage(disk).used + (16 << 20))
        filler = fill(disk)
    filler.unlink()
    resize(disk, DISK_BYTES)


def resize(disk: Path, size_bytes: int) -> None:
    assert run("mount", "-o", f"remount,size={size_bytes}", str(disk))


def stop_store(monitor: Monitor, store: StoreProcess) -> None:
    assert store.process is not None
    with monitor.expecting("store frozen", DEAD, "not_responding"):
        signal_group(store.process.pid, signal.SIGSTOP)
    signal_group(store.process.pid, signal.SIGCONT)
    with monitor.expecting("store killed", DEAD, "not_responding"):
        store.kill()
    monitor.wait_for(lambda screen: screen.colors == {RED}, SHOWN_WITHIN_SECONDS)
    store.start()
    with monitor.expecting("target gone from discovery", DEAD, "not_responding"):
        monitor.prometheus.discover([])
    monitor.wait_for(lambda screen: screen.colors == {RED}, SHOWN_WITHIN_SECONDS)
    monitor.prometheus.discover(monitor.prometheus.targets)


def test_faults_of_a_cluster(grafana: Grafana, interval: int, disk: Path, tmp_path: Path) -> None:
    with small_cluster(disk / "cluster", etcd_members=3, gateways=2) as cluster:
        urls = [*cluster.admin_urls, cluster.keeper_url, *cluster.node_urls, *cluster.etcd_urls]
        # A scrape times out after one interval, and a gateway first waits for what has failed.
        with monitoring(grafana, tmp_path, urls, max(interval, 4)) as monitor:
            assert monitor.wait_until_healthy().shown("Failures tolerated") == {
                "drives": ("2", GREEN),
                "machines": ("1", GREEN),
                "etcd_members": ("1", GREEN),
            }
            kill_members(monitor, cluster)
            if interval == RECOMMENDED_INTERVAL_SECONDS:  # this scrape takes more than four seconds
                cluster.members["node3"].start()
                with monitor.expecting(
                    "etcd's quorum lost", ("Unavailable", RED), "etcd_no_quorum"
                ):
                    cluster.members["etcd1"].kill()
                    cluster.members["etcd2"].kill()


def kill_members(monitor: Monitor, cluster: LocalCluster) -> None:
    gateway, etcd, node = (cluster.members[name] for name in ("gateway2", "etcd3", "node3"))
    target = cluster.admin_urls[1].removeprefix("http://")
    with monitor.expecting("one gateway killed", ("OK", GREEN), target):
        gateway.kill()
    gateway.start()
    with monitor.expecting("etcd member killed", DEGRADED, "etcd_member_down"):
        etcd.kill()
    etcd.start()
    with monitor.expecting("node killed", DEGRADED, "node_offline"):
        node.kill()


@pytest.mark.soak
def test_up_on_one_machine_is_green(grafana: Grafana, disk: Path, tmp_path: Path) -> None:
    """Its only etcd member must not fail, which is no reason for a warning."""
    machines = new_machines(disk, 1)
    with killed_at_the_end(machines):
        start_cluster(machines, "--machines", "1", "--scheme", "1+1")
        with monitoring(grafana, tmp_path, targets_of(machines), 4) as monitor:
            tolerated = monitor.wait_until_healthy().shown("Failures tolerated")
            assert tolerated == {"drives": ("1", GREEN), "etcd_members": ("0", GREEN)}


def targets_of(machines: list[Machine]) -> list[str]:
    ports = (PORT + 1, PORT + 12, PORT + 13, PORT + 16)  # the manual's 9001, 9102, 9103 and 9106
    return [f"{machine.address}:{port}" for machine in machines for port in ports]


@pytest.mark.soak
def test_a_machine_of_up_loses_power(grafana: Grafana, disk: Path, tmp_path: Path) -> None:
    with killed_at_the_end(new_machines(disk, 3)) as machines:
        start_cluster(machines, "--scheme", "4+2")
        urls = targets_of(machines)
        with monitoring(grafana, tmp_path, urls, RECOMMENDED_INTERVAL_SECONDS) as monitor:
            with monitor.expecting("machine killed", DEGRADED, "node_offline"):
                machines[2].kill()
            machines[2].up()
            monitor.wait_until_healthy()
