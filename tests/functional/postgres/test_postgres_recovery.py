"""A cluster recovers when its database is lost, or goes back to a backup."""

import asyncio
import json
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from ops.config.environment import SNAPSHOT_SECONDS
from ops.store.metadata_age import read_metadata_state
from tests.functional.postgres.postgres_recovery import RecoveringCluster
from tests.support.cluster_clients import BUCKET, client_of, run_as_member
from tests.support.cluster_on_postgres import SECONDS
from tests.support.local_cluster import ClusterFailed
from tests.support.postgres_process import PostgresCluster, postgres_programs, require_postgres
from tests.support.waiting import eventually

pytestmark = [pytest.mark.faults, pytest.mark.timeout(400)]
COLLECTION_SECONDS = 7
"""Garbage collection would have deleted an object by then: it runs every three seconds."""


def run_program(name: str, *arguments: str) -> None:
    subprocess.run([postgres_programs() / name, *arguments], check=True)


@pytest.fixture
def postgres() -> Iterator[PostgresCluster]:
    require_postgres()
    with PostgresCluster() as servers:
        yield servers


@pytest.fixture
def cluster(tmp_path: Path, postgres: PostgresCluster) -> Iterator[RecoveringCluster]:
    constants = {"ops.keeper.gc.garbage.GRACE_SECONDS": 0.0}
    with RecoveringCluster(tmp_path, postgres).running(constants) as cluster:
        yield cluster


def test_lost_database_is_rebuilt_from_the_drives(cluster: RecoveringCluster) -> None:
    cluster.back_up()
    cluster.empty_database()
    with pytest.raises(ClusterFailed, match="keepers are running their jobs"):
        cluster.admin(*cluster.rebuild_arguments)
    for name in ("gateway1", "node1"):
        cluster.members[name].stop()
    cluster.members["keeper"].kill()  # its jobs keep their leases for a while
    cluster.run("keeper", "node1", "gateway1")
    cluster.await_log("keeper", "ostraka admin rebuild cluster")
    cluster.admin(*cluster.rebuild_arguments)
    cluster.await_ready()
    state = asyncio.run(run_as_member(cluster, lambda one: read_metadata_state(one.metastore)))
    assert state is not None
    assert state.rebuilt is not None
    assert state.rebuilt.complete_until_ms > 0, "`rebuild later` would read every shard's header"
    cluster.confirm()


def test_lost_database_is_restored_from_a_backup(cluster: RecoveringCluster) -> None:
    backup, earlier = cluster.back_up(), set(cluster.objects)
    cluster.put("later")
    cluster.members["gateway1"].stop()
    cluster.members["keeper"].stop()
    cluster.empty_database()
    cluster.run("keeper")
    cluster.admin("backup", "restore", str(backup))
    cluster.run("gateway1")
    cluster.await_ready()
    assert cluster.listed() == earlier
    cluster.admin("rebuild", "later", "--put-back", with_json=False)
    cluster.confirm()


@pytest.mark.parametrize("method", ["files", "dump"])
def test_older_database_deletes_nothing(cluster: RecoveringCluster, method: str) -> None:
    def shard_files() -> set[Path]:
        return set(cluster.directory.glob("node1/*/files/*/*"))

    primary, dump = cluster.postgres.primary, cluster.directory / "dump"
    first_files = shard_files()
    assert len(first_files) == 3
    cluster.back_up()
    if method == "files":
        copy = primary.copy_data()
        cluster.await_ready()
    else:
        run_program("pg_dump", "-Fc", "-f", str(dump), cluster.database)
    earlier = set(cluster.objects)
    cluster.put("later")
    if method == "files":
        primary.restore_data(copy)
    else:
        cluster.members["keeper"].stop()
        cluster.empty_database()
        run_program("pg_restore", "-1", "-d", cluster.database, str(dump))
        cluster.run("keeper")
    cluster.await_log("keeper", "the database has lost commits")
    cluster.await_flag("ostraka_metadata_behind")
    cluster.await_ready()
    cluster.await_problem("deletion_held")
    assert cluster.listed() == earlier

    all_files = shard_files()
    with closing(client_of(cluster)) as s3:
        s3.delete_object(Bucket=BUCKET, Key="first/large")
    cluster.await_commits_for(COLLECTION_SECONDS)
    assert shard_files() == all_files

    del cluster.objects["first/large"]
    cluster.admin("rebuild", "later", "--put-back", with_json=False)
    cluster.confirm()
    eventually(lambda: first_files.isdisjoint(shard_files()), SECONDS, "deletion does not resume")


def test_older_database_is_replaced_by_the_newer_copy_on_the_drives(
    tmp_path: Path, postgres: PostgresCluster
) -> None:
    cluster = RecoveringCluster(tmp_path, postgres, environment={SNAPSHOT_SECONDS: "5"})
    with cluster.running(), closing(client_of(cluster)) as s3:
        s3.copy_object(Bucket=BUCKET, Key="old-copy", CopySource=f"{BUCKET}/first/small")
        cluster.objects["old-copy"] = cluster.objects["first/small"]
        copy = postgres.primary.copy_data()
        cluster.await_ready()
        cluster.put("later")
        s3.create_bucket(Bucket="later")
        for key in ("copy", "deleted-copy"):
            s3.copy_object(Bucket=BUCKET, Key=key, CopySource=f"{BUCKET}/first/large")
        s3.delete_object(Bucket=BUCKET, Key="deleted-copy")
        upload = {"Bucket": BUCKET, "Key": "multipart"}
        upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
        etag = s3.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]
        s3.complete_multipart_upload(
            **upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]}
        )
        cluster.objects |= {"copy": cluster.objects["first/large"], "multipart": b"part"}
        cluster.back_up()
        postgres.primary.restore_data(copy)
        cluster.await_flag("ostraka_metadata_behind")
        cluster.await_ready()
        cluster.await_problem("deletion_held", "rebuild.md")
        output = cluster.admin("rebuild", "later", "--put-back", "--json", with_json=False)
        items = map(json.loads, output.splitlines())
        assert {item["key"] for item in items if item["kind"] == "record"} == {"copy", "multipart"}
        cluster.await_commits_for(6)  # a snapshot of the older records would be due
        cluster.members["gateway1"].stop()
        cluster.members["keeper"].stop()
        cluster.empty_database()
        cluster.run("keeper", "gateway1")
        cluster.admin(*cluster.rebuild_arguments)
        cluster.await_ready()
        s3.head_bucket(Bucket="later")
        cluster.confirm()
