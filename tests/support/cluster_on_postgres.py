"""A small cluster whose records are in PostgreSQL, for tests that make parts of it fail."""

import json
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Self

from typer.testing import CliRunner

from ops.cli.admin.main import admin as admin_commands
from tests.support.cluster_clients import BUCKET, client_of, is_responding
from tests.support.local_cluster import LocalCluster
from tests.support.postgres_process import PostgresCluster
from tests.support.waiting import eventually

SECONDS = 90
"""The limit for waiting on any one condition."""
SINGLE_SERVER = "--metadata-single-server"
QUICK_TIMERS = {
    # A new cluster would wait out this period before it uses the database.
    "ops.admin.records_move.move.LOCATION_TTL_SECONDS": 0.3,
    "placement.membership.movable_records.LOCATION_TTL_SECONDS": 0.3,
    "placement.membership.movable_records.POLL_SECONDS": 0.2,
    "ops.admin.api.root_keys.REFRESH_INTERVAL_SECONDS": 0.5,
    "ops.keeper.metadata_snapshots.FIRST_RUN_DELAY_SECONDS_MAX": 0.2,
    "ops.keeper.metadata_snapshots.FLUSH_DELAY_SECONDS_MAX": 1.0,
    "ops.keeper.metadata_snapshots.POLL_SECONDS_MAX": 0.5,
    "ops.processes.writer.process.REPORT_INTERVAL_SECONDS": 0.5,
    "ops.processes.writer.process.DATABASE_STATS_INTERVAL_SECONDS": 1.0,
}
"""Shorter intervals for periodic work. None of them is a timeout."""


class ClusterOnPostgres(LocalCluster):
    """One node with three drives, one gateway, and the objects that they have acknowledged."""

    def __init__(self, directory: Path, postgres: PostgresCluster, **options: Any) -> None:
        """`options` are those of `LocalCluster`."""
        super().__init__(
            directory,
            etcd_members=1,
            nodes=1,
            drives_per_node=3,
            gateways=1,
            etcd_options=["--unsafe-no-fsync"],
            database=postgres.create_database(),
            keeper_options=[] if postgres.standby else [SINGLE_SERVER],
            **options,
        )
        self.constants.update(QUICK_TIMERS)
        self.postgres = postgres
        self.database_name = self.database.partition("?")[0].rpartition("/")[2]
        self.objects: dict[str, bytes] = {}

    @contextmanager
    def running(self, constants: Mapping[str, float] | None = None) -> Iterator[Self]:
        """Run the cluster with a bucket and some objects, and kill it when the block ends."""
        self.constants.update(constants or {})
        try:
            with closing(client_of(self.start())) as s3:
                s3.create_bucket(Bucket=BUCKET)
            self.put("first")
            yield self
        finally:
            self.stop(is_graceful=False)

    def _init(self, drives: int) -> None:
        if self.database:  # the command does not know that the switch is announced late
            self.await_log("keeper", "serving the records")
        super()._init(drives)

    def put(self, prefix: str) -> None:
        """Write an object of each kind: copies, shards in segments, and shards in files."""
        with closing(client_of(self)) as s3:
            for kind, size_bytes in (("small", 10), ("medium", 40_000), ("large", 1_500_000)):
                key = f"{prefix}/{kind}"
                body = key.encode() * (size_bytes // len(key) + 1)
                s3.put_object(Bucket=BUCKET, Key=key, Body=body)
                self.objects[key] = body

    def listed(self) -> set[str]:
        with closing(client_of(self)) as s3:
            pages = s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET)
            return {entry["Key"] for page in pages for entry in page.get("Contents", ())}

    def check_objects(self, *, except_under: str | None = None) -> None:
        """Assert that the bucket holds exactly the objects of `put`, apart from one prefix."""
        listed = {key for key in self.listed() if key.partition("/")[0] != except_under}
        assert listed == self.objects.keys()
        with closing(client_of(self)) as s3:
            for key, body in self.objects.items():
                assert s3.get_object(Bucket=BUCKET, Key=key)["Body"].read() == body, key

    def kill(self, *names: str) -> None:
        for name in names:
            self.members[name].kill()

    def run(self, *names: str) -> None:
        for name in names:
            self.members[name].start()

    def sql(self, statements: str) -> str:
        """Run SQL in the cluster's database."""
        return self.postgres.primary.sql(statements, self.database_name)

    def query(self, command: str, *, through_gateway: bool = True) -> Any:
        """Run `status` or `doctor`, whatever its exit status. Without a gateway, it reads etcd."""
        environment, words = self._environment_of("admin"), [command, "--json"]
        if through_gateway:
            environment |= self._root()
            words += ["--url", self.admin_urls[0]]
        done = CliRunner().invoke(admin_commands, words, env=environment)
        assert done.stdout, done.output
        return json.loads(done.stdout)

    def problems(self, *, through_gateway: bool = True) -> dict[str, str]:
        """Return the message of each problem that status reports, by its code."""
        found = self.query("status", through_gateway=through_gateway)["health"]["problems"]
        return {problem["code"]: problem["message"] for problem in found}

    def await_problem(self, code: str, words: str = "") -> None:
        self._await_problems(lambda found: code in found and words in found[code])

    def await_only_problems(self, *codes: str) -> None:
        self._await_problems(lambda found: tuple(found) == codes)

    def await_healthy(self) -> None:
        """Wait until status has nothing to report but the small number of database servers."""
        has_standby = self.postgres.standby is not None
        self.await_only_problems(
            "postgres_last_standby" if has_standby else "postgres_single_server"
        )

    def _await_problems(self, is_expected: Callable[[dict[str, str]], bool]) -> None:
        seen = []

        def is_reported() -> bool:
            seen.append(self.problems())
            return is_expected(seen[-1])

        try:
            eventually(is_reported, SECONDS)
        except AssertionError as error:
            error.add_note(f"Status last reported {seen[-1:]}")
            raise

    def await_log(self, name: str, words: str) -> None:
        eventually(lambda: words in self.members[name].output, SECONDS, f"{name}: {words}")

    def await_ready(self) -> None:
        eventually(lambda: is_responding(f"{self.admin_urls[0]}/health/ready"), SECONDS)
        eventually(lambda: self.query("status")["health"]["writes_work"], SECONDS)

    def await_commits_for(self, seconds: float) -> None:
        """Wait until the writer commits something this much later than now."""
        later = self.sql(f"SELECT now() + interval '{seconds} s'")
        query = f"SELECT max(committed_at) > '{later}' FROM ostraka.log"
        time.sleep(seconds)  # saves polling
        eventually(lambda: self.sql(query) == "t", SECONDS, "the writer does not commit")
