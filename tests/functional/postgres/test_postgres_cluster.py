"""Whole clusters whose records are in PostgreSQL, and failures of their metadata writers."""

import asyncio
import os
import re
import shutil
import signal
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from ops.keeper.writer_reports import WriterReport, read_writer_reports
from ops.store.cluster_settings import cluster_settings, join_etcd
from placement.runtime.clock import SystemClock, SystemRandomness
from tests.support.cluster_clients import BUCKET, Clients, admin, check, client_of
from tests.support.cluster_on_postgres import SECONDS, SINGLE_SERVER, ClusterOnPostgres
from tests.support.doubles.certificates import certificate_for_loopback, documented_certificates
from tests.support.local_cluster import LocalCluster, Member, descendants, etcd_binary, free_ports
from tests.support.machines import Machine, killed_at_the_end, new_machines, start_cluster
from tests.support.postgres_process import USER, PostgresCluster, require_postgres
from tests.support.rotations import run_secrets
from tests.support.signals import suspend
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(400)
faults, soak = pytest.mark.faults, pytest.mark.soak
PATIENT_REQUESTS = {"placement.metastore.postgres.store.RETRY_TIMEOUT_SECONDS": 45.0}
"""Requests outlast a change of the writer even on a busy machine."""
ENDLESS_LEASE = {"ops.processes.writer.election.LEASE_SECONDS": 3600}
"""No writer is replaced merely because its lease expires, so a handover must be deliberate."""


@pytest.fixture
def postgres(tmp_path: Path) -> Iterator[PostgresCluster]:
    """A server that requires TLS. Its CA is `tmp_path / "ca.pem"`."""
    require_postgres()
    documented_certificates(tmp_path)
    names = {"ca.crt": "ca.pem", "localhost.crt": "server.pem", "localhost.key": "server.key"}
    for made, wanted in names.items():
        (tmp_path / made).rename(tmp_path / wanted)
    with PostgresCluster(tls=tmp_path) as server:
        yield server


@contextmanager
def running_cluster(
    folder: Path,
    postgres: PostgresCluster,
    keepers: int = 1,
    constants: Mapping[str, float] | None = None,
) -> Iterator[tuple[ClusterOnPostgres, Any]]:
    """Yield a cluster that uses TLS internally, and an S3 client that does not retry."""
    environment = {
        "OSTRAKA_NODE_CA": str(folder / "ca.pem"),
        "OSTRAKA_NODE_CERT": str(folder / "server.pem"),
        "OSTRAKA_NODE_KEY": str(folder / "server.key"),
    }
    cluster = ClusterOnPostgres(
        folder / "cluster", postgres, environment=environment, keepers=keepers
    )
    with (
        cluster.running({**PATIENT_REQUESTS, **(constants or {})}),
        closing(client_of(cluster)) as s3,
    ):
        yield cluster, s3


def writer_pid(owner: Member | Machine) -> int:
    assert owner.process is not None
    (pid,) = [
        pid
        for pid in descendants(owner.process.pid)
        if Path(f"/proc/{pid}/comm").read_text() == "ostraka writer\n"
    ]
    return pid


def terms_served(keeper: Member) -> int:
    return keeper.output.count("serving the records")


def writer_reports(cluster: LocalCluster) -> list[WriterReport]:
    async def read() -> list[WriterReport]:
        settings = cluster_settings(cluster.etcd_urls, None, None, None, cluster.key_file)
        etcd, _ = await join_etcd(settings, SystemClock(), SystemRandomness())
        try:
            return await read_writer_reports(etcd)
        finally:
            await etcd.close()

    return asyncio.run(read())


def count_rows_with(postgres: PostgresCluster, text: str) -> int:
    query = f"SELECT count(*) FROM ostraka.kv WHERE position('{text}'::bytea in key) > 0"
    return int(postgres.primary.sql(query, "records1"))


def check_load(cluster: ClusterOnPostgres, s3: Any, clients: Clients) -> None:
    """Assert that no request has failed, and that every object is intact."""
    assert clients.errors == []
    for key, digest in clients.acknowledged.items():
        check(s3, key, digest)
    cluster.check_objects(except_under="load")


def hand_over(keeper: Member, successor: Member) -> None:
    """Stop the keeper of the active writer, and start it again once the other one has taken over."""
    assert (terms_served(keeper), terms_served(successor)) == (1, 0)
    keeper.stop()
    eventually(lambda: terms_served(successor) == 1, SECONDS)
    keeper.start()
    keeper.await_output("ready ")


