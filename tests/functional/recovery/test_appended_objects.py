"""Appended objects through repair, rebuilds, history, transitions, replication and imports."""

import asyncio
import shutil
import sys
from pathlib import Path

import pytest
from botocore.exceptions import ClientError

from ops.config.environment import CANARY_SECONDS, SNAPSHOT_SECONDS
from tests.functional.bucket_history.generator.stores import FAST_KEEPER, SHORT_DAYS, leftovers
from tests.functional.bucket_history.test_history_recovery import await_repair, lose_drives, rebuild
from tests.functional.drive_checks import locate
from tests.functional.importing.import_command import ImportCommand
from tests.support import replicated_buckets
from tests.support.appended_logs import Log
from tests.support.cluster_clients import client_of, reopen_upgrade, run_as_member
from tests.support.local_cluster import OSTRAKA
from tests.support.mounted_stores import new_store
from tests.support.small_cluster import small_cluster
from tests.support.store_process import PROGRAM, served
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

ONE_WORKER = ("--workers", "1")
FEW_INLINE_PARTS: dict[str, float] = {"gateway.metadata.objects.appends.INLINE_PARTS_MAX": 5}
"""With this limit, manifests are written after a few appends."""
CONSTANTS = FAST_KEEPER | FEW_INLINE_PARTS


def write_log(s3, bucket, key="log", *, is_text=False, **arguments):
    log = Log(s3, bucket, key, arguments, is_text=is_text)
    for size in (700_000, 200_000, 50_000, 20_000, 5_000, 2_000, 500, *[100] * 10):
        log.append(size)
    return log


def test_appends_survive_lost_drives_and_a_rebuild_and_can_be_rewound(tmp_path: Path) -> None:
    with served(tmp_path / "data", ONE_WORKER, {CANARY_SECONDS: "0"}, CONSTANTS) as store:
        s3 = store.client()
        s3.create_bucket(Bucket="logs")
        store.admin("bucket", "history", "logs", "--keep", "1d")
        log = write_log(s3, "logs", ServerSideEncryption="AES256")
        store.admin("bucket", "snapshot", "create", "logs", "then")
        earlier = bytes(log.data)
        for _ in range(8):
            log.append(30_000)
        store.kill()
        lose_drives(store.start(), 1, 2)
        await_repair(store.start(), 1, 2)
        # Each append counts only what it has merged, and not the whole object.
        assert store.admin("bucket", "history", "logs")["size_bytes"] < len(log.data)
        lose_drives(store, 3, 4)  # so every read needs the shards that were just rebuilt
        shutil.rmtree(store.directory / "metadata")
        rebuild("directory", str(store.directory), "--missing", "2")
        log.s3 = store.start().client()
        assert log.read() == log.data
        store.admin("bucket", "rewind", "logs", "--to", "then")
        assert log.read() == earlier


def test_appends_survive_a_drain_a_change_of_scheme_and_lost_drives(tmp_path: Path) -> None:
    def append_to_all(*sizes):
        for log in logs:
            for size in sizes:
                log.append(size)

    def restart():
        s3 = store.start().client()
        for log in logs:
            log.s3 = s3

    store, mounts = new_store(tmp_path, 7)
    store.options += ("--scheme", "4+2")
    store.constants |= FEW_INLINE_PARTS
    try:
        s3 = store.start().client()
        for bucket in ("plain", "compressed"):
            s3.create_bucket(Bucket=bucket)
        store.admin("bucket", "compression", "compressed", "on")
        logs = [
            write_log(s3, bucket, key, is_text=True)
            for bucket in ("plain", "compressed")
            for key in ("a", "b")
        ]
        plain, compressed = (
            sum(blob["size_bytes"] for blob in locate(store, "a", bucket))
            for bucket in ("plain", "compressed")
        )
        assert compressed < 0.8 * plain
        store.admin("drive", "drain", str(mounts[0]))
        append_to_all(3000)
        eventually(lambda: not store.admin("status")["moving"], 90)
        assert store.stop() == 0
        store.options = (*store.options[:-1], "3+2")
        restart()
        append_to_all(40_000, 10)
        assert {"3+2", "4+2"} <= {blob["scheme"] for blob in locate(store, "a", "plain")}
        store.kill()
        for mount in mounts[:3]:  # the drained drive, and two that are in use
            shutil.rmtree(mount)
            mount.mkdir()
        restart()
        for log in logs:
            assert log.read() == log.data, log.named
    finally:
        store.kill()


