"""Lost metadata is rebuilt from the drives."""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from ops.config.environment import SNAPSHOT_SECONDS
from tests.functional.sample_objects import MIB, bytes_of, fill
from tests.support import warm_start
from tests.support.aws_session import SESSION
from tests.support.local_cluster import LocalCluster
from tests.support.small_cluster import small_cluster
from tests.support.store_process import CLEAN_ENVIRONMENT, StoreProcess, served, served_until_killed
from tests.support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

FREQUENT_SNAPSHOTS = {SNAPSHOT_SECONDS: "10"}
"""With this setting, metadata changes reach the drives within a second or two."""
RARE_SNAPSHOTS = {SNAPSHOT_SECONDS: str(366 * 86_400)}
"""With this setting, changes in the first ten minutes reach the drives only on a clean stop."""


@pytest.fixture
def store(tmp_path: Path) -> Iterator[StoreProcess]:
    with served_until_killed(tmp_path / "data", environment=FREQUENT_SNAPSHOTS) as running:
        yield running


def rebuild(*arguments: str) -> subprocess.CompletedProcess[str]:
    return warm_start.run(["admin", "rebuild", *arguments, "--json"], CLEAN_ENVIRONMENT, 300)


def rebuild_json(*arguments: str) -> list[dict[str, Any]]:
    """Run a rebuild command that must succeed, and return its JSON lines."""
    result = rebuild(*arguments)
    assert result.returncode == 0, result.stdout + result.stderr
    return [json.loads(line) for line in result.stdout.splitlines()]


def await_snapshot(read: Callable[[], dict[str, float]]) -> None:
    """Wait until the metrics show that the snapshot on the drives includes every commit so far."""
    began = time.monotonic()

    def is_current() -> bool:
        metrics = read()
        waited = time.monotonic() - began
        age = metrics.get("ostraka_snapshot_age_seconds", 1e9)
        return metrics.get("ostraka_snapshot_bytes", 0) > 0 and age < waited - 0.5

    eventually(is_current, 120)


@pytest.mark.faults
def test_lost_metadata_is_rebuilt_from_the_drives(store: StoreProcess) -> None:
    check = fill(store.client())
    account = store.admin("account", "create", "alice")
    alice = (account["access_key"], account["secret_key"])
    store.client(*alice).create_bucket(Bucket="of-alice")
    store.client(*alice).put_object(Bucket="of-alice", Key="k", Body=b"alice's")
    await_snapshot(store.metrics)
    assert store.metrics()["ostraka_rebuild_unconfirmed"] == 0
    store.stop()
    # The following changes are not in the snapshot.
    store.environment = RARE_SNAPSHOTS
    s3 = store.start().client()
    s3.put_object(Bucket="plain", Key="later/small", Body=b"later")
    s3.put_object(Bucket="plain", Key="later/large", Body=bytes_of("later", 2 * MIB))
    s3.put_object(Bucket="plain", Key="size/1000", Body=b"newer than the snapshot")
    s3.create_bucket(Bucket="too-late")
    s3.put_object(Bucket="too-late", Key="nameless", Body=b"x")
    upload = s3.create_multipart_upload(Bucket="plain", Key="later/parts")
    s3.upload_part(
        Bucket="plain", Key="later/parts", UploadId=upload["UploadId"], PartNumber=7, Body=b"part"
    )
    store.kill()
    lost = store.directory / "lost"
    (store.directory / "metadata").rename(lost)

    (result,) = rebuild_json("directory", str(store.directory))
    assert (result["incarnation"], result["unreadable_parts"]) == (2, 0)
    # A second rebuild must not discard the existing metadata.
    again = rebuild("directory", str(store.directory))
    assert again.returncode == 1
    assert "already has metadata" in again.stderr

    s3 = store.start().client()
    check(s3)
    found = store.client(*alice).get_object(Bucket="of-alice", Key="k")["Body"].read()
    assert found == b"alice's"
    with pytest.raises(ClientError, match="NoSuchKey"):
        s3.get_object(Bucket="plain", Key="later/small")
    assert store.metrics()["ostraka_rebuild_unconfirmed"] == 1

    folder = ("--dir", str(store.directory))
    later = {(item["bucket"], item["key"]): item for item in rebuild_json("later", *folder)}
    keys = {"later/small", "later/large", "size/1000", "later/parts"}
    assert set(later) == {*(("plain", key) for key in keys), ("", "nameless")}
    assert later["plain", "later/parts"]["part"] == 7
    assert all(item["readable"] for item in later.values())
    (one,) = rebuild_json("later", *folder, "--put-back", "--only", "plain/later/small")
    assert (one["key"], one["refused"]) == ("later/small", "")
    assert s3.get_object(Bucket="plain", Key="later/small")["Body"].read() == b"later"
    put_back = rebuild("later", *folder, "--put-back")
    assert re.match(r"scanning [1-9]\d* shards\n", put_back.stderr)
    refused = {
        item["key"]: item["refused"] for item in map(json.loads, put_back.stdout.splitlines())
    }
    assert refused.pop("nameless") == "its bucket is not known"
    assert set(refused.values()) == {""}
    assert s3.get_object(Bucket="plain", Key="later/large")["Body"].read() == bytes_of(
        "later", 2 * MIB
    )
    assert s3.get_object(Bucket="plain", Key="size/1000")["Body"].read().startswith(b"newer")
    (begun,) = s3.list_multipart_uploads(Bucket="plain")["Uploads"]
    (part,) = s3.list_parts(Bucket="plain", Key="later/parts", UploadId=begun["UploadId"])["Parts"]
    assert (begun["Key"], part["PartNumber"], part["Size"]) == ("later/parts", 7, 4)

    assert rebuild_json("confirm", *folder) == [{"incarnation": 2}]
    eventually(lambda: store.metrics()["ostraka_rebuild_unconfirmed"] == 0, 30)
    assert rebuild("confirm", *folder).returncode == 1
    store.stop()
    # The old metadata is replaced by the newer copy on the drives.
    shutil.rmtree(store.directory / "metadata")
    lost.rename(store.directory / "metadata")
    s3 = store.start().client()
    assert s3.get_object(Bucket="plain", Key="later/small")["Body"].read() == b"later"


