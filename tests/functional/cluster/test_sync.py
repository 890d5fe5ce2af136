"""`aws s3 sync` and `rclone sync` through a load balancer while the cluster's processes are killed.

The long form, of 2,000 files with both clients:

    SYNC_FILES=2000 RCLONE=/path/to/rclone python -m pytest -m soak -s tests/functional/cluster/test_sync.py
"""

import itertools
import os
import random
import shutil
import subprocess
import sys
import sysconfig
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.functional.process_faults import Killer, in_turn
from tests.support.cluster_clients import LARGE_SIZE_BYTES, client_of, fetch, is_responding
from tests.support.holding_relay import HoldingRelay
from tests.support.load_balancers import balancer_of
from tests.support.local_cluster import LocalCluster, Member, free_ports
from tests.support.store_process import CLEAN_ENVIRONMENT
from tests.support.waiting import eventually

FILES = int(os.environ.get("SYNC_FILES", "40"))
RCLONE = os.environ.get("RCLONE") or shutil.which("rclone")
SIZE_BYTES_MAX = 24 << 20

pytestmark = [
    pytest.mark.soak,
    pytest.mark.timeout(300 + FILES),
]


def real_tree(root: Path, count: int) -> Path:
    """Copy `count` files, sampled evenly from Python and its packages, and add a large one."""
    folders = [Path(sysconfig.get_path(name)) for name in ("stdlib", "platlib")]
    found = sorted(
        (path, number)
        for number, folder in enumerate(folders)
        for path in folder.rglob("*")
        if path.is_file() and not path.is_symlink() and path.stat().st_size <= SIZE_BYTES_MAX
    )
    for path, number in found[:: max(len(found) // count, 1)][:count]:
        target = root / str(number) / path.relative_to(folders[number])
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(path, target)
    (root / "large").write_bytes(random.Random(0).randbytes(LARGE_SIZE_BYTES))
    return root


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Three etcd members, six nodes, two gateways with access logs, and a keeper."""
    with LocalCluster(
        tmp_path / "cluster",
        scheme="4+2",
        grace_seconds=120,
        gateway_options=("--access-log", "-"),
    ) as running:
        yield running


class Door:
    """The clients' endpoint: a load balancer if there is one, or else the first gateway, which is
    spared.
    """

    def __init__(self, cluster: LocalCluster) -> None:
        port, counts = free_ports(2)
        self.url = cluster.endpoints[0]
        self.spared: tuple[str, ...] = ("gateway1",)
        self._counts_url = ""
        folder = cluster.directory
        balancer = balancer_of(folder, port, cluster.endpoints, cluster.admin_urls)
        if balancer is None:
            return
        command = balancer.command
        if balancer.name == "haproxy":
            (folder / "counts.cfg").write_text(
                f"frontend counts\n    mode http\n    timeout client 9s\n"
                f"    bind 127.0.0.1:{counts}\n    stats enable\n    stats uri /\n"
            )
            command = (*command, "-f", str(folder / "counts.cfg"))
            self._counts_url = f"http://127.0.0.1:{counts}/;csv"
        environment = {**CLEAN_ENVIRONMENT}
        log = folder / "log" / "balancer.log"
        member = Member(balancer.name, "balancer", command, log, environment)
        cluster.members[member.name] = member
        member.start()
        self.url, self.spared = balancer.url, ()
        eventually(lambda: is_responding(self.url), 30)

    def failures(self) -> str:
        """Describe the errors that the load balancer itself returned to clients."""
        if not self._counts_url:
            return "not counted"
        lines = fetch(self._counts_url)[1].decode().splitlines()
        names = lines[0].removeprefix("# ").split(",")
        rows = [dict(zip(names, line.split(","), strict=False)) for line in lines[1:]]
        (front,) = [r for r in rows if (r["pxname"], r["svname"]) == ("s3", "FRONTEND")]
        (back,) = [r for r in rows if (r["pxname"], r["svname"]) == ("gateways", "BACKEND")]
        return f"{front['hrsp_5xx']} with 5xx, {back['eresp']} whose gateway was gone"


def count_responses(cluster: LocalCluster) -> Counter[str]:
    """Count the responses in the gateways' access logs by status."""
    counts: Counter[str] = Counter()
    for member in cluster.members.values():
        if member.kind == "gateway":
            for line in member.log.read_text(errors="replace").splitlines():
                fields = line.split(" ", 13)
                if len(fields) == 14 and fields[0].endswith("Z"):
                    counts[fields[6]] += 1
    return counts


def differing(one: Path, other: Path) -> str:
    """Return the output of `diff -r`, which is empty for equal trees."""
    done = subprocess.run(
        ["diff", "-r", "-q", str(one), str(other)], capture_output=True, text=True, check=False
    )
    return done.stdout + done.stderr


def run(command: list[str], environment: dict[str, str], seconds: float) -> None:
    """Run a client once, with its default retries, which it needs when its gateway is killed."""
    done = subprocess.run(
        command, capture_output=True, text=True, env=environment, timeout=seconds, check=False
    )
    assert done.returncode == 0, (done.stdout + done.stderr)[-4000:]


def commands(client: str) -> list[str]:
    """`sync` of that client, up to its two folders."""
    if client == "aws":
        return [sys.executable, str(Path(sys.executable).with_name("aws")), "s3", "sync"]
    assert RCLONE is not None
    return [RCLONE, "sync", "--s3-no-check-bucket"]


@pytest.mark.parametrize("client", ["aws", "rclone"])
def test_a_tree_goes_up_and_comes_down_whole_while_processes_are_killed(
    client: str, cluster: LocalCluster, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    if client == "rclone" and RCLONE is None:
        pytest.skip("there is no rclone")
    door = Door(cluster)
    relay = HoldingRelay(door.url)
    request.addfinalizer(relay.close)
    access_key, secret_key = cluster.credentials
    environment = {
        **CLEAN_ENVIRONMENT,
        "AWS_ACCESS_KEY_ID": access_key,
        "AWS_SECRET_ACCESS_KEY": secret_key,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ENDPOINT_URL": relay.url,
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "RCLONE_CONFIG": os.devnull,
        "RCLONE_CONFIG_S3_TYPE": "s3",
        "RCLONE_CONFIG_S3_PROVIDER": "Other",
        "RCLONE_CONFIG_S3_ENV_AUTH": "true",
        "RCLONE_CONFIG_S3_ENDPOINT": relay.url,
        "RCLONE_CONFIG_S3_REGION": "us-east-1",
        "HOME": str(tmp_path),
    }
    s3 = client_of(cluster)
    s3.create_bucket(Bucket="tree")
    tree = real_tree(tmp_path / "tree", FILES)
    files = [path for path in tree.rglob("*") if path.is_file()]
    size_bytes = sum(path.stat().st_size for path in files)
    remote = "s3://tree/t" if client == "aws" else "s3:tree/t"
    sync = commands(client)
    began = time.monotonic()
    victims = itertools.cycle(in_turn(cluster, door.spared))
    killed: list[str] = []
    rounds = 0
    # Repeat in other directories until a process of each kind has been killed.
    while len(killed) < 4:
        down = tmp_path / f"down{rounds}"
        with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
            with relay.holding(after_bytes=LARGE_SIZE_BYTES // 2):
                command = [*sync, str(tree), f"{remote}{rounds}"]
                upload = pool.submit(run, command, environment, 200 + FILES)
                eventually(lambda: relay.is_holding, 120, "the upload did not start")
                killer = stack.enter_context(Killer(cluster, victims))
                killer.await_first_kill()
                assert not upload.done(), upload.exception()
            upload.result()
            run([*sync, f"{remote}{rounds}", str(down)], environment, 200 + FILES)
        assert differing(tree, down) == ""
        killed += killer.killed
        rounds += 1
    seconds = time.monotonic() - began
    listed = sum(
        page["KeyCount"] for page in s3.get_paginator("list_objects_v2").paginate(Bucket="tree")
    )
    s3.close()
    statuses = count_responses(cluster)
    failures = sum(count for status, count in statuses.items() if status.startswith("5"))
    print(
        f"\n{client}: {rounds} x {len(files)} files, {size_bytes / 1e6:.0f} MB, up and down in"
        f" {seconds:.0f} s; {len(killed)} kills: {dict(Counter(killed))}"
        f"\nanswers that gateways logged: {dict(statuses.most_common())}; 5xx among them: {failures};"
        f" through the load balancer: {door.failures()}"
    )
    assert listed == rounds * len(files)