def test_appends_after_the_last_metadata_snapshot_are_put_back(tmp_path: Path) -> None:
    rare_snapshots = {SNAPSHOT_SECONDS: str(366 * 86_400)}
    with served(tmp_path / "data", ONE_WORKER, rare_snapshots, FEW_INLINE_PARTS) as store:
        store.client().create_bucket(Bucket="logs")
        log = write_log(store.client(), "logs")
        known = bytes(log.data)
        store.stop()
        log.s3 = store.start().client()
        for size in (*[100] * 9, *range(60, 0, -15), *[1] * 9):  # with merges and new manifests
            log.append(size)
        store.kill()
        shutil.rmtree(store.directory / "metadata")
        rebuild("directory", str(store.directory))
        log.s3 = store.start().client()
        assert log.read() == known
        rebuild("later", "--dir", str(store.directory), "--put-back")
        assert log.read() == log.data
        log.append(100_000)
        assert log.read() == log.data


def test_a_transition_keeps_the_data_and_a_delete_frees_all_of_it(tmp_path: Path) -> None:
    environment = {**SHORT_DAYS, CANARY_SECONDS: "0"}
    with served(tmp_path / "data", ONE_WORKER, environment, CONSTANTS) as store:
        s3 = store.client()
        s3.create_bucket(Bucket="logs")
        store.admin("scheme", "class", "set", "COLD", "2+2")
        logs = [write_log(s3, "logs", key) for key in ("cold", "warm")]
        move = {"Days": 1, "StorageClass": "COLD"}
        rule = {"Filter": {"Prefix": "cold"}, "Status": "Enabled", "Transitions": [move]}
        s3.put_bucket_lifecycle_configuration(
            Bucket="logs", LifecycleConfiguration={"Rules": [rule]}
        )
        eventually(lambda: s3.head_object(**logs[0].named).get("StorageClass") == "COLD", 60)
        for log in logs:
            for _ in range(4):
                log.append(20_000)
            assert log.read() == log.data
        assert s3.head_object(**logs[0].named)["StorageClass"] == "COLD"
        assert leftovers(store)
        for log in logs:
            s3.delete_object(**log.named)
        eventually(lambda: not leftovers(store), 120)


def test_appended_objects_are_replicated_and_imported(tmp_path: Path) -> None:
    constants: dict[str, float] = {
        "ops.keeper.replication.upload_layout.APPENDED_PART_SIZE_BYTES": 5 << 20
    }
    with (
        served(tmp_path / "old", ONE_WORKER, constants=constants) as store,
        served(tmp_path / "new", ONE_WORKER) as destination,
    ):
        s3 = store.client()
        replicated_buckets.replicate(s3, store.endpoint, store.credentials, store.admin, tmp_path)
        log, versions = Log(s3, replicated_buckets.SOURCE, "log"), {}
        for size in (1000, 10, 10, 6 << 20, 10):
            version = log.append(size)["VersionId"]
            versions[version] = bytes(log.data)

        def status_of(version):
            return s3.head_object(**log.named, VersionId=version)["ReplicationStatus"]

        eventually(lambda: {*map(status_of, versions)} == {"COMPLETED"}, 60)
        options = ("--bucket", log.bucket, "--skip", "identities", "--skip", "replication")
        run = ImportCommand(store, destination, tmp_path, options)
        run()
        run()  # a second run must accept what the first has copied
        for client, bucket in ((s3, replicated_buckets.TARGET), (destination.client(), log.bucket)):
            for version, data in versions.items():
                found = client.get_object(Bucket=bucket, Key="log", VersionId=version)
                assert found["Body"].read() == data


def test_a_cluster_refuses_appends_until_every_process_supports_them(tmp_path: Path) -> None:
    def restart(member, *command):
        member.stop()
        member.command = command
        member.start()
        member.await_output("ready ")

    def is_appended():
        try:
            return bool(log.append(50_000))
        except ClientError as error:
            assert "online and upgraded" in str(error)  # noqa: PT017
            return False

    constants = {"ops.processes.append_enabler.RETRY_SECONDS": 0.2}
    with small_cluster(tmp_path, bucket="logs", constants=constants) as cluster:
        keeper, gateway = cluster.members["keeper"], cluster.members["gateway1"]
        asyncio.run(run_as_member(cluster, reopen_upgrade))
        usual = keeper.command
        earlier = f"import ops.build as b; b.build_id = lambda: '0.2.0+f2.0'; {PROGRAM}"
        restart(keeper, sys.executable, "-c", earlier, *usual[len(OSTRAKA) :])
        log = Log(client_of(cluster), "logs", "log")
        log.append(50_000)  # this only creates the object
        assert not is_appended()
        eventually(lambda: "does not support appends: keeper" in gateway.output, 10)
        restart(keeper, *usual)
        eventually(is_appended, 30)
        cluster.members["node1"].kill()
        for _ in range(6):
            log.append(50_000)
        assert log.read() == log.data