@faults
def test_new_cluster_keeps_its_records_in_postgres_and_survives_a_killed_writer(tmp_path, postgres):
    with running_cluster(tmp_path, postgres, constants=ENDLESS_LEASE) as (cluster, _):
        assert count_rows_with(postgres, "first/large") == 1

        os.kill(writer_pid(cluster.members["keeper"]), signal.SIGKILL)
        cluster.put("later")
        cluster.check_objects()
        assert terms_served(cluster.members["keeper"]) == 2
        # The command has no database, so it reads through the writer.
        assert [drive["condition"] for drive in admin(cluster, "drive", "list")] == ["up"] * 3
        assert not any(postgres.password in member.output for member in cluster.members.values())


@pytest.mark.parametrize(
    ("rounds", "threads"), [pytest.param(1, 3, marks=faults), pytest.param(3, 8, marks=soak)]
)
def test_no_request_fails_while_keepers_restart(tmp_path, postgres, rounds, threads):
    with running_cluster(tmp_path, postgres, 2, ENDLESS_LEASE) as (cluster, s3):
        first, second = cluster.members["keeper"], cluster.members["keeper2"]
        with Clients(s3, "load", threads) as clients:
            for keeper, successor in ((first, second), (second, first)) * rounds:
                clients.await_progress()
                hand_over(keeper, successor)
            clients.await_progress()
        check_load(cluster, s3, clients)


@pytest.mark.parametrize("threads", [pytest.param(2, marks=faults), pytest.param(8, marks=soak)])
def test_no_request_fails_while_keepers_die_or_freeze(tmp_path, postgres, threads):
    with running_cluster(tmp_path, postgres, keepers=2) as (cluster, s3):
        first, second = cluster.members["keeper"], cluster.members["keeper2"]
        with Clients(s3, "load", threads) as clients:
            clients.await_progress()
            assert terms_served(second) == 0
            writer = writer_pid(first)
            assert first.process is not None
            first.process.kill()
            eventually(lambda: terms_served(second) == 1, SECONDS)
            assert not Path(f"/proc/{writer}/fd/0").exists(), "the writer dies with its keeper"
            first.start()
            first.await_output("ready ")

            second.signal(signal.SIGSTOP)
            eventually(lambda: terms_served(first) == 1, SECONDS)
            clients.await_progress()
            second.signal(signal.SIGCONT)
            cluster.await_log("keeper2", "stops serving")
            clients.await_progress()
        check_load(cluster, s3, clients)


@faults
def test_writer_that_cannot_use_the_database_resigns(tmp_path, postgres):
    with running_cluster(tmp_path, postgres, constants=ENDLESS_LEASE) as (cluster, _):
        # The second keeper has a role of its own, so that it alone can be locked out.
        cluster.sql(f"CREATE ROLE second LOGIN PASSWORD '{postgres.password}' IN ROLE {USER}")
        cluster.database = cluster.database.replace(f"//{USER}:", "//second:")
        first, second = cluster.members["keeper"], cluster.add_keeper(2)
        second.await_output("ready ")
        hand_over(first, second)

        cluster.sql(
            "ALTER ROLE second NOLOGIN;"
            "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'second'"
        )
        cluster.put("later")
        assert terms_served(first) == 1
        cluster.check_objects()
        cluster.await_problem("metadata_writer_fails", "not permitted to log in")


@soak
def test_misconfigured_keepers_report_the_problem_and_are_not_elected(tmp_path, postgres):
    other_ca, _ = certificate_for_loopback(tmp_path)
    with running_cluster(tmp_path, postgres) as (cluster, s3):
        url = cluster.database
        cluster._keeper_options = ()
        mistakes = {
            "password authentication failed": url.replace(postgres.password, "wr0ng-one"),
            "certificate verify failed": url.replace(str(tmp_path / "ca.pem"), str(other_ca)),
            "has no synchronous standby": url,
        }
        keepers = {}
        for number, (message, database) in enumerate(mistakes.items(), 2):
            cluster.database = database
            keepers[message] = cluster.add_keeper(number)
        eventually(lambda: all(text in keeper.output for text, keeper in keepers.items()), SECONDS)
        assert not any("wr0ng-one" in keeper.output for keeper in keepers.values())

        def is_reported(message: str) -> bool:
            return any(message in report.problem for report in writer_reports(cluster))

        eventually(lambda: all(map(is_reported, mistakes)), SECONDS)
        good = cluster.members["keeper"]
        good.stop()
        good.start()
        s3.put_object(Bucket=BUCKET, Key="a", Body=b"")
        assert [name for name, m in cluster.members.items() if terms_served(m)] == ["keeper"]

        postgres.primary.configure(fsync="off")
        eventually(lambda: "this keeper cannot write the metadata" in good.output, SECONDS)
        eventually(
            lambda: not any(report.is_elected for report in writer_reports(cluster)), SECONDS
        )
        assert is_reported("set fsync = on")
        postgres.primary.configure(fsync="on")
        s3.put_object(Bucket=BUCKET, Key="b", Body=b"")


