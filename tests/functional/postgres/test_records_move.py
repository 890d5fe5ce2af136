"""A running cluster moves its records to PostgreSQL under load, also while processes are killed."""

import asyncio
import itertools
import shutil
import signal
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import httpx
import pytest
from botocore.exceptions import BotoCoreError, ClientError

from ops.admin.records_move.progress import read_progress
from ops.config.process_settings import ClusterSettings
from ops.keeper.writer_reports import read_writer_reports
from ops.store.cluster_settings import open_cluster_store
from placement.membership.location import MovePhase, read_location
from placement.metastore.interface import Metastore, Put, Range, Txn, prefix_end
from placement.runtime.clock import SystemClock, SystemRandomness
from tests.functional.process_faults import start_again
from tests.support.cluster_clients import BUCKET, client_of
from tests.support.local_cluster import OSTRAKA, ClusterFailed, LocalCluster, Member, free_ports
from tests.support.postgres_process import PostgresCluster, require_postgres
from tests.support.waiting import eventually

T = TypeVar("T")
FILLER = b"~/"
"""A prefix that Ostraka does not use. Its keys make the copy last long enough to be interrupted."""
FILLER_KEYS = 60_000
STEP_SECONDS = 120
LARGE_SIZE_BYTES = 1_500_000

pytestmark = pytest.mark.timeout(600)


class Writers:
    """Threads that write, overwrite and delete objects, and note what each key may hold."""

    def __init__(self, s3: Any) -> None:
        self._s3 = s3
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._work, args=(n,)) for n in range(3)]
        self.possible: dict[str, set[bytes | None]] = {}
        self.seconds: list[float] = []
        """The duration of each acknowledged write."""
        self.errors: list[str] = []

    def __enter__(self) -> Writers:
        for thread in self._threads:
            thread.start()
        self.await_progress()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def await_progress(self) -> None:
        wanted = len(self.seconds) + 20
        eventually(lambda: len(self.seconds) >= wanted, STEP_SECONDS, "no write succeeds")

    def check_objects(self) -> None:
        pages = self._s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET)
        listed = {entry["Key"] for page in pages for entry in page.get("Contents", ())}
        for key, possible in self.possible.items():
            body = None
            if key in listed:
                body = self._s3.get_object(Bucket=BUCKET, Key=key)["Body"].read()
            assert body in possible, key

    def _work(self, thread: int) -> None:
        for number in itertools.takewhile(lambda _: not self._stop.wait(0.05), itertools.count()):
            key, body = f"{thread}/{number // 2}", None if number % 6 == 5 else b"%d" % number
            if body is not None and number % 100 == 1:
                body += bytes(LARGE_SIZE_BYTES)
            began = time.monotonic()
            try:
                if body is None:
                    self._s3.delete_object(Bucket=BUCKET, Key=key)
                else:
                    self._s3.put_object(Bucket=BUCKET, Key=key, Body=body)
            except (ClientError, BotoCoreError) as error:
                self.errors.append(str(error))
                self.possible.setdefault(key, {None}).add(body)
            else:
                self.seconds.append(time.monotonic() - began)
                self.possible[key] = {body}


