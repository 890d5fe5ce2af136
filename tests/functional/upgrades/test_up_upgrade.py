"""Machines of `ostraka up` are upgraded from 0.2.0, one at a time and under load."""

import os
import re
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import pytest

from ops.processes.forks import STOP
from tests.functional.postgres.test_postgres_cluster import writer_pid
from tests.functional.steady_load import BUCKET, SIZES, under_load
from tests.functional.up_cluster import Objects, print_logs
from tests.functional.upgrades.load_history import LoadHistory
from tests.support.compiled_sources import PACKAGES
from tests.support.compressible_data import compressible_bytes
from tests.support.local_cluster import runs_another_checkout
from tests.support.machines import (
    PORT,
    START_SECONDS,
    Machine,
    killed_at_the_end,
    new_machines,
    start_cluster,
)
from tests.support.postgres_process import PostgresCluster, require_postgres
from tests.support.releases import RELEASE_0_2, extract_release
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(900)
WRITER_MOVES_MAX = 20


@contextmanager
def old_machines(folder: Path, *options: str) -> Iterator[list[Machine]]:
    """Run three machines of 0.2.0."""
    release = extract_release(RELEASE_0_2, folder / "release", *PACKAGES)
    with killed_at_the_end(new_machines(folder, 3)) as machines:
        for machine in machines:
            machine.environment = {"PYTHONPATH": str(release), "PYTHONDONTWRITEBYTECODE": ""}
            # 0.2.0 names keepers after the host, and confuses writers of the same name.
            script = f'hostname host-{machine.name} && exec "$@"'
            machine.launcher = ("unshare", "--uts", "sh", "-c", script, "sh")
        try:
            start_cluster(machines, *options)
            yield machines
        finally:
            print_logs(machines)


def leads_etcd(machine: Machine) -> bool:
    with urllib.request.urlopen(f"http://{machine.address}:{PORT + 16}/metrics") as metrics:
        return b"\netcd_server_is_leader 1" in metrics.read()


def etcd_leader_last(machines: list[Machine]) -> Iterator[Machine]:
    """Yield the machines in the manual's order, asking again before each one."""
    remaining = list(machines)
    while remaining:
        remaining.sort(key=leads_etcd)
        yield remaining.pop(0)


def find_latest_term(machines: Sequence[Machine]) -> tuple[str, Machine]:
    """Return when the active metadata writer began to serve, and its machine."""
    terms = [
        (began, machine)
        for machine in machines
        for began in re.findall(r"^(\S+ \S+) .* serving the records", machine.output, re.MULTILINE)
    ]
    return max(terms, key=lambda term: term[0])


def restart_writer(machines: Sequence[Machine]) -> None:
    term = find_latest_term(machines)
    os.kill(writer_pid(term[1]), STOP)
    eventually(lambda: find_latest_term(machines) != term, START_SECONDS, "no writer takes over")


def move_writer(machines: Sequence[Machine], *, to_old_release: bool) -> None:
    """Restart the active metadata writer until a machine of the wanted release has taken over."""
    for _ in range(WRITER_MOVES_MAX):
        if runs_another_checkout(find_latest_term(machines)[1].environment) == to_old_release:
            return
        restart_writer(machines)
    pytest.fail(f"the writer has not changed its release in {WRITER_MOVES_MAX} restarts")


