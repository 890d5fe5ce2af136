"""A manually configured cluster is upgraded from an earlier release under load, as the manual says."""

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from ops.config.environment import NODE_PROCESSES
from ops.health.problems import Code
from tests.functional.process_faults import start_again
from tests.support.cluster_clients import (
    BUCKET,
    Clients,
    admin,
    check_all,
    client_of,
    is_responding,
    put_all_sizes,
    read_cluster_state,
)
from tests.support.health_oracle import HealthOracle
from tests.support.local_cluster import OSTRAKA, LocalCluster, Member, accepted_variables
from tests.support.releases import (
    LAST_RELEASE,
    RELEASE_0_2,
    RELEASES,
    extract_release,
    find_earlier_python,
)
from tests.support.store_process import PROGRAM
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(600)

FIRST_RELEASE, SECOND_RELEASE = RELEASES[:2]
SETTLE_SECONDS = 120
SETTLED = "/health/ready?settled=true"


class OldCluster(LocalCluster):
    """A cluster that an earlier release creates and runs, until its processes are upgraded."""

    def __init__(
        self, directory: Path, commit: str, *, nodes: int, gateways: int, **options: Any
    ) -> None:
        """`options` are those of `LocalCluster`."""
        super().__init__(
            directory / "cluster",
            etcd_members=1,
            nodes=nodes,
            gateways=gateways,
            scheme="4+2",
            etcd_options=("--unsafe-no-fsync",),
            node_options=("--wire-only",),  # otherwise old gateways open the drives directly
            drives_per_node=options.pop("drives_per_node", 6 // nodes),
            **options,
        )
        checkout = extract_release(commit, directory / "release")
        self._old_environment = {"PYTHONPATH": str(checkout), "PYTHONDONTWRITEBYTECODE": ""}
        self._new_commands: dict[str, Sequence[str]] = {}

    def _member(self, name: str, kind: str, command: Sequence[str]) -> Member:
        if kind == "etcd":
            return super()._member(name, kind, command)
        self._new_commands[name] = command
        words = list(command[len(OSTRAKA) :])
        if kind == "gateway":  # the first release does not have this option
            at = words.index("--trusted-proxy")
            del words[at : at + 2]
        member = super()._member(name, kind, (sys.executable, "-P", "-c", PROGRAM, *words))
        member.environment |= self._old_environment
        return member

    def admin(self, *arguments: str, with_json: bool = True) -> Any:
        """Run an admin command of the earlier release."""
        done = subprocess.run(
            [find_earlier_python(), "-Pc", PROGRAM, "admin", *arguments, *["--json"] * with_json],
            env=accepted_variables(self._environment_of("admin") | self._old_environment),
            capture_output=True,
            text=True,
            timeout=180,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout) if with_json else done.stdout

    def upgrade(self, name: str) -> None:
        """Restart one process with the code of this checkout."""
        old = self.members[name]
        old.stop()
        start_again(self, super()._member(name, old.kind, self._new_commands[name]))

    def go_back(self, name: str) -> None:
        """Restart one process with the code of the earlier release."""
        new = self.members[name]
        new.stop()
        # The saved command already has the options that a subclass adds.
        start_again(self, OldCluster._member(self, name, new.kind, self._new_commands[name]))

    def new_admin(self, *arguments: str) -> Any:
        """Run an admin command of this checkout through the first gateway."""
        return super().admin(*arguments, "--url", self.admin_urls[0])


@contextmanager
def load_through(s3: Any, prefix: str, digests: dict[str, str]) -> Iterator[None]:
    """Run a client without retries, none of whose requests may fail, and add its objects."""
    with Clients(s3, f"{prefix}/load", threads=1) as clients:
        yield
        digests |= put_all_sizes(s3, prefix)
    assert clients.errors == []
    digests |= clients.acknowledged


@pytest.mark.parametrize(
    "commit",
    [
        pytest.param(RELEASE_0_2, marks=pytest.mark.faults),
        pytest.param(LAST_RELEASE, marks=pytest.mark.soak),
        pytest.param(SECOND_RELEASE, marks=pytest.mark.soak),
        pytest.param(FIRST_RELEASE, marks=pytest.mark.soak),
    ],
)
def test_cluster_is_upgraded_one_process_at_a_time(tmp_path: Path, commit: str) -> None:
    cluster = OldCluster(tmp_path, commit, nodes=3, gateways=2, environment={NODE_PROCESSES: "2"})
    try:
        cluster.start()
        first, second = client_of(cluster, 0), client_of(cluster, 1)
        first.create_bucket(Bucket=BUCKET)
        digests = put_all_sizes(first, "old")
        with load_through(second, "old gateway", digests):
            cluster.upgrade("keeper")
            for number, url in enumerate(cluster.node_urls, 1):
                cluster.upgrade(f"node{number}")
                eventually(partial(is_responding, url + SETTLED), SETTLE_SECONDS)
            cluster.upgrade("gateway1")
        mixed = put_all_sizes(first, "new gateway")
        check_all(second, mixed)
        with load_through(first, "last steps", digests):
            cluster.upgrade("gateway2")
            finish_upgrade(cluster, commit)
        check_all(second, digests | mixed)
    finally:
        cluster.stop()


@pytest.mark.faults
def test_finished_upgrade_adds_checksums_and_shuts_out_the_first_release(tmp_path: Path) -> None:
    """A cluster of 0.2.0 or later needs neither of the two commands."""
    cluster = OldCluster(tmp_path, FIRST_RELEASE, nodes=1, gateways=1)
    try:
        s3 = client_of(cluster.start())
        s3.create_bucket(Bucket=BUCKET)
        digests, old_gateway = put_all_sizes(s3, "old"), cluster.members["gateway1"]
        for name in ("keeper", "node1", "gateway1"):
            cluster.upgrade(name)
        HealthOracle.of_cluster(cluster).check(lambda h: h.state == "ok", seconds=SETTLE_SECONDS)
        with load_through(s3, "finishing", digests):
            finish_upgrade(cluster, FIRST_RELEASE)
        check_all(s3, digests)

        cluster.members["gateway1"].stop()
        cluster.members["gateway1"] = old_gateway
        old_gateway.start()
        assert old_gateway.process is not None
        assert old_gateway.process.wait(90) != 0
    finally:
        cluster.stop()


def finish_upgrade(cluster: LocalCluster, commit: str) -> None:
    """Run the commands that the cluster of this release needs, and check their effects."""
    oracle = HealthOracle.of_cluster(cluster)
    health = oracle.check(lambda h: not h.has(Code.MIXED_VERSIONS), seconds=SETTLE_SECONDS)
    lacks_checksums = commit in (FIRST_RELEASE, SECOND_RELEASE)
    assert health.has(Code.NO_RECORD_CHECKSUMS) == lacks_checksums
    if lacks_checksums:
        assert admin(cluster, "metadata", "add-checksums")["rewritten"] > 0
        assert admin(cluster, "metadata", "add-checksums")["rewritten"] == 0
    if commit == FIRST_RELEASE:
        assert not read_cluster_state(cluster)[0].binds_fragments
        admin(cluster, "map", "balance")
        assert read_cluster_state(cluster)[0].binds_fragments
    oracle.check(
        lambda health: health.state == "ok" and not health.has(Code.NO_RECORD_CHECKSUMS),
        seconds=SETTLE_SECONDS,
    )