class MovingCluster(LocalCluster):
    """A cluster that starts on etcd alone. With `release`, that release's code has created it."""

    release: Path | None = None

    def in_etcd(self, work: Callable[[Metastore], Awaitable[T]]) -> T:
        async def run() -> T:
            settings = ClusterSettings(etcd=self.etcd_urls, cluster_key=b"")
            etcd = await open_cluster_store(settings, SystemClock(), SystemRandomness())
            try:
                return await work(etcd)
            finally:
                await etcd.close()

        return asyncio.run(run())

    def await_in_etcd(
        self, read: Callable[[Metastore], Awaitable[T]], test: Callable[[T], object]
    ) -> T:
        async def poll(etcd: Metastore) -> T:
            async with asyncio.timeout(STEP_SECONDS):
                while not test(found := await read(etcd)):  # noqa: ASYNC110 - no event
                    await asyncio.sleep(0.05)
            return found

        return self.in_etcd(poll)

    def give_database(self, url: str) -> None:
        """Restart the keeper and the first gateway with --metadata."""
        keeper = self.members["keeper"]
        listen = f"127.0.0.1:{free_ports(1)[0]}"
        keeper.command += ("--metadata-single-server", "--writer-listen", listen)
        for member in (keeper, self.members["gateway1"]):
            member.stop()
            member.environment["OSTRAKA_METADATA"] = url
            member.start()
        self._await_ready(self.admin_urls[0])
        keeper.await_output("ready ")
        self.await_in_etcd(read_writer_reports, lambda reports: reports)

    def run_in_background(self, *arguments: str) -> Member:
        member = self._member("command", "gateway", [*OSTRAKA, *arguments])
        member.start()
        return member

    def run_release(self, *arguments: str) -> Member:
        """Start a process of the earlier release."""
        command = [sys.executable, "-Pc", "from ops.cli import main; main()", *arguments]
        member = self._member(f"earlier {arguments[0]}", "gateway", command)
        member.environment["PYTHONPATH"] = str(self.release)
        member.start()
        return member

    def _start_etcd(self, count: int) -> None:
        super()._start_etcd(count)
        if self.release is not None:  # the first process decides that records have no checksums
            self.admin("key", str(self.key_file), with_json=False)
            exit_status(self.run_release("admin", "init", "--wait", "0.1"))

    def _init(self, drives: int) -> None:
        if self.release is None:
            return super()._init(drives)
        options = ("--drives", str(drives), "--credentials-file", str(self.credentials_file))
        command = self.run_release("admin", "init", *options)
        assert exit_status(command) == 0, command.output
        return None


def exit_status(member: Member) -> int:
    assert member.process is not None
    return member.process.wait(STEP_SECONDS)


@contextmanager
def started(
    directory: Path, *, gateways: int = 1, release: Path | None = None
) -> Iterator[tuple[MovingCluster, PostgresCluster]]:
    require_postgres()
    cluster = MovingCluster(
        directory,
        etcd_members=1,
        nodes=1,
        drives_per_node=3,
        gateways=gateways,
        etcd_options=["--unsafe-no-fsync"],
    )
    cluster.release = release
    with PostgresCluster() as postgres:
        try:
            client_of(cluster.start()).create_bucket(Bucket=BUCKET)
            yield cluster, postgres
        finally:
            cluster.stop(is_graceful=False)


async def add_filler(etcd: Metastore, count: int = FILLER_KEYS) -> None:
    for first in range(0, count, 100):
        puts = tuple(Put(FILLER + b"%08d" % n, bytes(250)) for n in range(first, first + 100))
        await etcd.txn(Txn((), puts))


@pytest.mark.parametrize(
    "filler_keys",
    [
        pytest.param(3000, marks=pytest.mark.faults),
        pytest.param(FILLER_KEYS, marks=pytest.mark.soak),
    ],
)
def test_move_under_load_fails_no_request(tmp_path: Path, filler_keys: int) -> None:
    with started(tmp_path) as (cluster, postgres):
        with pytest.raises(ClusterFailed, match="restart the keepers with --metadata"):
            cluster.admin("metadata", "move")
        cluster.in_etcd(partial(add_filler, count=filler_keys))
        cluster.constants["ops.admin.records_move.etcd_marks.DELETE_AFTER_SECONDS"] = 1.0
        cluster.give_database(postgres.create_database())
        with Writers(client_of(cluster)) as writers:
            began = time.monotonic()
            assert cluster.admin("metadata", "move")["step"] == "done"
            seconds = time.monotonic() - began
            writers.await_progress()
        print(
            f"\nmoved in {seconds:.1f} s; slowest of {len(writers.seconds)} writes: "
            f"{max(writers.seconds):.2f} s"
        )
        assert writers.errors == []
        with pytest.raises(ClusterFailed, match="cannot be undone"):
            cluster.admin("metadata", "move", "--cancel")
        left = Range(FILLER, prefix_end(FILLER), limit=1)
        cluster.await_in_etcd(lambda etcd: etcd.range(left), lambda found: not found.kvs)
        assert cluster.admin("map", "show")
        writers.check_objects()
        count = f"SELECT count(*) FROM ostraka.kv WHERE position('{FILLER.decode()}' in key) = 1"
        assert int(postgres.primary.sql(count, "records1")) == filler_keys