def upgrade_under_load(
    machines: list[Machine], while_mixed: Callable[[LoadHistory], None] = lambda _: None
) -> None:
    """Upgrade every machine, and check the objects, their history and the newest format.

    `while_mixed` runs after each upgrade that leaves a machine of 0.2.0.
    """
    objects = Objects(machines[0])
    objects.await_ok(machines[0])
    history = LoadHistory(machines, objects.credentials)
    s3 = machines[0].client(objects.credentials)
    machines[0].admin("bucket", "history", "kept", "--keep", "1d")
    s3.put_object(Bucket="kept", Key="a", Body=b"good")
    machines[0].admin("bucket", "snapshot", "create", "kept", "good")
    s3.put_object(Bucket="kept", Key="a", Body=b"bad")
    rewind = ("bucket", "rewind", "kept", "--to", "good", "--key", "a")
    sizes = (*SIZES, 9_500_000)  # several steps to read, and several batches to write
    with under_load(objects.credentials, [machine.url for machine in machines], sizes) as writes:
        history.writes = writes
        history.take_snapshot(machines[0])
        for upgraded, machine in enumerate(etcd_leader_last(machines), 1):
            machine.stop()
            assert "Traceback" not in machine.output
            print_logs([machine])  # the next start overwrites the log
            machine.environment = {}
            # The first machine's new option must not confuse those of 0.2.0.
            options = ("--plain-shard-transfers",) if upgraded == 1 else ()
            machine.up(*options).await_output("ready http://")
            objects.await_ok(machine)
            if upgraded == 1:
                objects.oracle(machine).check(lambda now: now.has("mixed_versions"), seconds=120)
                with pytest.raises(AssertionError, match="UpgradeIncomplete"):
                    machine.admin(*rewind, "--by", "thief")
                with pytest.raises(AssertionError, match="UpgradeIncomplete"):
                    machine.admin("bucket", "compression", BUCKET, "on")
            if upgraded < len(machines):
                while_mixed(history)
            history.take_snapshot(machine)
            for gateway in machines:
                objects.read_all(gateway)
                history.follow_feed(gateway)
    objects.oracle(machines[0]).check(lambda now: not now.has("mixed_versions"), seconds=120)
    objects.check(machines)
    history.check_feed(machines[1])
    history.check_snapshots_and_rewinds(machines[2])
    with pytest.raises(AssertionError, match='"action": "unattributed"'):
        machines[0].admin(*rewind, "--by", "thief")
    machines[0].admin(*rewind)
    restored = machines[0].client(objects.credentials).get_object(Bucket="kept", Key="a")
    assert restored["Body"].read() == b"good"
    check_format_6(machines, objects)
    assert not any("Traceback" in machine.output for machine in machines)


def check_format_6(machines: Sequence[Machine], objects: Objects) -> None:
    """Store a compressed object, and append to an object that 0.2.0 wrote."""
    machines[0].admin("bucket", "compression", "kept", "on")
    s3 = machines[0].client(objects.credentials)
    text = objects.bodies["text"] = compressible_bytes(2_000_000)
    s3.put_object(Bucket="kept", Key="text", Body=text)
    blobs = machines[0].admin("object", "locate", "kept", "text")
    assert 0 < sum(blob["size_bytes"] for blob in blobs) < 0.6 * len(text)
    key = "first-1200000"
    s3.put_object(Bucket="kept", Key=key, Body=text, WriteOffsetBytes=len(objects.bodies[key]))
    objects.bodies[key] += text
    objects.check(machines)


@pytest.mark.faults
def test_a_rolling_upgrade_fails_no_request_and_loses_no_object(tmp_path):
    with old_machines(tmp_path) as machines:
        upgrade_under_load(machines)


@pytest.mark.soak
def test_a_rolling_upgrade_with_postgres_fails_no_request_under_either_writer(tmp_path):
    def alternate_writers(history: LoadHistory) -> None:
        # The writer ends on an old machine, so that the upgrade of the last machine moves it too.
        for to_old_release in (False, True):
            move_writer(machines, to_old_release=to_old_release)
            # A gateway of each release works with this writer.
            by_release = {runs_another_checkout(each.environment): each for each in machines}
            for machine in by_release.values():
                history.take_snapshot(machine)
                history.follow_feed(machine)

    require_postgres()
    with (
        PostgresCluster(standby=True) as postgres,
        old_machines(tmp_path, *database_options(postgres, tmp_path)) as machines,
    ):
        upgrade_under_load(machines, alternate_writers)
        assert machines[0].admin("status")["records"]["store"] == "postgresql"


def database_options(postgres: PostgresCluster, folder: Path) -> list[str]:
    password = folder / "password"
    password.write_text(postgres.password)
    url = postgres.create_database(with_password=False)
    return ["--metadata", url, "--metadata-password-file", str(password)]
