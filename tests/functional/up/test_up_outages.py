"""Three machines of `ostraka up` keep serving while one is killed or moves, and recover from losing two."""

import os
import random
import shutil
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from ops.health.result import State
from tests.functional.aws_cli import run_aws
from tests.functional.etcd_faults import members_at, status_of
from tests.functional.moved_machines import await_moved, move, next_address
from tests.functional.up_cluster import BUCKET
from tests.support.holding_relay import HoldingRelay
from tests.support.store_process import CLEAN_ENVIRONMENT
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(600)]


def create_tree(root):
    """Copy two packages of the standard library, and add an empty file and two large ones."""
    for package in ("email", "asyncio"):
        source = Path(sysconfig.get_path("stdlib"), package)
        shutil.copytree(source, root / package, ignore=shutil.ignore_patterns("__pycache__"))
    for name, size in (("empty", 0), ("one part", 1_500_000), ("two parts", 9_000_000)):
        (root / name).write_bytes(random.Random(size).randbytes(size))
    return root


def contents_of(root):
    return {path.relative_to(root): path.read_bytes() for path in root.rglob("*") if path.is_file()}


def sync(endpoint, credentials, source, target, *, may_retry):
    """Run `aws s3 sync`, with the CLI's default retries or with none."""
    access_key, secret_key = credentials
    environment = CLEAN_ENVIRONMENT | {
        "AWS_ACCESS_KEY_ID": access_key,
        "AWS_SECRET_ACCESS_KEY": secret_key,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_ENDPOINT_URL": endpoint,
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    }
    if not may_retry:
        environment["AWS_MAX_ATTEMPTS"] = "1"
    result = run_aws(["s3", "sync", str(source), str(target), "--no-progress"], environment, 300)
    assert result.returncode == 0, result.stdout + result.stderr


def test_a_tree_round_trips_with_aws_s3_sync_while_a_machine_is_killed(cluster, machines, tmp_path):
    victim, second, third = machines  # the first machine runs etcd's leader
    objects, tree = cluster.objects, create_tree(tmp_path / "tree")
    s3 = second.client(objects.credentials)
    s3.create_bucket(Bucket="tree")
    oracle = objects.oracle(second)
    with closing(HoldingRelay(oracle.endpoint)) as relay, ThreadPoolExecutor(1) as pool:
        # The part of 8 MiB is then under way, because all other data is less than this.
        with relay.holding(after_bytes=6_000_000):
            # A request may get a 503 if the election of etcd's next leader outlasts its timeout.
            upload = pool.submit(
                sync, relay.url, oracle.credentials, tree, "s3://tree", may_retry=True
            )
            eventually(lambda: relay.is_holding or upload.done(), 120)
            victim.kill()
            assert not upload.done(), upload.exception()
        upload.result()
    endpoint = objects.oracle(third).endpoint
    sync(endpoint, oracle.credentials, "s3://tree", tmp_path / "back", may_retry=False)
    assert contents_of(tmp_path / "back") == contents_of(tree)
    objects.read_all(third)
    objects.oracle(third).check(lambda health: health.state is State.DEGRADED, seconds=120)

    victim.up().await_output("ready http://")
    objects.await_ok(victim)


def test_a_tree_round_trips_while_each_machine_is_restarted_in_turn(cluster, machines, tmp_path):
    objects, tree = cluster.objects, create_tree(tmp_path / "tree")
    machines[0].client(objects.credentials).create_bucket(Bucket="turns")
    for number, machine in enumerate(machines):
        assert machine.admin("ok-to-stop", machine.name, "--wait", "3m")["ok"]
        other = objects.oracle(machines[number - 1])
        copy = partial(sync, other.endpoint, other.credentials, may_retry=False)
        with ThreadPoolExecutor(1) as pool:
            upload = pool.submit(copy, tree, f"s3://turns/{number}")
            machine.stop()
            upload.result()
        # The copy from the previous turn was written while another machine was off.
        copy(f"s3://turns/{max(number - 1, 0)}", tmp_path / f"back{number}")
        assert contents_of(tmp_path / f"back{number}") == contents_of(tree)
        machine.up().await_output("ready http://")


def test_a_machine_moves_to_a_new_address_while_the_others_serve(cluster, machines):
    *others, moved = machines
    member_ids = {member.id for member in members_at(others[0])}
    drives = {drive["id"] for drive in moved.admin("drive", "list")}
    moved.kill()
    cluster.objects.check(others)
    move(moved, next_address(moved))
    await_moved(machines)
    cluster.objects.await_ok(moved)
    assert {member.id for member in members_at(moved)} == member_ids
    assert {drive["id"] for drive in moved.admin("drive", "list")} == drives
    # Without the first machine, every request needs the moved etcd member and the moved drives.
    machines[0].kill()
    cluster.objects.check(machines[1:])
    machines[0].up()


def test_requests_fail_without_an_etcd_quorum_and_work_when_it_returns(cluster, machines):
    survivor, *others = machines
    objects = cluster.objects
    objects.check([survivor])
    for machine in others:
        machine.kill()
    s3, key = survivor.client(objects.credentials), next(iter(objects.bodies))
    with ThreadPoolExecutor(4) as pool:  # each request waits for its timeout
        requests = [
            pool.submit(status_of, s3.get_object, Bucket=BUCKET, Key=key),
            pool.submit(status_of, s3.head_object, Bucket=BUCKET, Key=key),
            pool.submit(status_of, s3.list_objects_v2, Bucket=BUCKET),
            pool.submit(status_of, s3.put_object, Bucket=BUCKET, Key="refused", Body=b""),
        ]
        health = objects.oracle(survivor).check(lambda now: now.has("etcd_no_quorum"), seconds=120)
    assert [request.result() for request in requests] == [503] * 4
    assert health.state is State.UNAVAILABLE
    (problem,) = [problem for problem in health.problems if problem.code == "etcd_no_quorum"]
    assert "m2, m3" in problem.message

    for machine in others:
        machine.up()
    objects.check(machines)
    objects.await_ok(survivor)