@pytest.mark.soak
def test_move_survives_kills_and_a_frozen_gateway(tmp_path: Path) -> None:
    with started(tmp_path, gateways=2) as (cluster, postgres):
        cluster.in_etcd(add_filler)
        url = postgres.create_database()
        cluster.give_database(url)
        keeper, name = cluster.members["keeper"], url.rpartition("/")[2]
        through_first = client_of(cluster)
        cluster.endpoints.reverse()
        through_second = client_of(cluster)

        def count_copied() -> int:
            return int(postgres.primary.sql("SELECT count(*) FROM ostraka.kv", name))

        def kill_at(phase: MovePhase, *, with_database: bool = False) -> None:
            cluster.await_in_etcd(read_location, lambda location: location.phase is phase)
            keeper.kill()
            if with_database:
                postgres.primary.kill()
                postgres.primary.start()

        with Writers(through_first) as writers:
            # The database cannot be started, so the move stops right after the switch.
            postgres.primary.sql("ALTER TABLE ostraka.log ADD CONSTRAINT stop CHECK (false)", name)
            command = cluster.run_in_background("admin", "metadata", "move")
            eventually(lambda: count_copied() > 0, STEP_SECONDS)
            command.kill()
            keeper.kill()
            copied = count_copied()
            assert copied < FILLER_KEYS, "the copy ended before it could be interrupted"
            keeper.start()
            eventually(lambda: count_copied() > copied, STEP_SECONDS)
            postgres.primary.kill()
            postgres.primary.start()
            kill_at(MovePhase.ANNOUNCED)
            cluster.members["gateway2"].signal(signal.SIGSTOP)
            writers.await_progress()
            assert writers.errors == []
            keeper.start()
            kill_at(MovePhase.SWITCHED, with_database=True)
            postgres.primary.sql("ALTER TABLE ostraka.log DROP CONSTRAINT stop", name)
            keeper.start()
            assert cluster.admin("metadata", "move")["step"] == "done"
            writers.await_progress()
        through_first.put_object(Bucket=BUCKET, Key="newest", Body=b"first")
        cluster.members["gateway2"].signal(signal.SIGCONT)
        assert through_second.head_object(Bucket=BUCKET, Key="newest")["ContentLength"] == 5
        writers.check_objects()
        assert count_copied() > FILLER_KEYS


@pytest.mark.soak
def test_running_cluster_continues_with_a_new_etcd(tmp_path: Path) -> None:
    with started(tmp_path) as (cluster, postgres):
        cluster.give_database(postgres.create_database())
        cluster.admin("metadata", "move")
        s3 = client_of(cluster)
        s3.put_object(Bucket=BUCKET, Key="kept", Body=b"kept")
        etcd, gateway = cluster.members["etcd1"], cluster.members["gateway1"]
        etcd.kill()
        gateway.kill()
        shutil.rmtree(tmp_path / "etcd1")
        etcd.start()
        start_again(cluster, gateway)
        ready = f"{cluster.admin_urls[0]}/health/ready"  # once the node has registered again
        eventually(lambda: httpx.get(ready, trust_env=False).status_code == 200, 30)
        assert s3.get_object(Bucket=BUCKET, Key="kept")["Body"].read() == b"kept"
        s3.put_object(Bucket=BUCKET, Key="later", Body=b"later")


@pytest.mark.soak
def test_earlier_release_holds_up_the_switch_and_is_locked_out_afterwards(
    tmp_path: Path, previous_release: Path
) -> None:
    with started(tmp_path / "cluster", release=previous_release) as (cluster, postgres):
        cluster.give_database(postgres.create_database())
        port, admin_port, node_port = map(str, free_ports(3))
        (tmp_path / "drive").mkdir()
        commands = (
            ("gateway", "--port", port, "--admin-port", admin_port, "--workers", "1"),
            ("keeper", "--admin-port", admin_port),
            (
                "node",
                "--listen",
                f"127.0.0.1:{node_port}",
                "--admin-port",
                admin_port,
                "--drive",
                str(tmp_path / "drive"),
            ),
        )
        keeper = cluster.run_release(*commands[1])
        keeper.await_output("ready ")
        cluster.admin("metadata", "move", "--no-wait")
        progress = cluster.await_in_etcd(read_progress, lambda found: found.step == "waiting")
        assert "earlier release" in progress.reason
        keeper.stop()
        assert cluster.admin("metadata", "move")["step"] == "done"
        for command in commands:
            earlier = cluster.run_release(*command)
            assert exit_status(earlier) != 0
            assert "written by a newer version of Ostraka" in earlier.output