def test_rebuild_with_missing_drives_requires_the_missing_option(tmp_path: Path) -> None:
    """The latest snapshot may be on the offline drives, and an older one would look just as
    complete.
    """
    with served(tmp_path / "data", environment=RARE_SNAPSHOTS) as store:
        check = fill(store.client())
    # The snapshot was taken when the store stopped.
    shutil.rmtree(store.directory / "metadata")
    identity = store.directory / "drive2" / "ostraka.drive"
    away = store.directory / "away"
    (store.directory / "drive5").rename(away)
    failed = rebuild("directory", str(store.directory))
    assert failed.returncode == 1
    assert "1 of the store's 6 drives" in failed.stderr
    assert "drive5" in failed.stderr
    text = identity.read_bytes()
    identity.unlink()  # a drive without an identity counts as missing
    failed = rebuild("directory", str(store.directory), "--missing", "1")
    assert "2 of the store's 6 drives" in failed.stderr
    identity.write_bytes(text)
    # The failed attempts left nothing behind that blocks a rebuild.
    (result,) = rebuild_json("directory", str(store.directory), "--missing", "1")
    assert result["unreadable_parts"] == 0
    shutil.rmtree(store.directory / "drive5", ignore_errors=True)
    away.rename(store.directory / "drive5")
    try:
        check(store.start().client())
    finally:
        store.kill()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can switch users")
def test_files_created_by_root_belong_to_the_directory_owner() -> None:
    with tempfile.TemporaryDirectory(dir="/tmp") as place:
        Path(place).chmod(0o755)
        folder = Path(place) / "store"
        folder.mkdir(mode=0o700)
        os.chown(folder, 12345, 12346)
        program = (
            "import os, pathlib, sys; from ops.store.file_owner import switch_to_directory_owner;"
            "folder = pathlib.Path(sys.argv[1]); switch_to_directory_owner(folder);"
            "(folder / 'made').touch(); print(os.getuid(), os.getgid(), os.getgroups())"
        )
        result = subprocess.run(
            [sys.executable, "-c", program, str(folder)],
            capture_output=True,
            text=True,
            timeout=60,
            check=True,
        )
        assert result.stdout.split() == ["12345", "12346", "[12346]"]
        assert (folder / "made").stat().st_uid == 12345


def test_rebuild_requires_a_stopped_store(store: StoreProcess, tmp_path: Path) -> None:
    result = rebuild("directory", str(store.directory))
    assert result.returncode == 1
    assert "in use" in result.stderr
    result = rebuild("directory", str(tmp_path / "nothing"))
    assert "is not a store" in result.stderr
    assert not (tmp_path / "nothing").exists()
    result = rebuild("confirm", "--dir", str(store.directory))
    assert "no rebuild is waiting" in result.stderr


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with small_cluster(
        tmp_path / "cluster",
        scheme="",
        node_options=("--wire-only",),
        environment=RARE_SNAPSHOTS,
        # The tests need the snapshot that a stopping keeper writes, even on a busy machine.
        constants={"ops.keeper.metadata_snapshots.SHUTDOWN_TIMEOUT_SECONDS": 30.0},
    ) as running:
        yield running


def client_of(cluster: LocalCluster) -> Any:
    access_key, secret_key = cluster.credentials
    return SESSION.client(
        "s3",
        endpoint_url=cluster.endpoints[0],
        aws_access_key_id=access_key,
        aws_secret_access_key=secret_key,
        region_name="us-east-1",
        config=Config(s3={"addressing_style": "path"}, read_timeout=60),
    )