@soak
def test_active_writer_outlasts_etcd_and_holds_deletion_after_a_restore(tmp_path, postgres):
    with running_cluster(tmp_path, postgres) as (cluster, s3):
        keeper, etcd = cluster.members["keeper"], cluster.members["etcd1"]
        backup = postgres.primary.copy_data()
        s3.put_object(Bucket=BUCKET, Key="after-the-backup", Body=b"")

        def batches() -> int:
            return int(postgres.primary.sql("SELECT max(number) FROM ostraka.log", "records1"))

        etcd.signal(signal.SIGSTOP)
        wanted = batches() + 16  # heartbeats for twice as long as the lease lasts
        eventually(lambda: batches() >= wanted, SECONDS)
        etcd.signal(signal.SIGCONT)
        s3.put_object(Bucket=BUCKET, Key="after-etcd-returned", Body=b"")
        assert terms_served(keeper) == 1

        assert count_rows_with(postgres, "m/rebuilt") == 0
        postgres.primary.restore_data(backup)
        eventually(lambda: "the database has lost commits" in keeper.output, SECONDS)
        eventually(lambda: count_rows_with(postgres, "m/rebuilt") == 1, SECONDS)


@soak
def test_writer_that_is_cut_off_from_etcd_yields_to_its_successor(tmp_path, postgres):
    with running_cluster(tmp_path, postgres) as (cluster, s3):
        # The second keeper reaches etcd only through etcd's own TCP proxy.
        proxy_address = f"127.0.0.1:{free_ports(1)[0]}"
        command = [etcd_binary(), "gateway", "start", "--listen-addr", proxy_address]
        proxy = cluster._member("proxy", "balancer", [*command, "--endpoints", *cluster.etcd_urls])
        proxy.start()
        cluster._environment["OSTRAKA_ETCD"] = f"http://{proxy_address}"
        first, second = cluster.members["keeper"], cluster.add_keeper(2)
        second.await_output("ready ")
        hand_over(first, second)

        with Clients(s3, "load") as clients:
            proxy.signal(signal.SIGSTOP)
            eventually(lambda: "another writer is active" in second.output, SECONDS)
            clients.await_progress()
        assert clients.errors == []
        assert terms_served(first) == 1


@soak
def test_machines_that_join_inherit_the_database(tmp_path, postgres):
    url = postgres.create_database(with_password=False).partition("?")[0]
    password = tmp_path / "password"
    password.write_text(postgres.password)
    options = ["--metadata", url, "--metadata-password-file", str(password), SINGLE_SERVER]
    options += ["--metadata-ca", str(tmp_path / "ca.pem"), "--machines", "2", "--etcd-members", "1"]
    with killed_at_the_end(new_machines(tmp_path, 2)) as machines:
        first, second = machines
        start_cluster(machines, *options)
        with closing(second.client(first.state / "credentials.json")) as s3:
            s3.create_bucket(Bucket=BUCKET)
            s3.put_object(Bucket=BUCKET, Key="through-up", Body=b"1")
            assert count_rows_with(postgres, "through-up") == 1

            suspend(writer_pid(first))
            second.await_output("serving the records")
            # Both machines have the same host name, as cloned virtual machines often do.
            assert re.search(r"m2:\d+ is now the leader for the job writer", second.output)

            password.unlink()
            (tmp_path / "ca.pem").unlink()
            for machine in machines:
                machine.kill()
            for machine in machines:
                machine.up()
            for machine in machines:
                machine.await_output("ready http://")
                assert postgres.password not in machine.output
            assert s3.get_object(Bucket=BUCKET, Key="through-up")["Body"].read() == b"1"


@pytest.mark.faults
def test_cluster_key_is_rotated_under_load(tmp_path: Path, postgres: PostgresCluster) -> None:
    with running_cluster(tmp_path, postgres) as (cluster, s3):
        gateway, export = cluster.members["gateway1"], tmp_path / "new.key"
        gateway_key = shutil.copy(cluster.key_file, tmp_path / "gateway.key")
        gateway.kill()
        gateway.environment = {**gateway.environment, "OSTRAKA_CLUSTER_KEY_FILE": str(gateway_key)}
        gateway.start()
        cluster.await_ready()
        rotate = partial(
            run_secrets,
            None,
            "rotate-cluster-key",
            "--export",
            export,
            environment=cluster._environment_of("admin"),
        )
        with Clients(s3, "load", 1) as clients:
            assert "finished: node host1" in rotate("--wait", "1s", status=1).output
            shutil.copy(export, cluster.key_file)
            assert "gateway at 127.0.0.1 lacks" in rotate("--wait", "3s", status=1).output
            shutil.copy(export, gateway_key)
            rotate()
            clients.await_progress()
        assert clients.errors == []
        os.kill(writer_pid(cluster.members["keeper"]), signal.SIGKILL)
        cluster.put("afterwards")
        cluster.check_objects(except_under="load")