@pytest.mark.faults
def test_a_cluster_whose_etcd_is_lost_is_rebuilt_from_its_drives(cluster: LocalCluster) -> None:
    check = fill(client_of(cluster))
    keepers = [member for member in cluster.members.values() if member.kind == "keeper"]
    for keeper in keepers:
        keeper.stop()  # a clean stop writes a snapshot to the drives
        keeper.environment.update(FREQUENT_SNAPSHOTS)
    client_of(cluster).put_object(Bucket="plain", Key="soon/told", Body=b"soon")
    for member in cluster.members.values():
        member.kill()
    shutil.rmtree(cluster.directory / "etcd1")
    cluster.members["etcd1"].start()
    argv = ["admin", "rebuild", "cluster", "--json", "--drives", "6"]
    argv += ["--drive", str(cluster.directory / "node1" / "drive1")]
    output_file, error_file = cluster.directory / "answer", cluster.directory / "complaints"
    with output_file.open("w") as output, error_file.open("w") as errors:
        rebuilding = warm_start.start(
            argv, cluster.members["node1"].environment, output.fileno(), errors.fileno()
        )
    eventually(lambda: "0 of 6 drives" in error_file.read_text(), 60)
    for member in cluster.members.values():
        if member.kind == "node":
            member.start()
    assert rebuilding.wait(300) == 0, error_file.read_text()
    result = json.loads(output_file.read_text())
    assert (result["incarnation"], result["unreadable_parts"]) == (2, 0)
    for member in cluster.members.values():
        if member.kind in ("gateway", "keeper"):
            member.start()
    s3 = client_of(cluster)
    eventually(lambda: fetch(f"{cluster.admin_urls[0]}/health/ready"), 60)
    # This object was written after the snapshot, so only its shards record it.
    assert "Contents" not in s3.list_objects_v2(Bucket="plain", Prefix="soon/")
    assert put_back(cluster) == ["soon/told"]
    assert s3.get_object(Bucket="plain", Key="soon/told")["Body"].read() == b"soon"
    s3.delete_object(Bucket="plain", Key="soon/told")
    check(s3)
    eventually(lambda: metrics_of(cluster.keeper_url).get("ostraka_rebuild_unconfirmed") == 1, 60)
    assert cluster.admin("rebuild", "confirm") == {"incarnation": 2}
    eventually(lambda: metrics_of(cluster.keeper_url).get("ostraka_rebuild_unconfirmed") == 0, 60)
    # The new incarnation takes snapshots too.
    await_snapshot(lambda: metrics_of(cluster.keeper_url))


@pytest.mark.faults
def test_cluster_whose_etcd_is_lost_is_restored_from_a_backup(cluster: LocalCluster) -> None:
    s3 = client_of(cluster)
    check = fill(s3)
    cluster.members["keeper"].stop()  # a clean stop writes a snapshot to the drives
    cluster.members["keeper"].start()
    backup = str(cluster.directory / "backup.tar")
    cluster.admin("backup", "create", backup, "--url", cluster.admin_urls[0])
    s3.put_object(Bucket="plain", Key="later", Body=b"later")
    for member in cluster.members.values():
        member.kill()
    shutil.rmtree(cluster.directory / "etcd1")
    cluster.members["etcd1"].start()
    assert cluster.admin("backup", "restore", backup)["keys"] > 10
    for member in cluster.members.values():
        if member.kind != "etcd":
            member.start()
    eventually(lambda: fetch(f"{cluster.admin_urls[0]}/health/ready"), 60)
    s3 = client_of(cluster)
    check(s3)
    # Objects newer than the backup exist only on the drives, and are kept until confirmation.
    assert put_back(cluster) == ["later"]
    assert s3.get_object(Bucket="plain", Key="later")["Body"].read() == b"later"
    assert cluster.admin("rebuild", "confirm") == {"incarnation": 2}


def put_back(cluster: LocalCluster) -> list[str]:
    """Restore the objects that only their shards record, and return their keys."""
    argv = ["admin", "rebuild", "later", "--put-back", "--json"]
    result = warm_start.run(argv, cluster.members["node1"].environment, 300)
    assert result.returncode == 0, result.stderr
    return [json.loads(line)["key"] for line in result.stdout.splitlines()]


def fetch(url: str) -> bool:
    try:
        with urllib.request.urlopen(url, timeout=5) as response:
            return bool(response.status == 200)
    except OSError:
        return False


def metrics_of(admin_url: str) -> dict[str, float]:
    """Return all metric samples by name and labels, or nothing if the process is unreachable."""
    try:
        with urllib.request.urlopen(f"{admin_url}/metrics", timeout=10) as response:
            lines = response.read().decode().splitlines()
    except OSError:
        return {}
    samples = (line.rpartition(" ") for line in lines if not line.startswith("#"))
    return {name: float(value) for name, _, value in samples}
